//! Stamps and restore points in the log (docs/adr/0054).
//!
//! A stamp is a batch of its own. It applies to all entries up to the next stamp.

use bytes::{Buf, Bytes};
use cortex_shard_api::{
    LogIndex,
    hybrid_clock::{self, Stamp},
    log_holds::RestorePoint,
};

use crate::{
    entry::{Entry, OpWriter},
    storage::{Keyspace, Op},
};

/// `Keyspace::Meta`: the newest stamp, i64 BE.
pub(crate) const KEY: &[u8] = b"stamp";

/// `Keyspace::Meta`: the stamp and the name of the newest restore point.
const POINT_KEY: &[u8] = b"restore_point";

/// Returns an entry with a new stamp.
pub(crate) fn entry() -> Bytes {
    let mut writer = OpWriter::batch(&[]);
    writer.push_stored(Keyspace::Meta, KEY, Some(&hybrid_clock::tick().to_be_bytes()));
    writer.finish()
}

/// Advances the clock to a value of `KEY`, so that stamps also rise after a restart or a failover.
pub(crate) fn observe(value: Option<&[u8]>) {
    hybrid_clock::observe(decode(value));
}

/// Returns the stamp in a value of `KEY`, or 0.
pub(crate) fn decode(value: Option<&[u8]>) -> Stamp {
    value.and_then(|mut it| it.try_get_i64().ok()).unwrap_or_default()
}

pub(crate) fn point_op(point: &RestorePoint) -> Op {
    let value = [&point.stamp.to_be_bytes(), point.name.as_bytes()].concat();
    Op { keyspace: Keyspace::Meta, key: Bytes::from_static(POINT_KEY), value: Some(value.into()) }
}

/// Returns the value of an entry's first operation, if that sets `key`.
fn first_value(payload: &Bytes, key: &[u8]) -> Option<Bytes> {
    let Ok(Entry::Batch { ops, .. }) = Entry::decode(payload) else { return None };
    let op = (ops.keyspace() == Ok(Some(Keyspace::Meta))).then(|| ops.at(LogIndex(0)).next())??;
    op.ok().filter(|it| it.key == key)?.value
}

/// Returns the stamp that a log entry sets, if it sets one.
pub fn stamp_of(payload: &Bytes) -> Option<Stamp> {
    first_value(payload, KEY)?.try_get_i64().ok()
}

/// Returns the restore point that a log entry creates, if it creates one.
pub fn restore_point_of(payload: &Bytes) -> Option<RestorePoint> {
    let mut value = first_value(payload, POINT_KEY)?;
    let stamp = value.try_get_i64().ok()?;
    Some(RestorePoint { stamp, name: String::from_utf8(value.into()).ok()? })
}
