//! Statements that run in the process of their shard.

use anyhow::{Result, bail, ensure};
use cortex_sql_tests::{
    ClusterServer,
    client::{Client, ClientError},
    cluster::Node,
    patience::await_value,
    postgres::Postgres,
};

use crate::undrop::run;

const COUNTS: &str = "SELECT value::int8 FROM cortex.metrics
    WHERE name = 'cortexdb_delegated_statements_total' ORDER BY labels::text";

/// Returns the numbers of declined and of run statements.
fn counts(observer: &mut Client) -> Result<Vec<Option<String>>> {
    Ok(observer.simple(COUNTS)?.text().concat())
}

/// Returns everything that the client sees of a statement or a pipeline.
fn outcome(client: &mut Client, sql: &str) -> Result<String> {
    let reply = match Vec::from_iter(sql.split(" | ").map(str::to_owned))[..] {
        [_] if sql.contains(" & ") => client.pipeline(&Vec::from_iter(sql.split(" & "))),
        [_] => client.simple(sql),
        ref statements => {
            let names = Vec::from_iter((0..statements.len()).map(|at| format!("s{at}")));
            client.simple("DEALLOCATE ALL")?;
            for (name, sql) in names.iter().zip(statements) {
                client.prepare(name, sql, &[])?;
            }
            client.prepared_pipeline(&Vec::from_iter(names.iter().map(|it| (&it[..], &[][..]))))
        }
    };
    let shown = match reply {
        Ok(reply) => format!("{} {:?}", reply.tag, reply.text()),
        Err(ClientError::Db(it)) => format!("{} {} {:?}", it.code, it.message, it.detail),
        Err(error) => return Err(error.into()),
    };
    // Schema changes have notices about shards.
    let notices = std::mem::take(&mut client.notices);
    let notices = (!sql.starts_with("CREATE")).then_some(notices);
    Ok(format!("{shown} {notices:?}"))
}

#[test]
fn delegated_statements_behave_as_in_postgres() -> Result<()> {
    let Some(postgres) = Postgres::find()? else { return Ok(()) };
    let _alone = super::alone();
    let cluster = ClusterServer::start(3, 2)?;
    let (mut ours, mut observer) = (cluster.connect(1)?, cluster.connect(1)?);
    let (mut theirs, mut failures) = (postgres.connect()?, Vec::new());
    let lines = include_str!("delegation.txt").lines();
    for line in lines.filter(|it| !it.is_empty() && !it.starts_with("--")) {
        let (place, sql) =
            line.split_once(": ").filter(|it| !it.0.contains(' ')).unwrap_or(("", line));
        if line == "warm up" {
            warm_up(&mut cluster.connect(1)?, &mut observer, ["accounts", "tenant", "n"])?;
            continue;
        }
        let (plain, placed) = match sql.split_once(" {") {
            Some((plain, by)) => {
                (plain, format!("{plain} WITH (shard_by = '{}')", by.trim_end_matches('}')))
            }
            None => (sql, sql.to_owned()),
        };
        let before = counts(&mut observer)?;
        let (found, expected) = (outcome(&mut ours, &placed)?, outcome(&mut theirs, plain)?);
        if found != expected {
            failures.push(format!("{sql}\n  found    {found}\n  expected {expected}"));
        }
        let after = counts(&mut observer)?;
        let changed = [0, 1].map(|at| before[at] != after[at]);
        if place == "shard" && changed != [false, true] || place == "declined" && !changed[0] {
            failures.push(format!("{line}\n  changed the counts from {before:?} to {after:?}"));
        }
    }
    ensure!(failures.is_empty(), "{}", failures.join("\n"));
    Ok(())
}

/// Repeats an UPDATE of no row for all tenants, until no shard declines it.
fn warm_up(
    client: &mut Client,
    observer: &mut Client,
    [table, key, column]: [&str; 3],
) -> Result<()> {
    for round in 0..50 {
        let before = counts(observer)?;
        for tenant in 1..=12 {
            // A session avoids a declined text for a while.
            client.simple(&format!(
                "UPDATE {table} SET {column} = 0 WHERE {key} = {tenant} AND {column} < -{round}"
            ))?;
        }
        let after = counts(observer)?;
        if before[0] == after[0] && before[1] != after[1] {
            return Ok(());
        }
    }
    bail!("the shards keep declining updates of {table}")
}

const SHOP: &str = "
CREATE TABLE goods (id int PRIMARY KEY, price int) WITH (shard_by = 'reference')
CREATE TABLE sales (shop int, good int REFERENCES goods, price int) WITH (shard_by = 'hash(shop)')
INSERT INTO goods VALUES (1, 10), (2, 20)
CREATE FUNCTION sell(s int, g int) RETURNS int LANGUAGE sql AS 'INSERT INTO sales SELECT s, id, price FROM goods WHERE id = g RETURNING price'
CREATE SEQUENCE calls
CREATE FUNCTION spin(s int) RETURNS void LANGUAGE plpgsql AS 'BEGIN INSERT INTO sales VALUES (s, 1, 0); PERFORM nextval(''calls''); RAISE NOTICE ''busy''; LOOP END LOOP; END'
CREATE FUNCTION nap(s int) RETURNS void LANGUAGE plpgsql AS 'BEGIN INSERT INTO sales VALUES (s, 1, 0); PERFORM nextval(''calls''); RAISE NOTICE ''busy''; PERFORM pg_sleep(60); END'";

/// Creates the shop, and returns a tenant of shard 2.
fn open_shop(client: &mut Client) -> Result<u32> {
    run(client, SHOP)?;
    for shop in 1..50 {
        let sql = format!("SELECT shard_id FROM cortex.locate_tenant('sales', '{shop}')");
        if client.simple(&sql)?.text() == [[Some("2".to_owned())]] {
            return Ok(shop);
        }
    }
    bail!("shard 2 has no tenant")
}

#[test]
fn cancel_timeouts_and_schema_changes_reach_delegated_statements() -> Result<()> {
    let _alone = super::alone();
    let cluster = ClusterServer::start(2, 2)?;
    let (mut client, mut observer) = (cluster.connect(1)?, cluster.connect(1)?);
    let shop = open_shop(&mut client)?;
    warm_up(&mut client, &mut observer, ["sales", "shop", "price"])?;
    let key = client.cancel_key.clone();
    client.send_query(&format!("SELECT spin({shop})"))?;
    observer.await_statement("SELECT spin%")?;
    key.cancel()?;
    ensure!(client.answer().is_err_and(|error| error.code() == Some("57014")));
    client.simple("SET statement_timeout = 1000")?;
    for (begin, function) in [("", "spin"), ("", "nap"), ("BEGIN", "spin"), ("BEGIN", "nap")] {
        client.simple(begin)?;
        client.notices.clear();
        let error = client.simple(&format!("SELECT {function}({shop})")).err();
        let seen = format!("{error:?} {:?}", client.notices);
        ensure!(seen.contains("statement timeout") && seen.contains("busy"), "{function}: {seen}");
        run(&mut client, "ROLLBACK\nSELECT currval('calls') = last_value FROM calls -> t")?;
    }
    run(
        &mut client,
        &format!(
            "RESET statement_timeout
            SELECT count(*) FROM sales -> 0
            BEGIN; INSERT INTO sales VALUES ({shop}, 1, 5)
            UPDATE sales SET price = 6 WHERE shop = {shop} RETURNING price -> 6"
        ),
    )?;
    for gateway in [1, 2] {
        let script = "SET lock_timeout = 300\nTRUNCATE sales -> 55P03";
        run(&mut cluster.connect(gateway)?, script)?;
    }
    run(&mut client, "COMMIT\nSELECT price FROM sales -> 6")
}

#[test]
fn tenant_works_without_the_home_shard_and_never_reads_an_old_reference_row() -> Result<()> {
    let _alone = super::alone();
    let mut cluster = ClusterServer::start(3, 2)?;
    let (mut client, mut other) = (cluster.connect(1)?, cluster.connect(2)?);
    let shop = open_shop(&mut client)?;
    let sell = |good: u32, price: u32| format!("SELECT sell({shop}, {good}) -> {price}");
    for price in 11..20 {
        other.simple(&format!("UPDATE goods SET price = {price} WHERE id = 1"))?;
        run(&mut client, &sell(1, price))?;
    }
    // The writer cannot wait for this copy, and revokes the leases instead.
    cluster.signal(Node::Shard(2), "STOP")?;
    other.simple("UPDATE goods SET price = 21 WHERE id = 2")?;
    client.send_query(&format!("SELECT sell({shop}, 2)"))?;
    cluster.signal(Node::Shard(2), "CONT")?;
    ensure!(client.answer()?.text() == [[Some("21".to_owned())]]);

    await_value(&mut client, &format!("SELECT sell({shop}, 1)"), "19")?;
    // New sessions prefer different copies, so one of them first asks the shard that has failed.
    let mut readers = [cluster.connect(1)?, cluster.connect(1)?, cluster.connect(1)?];
    let read = |reader: &mut Client| run(reader, "SELECT price FROM goods WHERE id = 2 -> 21");
    readers.iter_mut().try_for_each(read)?;
    cluster.kill(Node::Shard(1))?;
    readers.iter_mut().try_for_each(read)?;
    for _ in 0..2 {
        let script = format!(
            "BEGIN ISOLATION LEVEL REPEATABLE READ
            SELECT count(*) FROM sales WHERE shop = {shop} AND price = 21 -> 1
            SELECT price FROM goods WHERE id = 2 -> 21
            {}
            COMMIT",
            sell(1, 19)
        );
        run(&mut client, &script)?;
    }
    run(&mut client, &sell(2, 21))?;
    run(&mut client, "SELECT sum(price) FROM goods -> 40")?;
    run(&mut client, &format!("INSERT INTO sales VALUES ({shop}, 1, 0) RETURNING good -> 1"))
}

#[test]
fn bulk_write_that_meets_a_lock_waits_in_the_gateway() -> Result<()> {
    let _alone = super::alone();
    let cluster = ClusterServer::start(3, 2)?;
    let (mut client, mut holder) = (cluster.connect(1)?, cluster.connect(1)?);
    run(&mut client, SHOP)?;
    client.simple("INSERT INTO sales SELECT n % 30, 1, n FROM generate_series(1, 30000) n")?;
    warm_up(&mut client, &mut holder, ["sales", "shop", "price"])?;
    let declined = counts(&mut holder)?.remove(0);
    holder.simple("BEGIN; UPDATE sales SET price = 100 WHERE price = 1")?;
    client.simple("SET cortex.cross_shard_lock_timeout = '1min'")?;
    client.send_query("UPDATE sales SET price = price + 1")?;
    let changed = format!("SELECT ({COUNTS} LIMIT 1) > {}", declined.unwrap_or_default());
    await_value(&mut cluster.connect(1)?, &changed, "t")?;
    holder.simple("COMMIT")?;
    ensure!(client.answer()?.tag == "UPDATE 30000");
    run(&mut client, "SELECT sum(price) FROM sales -> 450045099")
}

#[test]
fn update_of_several_shards_locks_no_later_shard_while_it_waits() -> Result<()> {
    let _alone = super::alone();
    let cluster = ClusterServer::start(3, 1)?;
    let (mut client, mut holder) = (cluster.connect(1)?, cluster.connect(1)?);
    run(
        &mut client,
        "CREATE TABLE t (id int PRIMARY KEY, n int) WITH (shard_by = 'hash(id)')
        INSERT INTO t SELECT generate_series(1, 30), 0
        SET cortex.cross_shard_lock_timeout = '1min'",
    )?;
    let mut ids = std::collections::BTreeMap::new();
    for id in 1..=30 {
        let sql = format!("SELECT shard_id FROM cortex.locate_tenant('t', '{id}')");
        ids.insert(client.simple(&sql)?.text(), id.to_string());
    }
    let ids = Vec::from_iter(ids.into_values());
    let update =
        |ids: &[String]| format!("UPDATE t SET n = n + 1 WHERE id IN ({})", ids.join(", "));
    holder.simple(&format!("BEGIN; {}", update(&ids[1..2])))?;
    client.send_query(&update(&ids))?;
    let waits = "SELECT count(*) FROM pg_stat_activity WHERE wait_event_type = 'Lock'";
    await_value(&mut cluster.connect(1)?, waits, "1")?;
    holder.simple(&format!("{}; COMMIT", update(&ids[2..])))?;
    ensure!(client.answer()?.tag == "UPDATE 3");
    run(&mut client, "SELECT sum(n) FROM t -> 5")
}

#[test]
fn pipeline_of_inserts_holds_no_later_key_while_it_waits() -> Result<()> {
    let _alone = super::alone();
    let cluster = ClusterServer::start(3, 2)?;
    let (mut client, mut holder) = (cluster.connect(1)?, cluster.connect(2)?);
    let mut observer = cluster.connect(2)?;
    client.simple("CREATE TABLE keys (t int, id int PRIMARY KEY) WITH (shard_by = 'hash(t)')")?;
    for tenant in 1..=4 {
        let insert = |t: u32, id: u32| format!("INSERT INTO keys VALUES ({t}, {tenant}{id})");
        holder.simple(&format!("BEGIN; {}", insert(tenant, 1)))?;
        client.send_query(&format!("{}; {}", insert(1, 1), insert(2, 2)))?;
        await_value(&mut observer, "SELECT count(*) FROM cortex.lock_waits", "1")?;
        holder.simple(&format!("{}; ROLLBACK", insert(2, 2)))?;
        client.answer()?;
    }
    run(&mut client, "SELECT count(*) FROM keys -> 8")
}
