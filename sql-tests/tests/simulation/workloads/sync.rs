//! Devices push and pull a hash table through faults, moves and lost responses.
//!
//! A device is a model that calls `cortex.sync_push` and `cortex.sync_pull`, as the HTTP port does.
//! Increments have random amounts and notes have unique texts, so a lost or repeated edit shows.

use std::{
    cell::{Cell, RefCell},
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use anyhow::{Context, Result, bail, ensure};
use async_trait::async_trait;
use cortex_shard_api::{Datum, ShardId};
use cortex_sync::{
    protocol::{
        self, Conflict, Edit, Key, PullRequest, PullResponse, PushRequest, PushResponse, Row,
        Schema, TableRows, Values, Want, kind,
    },
    sketch::{Sketch, row_hash},
};

use super::{Workload, moves};
use crate::{
    client::{Client, integers},
    faults, scenario,
    world::{
        clock,
        history::violation,
        process::{self, Kind},
        random, tasks,
    },
};

const SETUP: [&str; 4] = [
    "CREATE TABLE stock (id int PRIMARY KEY, n bigint, note text CHECK (note <> 'invalid')) \
     WITH (shard_by = 'hash(id)', colocate_with = 'none')",
    "ALTER TABLE stock ALTER n SET (merge = 'sum')",
    "INSERT INTO stock SELECT id, 0, 'first' FROM generate_series(0, 5) AS id",
    "CREATE PUBLICATION field FOR TABLE stock WITH (sync = true)",
];

/// The rows of `SETUP`, which no device deletes.
const N_PERMANENT: i64 = 6;

const N_DEVICES: usize = 3;

/// The numbers of the columns.
const N: u16 = 2;
const NOTE: u16 = 3;

/// The increment of SQL clients. All amounts of the devices together are smaller.
const SQL_AMOUNT: i64 = 1 << 40;

const INVALID: &str = "invalid";

/// The values of `n` and `note`, by `id`.
type Rows = BTreeMap<i64, (i64, String)>;

fn text_row(id: i64, (n, note): &(i64, String)) -> Row {
    vec![Some(id.to_string()), Some(n.to_string()), Some(note.clone())]
}

fn value(values: &Option<Values>, column: u16) -> Option<&str> {
    values.as_ref()?.get(&column)?.as_deref()
}

fn number(text: Option<&str>) -> i64 {
    text.map_or(0, |it| it.parse().expect("the column has integers"))
}

fn id_of(key: &Key) -> i64 {
    number(Some(&key[0]))
}

/// The edits of all devices and their outcomes.
#[derive(Default)]
struct Record {
    /// By ID. The devices share one counter.
    edits: BTreeMap<i64, Edit>,
    /// The conflicts of each edit that the cluster has confirmed.
    confirmed: BTreeMap<i64, Vec<Conflict>>,
}

impl Record {
    fn is_listed(&self, edit: &Edit, kind: &str) -> bool {
        self.confirmed.get(&edit.id).is_some_and(|it| it.iter().any(|it| it.kind == kind))
    }

    fn applied(&self) -> impl Iterator<Item = &Edit> {
        self.edits.values().filter(|it| {
            self.confirmed.contains_key(&it.id)
                && ![kind::REJECTED, kind::DELETED].iter().any(|kind| self.is_listed(it, kind))
        })
    }

    /// Returns the amounts that the confirmed edits have added to each row that they leave.
    fn sums(&self) -> BTreeMap<i64, i64> {
        let mut sums = BTreeMap::from_iter((0..N_PERMANENT).map(|id| (id, 0)));
        for edit in self.applied() {
            *sums.entry(id_of(&edit.key)).or_default() +=
                number(value(&edit.new, N)) - number(value(&edit.old, N));
        }
        for edit in self.applied().filter(|it| it.new.is_none()) {
            sums.remove(&id_of(&edit.key));
        }
        sums
    }

    /// Checks that each conflict has its cause in the edits, and none in a fault.
    fn check_conflicts(&self, rows: &Rows) {
        let invalid = self.edits.values().filter(|it| value(&it.new, NOTE) == Some(INVALID));
        let invalid = BTreeSet::from_iter(invalid.map(|it| it.transaction));
        for edit in self.edits.values() {
            if self.is_listed(edit, kind::REJECTED) != invalid.contains(&edit.transaction)
                || self.is_listed(edit, kind::DELETED) && rows.contains_key(&id_of(&edit.key))
                || self.is_listed(edit, kind::PARTIAL)
            {
                violation(format_args!("{edit:?} has conflicts {:?}", self.confirmed[&edit.id]));
            }
        }
    }

    /// Checks that each note is stored, listed, or replaced by a device that has seen it.
    fn check_notes(&self, rows: &Rows) {
        let mut found = BTreeSet::from_iter(rows.values().map(|it| it.1.as_str()));
        found.extend(self.edits.values().filter_map(|it| value(&it.old, NOTE)));
        let conflicts = self.confirmed.values().flatten();
        found.extend(conflicts.filter_map(|it| it.lost.get("note")?.as_deref()));
        for edit in self.edits.values() {
            if value(&edit.new, NOTE).is_some_and(|it| !found.contains(it)) {
                violation(format_args!("the note of {edit:?} is neither stored nor listed"));
            }
        }
    }
}

struct Device {
    identity: protocol::Device,
    client: Client,
    schema: Schema,
    cursor: Option<String>,
    /// True if the device may have missed changes before its cursor.
    must_compare: bool,
    /// Never has a local edit, so only the cluster's changes can make it right.
    pulled: Rows,
    /// The pulled rows of the last whole round, with the later edits.
    local: Rows,
    queue: Vec<Edit>,
}

impl Device {
    fn new(number: usize) -> Device {
        let name = format!("device-{number}");
        Device {
            client: Client::of_any_gateway(&name),
            identity: protocol::Device { secret: format!("{number:016}"), name },
            schema: Schema::default(),
            cursor: None,
            must_compare: false,
            pulled: Rows::new(),
            local: Rows::new(),
            queue: Vec::new(),
        }
    }

    /// Queues one transaction.
    fn edit(&mut self, record: &mut Record) {
        let transaction = record.edits.len() as i64 + 100;
        for id in (transaction..).take(random::within(1..5) as usize) {
            let (amount, note) = (random::within(1..1 << 24) as i64, format!("note {id}"));
            let key = random::pick(&Vec::from_iter(self.local.keys().copied()));
            let (n, old_note) = self.local[&key].clone();
            let (key, new) = match random::within(0..20) {
                0 => (id, Some((amount, INVALID.to_owned()))),
                1..4 => (id, Some((amount, note))),
                4..9 if key >= N_PERMANENT => (key, None),
                4..12 => (key, Some((n + amount, note))),
                _ => (key, Some((n + amount, old_note))),
            };
            let old = match new.clone() {
                Some(new) => self.local.insert(key, new),
                None => self.local.remove(&key),
            };
            let rows = [old, new].map(|it| it.map(|it| text_row(key, &it)));
            let differs = |at: usize| {
                rows[0].as_ref().map(|it| &it[at]) != rows[1].as_ref().map(|it| &it[at])
            };
            let [old, new] = rows.clone().map(|row| {
                Some((1..).zip(row?).filter(|it| differs(usize::from(it.0) - 1)).collect())
            });
            let edit = Edit {
                id,
                transaction,
                edited_micros: clock::now().as_micros() as i64,
                layout: 0,
                key: vec![key.to_string()],
                old,
                new,
                is_increment: false,
            };
            record.edits.insert(id, edit.clone());
            self.queue.push(edit);
        }
    }

    /// A request that the device abandons goes on in the gateway, and can meet its repetition.
    async fn call(&mut self, function: &str, request: String) -> Result<String> {
        let answer = self.client.run(format!("SELECT cortex.{function}('{request}')"));
        let is_flaky = !faults::is_healed() && function == "sync_push" && random::one_in(4);
        let answer = match is_flaky {
            true => tasks::timeout(random::millis(0..150), answer).await.and(None),
            false => Some(answer.await),
        };
        if !matches!(answer, Some(Ok(_))) || random::one_in(20) {
            self.client = Client::of_any_gateway(&self.identity.name);
        }
        match &answer.context("the response is lost")??.concat()[..] {
            [Datum::Text(response)] => Ok(response.to_string()),
            other => panic!("expected a response, found {other:?}"),
        }
    }

    async fn push(&mut self, record: &RefCell<Record>) -> Result<()> {
        if self.queue.is_empty() {
            return Ok(());
        }
        let request = PushRequest {
            database: None,
            device: self.identity.clone(),
            publications: vec!["field".to_owned()],
            sent_micros: clock::now().as_micros() as i64,
            stream: 1,
            seen: None,
            layouts: vec![self.schema.tables[0].layout(&self.schema.cluster)],
            edits: self.queue.clone(),
        };
        let response = self.call("sync_push", serde_json::to_string(&request)?).await?;
        let PushResponse { conflicts } = serde_json::from_str(&response)?;
        for edit in self.queue.drain(..) {
            let own = conflicts.iter().filter(|it| it.edit == edit.id).cloned();
            record.borrow_mut().confirmed.insert(edit.id, own.collect());
        }
        Ok(())
    }

    async fn ask(&mut self, wants: Want) -> Result<PullResponse> {
        let mut request = PullRequest {
            database: None,
            device: self.identity.clone(),
            publications: vec!["field".to_owned()],
            schema: None,
            reports: random::one_in(10),
            wants,
        };
        loop {
            request.schema = Some(self.schema.version.clone());
            let response = self.call("sync_pull", serde_json::to_string(&request)?).await?;
            let schema = match serde_json::from_str(&response)? {
                PullResponse::Schema(schema) => schema,
                response => return Ok(response),
            };
            let revision = |it: &Schema| it.tables.first().map(|it| it.revision.clone());
            self.must_compare |= revision(&schema) != revision(&self.schema);
            self.schema = schema;
        }
    }

    fn store(&mut self, TableRows { deleted, rows, .. }: TableRows) {
        self.pulled.retain(|id, _| !deleted.iter().any(|it| id_of(it) == *id));
        for row in rows {
            let note = row[2].clone().unwrap_or_default();
            self.pulled.insert(number(row[0].as_deref()), (number(row[1].as_deref()), note));
        }
    }

    async fn pull(&mut self, waits: bool) -> Result<()> {
        let mut has_more = true;
        while has_more {
            let wants = Want::Changes { cursor: self.cursor.clone(), waits };
            let PullResponse::Changes(changes) = self.ask(wants).await? else {
                bail!("expected changes")
            };
            self.must_compare |= changes.is_reset;
            (self.cursor, has_more) = (Some(changes.cursor), changes.has_more);
            changes.tables.into_iter().for_each(|it| self.store(it));
        }
        if self.must_compare {
            self.compare().await?;
            self.must_compare = false;
        }
        Ok(())
    }

    /// Fetches the rows that differ, or all rows if the sketch is too small.
    async fn compare(&mut self) -> Result<()> {
        let (table, mut sketch) = (self.schema.tables[0].id, Sketch::new(random::pick(&[8, 192])));
        let mut own = BTreeMap::new();
        for (id, row) in &self.pulled {
            let hash = row_hash((1..).zip(text_row(*id, row).iter().map(Option::as_deref)));
            sketch.toggle(hash);
            own.insert(format!("{hash:x}"), vec![id.to_string()]);
        }
        let wants = Want::Compare { table, keys_only: false, sketch: sketch.to_text() };
        let wants = match self.ask(wants).await? {
            PullResponse::Differences { mut keys, unmatched } => {
                keys.extend(unmatched.iter().filter_map(|it| own.remove(it)));
                Want::Rows { table, keys }
            }
            _ => Want::Copy { table, after: None },
        };
        match self.ask(wants).await? {
            PullResponse::Rows { found, .. } => self.store(found),
            PullResponse::Copy { rows, has_more: false } => {
                self.pulled.clear();
                self.store(TableRows { rows, ..TableRows::default() });
            }
            other => bail!("expected all rows, found {other:?}"),
        }
        Ok(())
    }

    async fn round(&mut self, record: &RefCell<Record>, waits: bool) -> Result<()> {
        self.push(record).await?;
        let confirmed = record.borrow().sums();
        self.pull(waits).await?;
        if !waits {
            return Ok(());
        }
        // A later comparison would repair a missed change, so each round must show it.
        for (id, sum) in confirmed.range(..N_PERMANENT) {
            let found = self.pulled.get(id).map(|it| it.0 % SQL_AMOUNT);
            if found < Some(*sum) {
                let name = &self.identity.name;
                violation(format_args!("{name} has {found:?} in row {id}, but {sum} is confirmed"));
            }
        }
        self.local.clone_from(&self.pulled);
        Ok(())
    }
}

#[derive(Default)]
struct OfflineSync {
    /// The devices that no client runs at the moment.
    idle: RefCell<Vec<Device>>,
    record: RefCell<Record>,
    /// The increments of SQL clients that are acknowledged, and those that may have committed.
    n_acknowledged: Cell<i64>,
    n_sent: Cell<i64>,
    is_moving: Cell<bool>,
}

impl OfflineSync {
    async fn with_device(&self, work: impl AsyncFnOnce(&mut Device) -> Result<()>) -> Result<()> {
        let mut device = self.idle.borrow_mut().remove(0);
        let result = work(&mut device).await;
        self.idle.borrow_mut().push(device);
        result
    }

    async fn check_rows(&self, client: &mut Client) -> Result<Rows> {
        let found = client.run("SELECT id, n, note FROM stock").await?;
        let notes = found.iter().map(|row| match &row[2] {
            Datum::Text(note) => note.to_string(),
            other => panic!("expected a note, found {other:?}"),
        });
        let values = integers(&found, 1).into_iter().zip(notes);
        let rows = Rows::from_iter(integers(&found, 0).into_iter().zip(values));
        let record = self.record.borrow();
        let sums = BTreeMap::from_iter(rows.iter().map(|(id, it)| (*id, it.0 % SQL_AMOUNT)));
        if sums != record.sums() {
            violation(format_args!("the sums are {sums:?}, the edits add {:?}", record.sums()));
        }
        let n_increments: i64 = rows.values().map(|it| it.0 / SQL_AMOUNT).sum();
        let possible = self.n_acknowledged.get()..=self.n_sent.get();
        if !possible.contains(&n_increments) {
            violation(format_args!("{n_increments} increments of SQL remain, not {possible:?}"));
        }
        record.check_conflicts(&rows);
        record.check_notes(&rows);
        Ok(rows)
    }

    async fn check_counts(&self, client: &mut Client) -> Result<()> {
        let sql = "SELECT coalesce(sum(pushed_edits), 0)::bigint FROM cortex.devices";
        let n_edits = integers(&client.run(sql).await?, 0)[0];
        let sql = "SELECT count(*) FROM cortex.sync_conflicts";
        let found = [n_edits, integers(&client.run(sql).await?, 0)[0]];
        let record = self.record.borrow();
        let expected = [record.edits.len(), record.confirmed.values().flatten().count()];
        if found != expected.map(|it| it as i64) {
            violation(format_args!("the edits and conflicts are {found:?}, not {expected:?}"));
        }
        Ok(())
    }
}

#[async_trait(?Send)]
impl Workload for OfflineSync {
    fn name(&self) -> &'static str {
        "sync"
    }

    fn critical_shards(&self) -> &'static [ShardId] {
        &[ShardId::META, ShardId(1), ShardId(1), ShardId(2), ShardId(2)]
    }

    fn n_clients(&self) -> usize {
        N_DEVICES
    }

    fn duration(&self) -> Duration {
        Duration::from_secs(12)
    }

    async fn step(&self, client: &mut Client) -> Result<()> {
        match random::within(0..16) {
            0 if !self.is_moving.replace(true) => {
                let moved = moves::move_slots(client, "stock").await;
                self.is_moving.set(false);
                moved
            }
            1..4 => {
                let id = random::within(0..N_PERMANENT as u64);
                self.n_sent.update(|it| it + 1);
                client
                    .run(format!("UPDATE stock SET n = n + {SQL_AMOUNT} WHERE id = {id}"))
                    .await?;
                self.n_acknowledged.update(|it| it + 1);
                Ok(())
            }
            _ => {
                self.with_device(async |device| {
                    for _ in 0..random::within(1..3) {
                        device.edit(&mut self.record.borrow_mut());
                    }
                    device.round(&self.record, !random::one_in(4)).await
                })
                .await
            }
        }
    }

    async fn check(&self, client: &mut Client) -> Result<()> {
        moves::finish(client).await?;
        for _ in 0..N_DEVICES {
            self.with_device(async |device| device.push(&self.record).await).await?;
        }
        let rows = self.check_rows(client).await?;
        for _ in 0..N_DEVICES {
            self.with_device(async |device| device.pull(true).await).await?;
        }
        // An increment whose client has stopped waiting can still commit.
        ensure!(rows == self.check_rows(client).await?, "the rows still change");
        for Device { identity, pulled, .. } in &*self.idle.borrow() {
            if *pulled != rows {
                violation(format_args!("{} has {pulled:?}, the cluster {rows:?}", identity.name));
            }
        }
        let slots = client.run("SELECT slot_name FROM pg_replication_slots").await?;
        let n_gateways = process::of_kind(Kind::Gateway).len();
        ensure!(slots.len() <= n_gateways, "slots of lost windows remain: {slots:?}");
        self.check_counts(client).await
    }
}

pub async fn run() -> Result<()> {
    let (mut client, workload) = (Client::of_any_gateway("setup"), Box::<OfflineSync>::default());
    for statement in SETUP {
        client.run(statement).await?;
    }
    for number in 0..N_DEVICES {
        let mut device = Device::new(number);
        device.round(&workload.record, true).await?;
        // The final check then finds the tables of sync, whatever the faults are.
        device.edit(&mut workload.record.borrow_mut());
        workload.idle.borrow_mut().push(device);
    }
    scenario::run_workloads(vec![workload], async |_| Ok(())).await
}
