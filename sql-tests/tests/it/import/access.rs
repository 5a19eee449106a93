//! Tests that a copied database is never more open than its source.

use anyhow::Result;
use cortex_sql_tests::{
    Client, note_skip,
    postgres::{Postgres, bin_dir},
};

use super::Fixture;
use crate::clients::is_installed;

/// Both servers have these roles.
const ROLES: &str = "CREATE ROLE reader; CREATE ROLE keeper; CREATE ROLE tenants";

const NOTES: &str = "
    CREATE TABLE members (name text, tenant int);
    CREATE TABLE notes (id serial, tenant int, body text);
    INSERT INTO members VALUES ('reader', 1);
    INSERT INTO notes (tenant) VALUES (1), (2);
    GRANT SELECT ON members, notes TO reader;
    ALTER TABLE notes ENABLE ROW LEVEL SECURITY;
    CREATE POLICY everyone ON notes TO reader USING (true)";

struct Servers {
    /// Roles belong to a server, so each test starts its own.
    source: Postgres,
    target: Fixture,
    url: String,
}

impl Servers {
    fn start(sql: &str) -> Result<Option<Servers>> {
        let Some(bin) = bin_dir().filter(|_| is_installed("pg_dump")) else {
            note_skip("no PostgreSQL is installed");
            return Ok(None);
        };
        let (source, target) = (Postgres::start(&bin)?, Fixture::new()?);
        source.connect()?.simple(&format!("{ROLES}; {NOTES}; {sql}"))?;
        target.rows(ROLES)?;
        let url = format!("postgres://postgres@127.0.0.1:{}/postgres", source.target.port);
        Ok(Some(Servers { source, target, url }))
    }

    /// Checks the first value or the SQLSTATE that `reader` gets on the source and on the copy.
    #[track_caller]
    fn expect(&self, sql: &str, expected: [&str; 2]) -> Result<()> {
        let outcome = |mut client: Client| match client.simple(&format!("SET ROLE reader; {sql}")) {
            Ok(reply) => reply.text().concat().into_iter().flatten().next().unwrap_or_default(),
            Err(error) => error.code().unwrap_or_default().to_owned(),
        };
        assert_eq!(
            [self.source.connect()?, self.target.server.connect()?].map(outcome),
            expected,
            "{sql}"
        );
        Ok(())
    }
}

#[test]
fn copy_keeps_owners_privileges_and_policies() -> Result<()> {
    let sql = "
        CREATE FUNCTION my_tenant() RETURNS int LANGUAGE sql STABLE
            AS 'SELECT tenant FROM public.members WHERE name = current_user';
        CREATE POLICY own ON notes AS RESTRICTIVE USING (tenant = my_tenant());
        CREATE FUNCTION wipe() RETURNS void LANGUAGE plpgsql SECURITY DEFINER
            AS 'DECLARE n public.notes%ROWTYPE; BEGIN DELETE FROM public.notes; END';
        REVOKE EXECUTE ON FUNCTION wipe FROM PUBLIC;
        CREATE FUNCTION who() RETURNS text SECURITY DEFINER RETURN current_user;
        ALTER FUNCTION who OWNER TO keeper;
        CREATE SCHEMA hr AUTHORIZATION keeper;
        CREATE TYPE hr.grade AS ENUM ('a');
        CREATE TABLE hr.staff (id serial, pay int, n int GENERATED ALWAYS AS IDENTITY);
        ALTER TABLE hr.staff OWNER TO keeper;
        GRANT USAGE ON SCHEMA hr TO reader;
        GRANT SELECT (id) ON hr.staff TO reader;
        REVOKE USAGE ON TYPE hr.grade FROM PUBLIC;
        CREATE MATERIALIZED VIEW seen AS SELECT count(*) FROM notes;
        ALTER MATERIALIZED VIEW seen OWNER TO reader;
        REFRESH MATERIALIZED VIEW seen;
        REVOKE CONNECT ON DATABASE postgres FROM PUBLIC;
        REVOKE USAGE ON SCHEMA public FROM PUBLIC;
        GRANT USAGE ON SCHEMA public TO reader;
        ALTER DEFAULT PRIVILEGES REVOKE EXECUTE ON FUNCTIONS FROM PUBLIC";
    let Some(it) = Servers::start(sql)? else { return Ok(()) };
    it.target.rows("ALTER DEFAULT PRIVILEGES GRANT ALL ON TABLES TO reader")?;
    it.target.succeeds(&[&it.url], &["0 refused"])?;
    for (sql, expected) in [
        ("SELECT count(*) FROM notes", "1"),
        ("DELETE FROM members", "42501"),
        ("SELECT wipe()", "42501"),
        ("SELECT who()", "keeper"),
        ("SELECT count(id) FROM hr.staff", "0"),
        ("SELECT pay FROM hr.staff", "42501"),
        ("SET ROLE keeper; INSERT INTO hr.staff DEFAULT VALUES RETURNING id", "1"),
        ("TABLE seen", "1"),
        ("SELECT has_type_privilege('hr.grade', 'USAGE')", "f"),
        ("SELECT has_database_privilege('postgres', 'CONNECT')", "f"),
        ("SELECT has_schema_privilege('keeper', 'public', 'USAGE')", "f"),
        (
            "RESET ROLE; CREATE FUNCTION f() RETURNS int RETURN 1; SET ROLE reader; SELECT f()",
            "42501",
        ),
    ] {
        it.expect(sql, [expected; 2])?;
    }
    Ok(())
}

#[test]
fn objects_that_run_as_a_missing_owner_are_closed() -> Result<()> {
    let sql = "
        CREATE ROLE absent;
        GRANT SELECT ON notes TO absent;
        CREATE VIEW inner_view AS TABLE notes;
        CREATE VIEW outer_view AS TABLE inner_view;
        GRANT SELECT ON inner_view, outer_view TO reader;
        CREATE FUNCTION who() RETURNS text SECURITY DEFINER RETURN current_user;
        CREATE FUNCTION pass() RETURNS trigger LANGUAGE plpgsql SECURITY DEFINER
            AS 'BEGIN RETURN new; END';
        CREATE TRIGGER p BEFORE INSERT ON members FOR EACH ROW EXECUTE FUNCTION pass();
        CREATE FUNCTION dynamic(OUT n int) LANGUAGE plpgsql SECURITY DEFINER
            AS $$ BEGIN EXECUTE 'SELECT count(*) FROM inner' || '_view' INTO n; END $$;
        CREATE TABLE visits (name text DEFAULT who());
        CREATE FUNCTION visit() RETURNS text LANGUAGE sql SECURITY DEFINER
            AS 'INSERT INTO public.visits DEFAULT VALUES RETURNING name';
        ALTER VIEW inner_view OWNER TO absent;
        ALTER FUNCTION who OWNER TO absent;
        ALTER FUNCTION pass OWNER TO absent";
    let Some(it) = Servers::start(sql)? else { return Ok(()) };
    let parts = ["role \"absent\" does not exist", "Refused: TRIGGER", "only its owner can use"];
    it.target.succeeds(&[&it.url, "--skip-refused"], &parts)?;
    it.expect("SELECT who()", ["absent", "42501"])?;
    it.expect("SELECT visit()", ["absent", "42501"])?;
    it.expect("SELECT dynamic()", ["0", "42501"])?;
    it.expect("SELECT count(*) FROM inner_view", ["0", "42501"])?;
    it.expect("SELECT count(*) FROM outer_view", ["0", "42501"])
}

#[test]
fn table_that_loses_a_restrictive_policy_shows_no_rows() -> Result<()> {
    let sql = "
        CREATE FUNCTION size(int) RETURNS int LANGUAGE internal AS 'int4abs';
        CREATE POLICY own ON notes AS RESTRICTIVE USING (size(tenant) = 1);
        GRANT tenants TO reader;
        ALTER TABLE members ENABLE ROW LEVEL SECURITY;
        CREATE POLICY everyone ON members USING (true);
        CREATE POLICY hidden ON members AS RESTRICTIVE TO tenants USING (false)";
    let Some(it) = Servers::start(sql)? else { return Ok(()) };
    it.target.succeeds(&[&it.url, "--skip-refused"], &["GRANT \"tenants\" TO \"reader\""])?;
    it.expect("SELECT count(*) FROM notes", ["1", "0"])?;
    it.expect("SELECT count(*) FROM members", ["0", "0"])
}

#[test]
fn role_with_more_access_in_the_target_stops_the_import() -> Result<()> {
    let sql = "CREATE POLICY staff ON notes TO tenants USING (true);
               REVOKE USAGE ON SCHEMA public FROM PUBLIC";
    let Some(it) = Servers::start(sql)? else { return Ok(()) };
    it.target.rows(
        "ALTER ROLE reader BYPASSRLS; ALTER ROLE keeper SUPERUSER; CREATE ROLE guest NOINHERIT;
         GRANT tenants, pg_read_all_data TO guest; GRANT USAGE ON SCHEMA public TO guest;
         CREATE ROLE unrelated; GRANT unrelated TO tenants; CREATE ROLE boss SUPERUSER",
    )?;
    let gains = [
        "\"reader\" has BYPASSRLS",
        "\"keeper\" has SUPERUSER",
        "\"guest\" has the privileges of \"tenants\"",
        "\"guest\" has the privileges of \"pg_read_all_data\"",
        "\"guest\" has USAGE ON SCHEMA public",
    ];
    it.target.fails(&[&it.url, "--skip-refused"], &gains)?;
    assert!(it.target.lacks_table("notes")?);
    it.target.rows("ALTER ROLE reader NOBYPASSRLS; ALTER ROLE keeper NOSUPERUSER")?;
    it.target.succeeds(&[&it.url, "--trust-role", "guest"], &["\"boss\" is a superuser"])
}

#[test]
fn skip_refused_does_not_skip_a_protection() -> Result<()> {
    let sql = "
        REVOKE EXECUTE ON FUNCTION pg_sleep FROM PUBLIC;
        CREATE RULE keep AS ON DELETE TO members DO INSTEAD NOTHING;
        CREATE VIEW names AS TABLE members;
        GRANT DELETE ON members TO keeper;
        GRANT DELETE ON names TO tenants";
    let Some(it) = Servers::start(sql)? else { return Ok(()) };
    let gains = [
        "\"public\" would not be restricted by REVOKE",
        "\"keeper\" would not be restricted by RULE",
        "\"tenants\" would not be restricted by RULE",
    ];
    let mut arguments = vec![it.url.as_str(), "--skip-refused"];
    it.target.fails(&arguments, &gains)?;
    arguments.extend(["--trust-role=public", "--trust-role=keeper", "--trust-role=tenants"]);
    it.target.succeeds(&arguments, &["2 refused"])
}

#[test]
fn revocation_that_cortexdb_cannot_repeat_is_refused() -> Result<()> {
    let sql = "CREATE EXTENSION pgcrypto;
               REVOKE EXECUTE ON FUNCTION pg_sleep, gen_random_bytes FROM PUBLIC";
    let Some(it) = Servers::start(sql)? else { return Ok(()) };
    it.target.fails(&[&it.url], &["Refused: REVOKE EXECUTE ON FUNCTION pg_sleep", "2 refused"])
}

#[test]
fn partitions_are_copied_with_the_placement_and_policies_of_their_parent() -> Result<()> {
    let sql = "
        CREATE TABLE sales (id serial, day int, PRIMARY KEY (id, day)) PARTITION BY RANGE (day);
        CREATE TABLE early (day int NOT NULL, id int NOT NULL);
        ALTER TABLE sales ATTACH PARTITION early FOR VALUES FROM (0) TO (3);
        CREATE TABLE late PARTITION OF sales DEFAULT PARTITION BY LIST (id);
        CREATE TABLE latest PARTITION OF late DEFAULT;
        COMMENT ON TABLE early IS 'old';
        CREATE INDEX ON sales (day);
        CREATE TABLE refunds (id int, day int, FOREIGN KEY (id, day) REFERENCES sales);
        INSERT INTO sales (day) VALUES (2), (4), (6);
        ALTER TABLE sales ENABLE ROW LEVEL SECURITY;
        CREATE POLICY past ON sales USING (day < 5);
        GRANT SELECT ON sales TO reader";
    let Some(it) = Servers::start(sql)? else { return Ok(()) };
    let copied = ["public.early: 1 row", "public.latest: 2 rows"];
    it.target.succeeds(&[&it.url, "--shard-by=sales=id"], &copied)?;
    it.expect("SELECT count(*) FROM pg_inherits", ["9", "9"])?;
    it.expect("SELECT sum(day) FROM sales", ["6", "6"])
}
