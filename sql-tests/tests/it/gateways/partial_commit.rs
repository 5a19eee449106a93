//! The outcome of a transaction with rows and DDL whose commit is interrupted.

use anyhow::{Result, bail, ensure};

use super::{Backend, Death, Running, STEPS_MAX, run, runtime, value};

#[test]
fn interrupted_migration_on_one_shard_is_atomic() -> Result<()> {
    interrupt_at_each_request(1, "CREATE TABLE u AS SELECT * FROM t")
}

#[test]
fn interrupted_migration_with_ddl_on_other_shards_is_atomic() -> Result<()> {
    interrupt_at_each_request(2, "CREATE UNIQUE INDEX u ON spread (v, id)")
}

#[test]
fn catalog_failure_after_only_locks_is_no_partial_commit() -> Result<()> {
    let queries = runtime()?;
    let checked = runtime()?.block_on(async {
        let backend = Backend::new(1).await?;
        let survivor = Running::start(&backend, &queries).await?;
        let observer = survivor.client().await?;
        run(&observer, "CREATE TABLE t (id int PRIMARY KEY)").await?;
        run(&observer, "INSERT INTO t VALUES (0)").await?;
        for at in 1..STEPS_MAX {
            let victim = Running::start(&backend, &queries).await?;
            let client = victim.client().await?;
            run(&client, &format!("BEGIN; SELECT * FROM t FOR UPDATE; CREATE TABLE u{at} ()"))
                .await?;
            victim.life.arm(Death { at, after_request: false });
            let outcome = run(&client, "COMMIT").await;
            victim.life.bury().await;
            let Err(error) = outcome else { return Ok(()) };
            let code = error.downcast_ref().and_then(tokio_postgres::Error::code);
            ensure!(code.is_none_or(|code| code.code() != "CX001"), "request {at}: {error:#}");
        }
        bail!("the commit never succeeded")
    });
    queries.shutdown_background();
    checked
}

#[test]
fn partial_commit_of_a_dead_gateway_is_listed() -> Result<()> {
    let queries = runtime()?;
    let checked = runtime()?.block_on(async {
        let backend = Backend::new(2).await?;
        let survivor = Running::start(&backend, &queries).await?;
        let observer = survivor.client().await?;
        run(&observer, "CREATE TABLE t (id int, step int) WITH (shard_by = 'hash(id)')").await?;
        for at in 1..STEPS_MAX {
            let victim = Running::start(&backend, &queries).await?;
            let client = victim.client().await?;
            run(&client, &format!("BEGIN; INSERT INTO t SELECT generate_series(1, 10), {at}"))
                .await?;
            victim.life.arm(Death { at, after_request: false });
            let outcome = run(&client, "COMMIT").await;
            victim.life.bury().await;
            if outcome.is_ok() {
                break;
            }
        }
        let halves = "SELECT count(*) FROM (SELECT FROM t GROUP BY step HAVING count(*) < 10) s";
        let listed = "SELECT count(DISTINCT transaction_id) FROM cortex.partial_commits";
        let (halves, listed) = (value(&observer, halves).await?, value(&observer, listed).await?);
        ensure!(halves != "0" && listed == halves, "{listed} of {halves} are listed");
        Ok(())
    });
    queries.shutdown_background();
    checked
}

/// Interrupts a transaction that runs `ddl` and deletes a row.
fn interrupt_at_each_request(n_shards: u32, ddl: &str) -> Result<()> {
    let queries = runtime()?;
    let checked = runtime()?.block_on(async {
        for at in 1..STEPS_MAX {
            let backend = Backend::new(n_shards).await?;
            let survivor = Running::start(&backend, &queries).await?;
            let victim = Running::start(&backend, &queries).await?;
            let (observer, client) = (survivor.client().await?, victim.client().await?);
            let create = "CREATE TABLE t (id int); INSERT INTO t VALUES (1); \
                CREATE TABLE spread (id int PRIMARY KEY, v int) WITH (shard_by = 'hash(id)')";
            run(&client, create).await?;
            run(&client, &format!("BEGIN; {ddl}; DELETE FROM t")).await?;
            victim.life.arm(Death { at, after_request: false });
            let outcome = run(&client, "COMMIT").await;
            victim.life.bury().await;
            // Finishes the commit now. The survivor would also do that in the background.
            run(&observer, "SELECT cortex.confirm_recovery()").await?;
            let is_deleted = value(&observer, "SELECT count(*) FROM t").await? == "0";
            let objects = "SELECT count(*) FROM pg_class WHERE relname = 'u'";
            let is_created = value(&observer, objects).await? == "1";
            ensure!(is_deleted == is_created, "request {at}: partial commit after {outcome:?}");
            let Err(error) = outcome else {
                ensure!(is_created);
                return Ok(());
            };
            let code = error.downcast_ref().and_then(tokio_postgres::Error::code);
            let is_unknown = code.is_some_and(|code| code.code() == "40003");
            ensure!(is_unknown == is_created, "request {at}: {error:#}");
        }
        bail!("the commit never succeeded")
    });
    queries.shutdown_background();
    checked
}
