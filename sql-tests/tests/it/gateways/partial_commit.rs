//! The outcome of a transaction with rows and DDL whose commit is interrupted.

use anyhow::{Result, bail, ensure};

use super::{Backend, Death, Running, STEPS_MAX, run, runtime, value};

#[test]
fn catalog_failure_after_the_rows_commit_gives_cx001() -> Result<()> {
    let n_partial = count_partial_commits(|id| format!("INSERT INTO t VALUES ({id})"))?;
    ensure!(n_partial > 0, "no request failed between the rows and the catalog");
    Ok(())
}

#[test]
fn catalog_failure_after_only_locks_is_no_partial_commit() -> Result<()> {
    ensure!(count_partial_commits(|_| "SELECT * FROM t FOR UPDATE".to_owned())? == 0);
    Ok(())
}

/// Interrupts a commit at each of its requests. CX001 must mean that `statement` stored its row.
fn count_partial_commits(statement: impl Fn(&str) -> String) -> Result<usize> {
    let queries = runtime()?;
    let checked = runtime()?.block_on(async {
        let backend = Backend::new(1).await?;
        let survivor = Running::start(&backend, &queries).await?;
        let observer = survivor.client().await?;
        run(&observer, "CREATE TABLE t (id int PRIMARY KEY)").await?;
        run(&observer, "INSERT INTO t VALUES (0)").await?;
        let mut n_partial = 0;
        for at in 1..STEPS_MAX {
            let victim = Running::start(&backend, &queries).await?;
            let client = victim.client().await?;
            let statement = statement(&at.to_string());
            run(&client, &format!("BEGIN; {statement}; CREATE TABLE u{at} ()")).await?;
            victim.life.arm(Death { at, after_request: false });
            let outcome = run(&client, "COMMIT").await;
            victim.life.bury().await;
            let Err(error) = outcome else {
                return Ok(n_partial);
            };
            let code = error.downcast_ref().and_then(tokio_postgres::Error::code);
            let is_partial = code.is_some_and(|code| code.code() == "CX001");
            let n_rows =
                value(&observer, &format!("SELECT count(*) FROM t WHERE id = {at}")).await?;
            ensure!(is_partial == (n_rows == "1"), "request {at}: {n_rows} rows after {error:#}");
            n_partial += usize::from(is_partial);
        }
        bail!("the commit never succeeded")
    });
    queries.shutdown_background();
    checked
}
