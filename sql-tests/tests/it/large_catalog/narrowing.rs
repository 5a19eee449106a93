//! Compares queries that name some tables with the same queries over all rows of the catalogs.

use std::collections::BTreeSet;

use anyhow::{Context, Result, ensure};
use cortex_sql_tests::{Client, CortexServer};

const SCHEMA: &str = "
CREATE SCHEMA other;
CREATE TYPE pair AS (a int, b text);
CREATE DOMAIN positive AS int CONSTRAINT checked CHECK (VALUE > 0);
CREATE TABLE t (id int GENERATED ALWAYS AS IDENTITY PRIMARY KEY, n positive UNIQUE CONSTRAINT checked CHECK (n < 9));
CREATE TABLE _t (id serial, pair pair);
CREATE TABLE other.t (id int PRIMARY KEY REFERENCES t, n int DEFAULT 1 REFERENCES t (n), whole t);
CREATE INDEX ON other.t ((n + 1));
CREATE VIEW other.v AS SELECT id FROM t;
CREATE MATERIALIZED VIEW m AS TABLE other.v;
CREATE FUNCTION n_rows() RETURNS bigint RETURN (SELECT count(*) FROM t);
CREATE FUNCTION pass() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NEW; END';
CREATE TRIGGER pass BEFORE INSERT ON t FOR EACH ROW EXECUTE FUNCTION pass();
CREATE TRIGGER pass INSTEAD OF INSERT ON other.v FOR EACH ROW EXECUTE FUNCTION pass();
CREATE POLICY own ON other.t USING (id IN (SELECT id FROM _t));
COMMENT ON TABLE t IS 'table'; COMMENT ON COLUMN t.n IS 'column'; COMMENT ON INDEX t_pkey IS 'index';
COMMENT ON CONSTRAINT checked ON t IS 'check'; COMMENT ON TRIGGER pass ON t IS 'trigger';
COMMENT ON POLICY own ON other.t IS 'policy'; COMMENT ON TYPE pair IS 'type'; COMMENT ON VIEW other.v IS 'view';
CREATE TEMPORARY TABLE t (id serial PRIMARY KEY);
CREATE ROLE reader; GRANT SELECT (n) ON public.t TO reader";

const KEYS: &[(&str, &str)] = &[
    ("pg_namespace", "oid nspname"),
    ("pg_class", "oid relnamespace relname"),
    ("pg_attribute", "attrelid"),
    ("pg_attrdef", "oid adrelid"),
    ("pg_sequence", "seqrelid"),
    ("pg_index", "indexrelid indrelid"),
    ("pg_constraint", "oid conrelid confrelid conindid connamespace conname"),
    ("pg_type", "oid typnamespace typname"),
    ("pg_trigger", "tgrelid"),
    ("pg_policy", "polrelid"),
    ("pg_rewrite", "oid ev_class"),
    ("pg_depend", "objid refobjid"),
    ("pg_description", "objoid"),
    ("pg_tables", "schemaname tablename"),
    ("pg_policies", "schemaname tablename"),
    ("pg_indexes", "schemaname tablename indexname"),
    ("pg_views", "schemaname viewname"),
    ("pg_matviews", "schemaname matviewname"),
    ("information_schema.tables", "table_schema table_name"),
    ("information_schema.columns", "table_schema table_name"),
    ("information_schema.views", "table_schema table_name"),
    ("information_schema.sequences", "sequence_schema sequence_name"),
    (
        "information_schema.table_constraints",
        "table_schema table_name constraint_schema constraint_name",
    ),
    (
        "information_schema.key_column_usage",
        "table_schema table_name constraint_schema constraint_name",
    ),
    ("information_schema.constraint_column_usage", "table_name constraint_schema constraint_name"),
    ("information_schema.constraint_table_usage", "table_name constraint_schema constraint_name"),
    ("information_schema.referential_constraints", "constraint_schema constraint_name"),
    ("information_schema.check_constraints", "constraint_schema constraint_name"),
];

/// `$c` is pg_class, `$i` is pg_index and `$k` is pg_constraint.
const JOINS: &[&str] = &[
    "SELECT c.oid, indexrelid FROM $c c LEFT JOIN $i i ON indrelid = c.oid AND relname = 't'",
    "SELECT c.oid, indexrelid FROM $c c RIGHT JOIN $i i ON indrelid = c.oid AND relname = '_t'",
    "SELECT c.oid, indexrelid FROM (SELECT * FROM $c c WHERE relname = 't') c FULL JOIN $i i ON indrelid = c.oid",
    "SELECT c.oid FROM $c c LEFT JOIN $i i ON indrelid = c.oid WHERE relname = 'm' OR indrelid = 'public.t'::regclass",
    "SELECT c.oid FROM $c c LEFT JOIN $k k ON conrelid = c.oid WHERE conname ~ '^(checked)$'",
    "SELECT c.oid, k.oid FROM $c c LEFT JOIN $k k ON conrelid = c.oid LEFT JOIN $i i ON indexrelid = conindid AND conname = 't_pkey'",
    "SELECT c.oid FROM $c c WHERE NOT EXISTS (SELECT FROM $i i WHERE indrelid = c.oid AND indrelid = 'public.t'::regclass)",
    "SELECT c.oid FROM $c c WHERE relname = 'm' AND c.oid NOT IN (SELECT indrelid FROM $c d LEFT JOIN $i i ON indrelid = d.oid)",
    "SELECT c.oid, c.oid IN (SELECT indrelid FROM $c d LEFT JOIN $i i ON indrelid = d.oid) FROM $c c WHERE relname IN ('m', 't')",
    "SELECT indexrelid FROM $c c LEFT JOIN $i i ON indrelid = c.oid JOIN (SELECT NULL::oid n) v ON indrelid IS NOT DISTINCT FROM n",
    "SELECT * FROM (SELECT oid, relname, count(*) OVER () FROM $c c) s WHERE relname = 't'",
    "SELECT * FROM (SELECT oid, relname FROM $c c ORDER BY oid DESC LIMIT 4) s WHERE relname = 't'",
    "SELECT * FROM (SELECT relname, count(*) FROM $c c GROUP BY ROLLUP (relname)) s WHERE relname = 't' OR relname IS NULL",
    "SELECT * FROM (SELECT DISTINCT ON (relkind) oid, relname FROM $c c ORDER BY relkind, oid) s WHERE relname = 't'",
    "SELECT * FROM (SELECT conrelid r, count(*) FROM $k k GROUP BY 1 UNION ALL SELECT indrelid, 0 FROM $i i) s JOIN $c c ON c.oid = r AND relname = 't'",
    "WITH w AS (SELECT oid, relname FROM $c c) SELECT a.oid, b.oid FROM w a, w b WHERE a.relname = 't' AND b.relname = 'm'",
    "SELECT conname, (SELECT count(*) FROM $k o WHERE o.conrelid <> k.confrelid) FROM $k k WHERE conrelid = 'other.t'::regclass",
    "SELECT oid FROM $c c WHERE relname = 't' AND NOT pg_table_is_visible(oid)",
    "SELECT oid FROM $c c WHERE pg_table_is_visible(oid) AND relname ~ '^(t|m|pg_class)$'",
    "SELECT oid FROM $c c WHERE relname = 't' AND reltuples = 1",
    "SELECT oid FROM $c c WHERE relname = 't' AND n_rows() = 1 AND 1 / (relnatts - 3) = -1 AND relnatts <> 3",
];

type Rows = Vec<Vec<Option<String>>>;

fn sorted(client: &mut Client, sql: &str) -> Result<Rows> {
    let mut rows = client.simple(sql).with_context(|| sql.to_owned())?.text();
    rows.sort();
    Ok(rows)
}

fn start() -> Result<(CortexServer, Client)> {
    let server = CortexServer::start(1)?;
    let mut client = server.connect()?;
    client.simple(SCHEMA)?;
    client.simple("INSERT INTO public.t (n) VALUES (1)")?;
    Ok((server, client))
}

#[test]
fn each_key_selects_the_rows_with_its_value() -> Result<()> {
    let (_server, mut client) = start()?;
    for (relation, key) in KEYS.iter().flat_map(|it| it.1.split(' ').map(|key| (it.0, key))) {
        let select = format!("SELECT {key}, r::text FROM {relation} r");
        let listed = client.simple(&select)?.text();
        // The objects of users come first, except in pg_type and pg_description.
        let ends = listed.iter().take(30).chain(listed.iter().rev().take(10));
        let own = listed.iter().filter(|it| it[1].as_ref().is_some_and(|it| it.contains("_t,")));
        let values = BTreeSet::from_iter(ends.chain(own).filter_map(|it| it[0].as_ref()));
        ensure!(!values.is_empty(), "{relation} is empty");
        for value in values {
            let mut expected =
                Vec::from_iter(listed.iter().filter(|it| it[0].as_ref() == Some(value)).cloned());
            expected.sort();
            let sql = format!("{select} WHERE {key} = '{value}'");
            ensure!(sorted(&mut client, &sql)? == expected, "{sql}");
        }
    }
    Ok(())
}

#[test]
fn joins_and_groups_keep_their_results() -> Result<()> {
    let (_server, mut client) = start()?;
    for sql in JOINS {
        // No condition passes a LIMIT.
        let [narrowed, whole] = ["$", "(SELECT * FROM $ LIMIT 1000000)"].map(|form| {
            let relations = [("$c", "pg_class"), ("$i", "pg_index"), ("$k", "pg_constraint")];
            relations
                .iter()
                .fold((*sql).to_owned(), |sql, it| sql.replace(it.0, &form.replace('$', it.1)))
        });
        ensure!(sorted(&mut client, &narrowed)? == sorted(&mut client, &whole)?, "{sql}");
    }
    client.simple("SET ROLE reader")?;
    let visible = "SELECT column_name FROM information_schema.columns WHERE table_name = 't' AND table_schema = 'public'";
    ensure!(sorted(&mut client, visible)? == [[Some("n".to_owned())]]);
    Ok(())
}
