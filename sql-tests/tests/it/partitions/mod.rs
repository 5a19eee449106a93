//! Tests partitioned tables together with the features that PostgreSQL does not have.

use anyhow::Result;
use cortex_sql_tests::ClusterServer;

use crate::undrop::run;

#[test]
fn partitions_work_with_shards_indexes_and_policies() -> Result<()> {
    let cluster = ClusterServer::start(3, 1)?;
    run(&mut cluster.connect(1)?, include_str!("features.txt"))
}

/// UPDATE uses this order too, so that the two do not deadlock.
#[test]
fn for_update_locks_partitions_in_the_order_of_their_bounds() -> Result<()> {
    let cluster = ClusterServer::start(1, 1)?;
    let (mut holder, mut other) = (cluster.connect(1)?, cluster.connect(1)?);
    holder.simple(
        "CREATE TABLE t (k int PRIMARY KEY) PARTITION BY LIST (k);
         CREATE TABLE t2 PARTITION OF t FOR VALUES IN (2);
         CREATE TABLE t1 PARTITION OF t FOR VALUES IN (1);
         INSERT INTO t VALUES (1), (2)",
    )?;
    holder.simple("BEGIN")?;
    for partition in ["t2", "t1"] {
        holder.simple(&format!("SELECT FROM {partition} FOR UPDATE"))?;
        let error = other.simple("SELECT FROM t FOR UPDATE NOWAIT").expect_err("a row is locked");
        assert_eq!(error.code(), Some("55P03"));
        assert!(error.to_string().contains(&format!("\"{partition}\"")), "{error}");
    }
    Ok(())
}

#[test]
fn other_gateway_follows_each_change_of_the_partitions() -> Result<()> {
    let cluster = ClusterServer::start(2, 2)?;
    let (mut owner, mut writer) = (cluster.connect(1)?, cluster.connect(2)?);
    run(
        &mut owner,
        "CREATE TABLE t (k int PRIMARY KEY) PARTITION BY LIST (k) WITH (shard_by = 'hash(k)')
        CREATE TABLE rest PARTITION OF t DEFAULT",
    )?;
    run(
        &mut writer,
        "PREPARE add (int) AS INSERT INTO t VALUES ($1) RETURNING tableoid::regclass",
    )?;
    for k in 1..=4 {
        run(&mut owner, &format!("CREATE TABLE t{k} PARTITION OF t FOR VALUES IN ({k})"))?;
        run(&mut writer, &format!("EXECUTE add ({k}) -> t{k}\nSELECT sum(k) FROM t -> {k}"))?;
        run(&mut owner, &format!("ALTER TABLE t DETACH PARTITION t{k}"))?;
        run(
            &mut writer,
            &format!("SELECT k FROM t WHERE k = {k} -> \nSELECT count(*) FROM t -> 0"),
        )?;
    }
    Ok(())
}

#[test]
fn write_names_more_tables_than_an_earlier_connection_held() -> Result<()> {
    let cluster = ClusterServer::start(1, 1)?;
    run(
        &mut cluster.connect(1)?,
        "CREATE TABLE t (k int) PARTITION BY LIST (k)
        DO $$ BEGIN FOR k IN 1..2100 LOOP EXECUTE format('CREATE TABLE t%s PARTITION OF t FOR VALUES IN (%s)', k, k); END LOOP; END $$
        SET cortex.delegation = off
        INSERT INTO t SELECT generate_series(1, 2100)
        SELECT count(DISTINCT tableoid) FROM t -> 2100",
    )
}
