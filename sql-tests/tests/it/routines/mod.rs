//! Tests of functions and triggers that need several sessions, a restart or PostgreSQL's tools.
//! `slt/pg_compat/routines.slt` has the single statements.

mod programs;

use std::{thread, time::Duration};

use anyhow::{Result, anyhow, ensure};
use cortex_sql_tests::{
    Client, CortexServer,
    client::{Parameter, Target},
    postgres::Postgres,
};

use crate::{
    clients::is_installed,
    dump::{dump, restore},
};

/// Returns the first value of the result, or the SQLSTATE of the error.
fn outcome(client: &mut Client, sql: &str) -> String {
    match client.simple(sql) {
        Ok(reply) => reply.text().into_iter().flatten().flatten().next().unwrap_or_default(),
        Err(error) => error.code().map_or_else(|| error.to_string(), str::to_owned),
    }
}

#[test]
fn call_warns_once_if_an_unrecorded_domain_could_change_its_meaning() -> Result<()> {
    let server = CortexServer::start(1)?;
    let mut client = server.connect()?;
    client.simple(
        "CREATE DOMAIN word AS text;
         CREATE TABLE t AS SELECT 'a'::word AS w, '{a}'::word[] AS ws FROM generate_series(1, 3);
         CREATE FUNCTION upper(word) RETURNS text LANGUAGE sql AS $$SELECT 'own'$$;
         CREATE FUNCTION word(text) RETURNS text LANGUAGE sql AS $$SELECT 'function'$$",
    )?;
    let in_loop = |call: &str| {
        format!(
            "DO $$ DECLARE r record; x text; BEGIN
                FOR r IN SELECT ws[1] AS w FROM t LOOP x := {call}; END LOOP; END $$"
        )
    };
    for (sql, n_warnings) in [
        (&*in_loop("upper(r.w)"), 1),
        (&in_loop("(SELECT upper(r.w) FROM t LIMIT 1)"), 1),
        (&in_loop("word(r.w)"), 1),
        (&in_loop("upper(r.w::word) || upper(r.w::text) || lower(r.w)"), 0),
        ("SELECT upper((array_remove(ws, NULL))[1]) FROM t", 1),
        ("SELECT upper((array_remove(ws, NULL))[1]) FROM t", 1),
        ("CREATE VIEW v AS SELECT upper((array_remove(ws, NULL))[1]) FROM t", 1),
        ("SELECT * FROM v", 0),
        ("CREATE FUNCTION f(ws word[]) RETURNS text RETURN upper((ws || ws)[1])", 1),
        ("SELECT upper(w), upper('a'), upper(w || 'b'), upper(lower(w)), upper(ws[1]) FROM t", 0),
    ] {
        client.notices.clear();
        client.simple(sql)?;
        let is_warning = |it: &&String| it.starts_with("could not determine the domain");
        let notices = &client.notices;
        ensure!(notices.iter().filter(is_warning).count() == n_warnings, "{sql}: {notices:?}");
    }
    Ok(())
}

#[test]
fn parameter_of_a_domain_is_converted_and_checked() -> Result<()> {
    let server = CortexServer::start(3)?;
    let mut client = server.connect()?;
    client.simple(
        "CREATE DOMAIN pos AS int NOT NULL CHECK (VALUE > 0);
         CREATE DOMAIN code AS varchar(3);
         CREATE DOMAIN price AS numeric(4,1) CHECK (VALUE <> 1.2);
         CREATE TABLE t (id int PRIMARY KEY) WITH (shard_by = 'hash(id)')",
    )?;
    let cases = [
        ("pos", Some("1"), "1"),
        ("pos", Some("0"), "23514"),
        ("pos", None, "23502"),
        ("pos[]", Some("{1}"), "{1}"),
        ("pos[]", Some("{1,0}"), "23514"),
        ("code", Some("abcd"), "22001"),
        ("code[]", Some("{abcd}"), "22001"),
        ("price", Some("1.55"), "1.6"),
        ("price", Some("1.23"), "23514"),
    ];
    let oid = |client: &mut Client, ty| outcome(client, &format!("SELECT '{ty}'::regtype::oid"));
    for (at, (ty, value, expected)) in cases.into_iter().enumerate() {
        let (name, oid) = (at.to_string(), oid(&mut client, ty).parse()?);
        client.prepare(&name, "SELECT $1", &[oid])?;
        let found = match client.prepared(&name, &[Parameter::text(value)], false) {
            Ok(reply) => reply.text().concat().remove(0),
            Err(error) => error.code().map(str::to_owned),
        };
        ensure!(found.as_deref() == Some(expected), "{ty} {value:?}: {found:?}");
        client.simple(&format!("PREPARE p{at} ({ty}) AS SELECT $1 AS v"))?;
        let execute =
            format!("EXECUTE p{at} ({})", value.map_or("NULL".into(), |it| format!("'{it}'")));
        for sql in [format!("CREATE TABLE t{at} AS {execute}; TABLE t{at}"), execute] {
            let found = outcome(&mut client, &sql);
            ensure!(found == expected, "{ty}: {sql}: {found}");
        }
    }
    let pos = oid(&mut client, "pos").parse()?;
    client.prepare("insert", "INSERT INTO t VALUES ($1)", &[pos])?;
    let runs = [&["1"], &["2"], &["-3"], &["4"]].map(|row| ("insert", &row[..]));
    let error = client.prepared_pipeline(&runs).err();
    ensure!(error.as_ref().and_then(|it| it.code()) == Some("23514"), "{error:?}");
    ensure!(outcome(&mut client, "SELECT count(*) FROM t") == "0");
    Ok(())
}

#[test]
fn execute_checks_the_domain_of_an_argument_once() -> Result<()> {
    let server = CortexServer::start(1)?;
    let mut client = server.connect()?;
    client.simple(
        "CREATE SEQUENCE n_checks;
         CREATE DOMAIN counted AS int CHECK (nextval('n_checks') > 0);
         PREPARE p (counted) AS SELECT $1",
    )?;
    ensure!(outcome(&mut client, "EXECUTE p (1)") == "1");
    let n_checks = outcome(&mut client, "SELECT currval('n_checks')");
    ensure!(n_checks == "1", "{n_checks} checks");
    Ok(())
}

/// The triggers read a counter and write it back, so a lost update changes the total.
const COUNTERS: &str = "
    CREATE TABLE items (bucket int, id int, amount int, PRIMARY KEY (bucket, id))
        WITH (shard_by = 'hash(bucket)');
    CREATE TABLE totals (bucket int PRIMARY KEY, n int, amount int) WITH (shard_by = 'hash(bucket)');
    CREATE TABLE changes (n int);
    INSERT INTO totals SELECT g, 0, 0 FROM generate_series(0, 3) g;
    INSERT INTO changes VALUES (0);
    CREATE FUNCTION keep_totals() RETURNS trigger LANGUAGE plpgsql AS $$
    DECLARE total totals;
    BEGIN
        SELECT * INTO total FROM totals WHERE bucket = coalesce(NEW.bucket, OLD.bucket) FOR UPDATE;
        UPDATE totals SET amount = total.amount + coalesce(NEW.amount, 0) - coalesce(OLD.amount, 0),
            n = n + CASE TG_OP WHEN 'INSERT' THEN 1 WHEN 'DELETE' THEN -1 ELSE 0 END
        WHERE bucket = total.bucket;
        UPDATE changes SET n = n + 1;
        RETURN NULL;
    END $$;
    CREATE TRIGGER keep AFTER INSERT OR UPDATE OR DELETE ON items
        FOR EACH ROW EXECUTE FUNCTION keep_totals()";

/// Writes a few rows that other clients write too. Returns the number of committed row changes.
fn contend(target: &Target, first: usize) -> Result<u64> {
    let (mut client, mut n_changes) = (Client::connect(target)?, 0);
    for step in first..first + 60 {
        let (bucket, id) = (step % 4, step % 3);
        let key = format!("bucket = {bucket} AND id = {id}");
        let sql = match step % 5 {
            0 => format!("DELETE FROM items WHERE {key}"),
            1 | 2 => format!("UPDATE items SET amount = amount + 1 WHERE {key}"),
            _ => format!(
                "INSERT INTO items VALUES ({bucket}, {id}, 5)
                 ON CONFLICT (bucket, id) DO UPDATE SET amount = items.amount + 2"
            ),
        };
        n_changes += client.simple(&sql)?.n_rows();
    }
    Ok(n_changes)
}

#[test]
fn counters_of_triggers_stay_exact_under_contention() -> Result<()> {
    for n_shards in [1, 4] {
        let server = CortexServer::start(n_shards)?;
        let (mut client, target) = (server.connect()?, &server.target);
        client.simple(COUNTERS)?;
        let n_changes = thread::scope(|scope| {
            let writers: Vec<_> =
                (0..6).map(|n| scope.spawn(move || contend(target, n / 2))).collect();
            let counts = writers
                .into_iter()
                .map(|it| it.join().map_err(|_| anyhow!("a writer panicked"))?);
            counts.sum::<Result<u64>>()
        })?;
        ensure!(outcome(&mut client, "SELECT n FROM changes") == n_changes.to_string());
        let wrong = "SELECT count(*) FROM totals t WHERE (n, amount) <>
            (SELECT count(*), coalesce(sum(amount), 0) FROM items WHERE bucket = t.bucket)";
        ensure!(outcome(&mut client, wrong) == "0", "wrong totals on {n_shards} shards");
    }
    Ok(())
}

#[test]
fn endless_code_ends_with_an_error_and_leaves_no_change() -> Result<()> {
    let server = CortexServer::start(2)?;
    let mut client = server.connect()?;
    client.simple(
        "CREATE TABLE t (n int);
         CREATE FUNCTION spin() RETURNS int LANGUAGE plpgsql AS $$ BEGIN
             INSERT INTO t VALUES (1);
             LOOP BEGIN PERFORM 1; EXCEPTION WHEN OTHERS THEN NULL; END; END LOOP;
         END $$;
         CREATE FUNCTION deep(n int) RETURNS int LANGUAGE plpgsql AS 'BEGIN RETURN deep(n + 1); END';
         CREATE TABLE echo (n int);
         CREATE FUNCTION again() RETURNS trigger LANGUAGE plpgsql
             AS 'BEGIN INSERT INTO echo VALUES (1); RETURN NEW; END';
         CREATE TRIGGER again BEFORE INSERT ON echo FOR EACH ROW EXECUTE FUNCTION again()",
    )?;
    for sql in ["SELECT deep(0)", "INSERT INTO echo VALUES (1)"] {
        ensure!(outcome(&mut client, sql) == "54001", "{sql}");
    }
    let key = client.cancel_key.clone();
    client.send_query("SELECT spin()")?;
    server.connect()?.await_statement("SELECT spin%")?;
    thread::sleep(Duration::from_millis(50));
    key.cancel()?;
    ensure!(client.answer().is_err_and(|error| error.code() == Some("57014")));

    client.simple("SET statement_timeout = 200")?;
    for sql in [
        "DO 'BEGIN LOOP END LOOP; END'",
        "SELECT spin()",
        "SELECT spin() FROM generate_series(1, 2)",
    ] {
        ensure!(outcome(&mut client, sql) == "57014", "{sql}");
    }
    client.simple("RESET statement_timeout; SET cortex.query_memory = '16MB'")?;
    client.simple(
        "CREATE FUNCTION flood() RETURNS SETOF text LANGUAGE plpgsql
             AS 'BEGIN LOOP RETURN NEXT repeat(''x'', 100000); END LOOP; END'",
    )?;
    ensure!(outcome(&mut client, "SELECT count(*) FROM flood()") == "53200");
    ensure!(outcome(&mut client, "SELECT (SELECT count(*) FROM t) + count(*) FROM echo") == "0");
    Ok(())
}

#[test]
fn functions_use_the_privileges_of_the_caller_or_the_definer() -> Result<()> {
    let server = CortexServer::start(2)?;
    let mut client = server.connect()?;
    client.simple(
        "CREATE TABLE secrets (v text); INSERT INTO secrets VALUES ('hidden'); CREATE ROLE reader;
         CREATE FUNCTION inlined() RETURNS SETOF text LANGUAGE sql STABLE AS 'SELECT v FROM secrets';
         CREATE FUNCTION invoker() RETURNS text LANGUAGE plpgsql
             AS 'BEGIN RETURN (SELECT v FROM secrets); END';
         CREATE FUNCTION definer() RETURNS text LANGUAGE sql SECURITY DEFINER AS 'SELECT invoker()';
         CREATE FUNCTION private() RETURNS int LANGUAGE sql IMMUTABLE AS 'SELECT 1';
         REVOKE EXECUTE ON FUNCTION private FROM PUBLIC",
    )?;
    // The statements are cached by now.
    client
        .simple("SELECT * FROM inlined(); SELECT invoker(); SELECT private(); SET ROLE reader")?;
    ensure!(outcome(&mut client, "SELECT definer()") == "hidden");
    for sql in
        ["SELECT * FROM inlined()", "SELECT invoker()", "SELECT private()", "DROP FUNCTION invoker"]
    {
        ensure!(outcome(&mut client, sql) == "42501", "{sql}");
    }
    ensure!(outcome(&mut client, "SELECT current_user") == "reader");
    Ok(())
}

#[test]
fn policies_apply_to_rows_after_their_triggers() -> Result<()> {
    let server = CortexServer::start(2)?;
    let mut client = server.connect()?;
    client.simple(
        "CREATE ROLE author; GRANT CREATE ON SCHEMA public TO author; SET ROLE author;
         CREATE TABLE books (id int PRIMARY KEY); INSERT INTO books VALUES (1);
         CREATE TABLE pages (id int PRIMARY KEY, book int REFERENCES books ON DELETE CASCADE, n int);
         INSERT INTO pages VALUES (1, 1, 1), (2, 1, -1);
         CREATE FUNCTION is_visible(n int) RETURNS bool LANGUAGE plpgsql AS 'BEGIN RETURN n > 0; END';
         CREATE POLICY visible ON pages USING (is_visible(n));
         ALTER TABLE pages ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY;
         CREATE FUNCTION negate() RETURNS trigger LANGUAGE plpgsql
             AS 'BEGIN NEW.n := -NEW.n; RETURN NEW; END';
         CREATE TRIGGER negate BEFORE UPDATE ON pages FOR EACH ROW EXECUTE FUNCTION negate()",
    )?;
    for (id, n, expected) in [(1, 5, "42501"), (1, -5, "5"), (2, -5, "42501")] {
        let sql = format!(
            "INSERT INTO pages VALUES ({id}, 1, 1) ON CONFLICT (id) DO UPDATE SET n = {n} RETURNING n"
        );
        ensure!(outcome(&mut client, &sql) == expected, "{sql}");
    }
    ensure!(client.simple("COPY (SELECT n FROM pages) TO STDOUT")?.copied == b"5\n");
    client.simple("DELETE FROM books; RESET ROLE")?;
    ensure!(outcome(&mut client, "SELECT count(*) FROM pages") == "0");
    Ok(())
}

#[test]
fn composite_values_arrive_as_parameters_and_by_copy() -> Result<()> {
    let server = CortexServer::start(2)?;
    let mut client = server.connect()?;
    client.simple(
        "CREATE DOMAIN positive AS int CHECK (VALUE > 0); CREATE TYPE pair AS (a positive, b text);
         CREATE TABLE pairs (p pair); CREATE EXTENSION hstore",
    )?;
    let binary = client.extended("SELECT ROW(1, 'a \"b')::pair", &[], true)?;
    let oid = binary.columns[0].oid;
    let parameter = [Parameter { oid, binary: true, bytes: binary.rows[0][0].clone() }];
    client.extended_with("INSERT INTO pairs VALUES ($1)", &parameter, false)?;
    let found = client.extended_with("SELECT (p).b FROM pairs WHERE p = $1", &parameter, false)?;
    ensure!(found.text() == [[Some("a \"b".to_owned())]]);
    ensure!(outcome(&mut client, "SELECT hstore(p #= 'a=>7') -> 'a' FROM pairs") == "7");
    let copied = client.copy_in("COPY pairs FROM STDIN", &b"(0,x)\n"[..]);
    ensure!(copied.is_err_and(|error| error.code() == Some("23514")));
    Ok(())
}

const SCHEMA: &str = r#"
    CREATE TYPE address AS (street text, zip int);
    CREATE TABLE people (id int PRIMARY KEY, home address, earlier address[], edits int DEFAULT 0);
    CREATE TABLE audit (id int, operation text);
    CREATE FUNCTION twice(n int DEFAULT 2) RETURNS int LANGUAGE sql IMMUTABLE STRICT RETURN n * 2;
    CREATE FUNCTION n_people() RETURNS bigint LANGUAGE sql BEGIN ATOMIC SELECT count(*) + twice(0) FROM people; END;
    CREATE FUNCTION zips(VARIADIC ids int[]) RETURNS TABLE (zip int) LANGUAGE plpgsql STABLE
        SECURITY DEFINER SET search_path = public AS $$
        BEGIN RETURN QUERY SELECT (home).zip FROM people WHERE id = ANY (ids); END $$;
    CREATE PROCEDURE bump(INOUT n int, a address DEFAULT NULL) LANGUAGE plpgsql AS 'BEGIN n := n + 1; END';
    CREATE FUNCTION "Edit"() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
        INSERT INTO public.audit VALUES (NEW.id, TG_ARGV[0]);
        NEW.edits := NEW.edits + 1;
        RETURN NEW;
    END $$;
    CREATE TRIGGER edit BEFORE INSERT OR UPDATE OF home ON people FOR EACH ROW WHEN (NEW.id > 0)
        EXECUTE FUNCTION "Edit"('it''s');
    CREATE TRIGGER idle AFTER UPDATE ON people FOR EACH ROW EXECUTE FUNCTION "Edit"('idle');
    ALTER TABLE people DISABLE TRIGGER idle;
    CREATE VIEW doubled AS SELECT twice(id) AS n, (home).street FROM people;
    CREATE INDEX ON people (twice(id));
    COMMENT ON FUNCTION twice IS 'doubles';
    REVOKE EXECUTE ON FUNCTION zips FROM PUBLIC;
    INSERT INTO people VALUES (1, ('a "b", c', 10), ARRAY[('x', NULL)::address])"#;

/// Uses every object of `SCHEMA` in a transaction that it rolls back.
fn behavior(target: &Target) -> Result<Vec<String>> {
    let mut client = Client::connect(target)?;
    client.simple("BEGIN; UPDATE people SET home.zip = 11")?;
    let questions = [
        "SELECT people::text FROM people",
        "SELECT string_agg(operation, ' ') FROM audit",
        "SELECT doubled::text FROM doubled",
        "SELECT twice() + n_people()",
        "SELECT * FROM zips(1, 2)",
        "CALL bump(1)",
        "SELECT obj_description('twice'::regproc)",
        "SELECT proacl FROM pg_proc WHERE proname = 'zips'",
    ];
    questions.iter().map(|sql| Ok(format!("{:?}", client.simple(sql)?.text()))).collect()
}

#[test]
fn routines_survive_a_kill_and_dumps_in_both_directions() -> Result<()> {
    let mut server = CortexServer::start(2)?;
    server.connect()?.simple(SCHEMA)?;
    let expected = behavior(&server.target)?;
    ensure!(expected[1].contains("it's it's"), "{expected:?}");
    server.kill()?;
    server.restart()?;
    ensure!(behavior(&server.target)? == expected);

    let Some(postgres) = Postgres::find()?.filter(|_| is_installed("pg_dump")) else {
        return Ok(());
    };
    let database = format!("cortex_routines_{}", std::process::id());
    postgres.connect()?.simple(&format!("CREATE DATABASE {database}"))?;
    let (theirs, copy) = (Target { database, ..postgres.target.clone() }, CortexServer::start(2)?);
    restore(&theirs, &dump(&server.target, &[])?)?;
    restore(&copy.target, &dump(&theirs, &[])?)?;
    for target in [&theirs, &copy.target] {
        let found = behavior(target)?;
        ensure!(found == expected, "{found:?} instead of {expected:?}");
    }
    postgres.connect()?.simple(&format!("DROP DATABASE {} WITH (FORCE)", theirs.database))?;
    Ok(())
}
