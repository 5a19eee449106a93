//! Addresses, URLs, variables, passwords and TLS.

use std::{fs, os::unix::fs::PermissionsExt};

use anyhow::Result;
use cortex_sql_tests::CortexServer;

use super::{Fixture, terminal::Terminal};

const WHO: [&str; 4] = ["--format=csv", "-t", "-c", "SELECT current_user, current_database()"];

/// Starts a server with more flags, on which the role `ann` needs a password.
fn with_password(flags: &[&str]) -> Result<Fixture> {
    let directory = tempfile::tempdir()?;
    let rules = directory.path().join("hba.conf");
    fs::write(&rules, "host all postgres all trust\nhost all all all scram-sha-256\n")?;
    let rules = rules.display().to_string();
    let server = CortexServer::start_with(1, &[&["--hba-file", &rules], flags].concat())?;
    let it = Fixture { server, directory };
    it.prepare("CREATE USER ann PASSWORD 'p@ss'")?;
    Ok(it)
}

#[test]
fn flags_urls_and_variables_select_the_login() -> Result<()> {
    let mut it = with_password(&[])?;
    it.prepare("CREATE DATABASE shop")?;
    let address = format!("127.0.0.1:{}", it.server.target.port);
    let url = format!("postgres://ann:p%40ss@{address}/shop");
    for (arguments, out) in [
        (&["--connect", &address, "-d", "shop"][..], "postgres,shop\n"),
        (&["--connect", &url], "ann,shop\n"),
        (&[&url], "ann,shop\n"),
    ] {
        it.finish(it.command(&WHO)?.args(arguments).env_remove("PGPORT"))?.assert(0, out, &[]);
    }
    let port = it.server.target.port.to_string();
    let as_in_psql = ["-h", "127.0.0.1", "-p", &port, "-d", "shop"];
    it.finish(it.command(&WHO)?.args(as_in_psql).env_remove("PGPORT"))?.assert(
        0,
        "postgres,shop\n",
        &[],
    );
    it.run(&["-h"])?.assert(2, "", &["--host"]);
    it.run(&[&format!("{url}?sslcert=a")])?.assert(2, "", &["\"sslcert\" is not supported"]);
    let http = it.server.http_address()?.to_string();
    it.run(&["--connect", &http])?.assert(2, "", &["not its HTTP port"]);
    let variables = [("PGUSER", "ann"), ("PGPASSWORD", "p@ss"), ("PGDATABASE", "shop")];
    it.finish(it.command(&WHO)?.envs(variables))?.assert(0, "ann,shop\n", &[]);
    let zone = ["--format=csv", "-t", "-c", "SHOW TimeZone"];
    it.finish(it.command(&zone)?.env("PGTZ", "Asia/Tokyo"))?.assert(0, "Asia/Tokyo\n", &[]);
    it.finish(it.command(&["-c", "\\c shop"])?.args(WHO))?.assert(0, "postgres,shop\n", &[]);
    it.finish(it.command(&["--keep-going", "-c", "\\c no"])?.args(WHO))?.assert(2, "", &["\"no\""]);
    it.server.kill()?;
    it.run(&WHO)?.assert(2, "", &[&format!("could not connect to {address}"), "cortexdb start"]);
    Ok(())
}

#[test]
fn password_file_is_used_only_if_it_is_private() -> Result<()> {
    let it = with_password(&[])?;
    let run = || it.finish(it.command(&WHO)?.args(["-U", "ann"]));
    run()?.assert(2, "", &["requires a password", "PGPASSWORD"]);
    it.write(".pgpass", "127.0.0.1:*:*:ann:p@ss\n")?;
    fs::set_permissions(it.path(".pgpass"), fs::Permissions::from_mode(0o644))?;
    run()?.assert(2, "", &["chmod 600"]);
    fs::set_permissions(it.path(".pgpass"), fs::Permissions::from_mode(0o600))?;
    run()?.assert(0, "ann,postgres\n", &[]);
    Ok(())
}

#[test]
fn password_prompt_hides_the_password_and_restores_the_echo() -> Result<()> {
    let it = with_password(&[])?;
    for (keys, texts, status) in [
        ("p@ss\r", &["ann,postgres"][..], 0),
        ("p@ssed\r", &["password authentication failed"], 2),
        ("p@ss\x03", &["\n"], 130),
    ] {
        let mut terminal = Terminal::start(it.command(&[&WHO[..], &["-U", "ann"]].concat())?)?;
        terminal.press("", &["Password for user ann: "])?;
        terminal.press(keys, texts)?;
        assert_eq!(terminal.exit_status()?, Some(status));
        assert!(terminal.echoes()? && !terminal.text().contains("p@ss"));
    }
    Ok(())
}

#[test]
fn tls_ca_verifies_the_certificate() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let [own, key, other] =
        ["own", "key", "other"].map(|name| directory.path().join(name).display().to_string());
    let pair = || rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]);
    let own_pair = pair()?;
    fs::write(&own, own_pair.cert.pem())?;
    fs::write(&key, own_pair.signing_key.serialize_pem())?;
    fs::write(&other, pair()?.cert.pem())?;
    let it = with_password(&["--tls-cert", &own, "--tls-key", &key])?;
    let run = |file: &str| it.finish(it.command(&WHO)?.args(["--tls-ca", file]));
    run(&own)?.assert(0, "postgres,postgres\n", &[]);
    run(&other)?.assert(2, "", &["certificate"]);
    fs::create_dir(it.path(".postgresql"))?;
    fs::copy(&own, it.path(".postgresql/root.crt"))?;
    let verified = it.finish(it.command(&WHO)?.env("PGSSLMODE", "verify-full"))?;
    verified.assert(0, "postgres,postgres\n", &[]);
    Ok(())
}
