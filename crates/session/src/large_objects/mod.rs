//! The functions for large objects, which are rows of two tables (docs/adr/0059).

pub(crate) mod commands;
mod object;
mod tables;

pub(crate) use self::tables::grantees_in;

use std::{
    collections::{BTreeSet, HashMap},
    sync::Arc,
};

use cortex_errors::{PgError, SqlState};
use cortex_session_api::statement::Prepared;
use cortex_shard_api::{Datum, TxnId};

use self::object::{LargeObject, Privilege, checked_offset, invalid};
use crate::session::Session;

/// The flags of `lo_open`.
const WRITE: i32 = 0x2_0000;
const READ: i32 = 0x4_0000;

const DESCRIPTORS_MAX: usize = 1_000_000;

/// The state of a session's large objects.
#[derive(Debug, Default)]
pub(crate) struct LargeObjects {
    statements: HashMap<&'static str, Arc<Prepared>>,
    open: OpenObjects,
}

/// The descriptors of one transaction.
#[derive(Debug, Default)]
struct OpenObjects {
    txn: Option<TxnId>,
    /// A random number that marks the objects that the transaction changes.
    version: i64,
    descriptors: Vec<Descriptor>,
    closed: BTreeSet<usize>,
}

#[derive(Clone, Copy, Debug)]
struct Descriptor {
    object: u32,
    position: i64,
    may_write: bool,
    /// The version at the time of `lo_open`.
    version: i64,
}

fn state(session: &mut Session) -> &mut OpenObjects {
    let txn = Some(session.ensure_transaction().id);
    let open = &mut session.routines.large_objects.open;
    if open.txn != txn {
        *open = OpenObjects { txn, version: rand::random(), ..OpenObjects::default() };
    }
    open
}

fn descriptor(session: &mut Session, number: i32) -> Result<&mut Descriptor, PgError> {
    let OpenObjects { descriptors, closed, .. } = state(session);
    let at = usize::try_from(number).ok().filter(|it| !closed.contains(it));
    at.and_then(|it| descriptors.get_mut(it)).ok_or_else(|| {
        PgError::new(
            SqlState::UNDEFINED_OBJECT,
            format!("invalid large-object descriptor: {number}"),
        )
    })
}

fn integer(value: &Datum) -> i64 {
    match value {
        Datum::Int4(value) => i64::from(*value),
        Datum::Int8(value) => *value,
        _ => 0,
    }
}

/// Returns a position as the result of a function with 32 or 64 bits.
fn position(function: &str, position: i64) -> Result<Datum, PgError> {
    if function.ends_with("64") {
        return Ok(Datum::Int8(position));
    }
    i32::try_from(position).map(Datum::Int4).map_err(|_| {
        PgError::new(SqlState("22003"), format!("{function} result out of range"))
            .with_hint(format!("Use {function}64."))
    })
}

pub(crate) async fn call(
    session: &mut Session,
    function: &str,
    args: Vec<Datum>,
) -> Result<Datum, PgError> {
    if args.iter().any(Datum::is_null) {
        return Ok(Datum::Null);
    }
    session.require_gateway()?;
    session.take_setting_changes()?;
    if !matches!(function, "lo_open" | "lo_close" | "lo_get" | "loread")
        && !function.starts_with("lo_tell")
        && !function.starts_with("lo_lseek")
    {
        session.refuse_in_read_only(&format!("{function}()"))?;
    }
    Ok(match (function, &args[..]) {
        ("lo_creat", _) => Datum::Oid(LargeObject::create(session, 0).await?.id),
        ("lo_create", [Datum::Oid(id)]) => Datum::Oid(LargeObject::create(session, *id).await?.id),
        ("lo_from_bytea", [Datum::Oid(id), Datum::Bytea(bytes)]) => {
            let mut object = LargeObject::create(session, *id).await?;
            object.write(session, 0, bytes).await?;
            Datum::Oid(object.id)
        }
        ("lo_get", [Datum::Oid(id)]) => get(session, *id, 0, i64::MAX).await?,
        ("lo_get", [Datum::Oid(id), start, n_bytes]) => {
            get(session, *id, integer(start), integer(n_bytes)).await?
        }
        ("lo_put", [Datum::Oid(id), start, Datum::Bytea(bytes)]) => {
            // A role without the privilege must not get the lock.
            let object = LargeObject::find(session, *id).await?;
            object.require(session, Privilege::Select)?;
            object.require(session, Privilege::Update)?;
            let start = checked_offset("seek target", integer(start))?;
            LargeObject::lock(session, *id).await?.write(session, start, bytes).await?;
            Datum::Text("".into())
        }
        ("lo_unlink", [Datum::Oid(id)]) => {
            LargeObject::find(session, *id).await?.require_owner(session)?;
            LargeObject::lock(session, *id).await?.delete(session).await?;
            let OpenObjects { descriptors, closed, .. } = state(session);
            closed.extend(
                descriptors.iter().enumerate().filter(|it| it.1.object == *id).map(|it| it.0),
            );
            Datum::Int4(1)
        }
        ("lo_open", [Datum::Oid(id), Datum::Int4(flags)]) => open(session, *id, *flags).await?,
        (_, [Datum::Int4(number), rest @ ..]) => {
            with_descriptor(session, function, *number, rest).await?
        }
        _ => return Err(PgError::internal("malformed call for a large object")),
    })
}

async fn get(session: &mut Session, id: u32, start: i64, n_bytes: i64) -> Result<Datum, PgError> {
    const ATTEMPTS_MAX: usize = 5;
    let mut object = LargeObject::find(session, id).await?;
    object.require(session, Privilege::Select)?;
    if n_bytes < 0 {
        return Err(invalid("requested length cannot be negative".to_owned()));
    }
    for _ in 0..ATTEMPTS_MAX {
        let bytes = object.read(session, checked_offset("seek target", start)?, n_bytes).await?;
        let before = std::mem::replace(&mut object, LargeObject::find(session, id).await?);
        if before.version == object.version {
            return Ok(Datum::Bytea(bytes.into()));
        }
    }
    Err(changed(id))
}

fn changed(id: u32) -> PgError {
    let message = format!("could not read large object {id}: another transaction has changed it");
    PgError::new(SqlState::SERIALIZATION_FAILURE, message)
        .with_hint("Retry the transaction, or read the object at REPEATABLE READ.")
}

async fn open(session: &mut Session, id: u32, flags: i32) -> Result<Datum, PgError> {
    let may_write = flags & WRITE != 0;
    if flags & (READ | WRITE) == 0 {
        return Err(invalid(format!("invalid flags for opening a large object: {flags}")));
    } else if may_write {
        session.refuse_in_read_only("lo_open(INV_WRITE)")?;
    }
    let object = LargeObject::find(session, id).await?;
    object.require(session, Privilege::Select)?;
    if may_write {
        object.require(session, Privilege::Update)?;
    }
    let new = Descriptor { object: id, position: 0, may_write, version: object.version };
    let OpenObjects { descriptors, closed, .. } = state(session);
    let at = closed.pop_first().unwrap_or(descriptors.len());
    if at >= DESCRIPTORS_MAX {
        let message =
            format!("a transaction can have at most {DESCRIPTORS_MAX} large objects open");
        return Err(
            PgError::new(SqlState::PROGRAM_LIMIT_EXCEEDED, message).with_hint("Call lo_close.")
        );
    }
    descriptors.resize(descriptors.len().max(at + 1), new);
    descriptors[at] = new;
    Ok(Datum::Int4(at as i32))
}

/// Reads at the position of a descriptor.
async fn read(session: &mut Session, open: Descriptor, n_bytes: i64) -> Result<Vec<u8>, PgError> {
    let object = LargeObject::find(session, open.object).await?;
    let bytes = object.read(session, open.position, n_bytes).await?;
    // PostgreSQL keeps the snapshot of `lo_open` for a reader. A mix of two versions is never returned.
    let version = LargeObject::find(session, open.object).await?.version;
    let is_expected = open.may_write || [open.version, state(session).version].contains(&version);
    if version == object.version && is_expected { Ok(bytes) } else { Err(changed(open.object)) }
}

async fn with_descriptor(
    session: &mut Session,
    function: &str,
    number: i32,
    args: &[Datum],
) -> Result<Datum, PgError> {
    let mut open = *descriptor(session, number)?;
    let result = match (function.trim_end_matches("64"), args) {
        ("lo_close", []) => {
            state(session).closed.insert(number.unsigned_abs() as usize);
            return Ok(Datum::Int4(0));
        }
        ("lo_tell", []) => position(function, open.position)?,
        ("lo_lseek", [offset, Datum::Int4(whence)]) => {
            let base = match whence {
                0 => 0,
                1 => open.position,
                2 => LargeObject::find(session, open.object).await?.size,
                _ => return Err(invalid(format!("invalid whence setting: {whence}"))),
            };
            open.position = checked_offset("seek target", base.saturating_add(integer(offset)))?;
            position(function, open.position)?
        }
        ("loread", [n_bytes]) => {
            let bytes = read(session, open, integer(n_bytes)).await?;
            open.position += bytes.len() as i64;
            Datum::Bytea(bytes.into())
        }
        _ if !open.may_write => {
            let message = format!("large object descriptor {number} was not opened for writing");
            return Err(PgError::new(SqlState("55000"), message));
        }
        ("lowrite", [Datum::Bytea(bytes)]) => {
            LargeObject::lock(session, open.object)
                .await?
                .write(session, open.position, bytes)
                .await?;
            open.position += bytes.len() as i64;
            position(function, bytes.len() as i64)?
        }
        ("lo_truncate", [size]) => {
            LargeObject::lock(session, open.object).await?.truncate(session, integer(size)).await?;
            Datum::Int4(0)
        }
        _ => return Err(PgError::internal("malformed call for a large object")),
    };
    *descriptor(session, number)? = open;
    Ok(result)
}
