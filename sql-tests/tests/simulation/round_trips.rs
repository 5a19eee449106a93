//! Counts the sequential round trips of operations, on a network where only packets take time.
//!
//! Even seeds keep Raft, whose commits need one more round trip. Odd ones have asynchronous followers.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cortex_shard_api::ShardId;
use futures::future::try_join_all;

use crate::{
    client::{Client, integers},
    cluster::{DATA_SHARDS, separate_leaders},
    runner::SEED,
    world::{
        clock::{self, millis},
        disk, network,
        process::{self, Kind, Process},
        random,
        tasks::sleep,
    },
};

/// Much longer than the steps of the simulation, and much shorter than a leader's lease.
const LATENCY: Duration = millis(100);

const SCHEMA: [&str; 20] = [
    "CREATE TABLE goods (id int PRIMARY KEY, price int) WITH (shard_by = 'reference')",
    "CREATE TABLE shops (shop int PRIMARY KEY, sold int) WITH (shard_by = 'hash(shop)')",
    "CREATE TABLE sales (shop int REFERENCES shops, id int, good int REFERENCES goods, n int,
        PRIMARY KEY (shop, id)) WITH (shard_by = 'hash(shop)')",
    "CREATE INDEX ON sales (shop, good)",
    "CREATE INDEX ON sales (n)",
    "CREATE TABLE tills (shop int PRIMARY KEY, cash int) WITH (shard_by = 'hash(shop)')",
    "CREATE TABLE audit (shop int, cash int) WITH (shard_by = 'hash(shop)')",
    "CREATE FUNCTION audit() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
        INSERT INTO audit VALUES (NEW.shop, NEW.cash); RETURN NULL; END $$",
    "CREATE TRIGGER audit AFTER UPDATE ON tills FOR EACH ROW EXECUTE FUNCTION audit()",
    "CREATE FUNCTION sell(s int, sale int) RETURNS int LANGUAGE plpgsql AS $$
        DECLARE cost int; BEGIN
        PERFORM FROM shops WHERE shop = s FOR UPDATE;
        SELECT price INTO cost FROM goods WHERE id = 1;
        INSERT INTO sales VALUES (s, sale, 1, 1);
        UPDATE tills SET cash = cash + cost WHERE shop = s;
        RETURN cost; END $$",
    "CREATE TABLE visits (shop int, id int GENERATED ALWAYS AS IDENTITY (CACHE 100))
        WITH (shard_by = 'hash(shop)')",
    "CREATE TABLE cards (id serial PRIMARY KEY, shop int) WITH (shard_by = 'hash(shop)')",
    "CREATE TABLE days (shop int, day int, n int, PRIMARY KEY (shop, day)) PARTITION BY RANGE (day)
        WITH (shard_by = 'hash(shop)')",
    "CREATE TABLE past_days PARTITION OF days FOR VALUES FROM (MINVALUE) TO (0)",
    "CREATE TABLE other_days PARTITION OF days DEFAULT",
    "INSERT INTO days SELECT n % 8 + 1, -n FROM generate_series(0, 20) AS n",
    "INSERT INTO goods VALUES (1, 10), (2, 20)",
    "INSERT INTO shops SELECT shop, 0 FROM generate_series(1, 8) AS shop",
    "INSERT INTO tills SELECT shop, 0 FROM shops",
    "INSERT INTO sales SELECT shop, -n, 1, n FROM shops, generate_series(1, 5) AS n",
];

/// The round trips without Raft, whether the operation commits a write, and its statements. `$shop`
/// is a tenant outside the home shard, and `$n` a new number. A semicolon makes a pipeline.
type Operation = (u32, bool, &'static [&'static str]);

const OF_ONE_TENANT: &[Operation] = &[
    (1, true, &["INSERT INTO sales VALUES ($shop, $n, 1, 1)"]),
    (1, true, &["INSERT INTO visits VALUES ($shop)"]),
    (1, true, &["INSERT INTO days VALUES ($shop, $n)"]),
    (1, true, &["INSERT INTO days VALUES ($shop, $n), ($shop, -100 - $n)"]),
    (1, true, &["UPDATE days SET n = 1 WHERE shop = $shop"]),
    (1, false, &["SELECT * FROM days WHERE shop = $shop AND day = -1"]),
    (1, false, &["SELECT count(*) FROM days WHERE shop = $shop"]),
    (1, false, &["SELECT sold FROM shops WHERE shop = $shop"]),
    (1, false, &["SELECT price FROM sales s JOIN goods g ON g.id = good WHERE shop = $shop"]),
    (
        1,
        false,
        &[
            "SELECT sold, json_agg(n ORDER BY id) FROM shops JOIN sales s USING (shop) WHERE shop = $shop GROUP BY 1",
        ],
    ),
    (1, false, &["SELECT json_agg(s) FROM shops JOIN sales s USING (shop) WHERE shop = $shop"]),
    (
        1,
        false,
        &["SELECT stddev(n), mode() WITHIN GROUP (ORDER BY n) FROM sales WHERE shop = $shop"],
    ),
    (
        1,
        false,
        &[
            "SELECT array_agg(n) OVER (ORDER BY n RANGE 1 PRECEDING EXCLUDE TIES) FROM sales WHERE shop = $shop",
        ],
    ),
    (1, false, &["SELECT id, rank() OVER (ORDER BY n) FROM sales WHERE shop = $shop"]),
    (1, false, &["SELECT DISTINCT ON (good) id FROM sales WHERE shop = $shop ORDER BY good, n"]),
    (
        1,
        false,
        &[
            "SELECT n FROM sales WHERE shop = $shop EXCEPT SELECT cash FROM tills WHERE shop = $shop",
        ],
    ),
    (
        1,
        false,
        &["WITH RECURSIVE r AS (SELECT id FROM sales WHERE shop = $shop AND id = -1 UNION
        SELECT s.id FROM r JOIN sales s ON s.shop = $shop AND s.id = r.id - 1) SELECT * FROM r"],
    ),
    (1, true, &["UPDATE shops SET sold = sold + 1 WHERE shop = $shop"]),
    (1, true, &["UPDATE sales SET n = n + 1 WHERE shop = $shop AND good = 1"]),
    (1, true, &["UPDATE tills SET cash = cash + 1 WHERE shop = $shop"]),
    (1, true, &["SELECT sell($shop, $n)"]),
    (1, true, &["DO 'BEGIN PERFORM sell($shop, $n); END'"]),
    (
        1,
        true,
        &["UPDATE sales SET n = n + 1 WHERE shop = $shop AND id IN
        (SELECT id FROM sales WHERE shop = $shop ORDER BY id LIMIT 2 FOR UPDATE SKIP LOCKED)"],
    ),
    (
        1,
        true,
        &[
            "UPDATE sales SET n = n + 1 WHERE (shop, id) IN
        (SELECT shop, id FROM sales WHERE shop = $shop ORDER BY id LIMIT 2 FOR UPDATE SKIP LOCKED)",
        ],
    ),
    (
        1,
        true,
        &["MERGE INTO tills t USING (SELECT * FROM shops WHERE shop = $shop) s ON t.shop = s.shop
        WHEN MATCHED THEN UPDATE SET cash = sold"],
    ),
    (1, false, &["SELECT * FROM shops WHERE shop = $shop; SELECT * FROM tills WHERE shop = $shop"]),
    (1, true, &["INSERT INTO audit VALUES ($shop, 1); INSERT INTO sales VALUES ($shop, $n, 2, 1)"]),
    (
        4,
        true,
        &[
            "BEGIN",
            "SELECT sold FROM shops WHERE shop = $shop FOR UPDATE",
            "SELECT price FROM goods WHERE id = 2",
            "UPDATE tills SET cash = 0 WHERE shop = $shop",
            "COMMIT",
        ],
    ),
    (
        2,
        true,
        &[
            "BEGIN",
            "INSERT INTO audit VALUES ($shop, 1); SAVEPOINT s; INSERT INTO audit VALUES ($shop, 2); RELEASE s; INSERT INTO audit VALUES ($shop, 3)",
            "COMMIT",
        ],
    ),
    // One more than needed, to open the snapshot.
    (
        5,
        true,
        &[
            "BEGIN ISOLATION LEVEL REPEATABLE READ",
            "SELECT sold FROM shops WHERE shop = $shop",
            "SELECT price FROM goods WHERE id = 2",
            "UPDATE tills SET cash = 0 WHERE shop = $shop",
            "COMMIT",
        ],
    ),
];

const OF_ALL_SHARDS: [&str; 5] = [
    "SELECT shop, max(day) FROM days GROUP BY shop",
    "SELECT array_agg(cash ORDER BY s.shop) FROM sales s JOIN tills t ON t.shop = s.shop WHERE n = 1",
    "SELECT s.id, t.cash FROM sales s JOIN tills t ON t.shop = s.shop WHERE s.n > 0 ORDER BY s.n DESC LIMIT 20",
    "SELECT count(*) FROM sales WHERE n > 0",
    "SELECT good, sum(cash) FROM sales s JOIN tills t ON t.shop = s.shop WHERE n = 1 GROUP BY good",
];

/// Each looks up other tenants for 20 rows. It reads each table once.
const WITH_LOOKUPS: [&str; 2] = [
    "SELECT t.cash FROM sales s JOIN tills t ON t.shop = 9 - s.shop WHERE s.n > 0 ORDER BY s.n LIMIT 20",
    "SELECT (SELECT count(*) FROM sales o WHERE o.shop = 9 - s.shop AND o.id < s.id) FROM sales s WHERE n IN (2, 3, 4)",
];

/// The same with locks or effects. Each shard then takes a round trip for its locks or writes.
const WRITES_WITH_LOOKUPS: [&str; 2] = [
    "SELECT t.cash FROM sales s JOIN tills t ON t.shop = 9 - s.shop WHERE s.n IN (2, 3, 4) FOR UPDATE OF s",
    "UPDATE sales s SET n = n + random()::int * 0 FROM tills t WHERE t.shop = 9 - s.shop AND s.n IN (2, 3, 4)",
];

const IN_BULK: [&str; 5] = [
    "UPDATE days SET n = 2",
    "DELETE FROM days WHERE n IS NULL OR n > 0",
    "INSERT INTO audit SELECT shop, n FROM sales",
    "UPDATE sales SET n = n + 1",
    "DELETE FROM sales WHERE n > 0",
];

struct Meter {
    client: Client,
    shop: i64,
    n_operations: u32,
}

impl Meter {
    /// Returns the round trips to some processes. The first runs fill the caches.
    async fn count(&mut self, statements: &[&str], slow: &[&Process]) -> Result<u32> {
        network::set_latency(slow, LATENCY);
        let mut shortest = Duration::MAX;
        for _ in 0..5 {
            // A commit that always meets a follower's heartbeat would always wait for it.
            sleep(random::millis(0..200)).await;
            self.n_operations += 1;
            let (shop, n) = (self.shop.to_string(), self.n_operations.to_string());
            let begun = clock::now();
            for sql in statements {
                self.client.run(sql.replace("$shop", &shop).replace("$n", &n)).await?;
            }
            shortest = shortest.min(clock::now() - begun);
        }
        Ok(shortest.div_duration_f32(2 * LATENCY) as u32)
    }
}

/// Returns the mean round trips to the followers while many clients commit. With one group in flight
/// it is at least 1.5.
async fn crowded_commit(meter: &Meter, others: &[&Process]) -> Result<f32> {
    const N_CLIENTS: u32 = 8;
    const N_COMMITS: u32 = 20;
    network::set_latency(others, LATENCY);
    let totals = try_join_all((0..N_CLIENTS).map(async |n| -> Result<Duration> {
        let mut client = Client::new(&format!("crowd-{n}"), meter.client.gateway);
        let mut total = Duration::ZERO;
        for id in (10_000 + n * N_COMMITS..).take(N_COMMITS as usize) {
            sleep(random::millis(0..400)).await;
            let begun = clock::now();
            client.run(format!("INSERT INTO sales VALUES ({}, {id}, 1, 0)", meter.shop)).await?;
            total += clock::now() - begun;
        }
        Ok(total)
    }));
    let total: Duration = totals.await?.into_iter().sum();
    Ok(total.div_duration_f32(2 * LATENCY * N_CLIENTS * N_COMMITS))
}

/// Returns the large writes that take too many round trips in their first run.
async fn large_writes(meter: &mut Meter, all: &[&Process]) -> Result<Vec<String>> {
    network::set_latency(all, LATENCY);
    meter.client.run("BEGIN").await?;
    let mut wrong = Vec::new();
    for sql in [
        // Like a COPY: the first request, and then all others together.
        "INSERT INTO audit SELECT n, n FROM generate_series(1, 36000) AS n",
        // One page shows that the table is large.
        "UPDATE audit SET cash = 0 WHERE cash % 10 = 1",
        "DELETE FROM audit WHERE cash % 10 = 2",
    ] {
        let begun = clock::now();
        meter.client.run(sql).await?;
        let found = (clock::now() - begun).div_duration_f32(2 * LATENCY) as u32;
        wrong.extend((found > 2).then(|| format!("{sql} takes {found}")));
    }
    // The gateway meets its own error while the request with the duplicate is in flight.
    let sql = "INSERT INTO shops SELECT 100 + n % 9000, 1 / (n - 30000) FROM generate_series(1, 30000) AS n";
    let code = meter.client.run(sql).await.err().map(|it| it.code);
    ensure!(code == Some("23505"), "a load with a duplicate has ended with {code:?}");
    meter.client.run("ROLLBACK").await?;
    Ok(wrong)
}

pub async fn run() -> Result<()> {
    let is_raft = SEED.get().is_multiple_of(2);
    network::set_latency(&[], LATENCY);
    // A staged commit takes more round trips.
    disk::end_slow_syncs();
    let mut client = Client::new("meter", process::of_kind(Kind::Gateway)[0]);
    separate_leaders(&mut client).await?;
    for shard in DATA_SHARDS.into_iter().filter(|_| !is_raft) {
        client.run(format!("SELECT cortex.set_replication({shard}, 'async')")).await?;
    }
    for sql in SCHEMA {
        client.run(sql).await?;
    }
    let mut shop = 1;
    let locate = |shop| format!("SELECT shard_id FROM cortex.locate_tenant('shops', '{shop}')");
    while integers(&client.run(locate(shop)).await?, 0) != [2] {
        shop += 1;
    }
    sleep(Duration::from_secs(2)).await;

    let mut meter = Meter { client, shop, n_operations: 0 };
    let all = Vec::from_iter(process::all());
    let own = process::leader_of(ShardId(2)).context("shard 2 has no leader")?;
    let is_other = |it: &&Process| it.index != own.index && it.index != meter.client.gateway.index;
    let others = Vec::from_iter(process::all().iter().filter(is_other));
    let mut wrong = Vec::new();
    for &(needed, commits, statements) in OF_ONE_TENANT {
        let replicating = u32::from(is_raft && commits);
        let found = (meter.count(statements, &all).await?, meter.count(statements, &others).await?);
        if found != (needed + replicating, replicating) {
            wrong.push(format!("{statements:?} takes {found:?} in all and to other processes"));
        }
    }
    for sql in OF_ALL_SHARDS {
        let found = meter.count(&[sql], &all).await?;
        wrong.extend((found != 1).then(|| format!("{sql} takes {found}")));
    }
    for sql in WITH_LOOKUPS {
        let found = meter.count(&[sql], &all).await?;
        wrong.extend((found > 2).then(|| format!("{sql} takes {found}")));
    }
    for sql in WRITES_WITH_LOOKUPS {
        let found = meter.count(&["BEGIN", sql, "ROLLBACK"], &all).await?;
        wrong.extend((found > 5).then(|| format!("{sql} and its rollback take {found}")));
    }
    for wait in ["SKIP LOCKED", "NOWAIT"] {
        let sql = format!("SELECT id FROM sales WHERE n = 2 LIMIT 8 FOR UPDATE {wait}");
        let found = meter.count(&["BEGIN", &sql, "ROLLBACK"], &all).await?;
        wrong.extend((found > 3).then(|| format!("{sql} and its rollback take {found}")));
    }
    for (sql, limit) in [
        ("INSERT INTO sales VALUES ($each, $n, 1, 0)", 2),
        ("INSERT INTO visits VALUES ($each)", 2),
        ("SELECT sold FROM shops WHERE shop = $each", 2),
        // The sequence values, the rows and the entries. Both of the latter commit entries.
        ("INSERT INTO cards (shop) VALUES ($shop) RETURNING id", if is_raft { 6 } else { 4 }),
    ] {
        let batch = Vec::from_iter((1..=8).map(|shop| sql.replace("$each", &shop.to_string())));
        let found = meter.count(&["BEGIN", &batch.join("; "), "ROLLBACK"], &all).await?;
        wrong.extend((found > limit).then(|| format!("8 times {sql} and a rollback take {found}")));
    }
    if is_raft {
        let found = crowded_commit(&meter, &others).await?;
        wrong.extend((found > 1.4).then(|| format!("a commit among others takes {found:.2}")));
    }
    wrong.extend(large_writes(&mut meter, &all).await?);
    // Without the row executor, small tables take the path of large ones.
    meter.client.run("SET cortex.row_executor = off").await?;
    for sql in IN_BULK {
        let found = meter.count(&["BEGIN", sql, "ROLLBACK"], &all).await?;
        wrong.extend((found != 2).then(|| format!("{sql} and its rollback take {found}")));
    }
    ensure!(wrong.is_empty(), "unexpected round trips: {}", wrong.join("; "));
    Ok(())
}
