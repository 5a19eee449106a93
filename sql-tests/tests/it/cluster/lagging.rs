//! Promotions and recoveries of replicas that lack entries which another log depends on.

use std::thread;

use anyhow::{Context, Result, ensure};
use cortex_sql_tests::{
    Client, ClusterServer,
    cluster::{ClusterOptions, Node},
    patience::{await_value, insist},
};

use super::{
    fencing::expect_error,
    recovery::{PATIENCE, follow_runbook, replicate, value},
};
use crate::undrop::run;

const CREATE: &str = "CREATE TABLE t (id int PRIMARY KEY, v int); \
                      INSERT INTO t SELECT g, g FROM generate_series(1, 100) g";
const SPREAD: &str = "SELECT create_distributed_table('t', 'id')";
const REWRITE: &str = "ALTER TABLE t ALTER v TYPE bigint";
const COUNT: &str = "SELECT count(*) FROM t";
const N_DOWN: &str = "SELECT count(*) FROM cortex.replicas WHERE state = 'down'";
const SYNCHRONOUS: &str = "SET synchronous_standby_names = 'ANY 1 (*)'";
const FOLLOWER: Node = Node::Replica(1);

/// Runs a test after the only follower of shard 1 has received the table `t` and was killed.
fn without_follower(
    n_shards: usize,
    test: impl FnOnce(&mut ClusterServer, &mut Client) -> Result<()>,
) -> Result<()> {
    let _alone = super::alone();
    let mut cluster = ClusterServer::start(n_shards, 1)?;
    let mut client = cluster.connect(1)?;
    client.simple(CREATE)?;
    cluster.add_replica(1)?;
    await_value(&mut client, "SELECT count(*) FROM cortex.verify_replicas(1) WHERE is_equal", "2")?;
    cluster.kill(FOLLOWER)?;
    await_value(&mut client, N_DOWN, "1")?;
    insist(&mut client, "UPDATE t SET v = 1 WHERE id = 1", PATIENCE)?;
    test(&mut cluster, &mut client).with_context(|| cluster.logs())
}

fn lose_leader(cluster: &mut ClusterServer, client: &mut Client) -> Result<()> {
    cluster.kill(Node::Shard(1))?;
    cluster.restart(FOLLOWER)?;
    await_value(client, "SELECT state FROM cortex.replicas WHERE node_id = 2", "up")
}

#[test]
fn follower_without_a_new_index_is_promoted_only_by_force() -> Result<()> {
    without_follower(1, |cluster, client| {
        client.simple("CREATE UNIQUE INDEX ON t (v)")?;
        lose_leader(cluster, client)?;
        expect_error(client, "SELECT cortex.promote(1)", &["55000"])?;
        follow_runbook(client, "A follower lacks a schema change", &[])?;
        expect_error(client, "INSERT INTO t VALUES (0, 7)", &["23505"])
    })
}

#[test]
fn forced_promotion_fails_lost_objects_until_they_are_repaired_or_accepted() -> Result<()> {
    const PROBLEMS: &str = "SELECT coalesce(string_agg(subject, ', ' ORDER BY subject), '') \
                            FROM cortex.problems WHERE kind IN ('missing_data', 'storage_hold')";
    without_follower(2, |cluster, client| {
        client.simple("CREATE UNIQUE INDEX i ON t (v); CREATE TABLE u AS TABLE t")?;
        client.simple("CREATE TABLE r WITH (shard_by = 'reference') AS TABLE t")?;
        client.simple("CREATE TABLE dropped AS TABLE t")?;
        client.simple("SET cortex.undrop_retention = '1h'; DROP TABLE dropped")?;
        lose_leader(cluster, client)?;
        client.simple("SELECT cortex.promote(1, force => true)")?;
        for sql in
            ["SELECT * FROM t WHERE v = 7", "INSERT INTO t VALUES (0, 7)", "TABLE u", "TABLE r"]
        {
            expect_error(client, sql, &["XX001"])?;
        }
        let all = "index public.i, table public.r, table public.r, table public.u, the cluster";
        await_value(client, PROBLEMS, all)?;
        expect_error(client, "SELECT cortex.confirm_recovery()", &["55000"])?;
        client.simple("DROP INDEX i; TRUNCATE r; TABLE r")?;
        cluster.stop(FOLLOWER)?;
        cluster.restart(FOLLOWER)?;
        await_value(client, COUNT, "100")?;
        expect_error(client, "TABLE u", &["XX001"])?;
        client.simple("SELECT cortex.confirm_recovery()")?;
        ensure!(value(client, "SELECT count(*) FROM u")? == "0");
        await_value(client, PROBLEMS, "")?;
        client.simple("SELECT cortex.undrop('dropped')")?;
        expect_error(client, "TABLE dropped", &["XX001"])?;
        Ok(())
    })
}

#[test]
fn forced_promotion_keeps_global_keys_and_confirmation_repairs_them() -> Result<()> {
    let _alone = super::alone();
    let mut cluster = ClusterServer::start(3, 1)?;
    let mut client = cluster.connect(1)?;
    client.simple(
        "CREATE TABLE docs (id int PRIMARY KEY, tenant int, code text UNIQUE) WITH (shard_by = 'hash(tenant)');
         CREATE TABLE notes (tenant int, doc int REFERENCES docs) WITH (shard_by = 'hash(tenant)')",
    )?;
    let mut tenant_on = |shard: &str| -> Result<i32> {
        let locate = |it| format!("SELECT shard_id FROM cortex.locate_tenant('docs', '{it}')");
        let found =
            (1..100).find(|it| value(&mut client, &locate(*it)).is_ok_and(|it| it == shard));
        found.context("the shard has no tenant")
    };
    let (lost, kept) = (tenant_on("1")?, tenant_on("2")?);
    client.simple(&format!("INSERT INTO docs VALUES (0, {lost})"))?;
    cluster.add_replica(1)?;
    await_value(&mut client, "SELECT count(*) FROM cortex.verify_replicas(1) WHERE is_equal", "2")?;
    cluster.kill(FOLLOWER)?;
    await_value(&mut client, N_DOWN, "1")?;
    insist(&mut client, "DELETE FROM docs", PATIENCE)?;
    run(
        &mut client,
        &format!(
            "INSERT INTO docs SELECT g, {kept}, g FROM generate_series(0, 29) g
             INSERT INTO docs VALUES (-1, {lost})
             INSERT INTO notes VALUES ({kept}, -1)"
        ),
    )?;
    cluster.kill(Node::Shard(1))?;
    cluster.restart(FOLLOWER)?;
    await_value(&mut client, "SELECT state FROM cortex.replicas WHERE node_id = 4", "up")?;
    expect_error(&mut client, "SELECT cortex.promote(1)", &["55000"])?;
    client.simple("SELECT cortex.promote(1, force => true)")?;
    let check_keys = |client: &mut Client, codes: &[&str]| {
        (1..30).try_for_each(|id| {
            let sql = format!("SELECT count(*) FROM docs WHERE id = {id} OR code = '{id}'");
            ensure!(value(client, &sql)? == "1", "{sql}");
            expect_error(client, &format!("INSERT INTO docs VALUES ({id}, {lost})"), codes)?;
            let sql = format!("INSERT INTO docs VALUES (100 + {id}, {lost}, {id})");
            expect_error(client, &sql, codes).map(drop)
        })
    };
    check_keys(&mut client, &["23505", "XX001"])?;
    let problems = "SELECT string_agg(subject, ', ' ORDER BY subject) FROM cortex.problems \
                    WHERE kind = 'missing_data'";
    let script = format!(
        "{problems} -> global index public.docs_code_key, global index public.docs_pkey
         SELECT cortex.move_slots('docs', 1, 2) -> 55000
         SELECT cortex.abort(1)
         SELECT cortex.confirm_recovery() -> 23505
         DELETE FROM docs WHERE tenant = {lost} AND id = 0
         SELECT cortex.confirm_recovery()
         {problems} -> NULL
         ALTER TABLE notes VALIDATE CONSTRAINT notes_doc_fkey -> 23503
         INSERT INTO docs VALUES (-1, {lost})
         ALTER TABLE notes VALIDATE CONSTRAINT notes_doc_fkey"
    );
    run(&mut client, &script).with_context(|| cluster.logs())?;
    check_keys(&mut client, &["23505"])
}

#[test]
fn forced_promotion_keeps_unreferenced_storage_until_it_is_confirmed() -> Result<()> {
    without_follower(1, |cluster, client| {
        client.simple(REWRITE)?;
        lose_leader(cluster, client)?;
        client.simple("SELECT cortex.promote(1, force => true)")?;
        const KEPT: &str = "keeping unreferenced storage";
        // The second start still finds the storage.
        for (n_warnings, confirms) in [(1, false), (2, true), (2, false)] {
            cluster.stop(Node::Gateway(1))?;
            cluster.restart(Node::Gateway(1))?;
            ensure!(cluster.log(Node::Gateway(1)).matches(KEPT).count() == n_warnings);
            if confirms {
                cluster.connect(1)?.simple("SELECT cortex.confirm_recovery()")?;
            }
        }
        Ok(())
    })
}

#[test]
fn unconfirmed_synchronous_rewrite_leaves_the_old_rows() -> Result<()> {
    without_follower(1, |cluster, client| {
        let mut waiting = cluster.connect(1)?;
        waiting.simple(SYNCHRONOUS)?;
        let rewrite = thread::spawn(move || waiting.simple(REWRITE).is_err());
        await_value(
            client,
            "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'SyncRep'",
            "1",
        )?;
        lose_leader(cluster, client)?;
        ensure!(rewrite.join().is_ok_and(|has_failed| has_failed));
        insist(client, "SELECT cortex.promote(1)", PATIENCE)?;
        ensure!(value(client, COUNT)? == "100", "confirmed rows are lost");
        Ok(())
    })
}

#[test]
fn schema_change_without_its_synchronous_follower_waits_and_blocks_no_other() -> Result<()> {
    const WAITING: &str = "FROM pg_stat_activity WHERE wait_event = 'SyncRep'";
    without_follower(1, |cluster, client| {
        let mut waiting = cluster.connect(1)?;
        waiting.simple(SYNCHRONOUS)?;
        let rewrite = thread::spawn(move || expect_error(&mut waiting, REWRITE, &["57014"]));
        await_value(client, &format!("SELECT count(*) {WAITING}"), "1")?;
        client.simple("ALTER SYSTEM SET synchronous_standby_names = ''")?;
        client.simple(&format!("SELECT pg_cancel_backend(pid) {WAITING}"))?;
        rewrite.join().expect("the thread does not panic")?;
        ensure!(value(client, "SELECT pg_typeof(v) FROM t LIMIT 1")? == "integer");
        Ok(())
    })
}

#[test]
fn sequence_value_waits_for_the_synchronous_follower() -> Result<()> {
    without_follower(1, |cluster, client| {
        client.simple("CREATE TABLE s (id serial PRIMARY KEY)")?;
        client.simple(SYNCHRONOUS)?;
        client.simple("BEGIN; SET LOCAL statement_timeout = '1500ms'")?;
        expect_error(client, "INSERT INTO s VALUES (DEFAULT)", &["57014"])?;
        client.simple("ROLLBACK")?;
        expect_error(client, "SELECT nextval('s_id_seq')", &["58000"])?;
        cluster.restart(FOLLOWER)?;
        client.simple("INSERT INTO s VALUES (DEFAULT)")?;
        ensure!(value(client, "SELECT id FROM s")? == "1", "failed attempts have used values");
        Ok(())
    })
}

#[test]
fn promotion_skips_sequence_values_that_no_follower_has() -> Result<()> {
    without_follower(1, |cluster, client| {
        client.simple("CREATE SEQUENCE up; CREATE SEQUENCE down INCREMENT -2")?;
        client.simple("SELECT nextval('up'), nextval('down') FROM generate_series(1, 100)")?;
        lose_leader(cluster, client)?;
        insist(client, "SELECT cortex.promote(1)", PATIENCE)?;
        ensure!(value(client, "SELECT nextval('up') > 100 AND nextval('down') < -200")? == "t");
        Ok(())
    })
}

#[test]
fn cutover_waits_for_a_follower_of_the_target() -> Result<()> {
    without_follower(2, |cluster, client| {
        client.simple(SPREAD)?;
        client.simple("SELECT cortex.move_slots('t', 2, 1, wait => false)")?;
        let waits =
            "SELECT count(*) FROM cortex.rebalance_status() WHERE error LIKE 'no follower%'";
        await_value(client, waits, "1")?;
        cluster.restart(FOLLOWER)?;
        await_value(client, "SELECT phase FROM cortex.rebalance_status()", "done")?;
        cluster.kill(Node::Shard(1))?;
        insist(client, "SELECT cortex.promote(1)", PATIENCE)?;
        await_value(client, COUNT, "100")
    })
}

#[test]
fn verification_does_not_fail_an_open_transaction() -> Result<()> {
    let _alone = super::alone();
    let cluster = ClusterServer::start(1, 1)?;
    let (mut client, mut operator) = (cluster.connect(1)?, cluster.connect(1)?);
    client.simple(CREATE)?;
    client.simple("BEGIN; DELETE FROM t WHERE id = 1")?;
    operator.simple("SELECT * FROM cortex.verify_replicas(1)")?;
    client.simple("DELETE FROM t WHERE id = 2; COMMIT")?;
    Ok(())
}

/// Runs `take_over` for a meta follower that has missed a rewrite and a move.
fn after_missed_versions(
    take_over: impl FnOnce(&mut ClusterServer, &mut Client) -> Result<()>,
) -> Result<()> {
    let _alone = super::alone();
    let mut cluster =
        ClusterServer::start_with(ClusterOptions { n_metas: 2, ..ClusterOptions::new(2, 1)? })?;
    let mut client = cluster.connect(1)?;
    let checked = || {
        client.simple(CREATE)?;
        replicate(&mut client, 0, &[], "async")?;
        cluster.kill(Node::MetaFollower(1))?;
        // A restarted leader does not wait for a follower that it has never heard from.
        cluster.stop(Node::Meta)?;
        cluster.restart(Node::Meta)?;
        insist(&mut client, SPREAD, PATIENCE)?;
        client.simple("SELECT cortex.move_slots('t', 1, 2)")?;
        client.simple("INSERT INTO t VALUES (0, 0)")?;
        cluster.kill(Node::Meta)?;
        take_over(&mut cluster, &mut client)?;
        insist(&mut client, REWRITE, PATIENCE)?;
        await_value(&mut client, COUNT, "101")
    };
    checked().with_context(|| cluster.logs())
}

#[test]
fn promoted_meta_follower_restores_missed_versions_once_all_mirrors_answer() -> Result<()> {
    after_missed_versions(|cluster, client| {
        cluster.kill(Node::Shard(1))?;
        cluster.restart(Node::MetaFollower(1))?;
        insist(client, "SELECT cortex.promote(0)", PATIENCE)?;
        expect_error(client, "CREATE ROLE early", &["58000"])?;
        cluster.restart(Node::Shard(1))
    })
}

#[test]
fn recovered_meta_follower_waits_for_all_mirrors_unless_confirmed() -> Result<()> {
    after_missed_versions(|cluster, client| {
        cluster.kill(Node::Shard(1))?;
        let directory = cluster.data_dir(Node::MetaFollower(1));
        follow_runbook(client, "The meta quorum is lost", &[&directory])?;
        cluster.restart(Node::MetaFollower(1))?;
        await_value(client, "SELECT count(*) FROM cortex.replicas WHERE shard_id = 0", "1")?;
        expect_error(client, "CREATE ROLE early", &["58000"])?;
        expect_error(client, "SELECT cortex.confirm_recovery()", &["58000"])?;
        insist(client, "SELECT cortex.confirm_recovery(force => true)", PATIENCE)?;
        client.simple("CREATE ROLE confirmed")?;
        cluster.restart(Node::Shard(1))
    })
}

#[test]
fn meta_switchover_needs_no_mirror() -> Result<()> {
    let _alone = super::alone();
    let mut cluster =
        ClusterServer::start_with(ClusterOptions { n_metas: 2, ..ClusterOptions::new(1, 1)? })?;
    let mut client = cluster.connect(1)?;
    replicate(&mut client, 0, &[], "async")?;
    cluster.kill(Node::Shard(1))?;
    insist(&mut client, "SELECT cortex.promote(0)", PATIENCE)?;
    insist(&mut client, "CREATE ROLE unblocked", PATIENCE)
}
