//! The sequencer: one thread per shard that orders commits and changes the state.
//!
//! This file turns requests into groups of log entries. `commit` makes a group durable and waits
//! for the quorum, `publish` applies committed entries, and `replicas` starts a leader's tenure.
//! Locks are released only after the new state is published, so the next holder of a lock sees
//! what the previous one wrote.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::{Arc, atomic::Ordering},
};

use bytes::Bytes;
use cortex_shard_api::{
    LogIndex, MoveId, ShardError,
    changes::CATALOG_EVENT_KEY,
    ids::{Lsn, Term},
    log_holds::LogChange,
    moves::TableRanges,
    replica::{Place, ReplicaRole},
};
use crossbeam_channel::Sender;
use tokio::sync::mpsc;

mod commit;

mod held_log;

mod publish;

mod receipts;

mod replicas;

mod staging;

use super::{
    Follows, Txn,
    commit_entry::{CommitEntry, CommitMetadata, CommitRows},
    history::{self, Changes},
    marker,
    receipts::Slots,
    records,
    request::{CheckpointStart, Guard, Reply, Request},
    snapshot::Published,
    staging::stages::Stages,
};
use crate::{
    checkpoint::Checkpoint,
    core::Core,
    entry::{self, CHUNK_BYTES, ChunksId, OpWriter, OpenChunks},
    fences::{self, FenceKey, Raised, Used},
    log::{Entry as LogEntry, LogId},
    log_holds,
    maintenance::Task,
    moves::{self, MoveChange, Step},
    notifications::Head,
    recovery::End,
    reference_copies::Linked,
    rekeys::SeenRekeys,
    row_changes::headers::Headers,
    stats::DeltaSum,
    storage::{Keyspace, Op},
};

/// Requests of one group: what arrives during one fdatasync.
const GROUP_REQUESTS_MAX: usize = 1024;

/// An answer that waits for the group to be durable and visible.
enum Answer {
    Commit { txn: Arc<Txn>, index: LogIndex, reply: Reply<LogIndex> },
    Write { index: LogIndex, reply: Reply<LogIndex> },
}

/// The thread's state.
pub(crate) struct Sequencer {
    core: Arc<Core>,
    requests: mpsc::Receiver<Request>,
    tasks: Sender<Task>,
    /// Leader: the index of the next entry.
    next: LogIndex,
    /// Leader: the end of the log, including the group that is being built.
    end: Lsn,
    /// The last entry that was passed to the state.
    replayed: Place,
    /// A replayed transaction whose commit record has not arrived.
    begun: Option<OpenChunks>,
    /// The term and tenure in which this replica last began to lead.
    term: Term,
    tenure: u64,
    /// True once this leader has logged the start of its incarnation.
    has_opened: bool,
    /// The operations that this leader logs with the start of its incarnation.
    takeover: Vec<Op>,
    /// The ID for the next transaction with several entries.
    next_chunks: ChunksId,
    slots: Option<Slots>,
    /// Loaded with the first row changes of a tenure.
    headers: Option<Headers>,
    linked: Linked,
    stages: Stages,
}

/// The requests that are taken and not yet published.
#[derive(Default)]
struct Group {
    /// Not yet in the log.
    unwritten: Vec<LogEntry>,
    /// Some of its commits may be in the log already.
    has_written: bool,
    /// Entries to apply once the group is committed.
    to_apply: Vec<(Place, Bytes)>,
    answers: Vec<Answer>,
    /// Changes of `Kv` in this group, for the guards of later requests in it.
    kv: Vec<(Bytes, Option<Bytes>)>,
    /// Fences that it raises, in the order of the log, and versions that bind others without being
    /// logged.
    fences: Vec<Raised>,
    /// The group's changes to the move state, for later requests in the group.
    moves: Vec<MoveChange>,
    /// The changes of its first commits, which a later one has been validated against.
    changes: VecDeque<Changes>,
    /// The queue of notifications after its commits, if they add any.
    queue: Option<Head>,
    /// The rekeys after its commits, if they add any.
    rekeys: Option<SeenRekeys>,
    /// True if the requests that are being taken have a stamp.
    is_stamped: bool,
    /// True if the group needs stamps whatever the published holds are.
    needs_stamps: bool,
    /// Requests that run after the group.
    afterwards: Vec<Request>,
}

impl Sequencer {
    pub(crate) fn new(
        core: Arc<Core>,
        requests: mpsc::Receiver<Request>,
        tasks: Sender<Task>,
        linked: Linked,
        stages: Stages,
        end: End,
    ) -> Sequencer {
        Sequencer {
            requests,
            tasks,
            next: LogIndex(end.replayed.index.0 + 1),
            end: end.replayed.lsn,
            replayed: end.replayed,
            begun: end.begun,
            term: core.replica_state.term(),
            tenure: core.replica_state.tenure(),
            has_opened: false,
            takeover: Vec::new(),
            // Each incarnation draws a random ID, so it does not collide with chunks left in the
            // log.
            next_chunks: LogId::random().0 as ChunksId,
            slots: None,
            headers: None,
            linked,
            stages,
            core,
        }
    }

    /// Runs the sequencer on the calling thread.
    pub(crate) fn run_on_thread(self) {
        match tokio::runtime::Builder::new_current_thread().enable_time().build() {
            Ok(runtime) => runtime.block_on(self.run()),
            Err(error) => self.core.stop_writes(&format!("could not start its timer: {error}")),
        }
    }

    /// Serves until `Stop`, or until all senders are dropped. Blocks on the disk, and waits
    /// asynchronously for everything else, so that a simulation can run it as a task.
    pub(crate) async fn run(mut self) {
        let mut committed = self.core.tail.committed.subscribe();
        loop {
            let replica_state = &self.core.replica_state;
            if replica_state.role() != ReplicaRole::Follower && !self.core.quorum.is_current() {
                self.commit_earlier_terms().await;
            }
            committed.mark_unchanged();
            // One batch at a time, so that checkpoints go on during a long catch-up.
            if matches!(self.apply_committed(), Ok(true)) {
                committed.mark_changed();
            }
            if self.stages.any_open() {
                self.discard_abandoned().await;
            }
            let first = tokio::select! {
                biased;
                request = self.requests.recv() => request,
                _ = committed.changed() => continue,
                () = staging::next_check(), if self.stages.any_open() => continue,
            };
            let Some(first) = first else { return };
            if !self.serve(first).await {
                return;
            }
        }
    }

    /// Runs a request and those that arrive with it; false ends the thread.
    async fn serve(&mut self, first: Request) -> bool {
        let mut group = Group::default();
        self.take_waiting(&mut group, first);
        self.finish_pipelined(&mut group).await;
        self.evict_receipts().await;
        let goes_on = !group.afterwards.iter().any(|it| matches!(it, Request::Stop));
        for request in group.afterwards {
            self.serve_alone(request).await;
        }
        goes_on
    }

    /// Adds a request and those in the queue to the group.
    fn take_waiting(&mut self, group: &mut Group, first: Request) {
        let waiting = std::iter::from_fn(|| self.requests.try_recv().ok());
        let waiting = Vec::from_iter(waiting.take(GROUP_REQUESTS_MAX - 1));
        // These requests may have brought a later clock.
        group.is_stamped = false;
        for request in [first].into_iter().chain(waiting) {
            self.take(group, request);
        }
    }

    fn take(&mut self, group: &mut Group, request: Request) {
        match request {
            Request::Commit { txn, reply } => self.take_commit(group, txn, reply),
            Request::Stage { tenure, entries, owner, reply } => {
                self.take_staged(group, tenure, (entries, owner), reply);
            }
            Request::Write { tenure, guard, ops, reply } => {
                self.take_write(group, tenure, guard, ops, reply);
            }
            Request::Fence { fences, reply } => self.take_fences(group, fences, reply),
            Request::Abort { tenure, receipt, reply } => {
                self.take_abort(group, tenure, receipt, reply)
            }
            Request::Barrier { reply } => self.take_barrier(group, reply),
            Request::Open { reply } => {
                if self.core.replica_state.role() == ReplicaRole::Follower {
                    let _ = reply.send(Err(ShardError::NotLeader { shard: self.core.id }));
                    return;
                }
                self.open(group, false);
                if group.to_apply.is_empty() {
                    // A separate entry: a replica that has it has all earlier entries.
                    self.push(group, OpWriter::batch(&[]).finish());
                }
                self.take_barrier(group, reply);
            }
            Request::EndMove { id, tables, reply } => {
                self.end_move(group, id, tables, reply);
            }
            Request::CleanRanges { id, deletes, reply } => {
                let payload = self.deletion(id, &deletes);
                self.take_payload(group, payload, reply);
            }
            Request::Cleaned { id, reply } => {
                let mut writer = OpWriter::batch(&[]);
                writer.put(&moves::cleaned_op(id));
                group.moves.push(MoveChange::Cleaned(id));
                self.take_payload(group, writer.finish(), reply);
            }
            Request::Drop { storages, reply } => {
                self.take_payload(group, entry::drop_storages(&storages), reply);
            }
            Request::Dropped { storage, reply } => {
                self.take_payload(group, entry::dropped(storage), reply);
            }
            Request::ChangeLog { tenure, change: LogChange::Heartbeat, reply } => {
                self.take_heartbeat(group, tenure, reply);
            }
            other @ (Request::Stop
            | Request::ChangeLog { .. }
            | Request::Clean { .. }
            | Request::Delay { .. }
            | Request::BeginCheckpoint { .. }
            | Request::Purge { .. }
            | Request::Lead { .. }
            | Request::BeginCopy { .. }) => group.afterwards.push(other),
        }
    }

    fn take_commit(&mut self, group: &mut Group, txn: Arc<Txn>, reply: Reply<LogIndex>) {
        if !txn.take_commit() {
            return;
        }
        let result = self.core.check_writable().and_then(|()| self.log_commit(group, &txn));
        match result {
            Ok(index) => group.answers.push(Answer::Commit { txn, index, reply }),
            Err(error) => {
                txn.state.lock().staged = None;
                self.core.locks.release_all(txn.id, false);
                // A caller that went away needs no answer.
                let _ = reply.send(Err(error));
            }
        }
    }

    /// Turns a write set into entries: one batch, or chunks and a commit record.
    fn log_commit(&mut self, group: &mut Group, txn: &Txn) -> Result<LogIndex, ShardError> {
        txn.check_tenure(&self.core)?;
        self.core.locks.check_doomed(txn.id)?;
        let mut left = CommitMetadata::by(txn);
        self.check_used(group, &left.used)?;
        self.validate_reads(group, txn)?;
        let marker = left.has_marker.then(|| self.commit_marker(group, txn)).transpose()?;
        let mut others = Vec::from_iter(marker.clone());
        if let Some(step) = &left.moving {
            others.push(self.check_step(group, step)?);
            self.core.removals.interrupt();
        }
        let queue = self.add_notifications(group, &left, &mut others)?;
        if let Some(follows) = &left.follows {
            self.check_position(group, follows)?;
        }
        if let Some(receipt) = left.note.receipt {
            others.push(self.receipt_op(receipt, &left.response)?);
        }
        if let Some(record) = &left.note.record {
            let op = records::commit_op(txn.id, record);
            others.push(op.map_err(|error| self.core.storage_error(error))?);
        }
        if let Some(rekey) = &left.note.rekey {
            let seen = group.rekeys.take();
            let seen = seen.unwrap_or_else(|| self.core.published.load().rekeys.clone());
            let op = group.rekeys.insert(seen.with(rekey)).op();
            others.push(op.map_err(|error| self.core.storage_error(error))?);
        }
        let (n_bytes, definitions) = txn.writes.read().changes().summary();
        let header = self.header(n_bytes, &definitions)?;
        self.open(group, n_bytes > 0);
        let linked = std::mem::take(&mut self.linked);
        let entry = CommitEntry::new(&linked, &left, others, header.clone());
        let logged = self.log_writes(group, &entry, txn);
        self.linked = linked;
        let index = logged?;
        self.headers.iter_mut().for_each(|it| it.logged(n_bytes, &header, index));
        // It will be in the log with this group.
        self.linked.logged(&left.copied);
        if let Some((slots, receipt)) = self.slots.as_mut().zip(left.note.receipt) {
            slots.note(receipt, index);
        }
        group.queue = queue;
        group.kv.extend(marker.map(|op| (op.key, op.value)));
        group.moves.extend(left.moving.take().map(|step| MoveChange::Reached(step.id, step.to)));
        let raised = left.fences.iter().chain(&left.versions);
        let raised = raised.map(|(&key, &version)| Raised {
            key,
            version,
            index,
            excused: left.excused_by(key),
        });
        group.fences.extend(raised);
        Ok(index)
    }

    /// Returns the marker of a commit. Fails if `resolve_commit` has aborted the transaction.
    fn commit_marker(&self, group: &Group, txn: &Txn) -> Result<Op, ShardError> {
        match self.check_guard(group, &marker::absent(txn.id)) {
            Err(ShardError::MetaConflict) => {
                Err(ShardError::TransactionLost { shard: self.core.id })
            }
            checked => checked.map(|()| marker::op(txn.id, Some(true))),
        }
    }

    /// Fails if the reads of a SERIALIZABLE transaction are no longer current.
    fn validate_reads(&self, group: &mut Group, txn: &Txn) -> Result<(), ShardError> {
        let Some(reads) = txn.validated_reads() else { return Ok(()) };
        let commits = group.answers.iter().filter_map(|answer| match answer {
            Answer::Commit { txn, index, .. } => Some((txn, *index)),
            Answer::Write { .. } => None,
        });
        let missing = commits.skip(group.changes.len());
        group.changes.extend(missing.map(|(txn, index)| Changes::of(txn, index)));
        history::validate(&self.core, reads, group.changes.make_contiguous(), &group.fences)
    }

    /// Adds the operations that enqueue a commit's notifications. Returns the next `Group::queue`.
    fn add_notifications(
        &self,
        group: &Group,
        commit: &CommitMetadata,
        ops: &mut Vec<Op>,
    ) -> Result<Option<Head>, ShardError> {
        if commit.notifications.is_empty() {
            return Ok(group.queue);
        }
        let state = self.core.published.load().snapshot.clone();
        let head = group.queue.map_or_else(|| Head::load(&*state), Ok);
        let appended = head.and_then(|it| it.append(&*state, self.term, &commit.notifications));
        let (head, added) = appended.map_err(|error| self.core.storage_error(error))?;
        ops.extend(added);
        Ok(Some(head))
    }

    fn log_writes(
        &mut self,
        group: &mut Group,
        entry: &CommitEntry<'_>,
        txn: &Txn,
    ) -> Result<LogIndex, ShardError> {
        if let Some(record) = entry.of_staged() {
            return Ok(self.push_entry(group, record));
        }
        let mut rows = CommitRows::new(txn).map_err(|error| self.core.storage_error(error))?;
        let mut ops = OpWriter::default();
        entry.begin(&mut ops);
        if rows.fill(&mut ops, CHUNK_BYTES).map_err(|error| self.core.storage_error(error))? {
            return self.log_chunks(group, entry, &ops, rows);
        }
        let mut changes = OpWriter::default();
        rows.put_changes(&mut changes).map_err(|error| self.core.storage_error(error))?;
        let mut writer = OpWriter::batch(&rows.deltas());
        writer.append(&changes);
        writer.append(&ops);
        entry.end(&mut writer);
        Ok(self.push_entry(group, writer.finish()))
    }

    /// Logs a write set that is not staged in one pass: the chunks go straight to the log, and the
    /// commit record after them has the count deltas.
    fn log_chunks(
        &mut self,
        group: &mut Group,
        entry: &CommitEntry<'_>,
        first_ops: &OpWriter,
        mut rows: CommitRows,
    ) -> Result<LogIndex, ShardError> {
        let id = self.next_chunks;
        let mut writer = OpWriter::chunk(id);
        rows.put_changes(&mut writer).map_err(|error| self.core.storage_error(error))?;
        // What was collected before must come first.
        self.write_out(group)?;
        self.next_chunks = id.wrapping_add(1);
        // Represents all chunks. Their contents are read from the log.
        let first = Place { index: self.next, lsn: self.end };
        group.to_apply.push((first, OpWriter::chunk(id).finish()));
        let mut n_chunks = 0;
        writer.append(first_ops);
        let mut has_more = true;
        while has_more {
            self.append_chunk(std::mem::replace(&mut writer, OpWriter::chunk(id)))?;
            n_chunks += 1;
            let filled = rows.fill(&mut writer, CHUNK_BYTES);
            has_more = filled.map_err(|error| self.core.storage_error(error))?;
        }
        entry.end(&mut writer);
        if !writer.is_empty() {
            self.append_chunk(writer)?;
            n_chunks += 1;
        }
        Ok(self.push_entry(group, entry::commit(id, n_chunks, &rows.deltas())))
    }

    /// Checks that a move step starts at the move's current position, which fails if it was already
    /// applied. Returns the operation that sets the new position.
    fn check_step(&self, group: &Group, step: &Step) -> Result<Op, ShardError> {
        let of_move = |change: &&MoveChange| match change {
            MoveChange::Reached(id, _) | MoveChange::Ended(id, _) | MoveChange::Cleaned(id) => {
                *id == step.id
            }
        };
        // Two steps in one group: the first decides. The second will find out when it is sent again.
        if group.moves.iter().any(|change| of_move(&change)) || !self.core.moves.is_next(step)? {
            let reason = format!("another step of move {}", step.id);
            return Err(ShardError::Conflict { reason });
        }
        step.op().map_err(|error| self.core.storage_error(error))
    }

    fn take_barrier(&mut self, group: &mut Group, reply: Reply<LogIndex>) {
        if group.to_apply.is_empty() {
            let _ = reply.send(Ok(self.core.published.load().applied));
        } else {
            let index = LogIndex(self.next.0 - 1);
            group.answers.push(Answer::Write { index, reply });
        }
    }

    fn end_move(
        &mut self,
        group: &mut Group,
        id: MoveId,
        tables: Arc<Vec<TableRanges>>,
        reply: Reply<LogIndex>,
    ) {
        let has_ended =
            |change: &MoveChange| matches!(change, MoveChange::Ended(it, _) if *it == id);
        if self.core.moves.is_ended(id) || group.moves.iter().any(has_ended) {
            self.take_barrier(group, reply);
            return;
        }
        let ops = match moves::end_ops(id, &tables) {
            Ok(ops) => ops,
            Err(error) => {
                let _ = reply.send(Err(self.core.storage_error(error)));
                return;
            }
        };
        let mut writer = OpWriter::batch(&[]);
        ops.iter().for_each(|op| writer.put(op));
        group.moves.push(MoveChange::Ended(id, tables));
        self.take_payload(group, writer.finish(), reply);
    }

    /// The entry that deletes what has moved away.
    fn deletion(&self, id: MoveId, deletes: &[(Op, Option<u64>)]) -> Bytes {
        let mut sum = DeltaSum::default();
        for (delete, size) in deletes {
            sum.add((delete.keyspace, &delete.key), *size, None);
        }
        let mut writer = OpWriter::batch(&sum.finish());
        writer.put(&moves::cleaning_op(id));
        deletes.iter().for_each(|(delete, _)| writer.put(delete));
        writer.finish()
    }

    /// Refuses the commit of what was written under a version that a fence has passed since.
    fn check_used(&self, group: &Group, used: &[Used]) -> Result<(), ShardError> {
        self.core.fences.check_used(used)?;
        if group.fences.iter().any(|raised| used.iter().any(|used| raised.forbids(used))) {
            return Err(fences::passed_by());
        }
        Ok(())
    }

    fn take_fences(
        &mut self,
        group: &mut Group,
        mut fences: BTreeMap<FenceKey, u64>,
        reply: Reply<LogIndex>,
    ) {
        if let Err(error) = self.core.check_writable() {
            let _ = reply.send(Err(error));
            return;
        }
        let stands = |key, version| {
            if version == 0 {
                return self.core.fences.current(key) == 0;
            }
            let mut raised = group.fences.iter();
            version <= self.core.fences.current(key)
                || raised.any(|raised| raised.key == key && raised.version >= version)
        };
        fences.retain(|key, version| !stands(*key, *version));
        if fences.is_empty() {
            // The fences are already raised, or will be with this group.
            if group.to_apply.is_empty() {
                let _ = reply.send(Ok(self.core.published.load().applied));
            } else {
                let index = LogIndex(self.next.0 - 1);
                group.answers.push(Answer::Write { index, reply });
            }
            return;
        }
        let mut writer = OpWriter::batch(&[]);
        fences::ops(&fences).for_each(|op| writer.put(&op));
        let index = self.push(group, writer.finish());
        for (key, version) in fences {
            // The hold lasts until the fence is raised.
            let excused = match key {
                FenceKey::Placement(id) => self.core.moves.holds.seal(id, version),
                FenceKey::Shape(_) => None,
            };
            group.fences.push(Raised { key, version, index, excused });
        }
        group.answers.push(Answer::Write { index, reply });
    }

    /// Checks that a copy continues from its current position, which fails if another task has
    /// advanced it.
    fn check_position(&self, group: &Group, follows: &Follows) -> Result<(), ShardError> {
        let position = self.core.copies.borrow().get(&follows.source).copied().unwrap_or_default();
        let advances =
            |txn: &Txn| txn.state.lock().follows.is_some_and(|it| it.source == follows.source);
        let is_pending = |it: &Answer| matches!(it, Answer::Commit { txn, .. } if advances(txn));
        if position == follows.from && !group.answers.iter().any(is_pending) {
            return Ok(());
        }
        let reason = format!("another follower of shard {}", follows.source);
        Err(ShardError::Conflict { reason })
    }

    fn take_write(
        &mut self,
        group: &mut Group,
        tenure: u64,
        guard: Option<Guard>,
        mut ops: Vec<Op>,
        reply: Reply<LogIndex>,
    ) {
        let is_event = |op: &mut Op| op.keyspace == Keyspace::Kv && op.key[..] == CATALOG_EVENT_KEY;
        let event = ops.extract_if(.., is_event).last().and_then(|op| op.value).unwrap_or_default();
        let checked = self.core.check_writable().and(self.core.check_tenure(tenure));
        let checked = checked.and_then(|()| match &guard {
            Some(guard) => self.check_guard(group, guard),
            None => Ok(()),
        });
        let header = match checked.and_then(|()| self.header(event.len() as u64, &[])) {
            Ok(header) => header,
            Err(error) => {
                let _ = reply.send(Err(error));
                return;
            }
        };
        self.open(group, !event.is_empty());
        let mut writer = OpWriter::batch(&[]);
        writer.push_changes(&event);
        for op in header.iter().chain(&ops) {
            writer.push(op.keyspace, &op.key, op.value.as_deref());
            if op.keyspace == Keyspace::Kv {
                group.kv.push((op.key.clone(), op.value.clone()));
            }
        }
        let index = self.push_entry(group, writer.finish());
        self.headers.iter_mut().for_each(|it| it.logged(event.len() as u64, &header, index));
        group.answers.push(Answer::Write { index, reply });
    }

    fn check_guard(&self, group: &Group, guard: &Guard) -> Result<(), ShardError> {
        let pending = group.kv.iter().rev().find(|(key, _)| key[..] == guard.key[..]);
        let current = match pending {
            Some((_, value)) => value.clone(),
            None => {
                let snapshot = &self.core.published.load().snapshot;
                let current = snapshot.get(Keyspace::Kv, &guard.key);
                current.map_err(|error| self.core.storage_error(error))?
            }
        };
        if current.as_deref() == guard.value.as_deref() {
            Ok(())
        } else {
            Err(ShardError::MetaConflict)
        }
    }

    fn take_payload(&mut self, group: &mut Group, payload: Bytes, reply: Reply<LogIndex>) {
        if let Err(error) = self.core.check_writable() {
            let _ = reply.send(Err(error));
            return;
        }
        let index = self.push(group, payload);
        group.answers.push(Answer::Write { index, reply });
    }

    /// Logs the entries that must precede an entry with or without row changes.
    fn open(&mut self, group: &mut Group, has_changes: bool) {
        self.open_incarnation(group);
        self.stamp(group, has_changes);
    }

    /// Logs the start of a new leader incarnation, once. It keeps the previous stamp, so a restore
    /// to a moment whose entries a promotion has lost includes the repairs in `takeover`.
    fn open_incarnation(&mut self, group: &mut Group) {
        if !self.has_opened {
            self.has_opened = true;
            let mut writer = OpWriter::batch(&[]);
            self.core.incarnations.write(&mut writer);
            self.takeover.drain(..).for_each(|op| writer.put(&op));
            if let Some(hold) = log_holds::provisional(self.core.id).filter(|_| self.next.0 == 1) {
                writer.put(&hold);
                group.needs_stamps = true;
            }
            self.push_entry(group, writer.finish());
        }
    }

    fn push(&mut self, group: &mut Group, payload: Bytes) -> LogIndex {
        self.open(group, false);
        self.push_entry(group, payload)
    }

    fn push_entry(&mut self, group: &mut Group, payload: Bytes) -> LogIndex {
        let index = self.next;
        self.next.0 += 1;
        self.end.0 += payload.len() as u64;
        group.to_apply.push((Place { index, lsn: self.end }, payload.clone()));
        group.unwritten.push(LogEntry { term: self.term, index, payload });
        index
    }

    /// Returns the checkpoint for the current state.
    fn checkpoint(&self) -> Checkpoint {
        let core = &self.core;
        let published = core.published.load();
        Checkpoint {
            index: published.applied,
            lsn: published.lsn,
            linked: core.copies.borrow().get(&core.id).copied().unwrap_or_default(),
            counters: core.counters.lock().clone(),
        }
    }

    /// Requests that touch the state or the log but are no part of a group.
    async fn serve_alone(&mut self, request: Request) {
        let core = self.core.clone();
        match request {
            Request::Clean { ops, reply } => {
                let result = core.check_healthy().and_then(|()| {
                    core.storage.apply(ops).map_err(|error| core.storage_error(error))?;
                    // Readers go on with the old state; new ones see the keys gone.
                    let before = core.published.load_full();
                    let snapshot = core.storage.snapshot();
                    core.published
                        .store(Arc::new(Published { snapshot, ..Published::clone(&before) }));
                    Ok(())
                });
                let _ = reply.send(result);
            }
            Request::Delay { time, reply } => {
                let _ = reply.send(Ok(core.published.load().applied));
                tokio::time::sleep(time).await;
            }
            Request::BeginCheckpoint { reply } => {
                let token = core.storage.begin_flush();
                let start =
                    token.map(|token| CheckpointStart { checkpoint: self.checkpoint(), token });
                let _ = reply.send(start.map_err(|error| core.storage_error(error)));
            }
            Request::Purge { index, linked, reply } => {
                core.purged_link.store(linked.0, Ordering::Release);
                // Keep the entries that a move, a follower or a backup still reads.
                let has_room = core.space.has_room(&*core.storage);
                // One transaction, however large, does not force a follower to take a full copy.
                let end =
                    Lsn(core.published.load().lsn.0.saturating_sub(self.stages.largest_bytes()));
                let leads = core.replica_state.role() != ReplicaRole::Follower;
                let index = core.followers.purge_limit(index, end, leads, has_room);
                let held = core.held_after(index);
                // The lock keeps a truncation from reading an entry that is being purged.
                let purged = core.log_writer().and_then(|_lock| {
                    let index = core.moves.purge_limit(index);
                    let mut purge = |index| core.log.purge_to(self.stages.purge_limit(index));
                    let mut purged = purge(held.min(index));
                    // Damage that stays in the log would prevent the next start.
                    if held < index && core.log.damage().is_some() {
                        purged = purge(index);
                    }
                    purged.map_err(|error| error.into_shard_error(core.id))
                });
                let _ = reply.send(purged);
            }
            Request::ChangeLog { tenure, change, reply } => {
                self.change_log(tenure, change, reply).await
            }
            Request::Lead { term, reply } => {
                let _ = reply.send(self.lead(term));
            }
            Request::BeginCopy { node, copy, pause, reply } => {
                let _ = reply.send(self.begin_copy(node, copy));
                if !pause.is_zero() {
                    tokio::time::sleep(pause).await;
                }
            }
            Request::Commit { .. }
            | Request::Stage { .. }
            | Request::Write { .. }
            | Request::Fence { .. }
            | Request::Abort { .. }
            | Request::Barrier { .. }
            | Request::Open { .. }
            | Request::EndMove { .. }
            | Request::CleanRanges { .. }
            | Request::Cleaned { .. }
            | Request::Drop { .. }
            | Request::Dropped { .. }
            | Request::Stop => {}
        }
    }
}
