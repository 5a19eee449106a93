//! Conditions with thousands of terms, as query builders generate them.

use anyhow::{Result, ensure};
use cortex_sql_tests::CortexServer;

#[test]
fn five_thousand_and_terms_select_the_right_rows() -> Result<()> {
    let server = CortexServer::start(1)?;
    let mut client = server.connect()?;
    client.simple("CREATE TABLE t (id int PRIMARY KEY)")?;
    client.simple("INSERT INTO t VALUES (1), (2500), (5000), (5001)")?;
    let terms: Vec<String> = (1..=5_000).map(|n| format!("id <> {n}")).collect();
    let rows = client.simple(&format!("SELECT id FROM t WHERE {}", terms.join(" AND ")))?.text();
    ensure!(rows == [[Some("5001".to_owned())]], "{rows:?}");
    Ok(())
}
