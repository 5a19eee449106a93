//! Tests of CREATE and ALTER EXTENSION, whose extensions are built into the server.

use anyhow::Result;
use cortex_sql_tests::{CortexServer, client::ClientError};

#[test]
fn a_schema_or_version_without_effect_is_reported() -> Result<()> {
    let server = CortexServer::start(1)?;
    let mut client = server.connect()?;
    client.simple("CREATE SCHEMA extensions")?;
    let cases: [(&str, &[&str]); 6] = [
        ("hstore WITH SCHEMA public VERSION '1.8' CASCADE", &[]),
        ("citext SCHEMA extensions", &[r#""citext" is in schema "public", not "extensions""#]),
        ("ltree VERSION '1.1'", &[r#""ltree" has version "1.2", not "1.1""#]),
        (
            r#"cube VERSION "9" SCHEMA "Absent""#,
            &[
                r#""cube" is in schema "public", not "Absent""#,
                r#""cube" has version "1.5", not "9""#,
            ],
        ),
        (
            "IF NOT EXISTS vector WITH SCHEMA extensions",
            &[
                r#""vector" already exists, skipping"#,
                r#""vector" is in schema "public", not "extensions""#,
            ],
        ),
        (
            "IF NOT EXISTS plpgsql WITH SCHEMA pg_catalog",
            &[r#""plpgsql" already exists, skipping"#],
        ),
    ];
    for (rest, notices) in cases {
        client.notices.clear();
        assert_eq!(client.simple(&format!("CREATE EXTENSION {rest}"))?.tag, "CREATE EXTENSION");
        let notices: Vec<_> = notices.iter().map(|it| format!("extension {it}")).collect();
        assert_eq!(client.notices, notices, "{rest}");
    }
    Ok(())
}

#[test]
fn options_do_not_replace_the_privilege_to_create() -> Result<()> {
    let server = CortexServer::start(1)?;
    let mut client = server.connect()?;
    client.simple("CREATE ROLE app; SET ROLE app")?;
    let error = client.simple("CREATE EXTENSION hstore SCHEMA public").err();
    assert_eq!(error.as_ref().and_then(ClientError::code), Some("42501"));
    client.simple("CREATE EXTENSION IF NOT EXISTS hstore SCHEMA public")?;
    Ok(())
}

#[test]
fn an_extension_keeps_its_schema_and_members() -> Result<()> {
    let server = CortexServer::start(1)?;
    let mut client = server.connect()?;
    for change in ["SET SCHEMA public", "ADD TABLE t", "DROP FUNCTION f(int)"] {
        let error = client.simple(&format!("ALTER EXTENSION vector {change}")).err();
        assert_eq!(error.as_ref().and_then(ClientError::code), Some("0A000"), "{change}");
    }
    Ok(())
}

#[test]
fn the_catalogs_agree_on_which_extensions_are_installed() -> Result<()> {
    let server = CortexServer::start(1)?;
    let mut client = server.connect()?;
    let mut names = |sql: &str| -> Result<Vec<String>> {
        Ok(client.simple(sql)?.text().into_iter().flatten().flatten().collect())
    };
    let listed = "SELECT extname FROM pg_extension ORDER BY 1";
    let installed =
        "SELECT name FROM pg_available_extensions WHERE installed_version IS NOT NULL ORDER BY 1";
    assert_eq!(names(listed)?, ["cortex", "plpgsql", "vector"]);
    assert_eq!(names(installed)?, ["cortex", "plpgsql", "vector"]);
    let available = names("SELECT name FROM pg_available_extensions ORDER BY 1")?;
    for name in &available {
        names(&format!(r#"CREATE EXTENSION IF NOT EXISTS "{name}""#))?;
    }
    assert_eq!(names(listed)?, available);
    assert_eq!(names(installed)?, available);
    Ok(())
}

#[test]
fn each_extension_is_listed_in_its_schema() -> Result<()> {
    let server = CortexServer::start(1)?;
    let mut client = server.connect()?;
    client.simple("CREATE EXTENSION hstore")?;
    let listed = "SELECT concat_ws(' ', extname, extnamespace::regnamespace, extrelocatable)
        FROM pg_extension ORDER BY extname";
    let rows: Vec<_> = client.simple(listed)?.text().into_iter().flatten().flatten().collect();
    let expected =
        ["cortex cortex f", "hstore public t", "plpgsql pg_catalog f", "vector public t"];
    assert_eq!(rows, expected);
    Ok(())
}
