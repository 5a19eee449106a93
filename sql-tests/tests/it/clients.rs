//! Tests with real clients: psql, psycopg 2 and 3, SQLAlchemy 2, asyncpg, pgvector-python and
//! tokio-postgres. A client that is not installed is skipped with a message. The Python scripts in
//! `clients/*.py` also run against PostgreSQL.

use std::{
    path::PathBuf,
    process::{Command, Stdio},
};

use anyhow::{Context, Result, bail, ensure};
use cortex_sql_tests::{CortexServer, client::Target, note_skip, postgres};
use tokio_postgres::{NoTls, types::Type};

use crate::kits::{Kit, script};

/// Returns a command with the connection parameters in its environment.
pub fn client(program: impl AsRef<std::ffi::OsStr>, target: &Target) -> Command {
    let mut command = Command::new(program);
    command
        .env("PGHOST", &target.host)
        .env("PGPORT", target.port.to_string())
        .env("PGUSER", &target.user)
        .env("PGDATABASE", &target.database)
        .stdin(Stdio::null());
    command
}

/// Returns true if a program is installed, and reports a skip otherwise.
pub fn is_installed(program: &str) -> bool {
    let found = Command::new(program).arg("--version").output();
    let found = found.is_ok_and(|out| out.status.success());
    if !found {
        note_skip(format!("{program} is not installed"));
    }
    found
}

/// Returns a Python that has these modules: the system's, or the one installed by the ignored
/// tests. Reports a skip if there is none.
pub fn python_with(modules: &[&str]) -> Result<Option<PathBuf>> {
    let imports = format!("import {}", modules.join(", "));
    let has_them = |python: &PathBuf| {
        let found = Command::new(python).args(["-c", &imports]).output();
        found.is_ok_and(|out| out.status.success())
    };
    let machine = Some(PathBuf::from("python3")).filter(has_them);
    let found = if machine.is_some() { machine } else { Kit::Python.find()?.filter(has_them) };
    if found.is_none() {
        note_skip(format!("python3 with {} is not installed", modules.join(", ")));
    }
    Ok(found)
}

/// Runs a script in Python, if the modules it needs are there.
fn python(name: &str, modules: &[&str]) -> Result<()> {
    let Some(python) = python_with(modules)? else { return Ok(()) };
    let server = CortexServer::start(4)?;
    // A table of each script lies on one shard, then over all of them.
    for options in ["", "-c cortex.default_shard_by=primary_key"] {
        let out =
            client(&python, &server.target).arg(script(name)).env("PGOPTIONS", options).output()?;
        if !out.status.success() {
            bail!("{name} {options}: {}", String::from_utf8_lossy(&out.stderr));
        }
        print!("{}", String::from_utf8_lossy(&out.stdout));
    }
    Ok(())
}

#[test]
pub fn psycopg() -> Result<()> {
    python("psycopg_crud.py", &["psycopg"])
}

#[test]
pub fn psycopg2() -> Result<()> {
    python("psycopg2_crud.py", &["psycopg2"])
}

#[test]
pub fn sqlalchemy() -> Result<()> {
    python("sqlalchemy_orm.py", &["sqlalchemy", "psycopg"])
}

#[test]
pub fn psycopg_speaks_cortexql() -> Result<()> {
    python("psycopg_cortexql.py", &["psycopg"])
}

#[test]
pub fn asyncpg_speaks_cortexql() -> Result<()> {
    python("asyncpg_cortexql.py", &["asyncpg"])
}

#[test]
pub fn asyncpg() -> Result<()> {
    python("asyncpg_crud.py", &["asyncpg"])
}

#[test]
pub fn pgvector() -> Result<()> {
    python("pgvector_types.py", &["pgvector", "psycopg", "asyncpg", "sqlalchemy", "numpy"])
}

/// Returns the psql of the installed PostgreSQL, or else the psql in `PATH`.
pub fn psql_program() -> PathBuf {
    let program = postgres::bin_dir().map(|dir| dir.join("psql")).filter(|path| path.exists());
    program.unwrap_or_else(|| "psql".into())
}

/// What psql prints for a command, without decoration.
fn psql(target: &Target, command: &str) -> Result<String> {
    let out = client(psql_program(), target).args(["-X", "-A", "-q", "-c", command]).output()?;
    let (said, errors) =
        (String::from_utf8_lossy(&out.stdout), String::from_utf8_lossy(&out.stderr));
    ensure!(out.status.success() && errors.is_empty(), "{command}: {said}{errors}");
    Ok(said.into_owned())
}

/// Tests psql's login over TLS, with and without a certificate that supports channel binding.
#[test]
fn psql_binds_its_login_to_the_certificate() -> Result<()> {
    if !is_installed("psql") {
        return Ok(());
    }
    for (algorithm, can_bind) in [
        (&rcgen::PKCS_ECDSA_P256_SHA256, true),
        (&rcgen::PKCS_ECDSA_P384_SHA384, true),
        // Ed25519 signatures name no hash, so libpq fails if the server offers channel binding.
        (&rcgen::PKCS_ED25519, false),
    ] {
        let directory = tempfile::tempdir()?;
        let key = rcgen::KeyPair::generate_for(algorithm)?;
        let certificate =
            rcgen::CertificateParams::new(["localhost".to_owned()])?.self_signed(&key)?;
        std::fs::write(directory.path().join("cert.pem"), certificate.pem())?;
        std::fs::write(directory.path().join("key.pem"), key.serialize_pem())?;
        std::fs::write(
            directory.path().join("cortexdb.toml"),
            "tls_cert = 'cert.pem'\ntls_key = 'key.pem'\n",
        )?;
        let server = CortexServer::open(directory, 1)?;
        server.connect()?.simple("ALTER ROLE postgres PASSWORD 'secret'")?;
        for (binding, password, expected) in [
            ("prefer", "secret", "1"),
            ("disable", "secret", "1"),
            ("require", "secret", if can_bind { "1" } else { "channel binding is required" }),
            ("prefer", "wrong", "password authentication failed"),
        ] {
            let out = client(psql_program(), &server.target)
                .envs([("PGSSLMODE", "require"), ("PGCHANNELBINDING", binding)])
                .env("PGPASSWORD", password)
                .args(["-X", "-A", "-t", "-c", "SELECT 1"])
                .output()?;
            let said = [out.stdout, out.stderr].concat();
            let said = String::from_utf8_lossy(&said);
            ensure!(said.contains(expected), "{algorithm:?}, {binding}, {password}: {said}");
        }
    }
    Ok(())
}

#[test]
fn psql_describes_what_is_there() -> Result<()> {
    if !is_installed("psql") {
        return Ok(());
    }
    let server = CortexServer::start(4)?;
    let mut setup = server.connect()?;
    for sql in [
        "CREATE SCHEMA app",
        "CREATE TABLE users (id serial PRIMARY KEY, name varchar(20) NOT NULL DEFAULT 'x' UNIQUE, age int CHECK (age > 0), tags text[])",
        "CREATE TABLE orders (id bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY, user_id int REFERENCES users ON DELETE CASCADE, at timestamptz DEFAULT now())",
        "CREATE INDEX orders_at ON orders (at DESC, user_id)",
        "CREATE VIEW adults AS SELECT id, name FROM users WHERE age >= 18",
        "CREATE SEQUENCE numbers",
        "COMMENT ON TABLE users IS 'who is here'",
        "CREATE ROLE reader LOGIN",
    ] {
        setup.simple(sql).with_context(|| sql.to_owned())?;
    }
    for (command, expected) in [
        (
            "\\d",
            &[
                "public|adults|view|postgres",
                "public|numbers|sequence|postgres",
                "public|orders|table|postgres",
                "public|users_id_seq|sequence|postgres",
            ][..],
        ),
        ("\\dt", &["public|orders|table|postgres", "public|users|table|postgres", "(2 rows)"]),
        ("\\dt+", &["who is here"]),
        (
            "\\di",
            &[
                "public|orders_at|index|postgres|orders",
                "public|users_name_key|index|postgres|users",
                "public|users_pkey|index|postgres|users",
            ],
        ),
        ("\\dv", &["public|adults|view|postgres"]),
        ("\\ds", &["public|numbers|sequence|postgres"]),
        ("\\dn", &["app|postgres", "public|"]),
        ("\\l", &["postgres|postgres|UTF8|"]),
        ("\\du", &["postgres|Superuser", "reader|"]),
        (
            "\\d users",
            &[
                "Table \"public.users\"",
                "id|integer||not null|nextval('users_id_seq'::regclass)",
                "name|character varying(20)||not null|'x'::character varying",
                "tags|text[]|||",
                "\"users_pkey\" PRIMARY KEY, btree (id)",
                "\"users_name_key\" UNIQUE CONSTRAINT, btree (name)",
                "\"users_age_check\" CHECK (age > 0)",
                "TABLE \"orders\" CONSTRAINT \"orders_user_id_fkey\" FOREIGN KEY (user_id) REFERENCES users(id) ON DELETE CASCADE",
            ],
        ),
        (
            "\\d orders",
            &[
                "id|bigint||not null|generated always as identity",
                "at|timestamp with time zone|||now()",
                "\"orders_at\" btree (at DESC, user_id)",
                "\"orders_user_id_fkey\" FOREIGN KEY (user_id) REFERENCES users(id) ON DELETE CASCADE",
            ],
        ),
        ("\\d+ users", &["id|integer||not null|nextval('users_id_seq'::regclass)|plain|"]),
        ("\\d+ adults", &["View definition:", "name|character varying(20)"]),
        ("\\d orders_at", &["Index \"public.orders_at\"", "btree, for table \"public.orders\""]),
        ("\\d numbers", &["Sequence \"public.numbers\"", "bigint|1|1|9223372036854775807|1|no|1"]),
        ("\\dt *.users", &["public|users|table|postgres"]),
        ("\\dT", &[]),
        ("\\df", &[]),
        ("\\dp users", &["public|users|table|"]),
        ("\\conninfo", &["You are connected to database \"postgres\" as user \"postgres\""]),
        ("\\copy (SELECT 1, 'a') TO STDOUT (FORMAT csv)", &["1,a"]),
    ] {
        let said = psql(&server.target, command)?;
        for line in expected {
            ensure!(said.contains(line), "{command}: {line:?} is missing in\n{said}");
        }
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn tokio_postgres_in_text_and_binary() -> Result<()> {
    let server = CortexServer::start(4)?;
    let mut config = tokio_postgres::Config::new();
    config.host(&server.target.host).port(server.target.port).user("postgres").dbname("postgres");
    let (mut client, connection) = config.connect(NoTls).await?;
    let connection = tokio::spawn(connection);
    client
        .batch_execute(
            "CREATE TABLE t (id bigserial PRIMARY KEY, name text NOT NULL UNIQUE, n int, f float8, d bytea, tags text[])
             WITH (shard_by = 'home')",
        )
        .await?;
    let insert = client
        .prepare("INSERT INTO t (name, n, f, d, tags) VALUES ($1, $2, $3, $4, $5) RETURNING id")
        .await?;
    ensure!(
        insert.params() == [Type::TEXT, Type::INT4, Type::FLOAT8, Type::BYTEA, Type::TEXT_ARRAY]
    );
    ensure!(insert.columns()[0].type_() == &Type::INT8);
    for n in 0..10_i32 {
        let tags = vec![Some(format!("tag {n}")), None];
        let number = (n % 2 == 0).then_some(n);
        let row = client
            .query_one(&insert, &[&format!("name {n}"), &number, &0.5, &vec![0_u8, 255], &tags])
            .await?;
        ensure!(row.get::<_, i64>(0) == i64::from(n) + 1);
    }
    let row = client.query_one("SELECT * FROM t WHERE id = $1", &[&3_i64]).await?;
    ensure!(row.get::<_, &str>("name") == "name 2" && row.get::<_, Option<i32>>("n") == Some(2));
    ensure!(row.get::<_, Vec<Option<String>>>("tags") == [Some("tag 2".to_owned()), None]);
    ensure!(row.get::<_, Vec<u8>>("d") == [0, 255]);
    let rows =
        client.query("SELECT id FROM t ORDER BY id LIMIT $1 OFFSET $2", &[&2_i64, &4_i64]).await?;
    ensure!(rows.iter().map(|row| row.get::<_, i64>(0)).eq([5, 6]));
    let found = client
        .query_one(
            "SELECT count(*) FROM t WHERE name = ANY($1)",
            &[&vec!["name 1", "name 9", "no"]],
        )
        .await?;
    ensure!(found.get::<_, i64>(0) == 2);
    // The result is a JSON document, which drivers parse.
    let explain = client.prepare("EXPLAIN (FORMAT JSON) SELECT 1").await?;
    ensure!(explain.columns()[0].type_() == &Type::JSON);
    let transaction = client.transaction().await?;
    ensure!(transaction.execute("UPDATE t SET n = coalesce(n, 0) + $1", &[&1]).await? == 10);
    let portal = transaction.bind("SELECT id FROM t ORDER BY id", &[]).await?;
    ensure!(transaction.query_portal(&portal, 4).await?.len() == 4);
    ensure!(transaction.query_portal(&portal, 100).await?.len() == 6);
    transaction.rollback().await?;
    let error = client.execute("INSERT INTO t (name) VALUES ('name 1')", &[]).await.err();
    let error = error.context("a name twice")?;
    ensure!(error.code().map(|code| code.code()) == Some("23505"), "{error}");
    let text = client.simple_query("SELECT sum(n), NULL FROM t; SELECT 1").await?;
    ensure!(text.len() >= 4, "{text:?}");
    let cancel = client.cancel_token();
    let slow = tokio::spawn(async move { client.execute("SELECT pg_sleep(30)", &[]).await });
    server.connect()?.await_statement("SELECT pg_sleep%")?;
    cancel.cancel_query(NoTls).await?;
    let error = slow.await?.err().context("it was not cancelled")?;
    ensure!(error.code().map(|code| code.code()) == Some("57014"), "{error}");
    connection.await??;
    Ok(())
}
