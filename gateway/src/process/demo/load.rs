//! The clients of the demo: a shop, and a writer that checks that no acknowledged write is lost.

use std::{
    net::SocketAddr,
    sync::Arc,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, ensure};
use cortex_async_impl::async_impl;
use cortex_http::demo::Demo;
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::time::{sleep, timeout};
use tokio_postgres::{Client, NoTls, SimpleQueryMessage, SimpleQueryRow};

use super::nodes::{NAMES, Nodes};

const SET_UP_TIMEOUT: Duration = Duration::from_secs(300);
const PAUSE: Duration = Duration::from_millis(40);
const VERIFY_PAUSE: Duration = Duration::from_secs(1);
const RESTART_AFTER: Duration = Duration::from_secs(10);

/// The IDs of new orders begin above those of `shop.sql`.
const FIRST_ORDER: u64 = 100_000;

/// Returns the titles and statements of the example queries.
pub(super) fn examples() -> impl Iterator<Item = (&'static str, &'static str)> {
    include_str!("examples.sql").split("-- ").filter_map(|it| it.trim().split_once('\n'))
}

#[derive(Default)]
struct State {
    is_ready: bool,
    acknowledged: u64,
    verified: u64,
    lost: u64,
    retried: u64,
    killed: Option<Killed>,
}

struct Killed {
    node: i32,
    name: &'static str,
    shard: i32,
    at: Instant,
    failover: Option<Duration>,
    is_restarted: bool,
}

#[derive(Clone)]
pub(super) struct Load {
    gateway: SocketAddr,
    nodes: Arc<Nodes>,
    state: Arc<Mutex<State>>,
}

/// A client that connects again after its session has ended.
struct Session {
    gateway: SocketAddr,
    name: &'static str,
    client: Option<Client>,
}

impl Session {
    async fn query(&mut self, sql: &str) -> Result<Vec<SimpleQueryRow>> {
        let client = match self.client.take().filter(|it| !it.is_closed()) {
            Some(client) => client,
            None => {
                let mut config = tokio_postgres::Config::new();
                config
                    .hostaddr(self.gateway.ip())
                    .port(self.gateway.port())
                    .user("postgres")
                    .application_name(self.name);
                let (client, connection) = config.connect(NoTls).await?;
                tokio::spawn(connection);
                client
            }
        };
        let messages = self.client.insert(client).simple_query(sql).await?;
        Ok(messages
            .into_iter()
            .filter_map(|it| if let SimpleQueryMessage::Row(row) = it { Some(row) } else { None })
            .collect())
    }

    /// Returns the result of a query for one count, or `None` after an error.
    async fn count(&mut self, sql: &str) -> Option<u64> {
        self.query(sql).await.ok()?.first()?.get(0)?.parse().ok()
    }
}

impl Load {
    pub fn new(gateway: SocketAddr, nodes: Arc<Nodes>) -> Load {
        Load { gateway, nodes, state: Arc::default() }
    }

    fn session(&self, name: &'static str) -> Session {
        Session { gateway: self.gateway, name, client: None }
    }

    /// Loads the data.
    pub async fn set_up(&self) -> Result<()> {
        let mut session = self.session("demo setup");
        let work = async {
            while session.count("SELECT 1").await.is_none() {
                sleep(PAUSE * 5).await;
            }
            for sql in include_str!("shop.sql").split_terminator(";\n") {
                session.query(sql).await?;
            }
            session.query("SELECT pg_stat_statements_reset()").await
        };
        timeout(SET_UP_TIMEOUT, work).await.context("the cluster did not start in time")??;
        self.state.lock().is_ready = true;
        Ok(())
    }

    /// Runs the clients until the future is dropped.
    pub async fn run(&self) {
        tokio::join!(self.shop(), self.write_heartbeats(), self.verify());
    }

    async fn shop(&self) {
        let mut session = self.session("demo shop");
        for n in FIRST_ORDER..=u64::MAX {
            let (customer, product) = (rand::random_range(1..=1000), rand::random_range(1..=3000));
            let sql = match n % 20 {
                0 => "SELECT country, count(*) AS orders FROM customers c JOIN orders o ON o.customer_id = c.id GROUP BY country".to_owned(),
                1..=3 => {
                    let vector: Vec<f32> = (0..16).map(|_| rand::random_range(-1.0..1.0)).collect();
                    format!("SELECT id, name FROM products ORDER BY embedding <=> '{vector:?}' LIMIT 5")
                }
                4..=7 => format!("INSERT INTO orders (customer_id, id, product_id, quantity) VALUES ({customer}, {n}, {product}, 1)"),
                8..=12 => format!("SELECT * FROM orders WHERE customer_id = {customer} ORDER BY id DESC LIMIT 10"),
                _ => format!("SELECT name, price FROM products WHERE id = {product}"),
            };
            // The statistics count the errors during a failover.
            let pause = if session.query(&sql).await.is_ok() { PAUSE } else { VERIFY_PAUSE };
            sleep(pause).await;
        }
    }

    /// Inserts 1, 2, 3 and so on, and repeats each statement until it is acknowledged.
    async fn write_heartbeats(&self) {
        let mut session = self.session("demo writer");
        for id in 1..=u64::MAX {
            while session
                .query(&format!("INSERT INTO heartbeats VALUES ({id}) ON CONFLICT DO NOTHING"))
                .await
                .is_err()
            {
                self.state.lock().retried += 1;
                sleep(VERIFY_PAUSE).await;
            }
            self.state.lock().acknowledged = id;
            sleep(PAUSE).await;
        }
    }

    /// Counts the acknowledged rows again and again.
    async fn verify(&self) {
        let mut session = self.session("demo verifier");
        loop {
            let acknowledged = self.state.lock().acknowledged;
            if let Some(found) = session
                .count(&format!(
                    "SELECT count(*) FROM heartbeats WHERE id BETWEEN 1 AND {acknowledged}"
                ))
                .await
            {
                let mut state = self.state.lock();
                (state.verified, state.lost) = (found, acknowledged.saturating_sub(found));
            }
            sleep(VERIFY_PAUSE).await;
        }
    }

    fn update_killed(&self, change: impl FnOnce(&mut Killed)) {
        self.state.lock().killed.as_mut().map(change);
    }

    /// Measures the time until every shard has a leader again, and restarts the process.
    async fn recover(self, process: usize) {
        let restart = async {
            sleep(RESTART_AFTER).await;
            self.nodes.restart(process);
            self.update_killed(|it| it.is_restarted = true);
        };
        let measure = async {
            let mut session = self.session("demo verifier");
            sleep(PAUSE).await;
            while session.count("SELECT count(*) FROM heartbeats").await.is_none() {
                sleep(PAUSE).await;
            }
            self.update_killed(|it| it.failover = Some(it.at.elapsed()));
        };
        let _ = tokio::join!(restart, timeout(SET_UP_TIMEOUT, measure));
    }
}

#[async_impl]
impl Demo for Load {
    fn status(&self) -> Value {
        let State { acknowledged, verified, lost, retried, killed, .. } = &*self.state.lock();
        let killed = killed.as_ref().map(|it| {
            json!({
                "node": it.node,
                "name": it.name,
                "shard": it.shard,
                "seconds_ago": it.at.elapsed().as_secs_f64(),
                "failover_seconds": it.failover.map(|it| it.as_secs_f64()),
                "is_restarted": it.is_restarted,
            })
        });
        let examples =
            Vec::from_iter(examples().map(|(title, sql)| json!({ "title": title, "sql": sql })));
        json!({ "examples": examples, "acknowledged": acknowledged, "verified": verified, "lost": lost, "retried": retried, "killed": killed })
    }

    async fn kill_leader(&self, shard: Option<i32>) -> Result<()> {
        let shard = shard.unwrap_or(1);
        ensure!(shard > 0, "{shard} is no data shard with a leader");
        let mut session = self.session("demo setup");
        let n_down =
            session.count("SELECT count(*) FROM cortex.replicas WHERE state <> 'up'").await;
        let rows = session.query(&format!("SELECT node_id, address FROM cortex.replicas WHERE shard_id = {shard} AND role <> 'follower'")).await?;
        let leader = rows
            .first()
            .and_then(|row| Some((row.get(0)?.parse().ok()?, self.nodes.find(row.get(1)?)?)));
        let (node, process) =
            leader.with_context(|| format!("{shard} is no data shard with a leader"))?;
        let mut state = self.state.lock();
        ensure!(state.is_ready, "the demo is still starting");
        ensure!(
            n_down == Some(0) && state.killed.as_ref().is_none_or(|it| it.is_restarted),
            "a process is still down"
        );
        self.nodes.kill(process);
        state.killed = Some(Killed {
            node,
            name: NAMES[process],
            shard,
            at: Instant::now(),
            failover: None,
            is_restarted: false,
        });
        tokio::spawn(self.clone().recover(process));
        Ok(())
    }
}
