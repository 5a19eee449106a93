//! A connection with a schema of its own, which can be reset to the start of a case.

use std::sync::atomic::{AtomicU32, Ordering};

use anyhow::{Context, Result};
use cortex_sql_tests::{Client, ClientError, client::Target};
use rand::{RngExt, SeedableRng, rngs::StdRng, seq::SliceRandom};

use super::{
    cases::{Case, Step},
    rules::Rule,
    schema::{self, Layout, ROLE, ROWS},
    subscriber::Subscriber,
    template::render,
};

/// Starts the notice by which an exception handler reports its error.
pub const CAUGHT: &str = "caught ";

pub const RESTART_SEQUENCE: &str = "SELECT setval('q', 1, false)";

const PLAN_NODES: [&str; 8] =
    ["seqscan", "indexscan", "bitmapscan", "hashjoin", "mergejoin", "nestloop", "sort", "material"];

pub enum Outcome {
    Done { tag: String, rows: Vec<String>, calls: Vec<String> },
    Failed { code: String, message: String },
}

pub struct Session {
    client: Client,
    schema: String,
    layout: Layout,
    rules: Vec<Rule>,
    subscriber: Option<Subscriber>,
}

impl Session {
    pub fn open(target: &Target, layout: Layout) -> Result<Session> {
        // Several tests can share one PostgreSQL server.
        static N_SESSIONS: AtomicU32 = AtomicU32::new(0);
        let n = N_SESSIONS.fetch_add(1, Ordering::Relaxed);
        let schema = format!("effects_{}_{n}", std::process::id());
        let client = Client::connect(target)?;
        let mut session =
            Session { client, schema: schema.clone(), layout, rules: Vec::new(), subscriber: None };
        session.execute(&format!(
            "DO $$ BEGIN CREATE ROLE {ROLE}; \
             EXCEPTION WHEN duplicate_object OR unique_violation THEN NULL; END $$"
        ))?;
        session.execute(&format!("CREATE SCHEMA {schema}; SET search_path = {schema}"))?;
        for (_, sql) in schema::objects(layout) {
            session.execute(&sql)?;
        }
        session.execute(&schema::grants(&schema))?;
        Ok(session)
    }

    pub fn publish(&mut self) -> Result<()> {
        self.subscriber = Some(Subscriber::start(&mut self.client)?);
        Ok(())
    }

    /// Compares published tables with their change stream, after a case.
    pub fn check_stream(&mut self) -> Result<()> {
        let Some(subscriber) = &mut self.subscriber else { return Ok(()) };
        self.client.simple("ROLLBACK")?;
        self.client.simple("RESET ROLE")?;
        subscriber.check(&mut self.client)
    }

    pub fn execute(&mut self, sql: &str) -> Result<()> {
        self.client.simple(sql).map(drop).with_context(|| format!("could not run {sql}"))
    }

    /// Restores the initial rows and settings, and installs the rules of the case.
    pub fn reset(&mut self, case: &Case) -> Result<()> {
        self.execute("ROLLBACK")?;
        let mut sql = format!(
            "RESET ROLE; RESET ALL; SET search_path = {}; SET my.c = 0; SET jit = off; \
             {RESTART_SEQUENCE}; SET session_replication_role = replica; ",
            self.schema
        );
        let mut random = StdRng::seed_from_u64(case.number);
        for (table, rows) in ROWS {
            let mut rows = rows.to_vec();
            if self.layout == Layout::Shuffled {
                rows.shuffle(&mut random);
            }
            sql += &format!("DELETE FROM {table}; {}; ", schema::insert(table, &rows));
        }
        if self.layout == Layout::Shuffled {
            for node in PLAN_NODES {
                sql += &format!("SET enable_{node} = {}; ", random.random_bool(0.5));
            }
        }
        self.execute(&sql)?;
        self.execute("RESET session_replication_role")?;
        let installed = std::mem::replace(&mut self.rules, case.rules.clone());
        for rule in installed.iter().filter(|it| !case.rules.contains(it)) {
            self.execute(&rule.drop)?;
        }
        for rule in case.rules.iter().filter(|it| !installed.contains(it)) {
            self.execute(&render(&rule.create))?;
        }
        Ok(())
    }

    pub fn run(&mut self, step: &Step) -> Result<Outcome> {
        let sql = render(&step.template);
        self.client.notices.clear();
        let reply = match step.uses_extended_protocol {
            true => self.client.extended(&sql, &[], false),
            false => self.client.simple(&sql),
        };
        let reply = match reply {
            Ok(reply) => reply,
            Err(ClientError::Db(it)) => {
                return Ok(Outcome::Failed { code: it.code, message: it.message });
            }
            Err(error) => return Err(error.into()),
        };
        let mut calls = std::mem::take(&mut self.client.notices);
        let caught = calls.iter().find_map(|it| it.strip_prefix(CAUGHT)?.split_once(": "));
        if let Some((code, message)) = caught {
            return Ok(Outcome::Failed { code: code.into(), message: message.into() });
        }
        calls.retain(|it| it.contains('|'));
        let line = |row: &Vec<Option<String>>| {
            row.iter().map(|it| it.as_deref().unwrap_or("NULL")).collect::<Vec<_>>().join(",")
        };
        let mut rows: Vec<String> = reply.text().iter().map(line).collect();
        if !step.is_ordered {
            rows.sort();
            calls = calls_by_row(&calls);
        }
        Ok(Outcome::Done { tag: reply.tag, rows, calls })
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        // A failure only leaves a schema on a test server.
        let _ = self.execute("ROLLBACK");
        let _ = self.execute(&format!("RESET ROLE; DROP SCHEMA {} CASCADE", self.schema));
    }
}

/// Keeps the order among the calls of each row, and drops the state of other rows. Calls that
/// belong to no row are sorted.
fn calls_by_row(calls: &[String]) -> Vec<String> {
    let mut calls: Vec<Vec<&str>> =
        calls.iter().map(|it| it.split('|').take(2).collect()).collect();
    calls.sort_by_key(|it| (it[0], if it[0] == "0" { it[1] } else { "" }));
    calls.iter().map(|it| it.join("|")).collect()
}
