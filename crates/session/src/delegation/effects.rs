//! Tracks the effects of an attempt that no rollback undoes.
//!
//! The next attempt gets the sequence values of the undone one, so that delegation leaves no gaps.
//! Any other such effect ties the statement to the gateway.

use std::{
    collections::VecDeque,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use cortex_planner::catalog::{SystemRelation, SystemRelations};
use cortex_shard_api::{Oid, ValueError, ValueErrorKind, value::tid::RowHandles};
use parking_lot::Mutex;

use crate::session::functions::SessionHandle;

/// An attempt that takes more sequence values than this leaves a gap if it is undone.
const VALUES_MAX: usize = 1024;

/// The session functions that depend only on the catalog, the settings and the transaction's ID.
const PORTABLE_FUNCTIONS: [&str; 25] = [
    "current_catalog",
    "current_database",
    "current_role",
    "current_schema",
    "current_schemas",
    "current_setting",
    "current_user",
    "currval",
    "lastval",
    "nextval",
    "pg_current_xact_id",
    "pg_get_serial_sequence",
    "pg_get_userbyid",
    "pg_has_role",
    "pg_trigger_depth",
    "regclass",
    "regconfig",
    "regnamespace",
    "regrole",
    "regtype",
    "row_security_active",
    "session_user",
    "text",
    "txid_current",
    "user",
];

/// Values of sequences, in the order in which they were taken.
pub(crate) type SequenceValues = Vec<(Oid, i64)>;

#[derive(Debug, Default)]
pub(crate) struct Effects {
    needs_gateway: AtomicBool,
    values: Mutex<Values>,
    /// The handles of a delegate would mean nothing to the gateway.
    pub row_handles: Arc<RowHandles>,
}

#[derive(Debug, Default)]
struct Values {
    /// `None` unless an attempt is running that may be undone.
    taken: Option<SequenceValues>,
    /// The values of an undone attempt.
    spare: VecDeque<(Oid, i64)>,
}

impl Effects {
    /// Begins an attempt that may be undone.
    pub fn begin(&self, spare: SequenceValues) {
        self.needs_gateway.store(false, Ordering::Relaxed);
        self.row_handles.reset_use();
        *self.values.lock() = Values { taken: Some(Vec::new()), spare: spare.into() };
    }

    /// Returns the values that the attempt has taken, and the spare ones that it has not.
    pub fn end(&self) -> SequenceValues {
        let Values { taken, spare } = std::mem::take(&mut *self.values.lock());
        taken.into_iter().flatten().chain(spare).collect()
    }

    /// Ends the last attempt at a statement.
    pub fn settle(&self, keeps_spare: bool) {
        let mut values = self.values.lock();
        values.taken = None;
        values.spare.retain(|_| keeps_spare);
    }

    /// Keeps the values that were taken so far from a later attempt.
    pub fn use_up(&self) {
        self.values.lock().taken.iter_mut().for_each(Vec::clear);
    }

    /// Provides the values of an undone attempt to the last one.
    pub fn set_spare(&self, spare: SequenceValues) {
        *self.values.lock() = Values { taken: None, spare: spare.into() };
    }

    pub fn has_spare(&self) -> bool {
        !self.values.lock().spare.is_empty()
    }

    pub fn take_spare(&self, sequence: Oid) -> Option<i64> {
        let spare = &mut self.values.lock().spare;
        spare.remove(spare.iter().position(|it| it.0 == sequence)?).map(|it| it.1)
    }

    pub fn note_value(&self, sequence: Oid, value: i64) {
        if let Some(taken) = self.values.lock().taken.as_mut().filter(|it| it.len() < VALUES_MAX) {
            taken.push((sequence, value));
        }
    }

    pub fn needs_gateway(&self) -> bool {
        self.needs_gateway.load(Ordering::Relaxed) || self.row_handles.is_used()
    }

    /// Records that the statement must run in the gateway. Fails in a delegate.
    pub fn require_gateway(&self, is_delegate: bool) -> Result<(), ValueError> {
        self.needs_gateway.store(true, Ordering::Relaxed);
        match is_delegate {
            true => {
                Err(ValueError::new(ValueErrorKind::Unsupported, "the statement needs its gateway"))
            }
            false => Ok(()),
        }
    }

    /// Like `require_gateway`, unless a delegate can call the session function.
    pub fn check_function(&self, name: &str, is_delegate: bool) -> Result<(), ValueError> {
        match PORTABLE_FUNCTIONS.contains(&name) || name.starts_with("has_") {
            true => Ok(()),
            false => self.require_gateway(is_delegate),
        }
    }
}

/// The system relations of a delegate. Many describe the gateway's process, so it reads none.
#[derive(Debug)]
pub(crate) struct GatewayRelations(pub Arc<dyn SystemRelations>, pub Arc<SessionHandle>);

impl SystemRelations for GatewayRelations {
    fn relation(&self, schema: &str, name: &str) -> Option<Arc<SystemRelation>> {
        self.0.relation(schema, name)?;
        self.1.effects.needs_gateway.store(true, Ordering::Relaxed);
        None
    }

    fn is_administration(&self, schema: &str, name: &str) -> bool {
        self.0.is_administration(schema, name)
    }
}
