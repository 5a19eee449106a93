//! Tests that the HTTP API obeys the login rules, and that other web origins cannot use it.

use std::fs;

use anyhow::Result;
use cortex_sql_tests::CortexServer;
use serde_json::json;

use super::{JSON, curl, post};

#[test]
fn other_origins_and_host_names_cannot_use_a_passwordless_server() -> Result<()> {
    let server = CortexServer::start(1)?;
    let (address, create) = (server.http_address()?, json!({"query": "CREATE TABLE t ()"}));
    for headers in [
        &["Origin: http://other.example"][..],
        &["Origin: null"],
        &["Origin: http://127.0.0.1:1"],
        &["Sec-Fetch-Site: cross-site"],
        &["Host: other.example"],
        &["Host: 127.0.0.1.other.example", "Origin: http://127.0.0.1.other.example"],
        &["Host: other.example", "Authorization: Basic cG9zdGdyZXM6eA=="],
    ] {
        let options: Vec<&str> = headers.iter().flat_map(|it| ["--header", it]).collect();
        assert_eq!(post(&server, &options, &create)?.refusal()?, "403 28000", "{headers:?}");
    }
    // A form can send this type without a preflight.
    let url = format!("http://{address}/v1/sql");
    assert_eq!(
        curl(&url, &["--header", "Content-Type: text/plain"], Some(create.to_string().as_bytes()))?
            .status,
        415
    );
    let preflight = curl(
        &url,
        &["--include", "--request", "OPTIONS", "--header", "Origin: http://other.example"],
        None,
    )?;
    assert!(preflight.status == 405 && !preflight.text().to_lowercase().contains("access-control"));
    // This fails if one of the requests above has created the table.
    assert_eq!(
        post(&server, &["--header", &format!("Origin: http://{address}")], &create)?.status,
        200
    );
    assert_eq!(curl(&url, &JSON, Some(&vec![b' '; 17 << 20]))?.refusal()?, "413 54000");
    Ok(())
}

#[test]
fn roles_passwords_and_tls_rules_are_those_of_the_sql_port() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let [cert, key, rules] =
        ["crt", "key", "rules"].map(|name| directory.path().join(name).display().to_string());
    let pair = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()])?;
    fs::write(&cert, pair.cert.pem())?;
    fs::write(&key, pair.signing_key.serialize_pem())?;
    fs::write(
        &rules,
        "host all postgres 127.0.0.1/32 trust\nhostssl all all 127.0.0.1/32 scram-sha-256\n",
    )?;
    let server = CortexServer::start_with(
        1,
        &["--tls-cert", &cert, "--tls-key", &key, "--hba-file", &rules],
    )?;
    server.connect()?.simple("CREATE USER app PASSWORD 'sé:cret'; CREATE TABLE t ()")?;
    let url = format!("https://{}/v1/sql", server.http_address()?);
    let send = |user: &str, query: &str| {
        curl(
            &url,
            &[&JSON[..], &["--cacert", &cert, "--user", user]].concat(),
            Some(json!({"query": query}).to_string().as_bytes()),
        )
    };
    let own = send(
        "app:sé:cret",
        "SELECT current_user, ssl FROM pg_stat_ssl WHERE pid = pg_backend_pid()",
    )?
    .json()?;
    assert_eq!(own["results"][0]["rows"], json!([{"current_user": "app", "ssl": true}]));
    assert_eq!(send("app:sé:cret", "TABLE t")?.refusal()?, "403 42501");
    for user in ["app:", "app:wrong", "unknown:wrong"] {
        assert_eq!(send(user, "SELECT 1")?.refusal()?, "401 28P01", "{user}");
    }
    assert_eq!(
        post(&server, &["--user", "app:sé:cret"], &json!({"query": "SELECT 1"}))?.refusal()?,
        "403 28000"
    );
    Ok(())
}
