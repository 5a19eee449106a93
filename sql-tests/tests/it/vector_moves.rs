//! Tests vector searches during shard moves and writes. A result must have k distinct rows and
//! include every row that is near enough.
//!
//! With few rows and the maximum `hnsw.ef_search`, a search visits the whole graph, so a missing
//! row is a lost row. Writes are idempotent, because their outcome is unknown after a crash.
//! `embedded::moves` and `cluster` test the moves themselves.

use std::{
    collections::BTreeSet,
    sync::atomic::{AtomicBool, AtomicU64, Ordering},
    thread,
    time::Duration,
};

use anyhow::{Context, Result, anyhow, bail, ensure};
use cortex_sql_tests::{
    Client, ClientError, CortexServer, SetAtEnd,
    client::{Reply, Target},
};
use rand::{RngExt, SeedableRng, rngs::StdRng};

const DIM: usize = 8;
const K: usize = 10;
/// Rows that stay as they are.
const STABLE: usize = 300;
const WRITERS: usize = 2;
const READERS: usize = 2;
/// Rows that each writer has at the most.
const OWN: usize = 40;
/// Tolerance of the distances that this test computes.
const EPSILON: f64 = 1e-4;

/// Transient errors during crashes, cutovers and schema changes.
const PASSING: [&str; 9] =
    ["58000", "40001", "40003", "40P01", "55P03", "57P01", "57P03", "08006", "CX001"];

/// Compares the nearest rows by index with those by a power of the distance, which no index can
/// serve.
const BOTH_WAYS: &str = "SELECT a.id, b.id \
    FROM (SELECT id FROM items ORDER BY e <-> $1::vector LIMIT 10) a \
    FULL JOIN (SELECT id FROM items ORDER BY (e <-> $1::vector) ^ 2 LIMIT 10) b ON a.id = b.id";

const CREATE_INDEX: &str = "CREATE INDEX items_e ON items USING hnsw (e vector_l2_ops)";

type Vector = [f32; DIM];

fn random_vector(random: &mut StdRng) -> Vector {
    std::array::from_fn(|_| random.random_range(-1.0..1.0))
}

fn literal(vector: &Vector) -> String {
    format!("{vector:?}")
}

fn distance(a: &Vector, b: &Vector) -> f64 {
    a.iter().zip(b).map(|(a, b)| f64::from(a - b).powi(2)).sum::<f64>().sqrt()
}

/// A client that gets another connection when its own fails.
struct Session<'a> {
    target: &'a Target,
    client: Option<Client>,
    /// Whether processes die.
    is_rough: bool,
}

impl Session<'_> {
    fn client(&mut self) -> Result<&mut Client, ClientError> {
        if self.client.is_none() {
            let mut client = Client::connect(self.target)?;
            client.simple("SET cortex.vector_exact_below = 0; SET hnsw.ef_search = 1000")?;
            self.client = Some(client);
        }
        Ok(self.client.as_mut().expect("it was just made"))
    }

    /// Retries after transient errors.
    fn insist<T>(&mut self, what: impl Fn(&mut Client) -> Result<T, ClientError>) -> Result<T> {
        loop {
            match self.client().and_then(&what) {
                Ok(done) => return Ok(done),
                Err(ClientError::Db(error)) if error.code == "40001" => {
                    self.client().and_then(|client| client.simple("ROLLBACK"))?;
                }
                Err(ClientError::Db(error)) if !PASSING.contains(&error.code.as_str()) => {
                    bail!("{error:?}")
                }
                Err(error) if !self.is_rough => return Err(error.into()),
                Err(_) => {
                    self.client = None;
                    thread::sleep(Duration::from_millis(20));
                }
            }
        }
    }

    fn run(&mut self, statements: &[&str]) -> Result<()> {
        self.insist(|client| statements.iter().try_for_each(|sql| client.simple(sql).map(drop)))
    }

    /// The rows nearest to a vector.
    fn nearest(&mut self, query: &Vector, filter: &str) -> Result<Vec<(usize, f64)>> {
        let found = self.insist(|client| nearest(client, query, filter))?;
        rows(&found, query)
    }
}

fn nearest(client: &mut Client, query: &Vector, filter: &str) -> Result<Reply, ClientError> {
    let sql = format!("SELECT id, e <-> $1 FROM items WHERE {filter} ORDER BY e <-> $1 LIMIT {K}");
    client.extended(&sql, &[Some(literal(query))], false)
}

/// Ids and distances of an answer, which must be whole and in order.
fn rows(found: &Reply, query: &Vector) -> Result<Vec<(usize, f64)>> {
    let mut rows = Vec::new();
    for row in found.text() {
        let [Some(id), Some(distance)] = &row[..] else { bail!("a row {row:?}") };
        rows.push((id.parse()?, distance.parse()?));
    }
    let ids: BTreeSet<usize> = rows.iter().map(|(id, _)| *id).collect();
    ensure!(rows.len() == K, "{} of {K} rows near {query:?}: {rows:?}", rows.len());
    ensure!(ids.len() == K, "a row twice near {query:?}: {rows:?}");
    ensure!(rows.is_sorted_by(|a, b| a.1 <= b.1), "not in order near {query:?}: {rows:?}");
    Ok(rows)
}

/// The test table and its workload.
pub(crate) struct Items {
    gateways: Vec<Target>,
    stable: Vec<Vector>,
    is_rough: bool,
    stop: AtomicBool,
    n_searches: AtomicU64,
    n_writes: AtomicU64,
}

impl Items {
    pub(crate) fn create(gateways: Vec<Target>, is_rough: bool) -> Result<Items> {
        let mut random = StdRng::seed_from_u64(1);
        let items = Items {
            gateways,
            stable: (0..STABLE).map(|_| random_vector(&mut random)).collect(),
            is_rough,
            stop: AtomicBool::new(false),
            n_searches: AtomicU64::new(0),
            n_writes: AtomicU64::new(0),
        };
        let values = items.stable.iter().enumerate();
        let values: Vec<_> =
            values.map(|(id, e)| format!("({id}, {}, '{}')", id % 2, literal(e))).collect();
        let mut session = items.session(0);
        let client = session.client()?;
        for sql in [
            &format!(
                "CREATE TABLE items (id int PRIMARY KEY, n int, e vector({DIM})) WITH (shard_by = 'hash(id)')"
            ),
            CREATE_INDEX,
            &format!("INSERT INTO items VALUES {}", values.join(",")),
        ] {
            client.simple(sql).with_context(|| sql.to_owned())?;
        }
        let query = format!("'{}'", literal(&items.stable[0]));
        let plan = client.simple(&format!("EXPLAIN {}", BOTH_WAYS.replace("$1", &query)))?;
        let shown = format!("{:?}", plan.text());
        ensure!(shown.matches("VectorTopK").count() == 1, "{shown}");
        Ok(items)
    }

    fn session(&self, n: usize) -> Session<'_> {
        let target = &self.gateways[n % self.gateways.len()];
        Session { target, client: None, is_rough: self.is_rough }
    }

    /// Runs `disturb` while clients write and search.
    pub(crate) fn under_load(&self, disturb: impl FnOnce() -> Result<()>) -> Result<()> {
        thread::scope(|scope| {
            let _end = SetAtEnd(&self.stop);
            let until_failure = |run: Result<()>| {
                // Stop the other threads after a failure.
                self.stop.fetch_or(run.is_err(), Ordering::Relaxed);
                run
            };
            let readers = (0..READERS)
                .map(|n| scope.spawn(move || until_failure(self.search(n).context("searching"))));
            let writers = (0..WRITERS)
                .map(|n| scope.spawn(move || until_failure(self.write(n).context("writing"))));
            let comparing =
                scope.spawn(move || until_failure(self.compare(0).context("comparing")));
            let touching = scope.spawn(move || until_failure(self.touch(1).context("touching")));
            let clients: Vec<_> = readers.chain(writers).chain([comparing, touching]).collect();
            let disturbed = disturb();
            self.stop.store(true, Ordering::Relaxed);
            for client in clients {
                client.join().map_err(|_| anyhow!("a client panicked")).flatten()?;
            }
            disturbed
        })?;
        let of = |n: &AtomicU64| n.load(Ordering::Relaxed);
        println!("{} searches, {} writes", of(&self.n_searches), of(&self.n_writes));
        ensure!(of(&self.n_searches) > 0 && of(&self.n_writes) > 0, "nothing happened");
        Ok(())
    }

    pub(crate) fn is_over(&self) -> bool {
        self.stop.load(Ordering::Relaxed)
    }

    /// Checks that searches always find the stable rows.
    fn search(&self, n: usize) -> Result<()> {
        let mut random = StdRng::seed_from_u64(100 + n as u64);
        let mut session = self.session(n);
        while !self.is_over() {
            let query = random_vector(&mut random);
            for (filter, step) in [("true", 1), ("n = 0", 2)] {
                let found = session.nearest(&query, filter)?;
                let farthest = found[K - 1].1;
                for (id, vector) in self.stable.iter().enumerate().step_by(step) {
                    let distance = distance(vector, &query);
                    let shown = found.iter().find(|(found, _)| *found == id);
                    ensure!(
                        shown.map_or(distance > farthest - EPSILON, |it| {
                            (it.1 - distance).abs() < EPSILON
                        }),
                        "row {id} at {distance} with {filter} near {query:?}: {found:?}"
                    );
                }
                self.n_searches.fetch_add(1, Ordering::Relaxed);
            }
        }
        Ok(())
    }

    /// Checks that, within one snapshot, the index finds the same rows as a full sort.
    fn compare(&self, n: usize) -> Result<()> {
        let mut random = StdRng::seed_from_u64(300 + n as u64);
        let mut session = self.session(n);
        while !self.is_over() {
            let query = literal(&random_vector(&mut random));
            let found = session
                .insist(|client| client.extended(BOTH_WAYS, &[Some(query.clone())], false))?;
            let rows = found.text();
            ensure!(
                rows.len() == K && !rows.iter().flatten().any(Option::is_none),
                "near {query}: {rows:?}"
            );
            self.n_searches.fetch_add(1, Ordering::Relaxed);
        }
        Ok(())
    }

    /// Updates many stable rows at once, so that the index temporarily has two versions of each.
    fn touch(&self, n: usize) -> Result<()> {
        let mut session = self.session(n);
        for part in (0..5).cycle().take_while(|_| !self.is_over()) {
            let rows = format!("id < {STABLE} AND id % 5 = {part}");
            session.run(&[&format!("UPDATE items SET n = n WHERE {rows}")])?;
        }
        Ok(())
    }

    /// Checks that a client finds its own rows at their current vectors, and only there.
    fn write(&self, n: usize) -> Result<()> {
        let mut random = StdRng::seed_from_u64(200 + n as u64);
        let mut session = self.session(n);
        let first = |session: &mut Session<'_>, at: &Vector, id: usize| -> Result<bool> {
            let found = session.nearest(at, "true")?;
            Ok(found[0].0 == id && found[0].1 < EPSILON)
        };
        while !self.is_over() {
            let id = 1_000 * (n + 1) + random.random_range(0..OWN);
            let (old, new) = (random_vector(&mut random), random_vector(&mut random));
            let put = |e: &Vector| {
                format!(
                    "INSERT INTO items VALUES ({id}, {}, '{}') ON CONFLICT (id) DO UPDATE SET e = excluded.e",
                    id % 2,
                    literal(e)
                )
            };
            session.run(&[&put(&old)])?;
            ensure!(first(&mut session, &old, id)?, "row {id} is not found after INSERT");
            let update = format!("UPDATE items SET e = '{}' WHERE id = {id}", literal(&new));
            let undone = session.insist(|client| {
                client.simple("BEGIN")?;
                client.simple("SAVEPOINT s")?;
                client.simple(&update)?;
                client.simple("ROLLBACK TO s")?;
                let found = nearest(client, &old, "true")?;
                client.simple("ROLLBACK")?;
                Ok(found)
            })?;
            ensure!(rows(&undone, &old)?[0].0 == id, "row {id} is not found after ROLLBACK TO");
            let own = session.insist(|client| {
                client.simple("BEGIN")?;
                client.simple(&update)?;
                let found = nearest(client, &new, "true")?;
                client.simple("COMMIT")?;
                Ok(found)
            })?;
            ensure!(rows(&own, &new)?[0].0 == id, "row {id} is not found before COMMIT");
            ensure!(first(&mut session, &new, id)?, "row {id} is not found after COMMIT");
            ensure!(!first(&mut session, &old, id)?, "row {id} is where it was before UPDATE");
            if random.random() {
                session.run(&[&format!("DELETE FROM items WHERE id = {id}")])?;
                ensure!(!first(&mut session, &new, id)?, "row {id} is found after DELETE");
            }
            self.n_writes.fetch_add(1, Ordering::Relaxed);
        }
        Ok(())
    }
}

#[test]
fn searches_miss_and_double_nothing_while_slots_move_and_the_schema_changes() -> Result<()> {
    const MOVES: usize = 9;
    let mut server = CortexServer::start(3)?;
    let items = Items::create(vec![server.target.clone()], false)?;
    let mut client = server.connect()?;
    items.under_load(|| {
        for n in 0..MOVES {
            let (from, to) = (n % 3 + 1, (n + 1) % 3 + 1);
            client.simple(&format!("SELECT cortex.move_slots('items', {from}, {to})"))?;
            match n % 3 {
                0 => {
                    client.simple(&format!("ALTER TABLE items ADD COLUMN c{n} int DEFAULT {n}"))?
                }
                1 => client.simple("DROP INDEX items_e")?,
                _ => client.simple(CREATE_INDEX)?,
            };
            if items.is_over() {
                break;
            }
        }
        Ok(())
    })?;
    server.stop()
}
