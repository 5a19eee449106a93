//! One round of sync: its stored state, its requests, and the order of its steps.

use std::{collections::BTreeMap, time::Duration};

use cortex_errors::{PgError, SqlState};
use cortex_sync::protocol::{Device, Key, Layout, PullRequest, PullResponse, Schema, Value, Want};
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use super::{Agent, changed, state_number, tables::local_table};
use crate::sync::{
    connection::{Connection, value},
    from_json, storage, to_json,
};

pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(120);

/// A comparison waits for its turn, and scans a table twice.
const COMPARE_TIMEOUT: Duration = Duration::from_secs(1800);

/// A round starts again after each change of the schema.
const RESTARTS_MAX: usize = 20;

#[derive(Clone, Copy)]
pub(super) enum Task {
    /// With `waits`, the round pulls every earlier commit. With `checks`, it reports the contact,
    /// and compares the keys of restricted tables.
    Sync {
        waits: bool,
        checks: bool,
    },
    CreateTables,
    Detach,
}

#[derive(Default)]
pub(super) struct Outcome {
    pub n_pushed: u64,
    pub n_pulled: u64,
    pub n_conflicts: u64,
    pub warnings: Vec<String>,
}

/// The state that commits with the pulled rows.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct Progress {
    pub cursor: Option<String>,
    /// The cursor of the last round that ended with complete tables and an empty queue.
    #[serde(default)]
    pub seen: Option<String>,
    /// By table.
    pub work: BTreeMap<u32, Work>,
    /// The parts of the schema that the device could not create.
    pub warnings: BTreeMap<u32, Vec<String>>,
    /// The tables that local objects keep from following the cluster, each with a warning. They
    /// keep their old definitions, and are not pulled.
    #[serde(default)]
    pub held: BTreeMap<u32, String>,
}

/// The steps that a table needs besides the changes, in their order.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct Work {
    /// Marks all rows as stale, so that those which the copy lacks are deleted.
    pub marks: bool,
    pub copies: bool,
    pub copied: Option<Key>,
    pub compares: bool,
    pub compares_keys: bool,
}

impl Work {
    /// Notes that the device may have missed changes. A copy that has not begun will have them.
    pub fn distrust(&mut self) {
        self.compares |= !self.copies || self.copied.is_some();
    }
}

pub(super) struct Round<'r> {
    agent: &'r mut Agent,
    pub own: &'r mut Connection,
    /// The number of the subscription's state, as a parameter.
    pub subscription: Value,
    pub device: Device,
    pub schema: Schema,
    pub progress: Progress,
    pub layouts: BTreeMap<i64, Layout>,
    pub outcome: Outcome,
    reports: bool,
}

/// Returns the error that makes a round start again.
pub(super) fn restart(cause: &str) -> PgError {
    PgError::schema_changed(cause).stale()
}

pub(super) fn unexpected() -> PgError {
    PgError::protocol("the cluster has answered another request")
}

impl<'r> Round<'r> {
    pub async fn open(agent: &'r mut Agent, own: &'r mut Connection) -> Result<Round<'r>, PgError> {
        storage::create(own).await?;
        let definition = &agent.subscription.definition;
        let name = definition.sync.as_ref().map(|it| it.device_name.clone()).unwrap_or_default();
        let number = definition.slot.as_deref().and_then(state_number);
        let mut round = Round {
            subscription: value(number.unwrap_or(definition.oid.0)),
            agent,
            own,
            device: Device { secret: format!("{:032x}", rand::random::<u128>()), name },
            schema: Schema::default(),
            progress: Progress::default(),
            layouts: BTreeMap::new(),
            outcome: Outcome::default(),
            reports: false,
        };
        if !round.load().await? {
            let Round { subscription, device, schema, progress, .. } = &round;
            let state = [device.id(), device.secret.clone(), to_json(schema)?, to_json(progress)?];
            let row = [subscription.clone()].into_iter().chain(state.map(Some)).collect();
            round.own.insert("INSERT INTO cortex_sync.subscriptions", &[row], "").await?;
        }
        Ok(round)
    }

    /// Reads the stored state. Returns false if the subscription has none.
    async fn load(&mut self) -> Result<bool, PgError> {
        let sql = "SELECT secret, schema, progress FROM cortex_sync.subscriptions WHERE subscription = $1";
        let mut rows = self.own.query(sql, std::slice::from_ref(&self.subscription)).await?;
        let Some(mut row) = rows.pop() else { return Ok(false) };
        self.device.secret = row[0].take().unwrap_or_default();
        (self.schema, self.progress) =
            (from_json(row[1].as_deref())?, from_json(row[2].as_deref())?);
        Ok(true)
    }

    pub async fn run(mut self, task: Task) -> Result<Outcome, PgError> {
        match task {
            Task::Detach => self.detach().await?,
            // The state and the tables come from pg_dump.
            Task::CreateTables if !self.schema.version.is_empty() => {}
            // Only a round reports a contact, because CREATE SUBSCRIPTION can still fail.
            Task::CreateTables => {
                match self.request(Want::Changes { cursor: None, waits: false }).await? {
                    PullResponse::Schema(schema) => self.adopt(schema).await?,
                    _ => return Err(unexpected()),
                }
            }
            Task::Sync { waits, checks } => {
                self.reports = checks;
                let result = self.sync(waits, checks).await;
                let reported = self.report(result.as_ref().err()).await;
                result.and(reported)?;
            }
        }
        Ok(Outcome { warnings: self.warnings(), ..self.outcome })
    }

    async fn sync(&mut self, waits: bool, checks: bool) -> Result<(), PgError> {
        if checks && !self.progress.held.is_empty() {
            // The cluster then sends its schema again.
            self.schema.version.clear();
        }
        let mut restarts = 0..RESTARTS_MAX;
        loop {
            let pushed = self.push().await;
            // The queue waits for a cluster that is read-only, which still has changes.
            if pushed.as_ref().is_err_and(|it| it.code != SqlState::READ_ONLY_SQL_TRANSACTION) {
                return pushed;
            }
            match self.pull(waits, checks).await {
                Err(error) if error.is_stale && restarts.next().is_some() => self.reload().await?,
                pulled => return pushed.and(pulled),
            }
        }
    }

    /// Discards the progress of a transaction that has failed.
    pub async fn reload(&mut self) -> Result<(), PgError> {
        self.load().await?.then_some(()).ok_or_else(changed)
    }

    fn warnings(&self) -> Vec<String> {
        let catalog = self.own.session.catalog();
        let closed = self.schema.tables.iter().filter_map(|it| local_table(&catalog, it));
        let closed =
            closed.filter(|it| it.row_security.is_enabled && it.row_security.policies.is_empty());
        let closed = closed.map(|it| {
            format!(
                "table \"{}\" has row-level security but no policy: create its policies again after \
                 a change of a column's type or of the primary key",
                it.descriptor.qualified_name()
            )
        });
        let stored = self.schema.warnings.iter().chain(self.progress.warnings.values().flatten());
        stored.chain(self.progress.held.values()).cloned().chain(closed).collect()
    }

    async fn report(&mut self, error: Option<&PgError>) -> Result<(), PgError> {
        let sql = "UPDATE cortex_sync.subscriptions SET last_attempt = now(), sqlstate = $2, error = $3, \
                   warning = $4, last_sync = CASE WHEN $2::text IS NULL THEN now() ELSE last_sync END \
                   WHERE subscription = $1";
        let warning = Some(self.warnings().join("; ")).filter(|it| !it.is_empty());
        let (code, message) = error.map(|it| (it.code.0.to_owned(), it.message.clone())).unzip();
        self.own.execute(sql, &[self.subscription.clone(), code, message, warning]).await.map(drop)
    }

    pub async fn save_progress(&mut self) -> Result<(), PgError> {
        let sql = "UPDATE cortex_sync.subscriptions SET progress = $2 WHERE subscription = $1";
        let values = [self.subscription.clone(), Some(to_json(&self.progress)?)];
        self.own.execute(sql, &values).await.map(drop)
    }

    /// Returns the cluster's database, and the publications.
    pub fn source(&mut self) -> Result<(Option<String>, Vec<String>), PgError> {
        let database = self.agent.client()?.address.database.clone();
        Ok((database, self.agent.subscription.definition.publications.clone()))
    }

    /// Sends a request. ALTER and DROP SUBSCRIPTION end the wait for the response.
    pub async fn post<R: DeserializeOwned>(
        &mut self,
        route: &str,
        request: &(impl Serialize + Sync),
        timeout: Duration,
    ) -> Result<R, PgError> {
        let replaced = self.agent.replaced();
        tokio::select! {
            response = self.agent.client()?.post(route, request, timeout) => response,
            () = replaced => Err(changed()),
        }
    }

    async fn request(&mut self, wants: Want) -> Result<PullResponse, PgError> {
        let (database, publications) = self.source()?;
        let timeout =
            if let Want::Compare { .. } = wants { COMPARE_TIMEOUT } else { REQUEST_TIMEOUT };
        let request = PullRequest {
            database,
            device: self.device.clone(),
            publications,
            schema: Some(self.schema.version.clone()),
            reports: std::mem::take(&mut self.reports),
            wants,
        };
        self.post("pull", &request, timeout).await
    }

    /// Like `request`, but a new schema is adopted and restarts the round.
    pub async fn ask(&mut self, wants: Want) -> Result<PullResponse, PgError> {
        match self.request(wants).await? {
            PullResponse::Schema(schema) => {
                self.adopt(schema).await?;
                Err(restart("The cluster's tables keep changing."))
            }
            response => Ok(response),
        }
    }
}
