//! Tests of stored session defaults, such as those of `ALTER ROLE ... SET`.

use anyhow::{Result, ensure};
use cortex_sql_tests::{Client, CortexServer, client::Target};

/// The value of a setting, and where it comes from.
fn shown(client: &mut Client, name: &str) -> Result<(String, String)> {
    let sql = format!("SELECT setting, source FROM pg_settings WHERE name = '{name}'");
    let mut row = client.simple(&sql)?.text().remove(0);
    let source = row.pop().flatten().unwrap_or_default();
    Ok((row.pop().flatten().unwrap_or_default(), source))
}

#[test]
fn sessions_begin_with_the_defaults_of_their_role() -> Result<()> {
    let mut server = CortexServer::start(1)?;
    let mut admin = server.connect()?;
    for sql in [
        "CREATE ROLE keeper LOGIN",
        "ALTER SYSTEM SET work_mem = '5MB'",
        "ALTER SYSTEM SET statement_timeout = '1h'",
        "ALTER ROLE ALL SET statement_timeout = '2h'",
        "ALTER DATABASE postgres SET statement_timeout TO '3h'",
        "ALTER DATABASE postgres SET extra_float_digits TO 0",
        "ALTER ROLE keeper SET timezone TO 'Asia/Tokyo'",
        "ALTER ROLE keeper IN DATABASE postgres SET statement_timeout = 5000",
    ] {
        admin.simple(sql)?;
    }
    // A running session goes on as it was.
    ensure!(shown(&mut admin, "statement_timeout")? == ("0".into(), "default".into()));
    server.kill()?;
    server.restart()?;

    let keeper = Target { user: "keeper".into(), ..server.target.clone() };
    let mut client = Client::connect(&keeper)?;
    for (name, value, source) in [
        ("work_mem", "5120", "configuration file"),
        ("extra_float_digits", "0", "database"),
        ("statement_timeout", "5000", "user"),
        ("TimeZone", "Asia/Tokyo", "user"),
    ] {
        let found = shown(&mut client, name)?;
        ensure!(found == (value.into(), source.into()), "{name}: {found:?}");
    }
    client.simple("SET timezone = 'UTC'; RESET timezone")?;
    ensure!(client.simple("SHOW timezone")?.text() == [[Some("Asia/Tokyo".to_owned())]]);
    let mut other = server.connect()?;
    ensure!(shown(&mut other, "statement_timeout")? == ("10800000".into(), "database".into()));

    for sql in [
        "ALTER ROLE keeper RESET ALL",
        "ALTER ROLE keeper IN DATABASE postgres RESET ALL",
        "ALTER DATABASE postgres RESET statement_timeout",
        "ALTER ROLE ALL RESET ALL",
    ] {
        other.simple(sql)?;
    }
    let mut client = Client::connect(&keeper)?;
    let timeout = shown(&mut client, "statement_timeout")?;
    ensure!(timeout == ("3600000".into(), "configuration file".into()), "{timeout:?}");
    other.simple("ALTER ROLE keeper SET work_mem = '1MB'; DROP ROLE keeper")?;
    let left = other.simple("SELECT setdatabase, setrole, setconfig FROM pg_db_role_setting")?;
    let database = Some("5".to_owned());
    let digits = Some("{extra_float_digits=0}".to_owned());
    ensure!(left.text() == [[database, Some("0".to_owned()), digits]], "{:?}", left.text());
    Ok(())
}
