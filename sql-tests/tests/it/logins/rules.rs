//! Rules files in the format of pg_hba.conf.

use std::{
    fs,
    io::Read,
    process::{Command, Stdio},
};

use anyhow::{Context, Result, ensure};
use cortex_sql_tests::{
    ClusterServer, KillAtEnd,
    cluster::{Node, free_port},
};
use tokio_postgres::Config;

use super::{ADMIN_RULE, ADMITTED, Site, login, wrong_password};
use crate::{
    backup::program,
    clients::{client, is_installed, psql_program},
    docs::{blocks, page},
    limits::{eventually, value},
};

/// Runs a server that must exit with an error. Returns its log.
pub(super) fn refusal_to_start(command: &mut Command) -> Result<String> {
    let mut process = KillAtEnd(command.stderr(Stdio::piped()).spawn()?);
    eventually("the server has exited", || Ok(process.0.try_wait()?.is_some()))?;
    let mut log = String::new();
    process.0.stderr.take().context("stderr")?.read_to_string(&mut log)?;
    ensure!(!process.0.wait()?.success(), "{log}");
    Ok(log)
}

#[test]
fn first_matching_rule_chooses_the_method() -> Result<()> {
    let rules = "host all banned all reject\r
                 host all banned,trusted,ghost 127.0.0.0 255.0.0.0 trust\r
                 host all +hashed,bare samehost md5\r
                 local postgres clear,bare,ghost \\\r\n\tpassword # in clear text\r
                 host replication all all trust\r
                 hostgssenc all all all trust\r
                 host sameuser all all trust";
    let site = Site::start(Some(rules), &[])?;
    for user in ["banned", "trusted", "hashed", "clear"] {
        site.run(&[&format!("CREATE USER {user} PASSWORD 'right'")])?;
    }
    site.run(&["CREATE USER bare", "CREATE DATABASE clear"])?;
    let refused = |why: &str, host: &str, user: &str| {
        format!(
            "28000 {why} for host \"{host}\", user \"{user}\", database \"postgres\", no encryption"
        )
    };
    let (rejects, no_entry) = ("pg_hba.conf rejects connection", "no pg_hba.conf entry");
    for (config, expected) in [
        (site.tcp("banned", "right"), refused(rejects, "127.0.0.1", "banned")),
        (site.tcp("trusted", "wrong"), ADMITTED.to_owned()),
        (site.tcp("ghost", "x"), "28000 role \"ghost\" does not exist".to_owned()),
        (site.tcp("hashed", "right"), ADMITTED.to_owned()),
        (site.tcp("hashed", "wrong"), wrong_password("hashed")),
        (site.tcp("bare", "x"), wrong_password("bare")),
        (site.unix("clear", "right"), ADMITTED.to_owned()),
        (site.unix("clear", "wrong"), wrong_password("clear")),
        (site.unix("bare", "x"), wrong_password("bare")),
        (site.unix("ghost", "x"), wrong_password("ghost")),
        (site.tcp("clear", "right"), refused(no_entry, "127.0.0.1", "clear")),
        (site.tcp("clear", "wrong").dbname("clear").clone(), ADMITTED.to_owned()),
        (site.unix("postgres", "x"), refused(no_entry, "[local]", "postgres")),
    ] {
        assert_eq!(login(&config)?, expected, "{config:?}");
    }
    Ok(())
}

#[test]
fn peer_rule_admits_only_the_role_named_as_the_system_user() -> Result<()> {
    let name = String::from_utf8(Command::new("id").arg("-un").output()?.stdout)?;
    let (name, site) = (name.trim(), Site::start(Some("local all all peer"), &[])?);
    site.run(&["CREATE USER somebody_else"])?;
    if name != "postgres" {
        assert_eq!(login(&site.unix(name, ""))?, format!("28000 role \"{name}\" does not exist"));
        site.run(&[&format!("CREATE USER \"{name}\"")])?;
    }
    assert_eq!(login(&site.unix(name, ""))?, ADMITTED);
    let refusal = login(&site.unix("somebody_else", ""))?;
    assert_eq!(refusal, "28000 Peer authentication failed for user \"somebody_else\"");
    Ok(())
}

#[test]
fn hostssl_and_hostnossl_rules_follow_the_encryption_of_psql() -> Result<()> {
    if !is_installed("psql") {
        return Ok(());
    }
    let directory = tempfile::tempdir()?;
    let path = |name: &str| directory.path().join(name).display().to_string();
    let pair = rcgen::generate_simple_self_signed(["localhost".to_owned()])?;
    fs::write(path("crt"), pair.cert.pem())?;
    fs::write(path("key"), pair.signing_key.serialize_pem())?;
    let rules = "hostssl all tls all trust\nhostnossl all plain all trust\nlocal all tls trust";
    let site = Site::start(Some(rules), &["--tls-cert", &path("crt"), "--tls-key", &path("key")])?;
    site.run(&["CREATE USER tls", "CREATE USER plain"])?;
    let socket = site.directory.path().display().to_string();
    for (host, user, mode, expected) in [
        ("127.0.0.1", "tls", "require", ADMITTED),
        ("127.0.0.1", "tls", "disable", "database \"postgres\", no encryption"),
        ("127.0.0.1", "plain", "require", "database \"postgres\", SSL encryption"),
        ("127.0.0.1", "plain", "disable", ADMITTED),
        (&socket, "tls", "prefer", ADMITTED),
    ] {
        let out = client(psql_program(), &site.server.target)
            .envs([("PGSSLMODE", mode), ("PGCONNECT_TIMEOUT", "60")])
            .args(["-X", "-w", "-h", host, "-U", user, "-c", "SELECT 'admitted'"])
            .output()?;
        let said = String::from_utf8([out.stdout, out.stderr].concat())?;
        ensure!(said.contains(expected), "{host} {user} {mode}: {said}");
    }
    Ok(())
}

#[test]
fn reload_applies_valid_rules_and_keeps_the_old_ones_after_an_error() -> Result<()> {
    let site = Site::start(Some(""), &[])?;
    let (file, mut admin) = (site.path("pg_hba.conf"), site.server.connect()?);
    let is_admitted = || Ok(login(&site.unix("postgres", ""))? == ADMITTED);
    ensure!(!is_admitted()?);

    fs::write(&file, "local all all trust")?;
    Command::new("kill").args(["-HUP", &site.server.process_id().to_string()]).status()?;
    eventually("the new rules apply", is_admitted)?;

    fs::write(&file, "local all all reject\nhost all all all ldap")?;
    assert_eq!(value(&mut admin, "SELECT pg_reload_conf()")?, "f");
    let log = site.server.log();
    ensure!(log.contains("pg_hba.conf\": line 2: authentication method \"ldap\""), "{log}");
    fs::remove_file(&file)?;
    assert_eq!(value(&mut admin, "SELECT pg_reload_conf()")?, "f");
    ensure!(is_admitted()?);

    fs::write(&file, blocks(&page("docs/logins.md")?, "conf").concat())?;
    assert_eq!(value(&mut admin, "SELECT pg_reload_conf()")?, "t");
    let log = site.server.log();
    ensure!(log.contains("hostssl record cannot match"), "{log}");
    ensure!(login(&site.tcp("postgres", ""))?.starts_with("28000 no pg_hba.conf entry"));
    Ok(())
}

#[test]
fn unusable_rules_file_stops_the_start_with_its_name_and_the_cause() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let path = |name: &str| directory.path().join(name);
    fs::write(path("host"), format!("{ADMIN_RULE}host all all example.com md5"))?;
    fs::write(path("large"), ADMIN_RULE.repeat(30_000))?;
    fs::write(path("empty"), "")?;
    fs::create_dir(path("folder"))?;
    for (name, expected) in [
        (
            "host",
            "line 2: \"example.com\" is not an IP address, and host names are not supported. HINT: ",
        ),
        ("large", "the file is larger than 1 MB"),
        ("empty", "the file contains no entries"),
        ("folder", "it is not a regular file"),
        ("missing", "No such file"),
    ] {
        let mut command = program("start")?;
        command.current_dir(directory.path()).env("CORTEX_HBA_FILE", name);
        command.args(["--listen", &format!("127.0.0.1:{}", free_port()?)]);
        let log = refusal_to_start(&mut command)?;
        ensure!(log.contains(&format!("\"{name}\": {expected}")), "{log}");
    }
    ensure!(!path("cortex-data").exists());
    Ok(())
}

#[test]
fn gateway_takes_rules_and_socket_from_the_configuration_file() -> Result<()> {
    let cluster = ClusterServer::start(1, 0)?;
    let (directory, port) = (tempfile::tempdir()?, free_port()?);
    let home = directory.path();
    fs::write(home.join("rules"), "local all all trust")?;
    fs::write(home.join("cortexdb.toml"), "hba_file = 'rules'\nunix_socket_dir = '.'")?;
    let mut command = program("gateway")?;
    command.args([
        "--join",
        &cluster.address(Node::Meta)?,
        "--listen",
        &format!("127.0.0.1:{port}"),
    ]);
    let _gateway = KillAtEnd(command.current_dir(home).stderr(Stdio::null()).spawn()?);
    let config = Config::new().port(port).user("postgres").clone();
    let unix = config.clone().host_path(home).clone();
    eventually("the socket admits", || Ok(login(&unix).is_ok_and(|it| it == ADMITTED)))?;
    ensure!(login(config.clone().host("127.0.0.1"))?.starts_with("28000 no pg_hba.conf entry"));
    Ok(())
}
