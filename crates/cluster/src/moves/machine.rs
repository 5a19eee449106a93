//! The state machine of a move: maps the current state and an event to the next command.
//!
//! It does no I/O and has no clock; `driver` executes the commands and reports the events. Only the
//! record is durable, and a machine can resume from a record in any phase.
//!
//! ```text
//!   planned ─► copying ─► following ─► cutover ─► cleaning ─► done
//!      ▲          │           │  ▲         │ published: the commit point
//!      │          ▼ tables    ▼  └─────────┘ something failed before it: old owners, epoch beyond the fence
//!      └──────── clearing ◄───┘
//!   any phase before cleaning ─► aborting ─► aborted
//! ```
//!
//! - **Attempts** have their own IDs. A shard that has ended an attempt rejects its late requests
//!   to delete or store rows.
//! - **Cutover**: block the writers, drain the log, fence target and source, drain up to the
//!   source's fence, publish. The fence makes this safe: after it the source commits nothing under
//!   the old map, even if the hold has expired.
//! - **Undo**: recorded fences that no publication has passed are neutralized by publishing the old
//!   owners with a higher epoch. This needs only the meta shard, so a failed source or target
//!   blocks no other shard.
//! - Both exits from the cutover publish a catalog. Two coordinators of the same move cannot both
//!   pass that guard.

use cortex_shard_api::{LogIndex, Oid, StorageId};

use super::record::{MoveRequest, Phase, Record};

/// Largest log backlog at which the cutover may begin. It is applied within milliseconds.
const CUTOVER_BEHIND_BYTES: u64 = 256 << 10;

/// Minimum rounds of following before the cutover. The first may only read the backlog of the copy.
const ROUNDS_MIN: u32 = 2;

/// Each failed cutover doubles the rounds before the next, at most this many times. The obstacle
/// may last a minute.
const FAILED_COUNTED_MAX: u32 = 6;

/// A step for the driver to execute. Each variant names the event that reports its success.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Command {
    /// Makes sure that the target has copies of all reference tables, which any table may refer to.
    AddCopies,
    /// Locks and inspects the catalog: `Locked`. The lock is kept while fences are in flight.
    /// Yields `Overtaken` if the record does not match that catalog.
    LockCatalog,
    /// Writes the record: `Saved`.
    Save,
    /// Makes a shard reject maps older than those of `Record::fenced`: `Fenced`.
    Fence(Side),
    /// Publishes the same owners with epochs beyond `Record::fenced`, and the record: `Published`. Unlocks the catalog.
    PublishOldOwners,
    /// Publishes the new owners with the epochs of `Record::fenced`, and the record, without fences and `cleaning`. Unlocks.
    PublishNewOwners,
    /// Copies a page: `Copied`.
    Copy,
    /// Reads and applies the available log: `Followed`.
    Follow,
    /// Blocks writers: `Held`.
    Hold,
    /// Reads and applies the log up to this entry: `Drained`.
    Drain(LogIndex),
    /// Transfers the sequences of moved schemas to the target: `SequencesMoved`.
    MoveSequences,
    /// Resumes the sequences on the source: `SequencesMoved`.
    ReturnSequences,
    /// Ensures that the sequences are stopped on the source: `SequencesClosed`.
    CloseSequences,
    /// Unblocks writers: `Released`.
    Release,
    /// Deletes the move's rows from the shard that does not own them, and waits for completion:
    /// `Cleaned`.
    Clean(Side),
    /// Rereads the record: `Reloaded`. Another gateway may have written it, or the outcome of the
    /// last write is unknown.
    Reload,
    /// Waits a little before the next try: `Waited`.
    Wait,
    /// Ends the run, temporarily or permanently.
    End,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Side {
    Source,
    Target,
}

/// The objects of a move in the current catalog.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Layout {
    /// Tables with their versions, by OID.
    pub tables: Vec<(Oid, u32)>,
    /// Placements with their epochs.
    pub placements: Vec<(Oid, u64)>,
    /// Storage IDs of reference tables, which the move replaces.
    pub storages: Vec<StorageId>,
    /// An equal number of unused storage IDs, for a move that is starting.
    pub fresh: Vec<StorageId>,
    pub owner: Owner,
}

/// The shard that owns the moving rows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Owner {
    Source,
    Target,
    /// Another shard, or several shards.
    Other,
    /// The objects have been dropped.
    Gone,
}

/// The result of a command, or a user request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    CopiesAdded,
    Locked(Layout),
    /// Another gateway has written the record.
    Overtaken,
    Saved,
    Fenced(LogIndex),
    Published,
    /// A page was copied, possibly the last one.
    Copied {
        is_last: bool,
    },
    Followed {
        behind_bytes: u64,
    },
    /// The copy is invalid: the tables or their definitions have changed, or the log has been
    /// purged.
    Outdated,
    Held(LogIndex),
    Drained,
    SequencesMoved,
    SequencesClosed,
    Released,
    Cleaned,
    /// `None` if the record no longer exists.
    Reloaded(Option<Box<Record>>),
    Waited,
    /// A user requested an abort or a retry.
    Wished(MoveRequest),
    /// The command failed.
    Failed(Failure),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure {
    pub message: String,
    /// True if a retry may succeed, as after an unreachable shard or a lock timeout.
    pub is_transient: bool,
}

/// What the machine does once the catalog is locked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Purpose {
    Begin,
    Cutover,
    Undo,
}

/// The step within a phase.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    /// At the beginning of the phase.
    Idle,
    Locking(Purpose),
    /// The record with fences is being written.
    Announcing,
    FencingTarget,
    Holding,
    Draining,
    FencingSource,
    DrainingToFence,
    MovingSequences,
    ReturningSequences,
    Publishing(Purpose),
    Releasing,
    ClosingSequences,
    /// The record is being written; the phase starts afterwards.
    Saving,
    Working,
    Waiting,
    /// A failure left the stored record uncertain. It is reread once writers are unblocked.
    ReleasingToReload,
    Reloading,
}

/// The state machine of one move.
#[derive(Clone, Debug)]
pub struct Machine {
    pub record: Record,
    step: Step,
    rounds: u32,
    /// The target has been given copies of reference tables.
    has_copies: bool,
    /// A pause after a failure is due, and is taken once it blocks no other session.
    owes_pause: bool,
    /// Number of consecutive failed cutovers.
    n_failed: u32,
}

impl Machine {
    pub fn new(record: Record) -> Machine {
        Machine {
            record,
            step: Step::Idle,
            rounds: 0,
            has_copies: false,
            owes_pause: false,
            n_failed: 0,
        }
    }

    /// The first command.
    pub fn begin(&mut self) -> Command {
        self.proceed()
    }

    /// Returns true if a user request can be handled now: nothing is locked or half done.
    pub fn takes_wishes(&self) -> bool {
        let is_between = matches!(self.step, Step::Idle | Step::Working | Step::Waiting);
        // Fences that no publication has passed come first.
        is_between && self.record.phase != Phase::Cutover && self.record.fenced.is_empty()
    }

    /// Handles an event and returns the next command.
    pub fn next(&mut self, event: Event) -> Command {
        match event {
            Event::Failed(failure) => self.failed(failure),
            Event::Wished(wish) => self.handle_request(wish),
            Event::Reloaded(None) => {
                self.step = Step::Idle;
                Command::End
            }
            Event::Reloaded(Some(record)) => {
                let trouble = self.record.trouble.take();
                self.record = *record;
                self.record.trouble = trouble.or(self.record.trouble.take());
                if self.record.fenced.is_empty() && self.record.phase != Phase::Cutover {
                    return self.proceed_slowly();
                }
                self.proceed()
            }
            Event::Waited | Event::Saved if matches!(self.step, Step::Saving | Step::Waiting) => {
                self.proceed()
            }
            other => self.advance(other),
        }
    }

    fn go(&mut self, step: Step, command: Command) -> Command {
        self.step = step;
        command
    }

    /// Chooses the next command from the record alone: at the start, and after each completed part.
    fn proceed(&mut self) -> Command {
        if !self.record.is_open() || self.record.failed.is_some() {
            // A failed move must not leave fences that no publication has passed.
            if self.record.fenced.is_empty() {
                return self.go(Step::Idle, Command::End);
            }
        }
        if !self.record.fenced.is_empty() || self.record.phase == Phase::Cutover {
            return self.go(Step::Locking(Purpose::Undo), Command::LockCatalog);
        }
        match self.record.phase {
            Phase::Planned if !self.has_copies => self.go(Step::Working, Command::AddCopies),
            Phase::Planned => self.go(Step::Locking(Purpose::Begin), Command::LockCatalog),
            Phase::Clearing | Phase::Aborting if self.record.copied.is_empty() => self.cleared(),
            Phase::Clearing | Phase::Aborting => {
                self.go(Step::Working, Command::Clean(Side::Target))
            }
            Phase::Copying => self.go(Step::Working, Command::Copy),
            Phase::Following => {
                self.rounds = 0;
                self.go(Step::Working, Command::Follow)
            }
            Phase::Cleaning => self.go(Step::Releasing, Command::Release),
            Phase::Cutover | Phase::Done | Phase::Aborted => self.go(Step::Idle, Command::End),
        }
    }

    /// Like `proceed`, after any pause that is due.
    fn proceed_slowly(&mut self) -> Command {
        if std::mem::take(&mut self.owes_pause) {
            return self.go(Step::Waiting, Command::Wait);
        }
        self.proceed()
    }

    fn advance(&mut self, event: Event) -> Command {
        match (self.step, event) {
            (Step::Working, event) => self.worked(event),
            (Step::Locking(purpose), Event::Locked(layout)) => self.locked(purpose, &layout),
            (Step::Announcing, Event::Saved) => self.go(Step::Holding, Command::Hold),
            (Step::Holding, Event::Held(index)) => self.go(Step::Draining, Command::Drain(index)),
            (Step::Draining, Event::Drained) => {
                self.go(Step::FencingTarget, Command::Fence(Side::Target))
            }
            (Step::FencingTarget, Event::Fenced(_)) => {
                self.go(Step::FencingSource, Command::Fence(Side::Source))
            }
            (Step::FencingSource, Event::Fenced(index)) => {
                self.go(Step::DrainingToFence, Command::Drain(index))
            }
            (Step::DrainingToFence, Event::Drained) => {
                self.go(Step::MovingSequences, Command::MoveSequences)
            }
            (Step::ReturningSequences, Event::SequencesMoved) => {
                self.go(Step::Publishing(Purpose::Undo), Command::PublishOldOwners)
            }
            (Step::MovingSequences, Event::SequencesMoved) => {
                self.go(Step::Publishing(Purpose::Cutover), Command::PublishNewOwners)
            }
            (Step::Publishing(Purpose::Cutover), Event::Published) => {
                self.record.phase = Phase::Cleaning;
                self.record.fenced.clear();
                self.go(Step::Releasing, Command::Release)
            }
            (Step::Publishing(_), Event::Published) => {
                self.record.fenced.clear();
                self.proceed_slowly()
            }
            (Step::Releasing, Event::Released) => {
                self.go(Step::ClosingSequences, Command::CloseSequences)
            }
            (Step::ClosingSequences, Event::SequencesClosed) => {
                self.go(Step::Working, Command::Clean(Side::Source))
            }
            // After a failure, a takeover or an unexpected event, the stored record decides.
            (_, _) => self.go(Step::Reloading, Command::Reload),
        }
    }

    /// Handles one unit of a phase's work.
    fn worked(&mut self, event: Event) -> Command {
        match (self.record.phase, event) {
            (Phase::Planned, Event::CopiesAdded) => {
                self.has_copies = true;
                self.proceed()
            }
            (Phase::Copying, Event::Copied { is_last: false }) => Command::Copy,
            (Phase::Copying, Event::Copied { is_last: true }) => {
                self.record.phase = Phase::Following;
                self.record.trouble = None;
                self.go(Step::Saving, Command::Save)
            }
            (Phase::Following, Event::Followed { behind_bytes }) => {
                self.rounds += 1;
                self.record.behind_bytes = behind_bytes;
                let rounds_min = ROUNDS_MIN << self.n_failed.min(FAILED_COUNTED_MAX);
                if self.rounds >= rounds_min && behind_bytes <= CUTOVER_BEHIND_BYTES {
                    return self.go(Step::Locking(Purpose::Cutover), Command::LockCatalog);
                }
                Command::Follow
            }
            (Phase::Copying | Phase::Following, Event::Outdated) => self.restart(),
            (Phase::Clearing | Phase::Aborting, Event::Cleaned) => self.cleared(),
            (Phase::Cleaning, Event::Cleaned) => {
                self.record.phase = Phase::Done;
                self.record.trouble = None;
                self.go(Step::Saving, Command::Save)
            }
            (_, _) => self.go(Step::Reloading, Command::Reload),
        }
    }

    fn restart(&mut self) -> Command {
        self.record.phase = Phase::Clearing;
        self.go(Step::Saving, Command::Save)
    }

    /// Continues once the move's rows are deleted from the target.
    fn cleared(&mut self) -> Command {
        self.record.copied.clear();
        self.record.storages.clear();
        (self.record.rows, self.record.bytes, self.record.behind_bytes) = (0, 0, 0);
        self.record.phase = match self.record.phase {
            Phase::Aborting => Phase::Aborted,
            _ => Phase::Planned,
        };
        self.go(Step::Saving, Command::Save)
    }

    fn locked(&mut self, purpose: Purpose, layout: &Layout) -> Command {
        match purpose {
            Purpose::Undo => {
                if self.record.phase == Phase::Cutover {
                    self.record.phase = Phase::Following;
                }
                self.go(Step::ReturningSequences, Command::ReturnSequences)
            }
            Purpose::Begin => match layout.owner {
                Owner::Source => {
                    self.record.copied = layout.tables.clone();
                    let fresh = layout.fresh.iter().copied();
                    self.record.storages = layout.storages.iter().copied().zip(fresh).collect();
                    self.record.phase = Phase::Copying;
                    self.go(Step::Saving, Command::Save)
                }
                Owner::Gone => self.end_as_gone(),
                Owner::Target | Owner::Other => {
                    let message = "the source no longer owns all rows of the move".to_owned();
                    self.give_up(message)
                }
            },
            Purpose::Cutover => {
                let storages = self.record.storages.iter().map(|(old, _)| old);
                let is_same =
                    layout.tables == self.record.copied && layout.storages.iter().eq(storages);
                match layout.owner {
                    Owner::Source if is_same => {
                        self.record.phase = Phase::Cutover;
                        self.announce(layout)
                    }
                    Owner::Source => self.restart(),
                    Owner::Gone => self.end_as_gone(),
                    Owner::Target | Owner::Other => {
                        let message = "the source no longer owns all rows of the move".to_owned();
                        self.give_up(message)
                    }
                }
            }
        }
    }

    fn announce(&mut self, layout: &Layout) -> Command {
        self.record.trouble = None;
        self.record.fenced =
            layout.placements.iter().map(|(placement, epoch)| (*placement, epoch + 1)).collect();
        self.go(Step::Announcing, Command::Save)
    }

    /// Ends a move whose objects were dropped, by deleting its rows from the target.
    fn end_as_gone(&mut self) -> Command {
        self.record.trouble = Some("the objects to move were dropped".to_owned());
        self.record.phase = Phase::Aborting;
        self.go(Step::Saving, Command::Save)
    }

    fn give_up(&mut self, message: String) -> Command {
        self.record.failed = Some(message);
        self.go(Step::Saving, Command::Save)
    }

    fn failed(&mut self, failure: Failure) -> Command {
        match self.step {
            // Fences may be set, a write may be in doubt, or writers may be blocked. Unblock them
            // and reread the record.
            Step::Announcing
            | Step::FencingTarget
            | Step::Holding
            | Step::Draining
            | Step::FencingSource
            | Step::DrainingToFence
            | Step::MovingSequences
            | Step::ReturningSequences
            | Step::Publishing(_) => {
                self.record.trouble = Some(failure.message);
                self.owes_pause = true;
                self.n_failed = self.n_failed.saturating_add(1);
                self.go(Step::ReleasingToReload, Command::Release)
            }
            Step::ReleasingToReload => self.go(Step::Reloading, Command::Reload),
            // Nothing can be known or written without the meta shard.
            Step::Reloading => self.go(Step::Reloading, Command::Wait),
            Step::Saving => self.go(Step::Reloading, Command::Wait),
            // After the commit point, every failure is retried indefinitely.
            Step::Releasing | Step::ClosingSequences => {
                self.record.trouble = Some(failure.message);
                self.go(Step::Waiting, Command::Wait)
            }
            Step::Locking(Purpose::Undo) => {
                self.record.trouble = Some(failure.message);
                self.go(Step::Waiting, Command::Wait)
            }
            Step::Locking(_) | Step::Working | Step::Waiting | Step::Idle => {
                let must_end = matches!(
                    self.record.phase,
                    Phase::Cleaning | Phase::Aborting | Phase::Clearing
                );
                if failure.is_transient || must_end {
                    self.record.trouble = Some(failure.message);
                    return self.go(Step::Waiting, Command::Wait);
                }
                self.give_up(failure.message)
            }
        }
    }

    fn handle_request(&mut self, wish: MoveRequest) -> Command {
        match wish {
            MoveRequest::Retry => {
                if self.record.failed.take().is_some() {
                    self.record.trouble = None;
                    return self.go(Step::Saving, Command::Save);
                }
            }
            MoveRequest::Abort => match self.record.phase {
                Phase::Planned | Phase::Clearing | Phase::Copying | Phase::Following => {
                    self.record.failed = None;
                    self.record.phase = Phase::Aborting;
                    return self.go(Step::Saving, Command::Save);
                }
                Phase::Cutover
                | Phase::Cleaning
                | Phase::Done
                | Phase::Aborting
                | Phase::Aborted => {}
            },
        }
        self.proceed()
    }
}
