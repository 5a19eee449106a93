//! Values that are stored apart from their rows (docs/adr/0037).

use anyhow::{Context, Result, ensure};
use cortex_sql_tests::{Client, CortexServer, postgres::Postgres};
use rand::{RngExt, SeedableRng, rngs::StdRng, seq::IndexedRandom};

use crate::{differential::number, locks::value};

/// `@` stands for the placement.
const SCHEMA: &str = "DROP SCHEMA IF EXISTS large CASCADE; CREATE SCHEMA large; SET search_path = large;
    CREATE TABLE docs (tenant int, id int, n int CHECK (n < 9), a text NOT NULL, b text, c text,
      twice text GENERATED ALWAYS AS (b || b) STORED, PRIMARY KEY (tenant, id), UNIQUE (tenant, c)) @;
    CREATE INDEX ON docs (md5(a)) WHERE n > 2;
    CREATE TABLE parts (tenant int, id int, c text, a text,
      FOREIGN KEY (tenant, id) REFERENCES docs ON UPDATE CASCADE ON DELETE CASCADE,
      FOREIGN KEY (tenant, c) REFERENCES docs (tenant, c) DEFERRABLE INITIALLY DEFERRED) @;
    CREATE FUNCTION same(int) RETURNS int LANGUAGE plpgsql AS 'BEGIN RETURN $1; END';
    CREATE TABLE audit (entry text);
    CREATE FUNCTION touch() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN NEW.n = least(NEW.n, 7); RETURN NEW; END';
    CREATE FUNCTION undo() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN OLD; END';
    CREATE FUNCTION field() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN INSERT INTO audit VALUES (md5(OLD.a) || NEW.id); RETURN NEW; END';
    CREATE FUNCTION whole() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN INSERT INTO audit VALUES (md5(concat(OLD, NEW))); RETURN NULL; END'";

/// Each round has one of these triggers. The first never fires.
const TRIGGERS: [&str; 7] = [
    "AFTER TRUNCATE ON docs EXECUTE FUNCTION undo()",
    "BEFORE UPDATE ON docs FOR EACH ROW EXECUTE FUNCTION touch()",
    "BEFORE UPDATE OR DELETE ON docs FOR EACH ROW WHEN (OLD.n = 1) EXECUTE FUNCTION undo()",
    "BEFORE UPDATE ON docs FOR EACH ROW WHEN (NEW.a LIKE '1%') EXECUTE FUNCTION undo()",
    "BEFORE UPDATE ON docs FOR EACH ROW EXECUTE FUNCTION field()",
    "AFTER UPDATE OR DELETE ON docs FOR EACH ROW EXECUTE FUNCTION undo()",
    "AFTER UPDATE OR DELETE ON docs FOR EACH ROW EXECUTE FUNCTION whole()",
];

/// `#` stands for a small number, `~` for a text, and `?` for a condition.
const STATEMENTS: [&str; 24] = [
    "INSERT INTO docs SELECT #, i, #, ~, ~ FROM generate_series(0, 4) i ON CONFLICT DO NOTHING",
    "INSERT INTO docs VALUES (#, #, #, ~, ~, ~) ON CONFLICT (tenant, id) DO UPDATE SET n = # RETURNING md5(a)",
    "INSERT INTO docs VALUES (#, #, #, ~) ON CONFLICT (tenant, id) DO UPDATE SET b = docs.a, a = excluded.a WHERE docs.b <> ~",
    "INSERT INTO parts SELECT tenant, id, NULL, b FROM docs WHERE ?",
    "INSERT INTO parts SELECT tenant, id, c, a FROM docs WHERE tenant = # AND id = #",
    "UPDATE docs SET n = # WHERE ?",
    "UPDATE docs SET n = n + # WHERE ? RETURNING id, md5(twice)",
    "UPDATE docs SET n = same(#) WHERE ?",
    "UPDATE docs SET n = # WHERE ? RETURNING same(id)",
    "UPDATE docs SET a = ~ WHERE ?",
    "UPDATE docs SET b = nullif(~, b) WHERE ?",
    "UPDATE docs SET a = b, b = a WHERE ?",
    "UPDATE docs SET a = a, b = b, n = # WHERE ?",
    "UPDATE docs SET c = ~ WHERE tenant = # AND id = #",
    "UPDATE docs SET id = # + # WHERE tenant = # AND id = #",
    "UPDATE parts p SET a = d.a FROM (SELECT * FROM docs WHERE ?) d WHERE (d.tenant, d.id) = (p.tenant, p.id)",
    "WITH u AS (UPDATE docs SET n = # WHERE ? RETURNING *) SELECT md5(b) FROM u",
    "MERGE INTO docs USING (SELECT # i) s ON id = i WHEN MATCHED AND n > # THEN UPDATE SET b = ~",
    "DELETE FROM docs WHERE ? AND n > # RETURNING md5(b)",
    "DELETE FROM parts WHERE id = # OR a = ~",
    "SELECT n, md5(b) FROM docs WHERE ?",
    "SELECT md5(d::text) FROM docs d WHERE ? FOR UPDATE",
    "SELECT md5(a) FROM docs WHERE ? ORDER BY tenant DESC, id DESC LIMIT 7",
    "SELECT sum(length(twice)), count(c) FROM docs WHERE ?",
];

const CONDITIONS: [&str; 6] = [
    "tenant = # AND id = #",
    "tenant = # AND id = # AND a <> ~",
    "tenant = #",
    "id <= #",
    "b = ~",
    "n > 2 AND md5(a) = md5(~)",
];

const CONTENTS: &str = "SELECT md5(d::text) FROM docs d UNION ALL SELECT md5(p::text) FROM parts p
    UNION ALL SELECT entry FROM audit";

fn expand(template: &str, random: &mut StdRng) -> String {
    let part = |it| match it {
        '#' => random.random_range(0..5).to_string(),
        '~' => {
            let length = [3, 1_535, 1_536, 2_000, 40_000][random.random_range(0..5)];
            format!("repeat('{}', {length})", random.random_range(0..2))
        }
        '?' => expand(CONDITIONS[random.random_range(0..CONDITIONS.len())], random),
        other => other.to_string(),
    };
    template.chars().map(part).collect()
}

/// Returns the sorted rows, or the SQLSTATE.
fn outcome(client: &mut Client, sql: &str) -> Result<Vec<Vec<Option<String>>>, String> {
    let rows = client.simple(sql).map_err(|it| it.code().map_or(it.to_string(), str::to_owned))?;
    let mut rows = rows.text();
    rows.sort();
    Ok(rows)
}

#[test]
fn generated_statements_match_postgresql() -> Result<()> {
    let Some(postgres) = Postgres::find()? else { return Ok(()) };
    let server = CortexServer::start(2)?;
    let (mut ours, mut theirs) = (server.connect()?, postgres.connect()?);
    let mut random = StdRng::seed_from_u64(number("CORTEX_TEST_SEED").unwrap_or(37));
    ours.simple(&SCHEMA.replace('@', "WITH (shard_by = 'hash(tenant)')"))?;
    theirs.simple(&SCHEMA.replace('@', ""))?;
    for round in 0..number("CORTEX_TEST_STATEMENTS").unwrap_or(160) / 4 {
        let begin = ["BEGIN", "BEGIN ISOLATION LEVEL REPEATABLE READ"][round as usize % 2];
        let [a, b, c, d] =
            [(); 4].map(|()| STATEMENTS.choose(&mut random).copied().unwrap_or_default());
        let trigger = TRIGGERS.get(round as usize % 11).unwrap_or(&TRIGGERS[0]);
        let prepare = format!("DELETE FROM audit; CREATE OR REPLACE TRIGGER t {trigger}");
        let script = [
            &prepare,
            STATEMENTS[0],
            begin,
            a,
            b,
            "SAVEPOINT s",
            c,
            "ROLLBACK TO s",
            d,
            "END",
            CONTENTS,
        ];
        let script = script.map(|it| expand(it, &mut random));
        for sql in &script {
            assert_eq!(outcome(&mut ours, sql), outcome(&mut theirs, sql), "{sql} in {script:#?}");
        }
        if round % 16 == 15 {
            let from = 1 + round / 16 % 2;
            ours.simple(&format!("SELECT cortex.move_slots('docs', {from}, {})", 3 - from))?;
        }
    }
    ours.simple("DELETE FROM docs")?;
    let sizes = "SELECT pg_total_relation_size('docs') + pg_total_relation_size('parts')";
    ensure!(value(&mut ours, sizes)? == "0", "values remain without their rows");
    Ok(())
}

#[cfg(target_os = "linux")]
#[test]
fn statements_on_other_columns_neither_read_nor_log_large_values() -> Result<()> {
    const VALUE_BYTES: u64 = 320_000;
    let mut server = CortexServer::start(1)?;
    server.connect()?.simple(
        "CREATE TABLE t (id int PRIMARY KEY, n int, tag text, body text NOT NULL);
         CREATE INDEX ON t (md5(body)); CREATE TABLE child (id int REFERENCES t);
         INSERT INTO t SELECT id, 0, 'a', body FROM generate_series(1, 20) id,
           (SELECT string_agg(md5(i::text), '') body FROM generate_series(1, 10000) i) b",
    )?;
    server.stop()?;
    server.restart()?;
    let mut client = server.connect()?;
    let mut bytes_of = |sql: &str| -> Result<[u64; 2]> {
        let totals = |client: &mut Client| -> Result<[u64; 2]> {
            let io = std::fs::read_to_string(format!("/proc/{}/io", server.process_id()))?;
            let logged = value(client, "SELECT pg_wal_lsn_diff(pg_current_wal_lsn(), '0/0')")?;
            Ok([io.split_whitespace().nth(1).context("no rchar")?.parse()?, logged.parse()?])
        };
        let before = totals(&mut client)?;
        client.simple(sql).context(sql.to_owned())?;
        let after = totals(&mut client)?;
        Ok([0, 1].map(|at| after[at].saturating_sub(before[at])))
    };
    for sql in [
        "SELECT sum(n), max(tag) FROM t",
        "SELECT n + 1 FROM t WHERE id = 2",
        "SELECT tag FROM t WHERE id BETWEEN 3 AND 5 FOR UPDATE",
        "UPDATE t SET n = n + 1 WHERE id = 6 RETURNING tag",
        "UPDATE t SET tag = 'b' RETURNING id",
        "INSERT INTO t VALUES (7, 0, '', '') ON CONFLICT (id) DO UPDATE SET n = 5",
        "INSERT INTO child VALUES (8)",
        "CREATE INDEX ON t (tag); ANALYZE t",
        "MERGE INTO t USING generate_series(1, 20) i ON id = i WHEN MATCHED THEN UPDATE SET n = i",
        "CREATE ROLE r; GRANT ALL ON t TO r; CREATE POLICY p ON t USING (tag = 'b');
         ALTER TABLE t ENABLE ROW LEVEL SECURITY; SET ROLE r; UPDATE t SET n = 1; RESET ROLE",
        "CREATE FUNCTION f() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN NEW.tag = OLD.n; RETURN NEW; END';
         CREATE TRIGGER b BEFORE UPDATE ON t FOR EACH ROW EXECUTE FUNCTION f();
         CREATE TRIGGER a AFTER UPDATE ON t FOR EACH ROW EXECUTE FUNCTION f(); UPDATE t SET n = 2",
    ] {
        let bytes = bytes_of(sql)?;
        ensure!(bytes.iter().all(|it| *it < VALUE_BYTES / 2), "{sql} read and logged {bytes:?}");
    }
    let [read, logged] = bytes_of("UPDATE t SET body = body WHERE id = 9")?;
    ensure!(read > VALUE_BYTES / 2 && logged < VALUE_BYTES / 2, "read {read}, logged {logged}");
    Ok(())
}

#[test]
fn embeddings_are_searched_after_updates_of_other_columns() -> Result<()> {
    let server = CortexServer::start(2)?;
    let mut client = server.connect()?;
    for placement in ["hash(id)", "reference"] {
        client.simple(&format!(
            "DROP TABLE IF EXISTS t;
             CREATE TABLE t (id int PRIMARY KEY, n int, body text, e vector(400)) WITH (shard_by = '{placement}');
             CREATE INDEX ON t USING hnsw ((e::halfvec(400)) halfvec_l2_ops);
             INSERT INTO t SELECT i, 0, repeat(i::text, 2000), array_fill(i, ARRAY[400]) FROM generate_series(1, 30) i;
             COMMIT; UPDATE t SET n = id; UPDATE t SET e = array_fill(0, ARRAY[400]) WHERE id = 17"
        ))?;
        let zero = ["0"; 400].join(",");
        for column in ["e", "e::halfvec(400)"] {
            let search = format!(
                "SELECT n, length(body) FROM t WHERE body LIKE '%7' ORDER BY {column} <-> '[{zero}]' LIMIT 2"
            );
            assert_eq!(value(&mut client, &search)?, "17 4000 7 2000");
            assert_eq!(
                value(&mut client, &format!("SELECT sum(length) FROM ({search}) s"))?,
                "6000"
            );
        }
    }
    Ok(())
}

#[test]
fn replaced_trigger_function_never_sees_an_unread_value() -> Result<()> {
    let server = CortexServer::start(1)?;
    let mut client = server.connect()?;
    client.simple(
        "CREATE TABLE t AS SELECT generate_series(1, 2) n, repeat('x', 5000) body;
         CREATE FUNCTION swap() RETURNS void LANGUAGE plpgsql AS $$ BEGIN
           CREATE OR REPLACE FUNCTION f() RETURNS trigger LANGUAGE plpgsql
           AS 'BEGIN NEW.n = length(NEW.body); RETURN NEW; END'; END $$;
         CREATE FUNCTION f() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN PERFORM swap(); RETURN NEW; END';
         CREATE TRIGGER b BEFORE UPDATE ON t FOR EACH ROW EXECUTE FUNCTION f()",
    )?;
    assert_eq!(outcome(&mut client, "UPDATE t SET n = 0"), Err("40001".to_owned()));
    Ok(())
}
