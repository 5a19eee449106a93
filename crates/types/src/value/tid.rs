//! Values of `tid`, the type of `ctid` (docs/adr/0062).
//!
//! A value is a `Datum::Bytea`. That of a row is the row's key. Any other value is an address,
//! `(block,offset)`, whose bytes sort around all row keys, as if every row were in block 0. Clients
//! have only 48 bits for a value, so they get a handle in place of a row key.

use std::{
    borrow::Cow,
    collections::{HashMap, VecDeque},
    hash::{BuildHasher, RandomState},
    ops::Range,
    sync::Arc,
};

use parking_lot::Mutex;

use super::{Datum, ValueSettings, text::spaces::trim};
use crate::{
    error::{ValueError, ValueErrorKind},
    types::SqlType,
};

/// The prefixes of addresses. No storage ID, with which a row key begins, has these values.
const BEFORE_ROWS: [u8; 4] = [0; 4];
const AFTER_ROWS: [u8; 4] = [0xff; 4];

/// The addresses that are handles. They lie beyond the largest table that tools expect.
const HANDLE_BLOCKS: Range<u32> = 0xe000_0000..0xf000_0000;
const HANDLES_PER_BLOCK: u64 = 1 << 15;
const HANDLE_COUNT: u64 = (HANDLE_BLOCKS.end - HANDLE_BLOCKS.start) as u64 * HANDLES_PER_BLOCK;

/// The memory for the handles of one session: about a million with short keys.
const HANDLE_BYTES_MAX: usize = 96 << 20;
/// The memory of a handle, apart from its key.
const HANDLE_OVERHEAD: usize = 80;

type Address = (u32, u16);

/// The row keys that a session has sent to its client. The oldest are forgotten first.
#[derive(Debug, Default)]
pub struct RowHandles(Mutex<Issued>);

#[derive(Debug, Default)]
struct Issued {
    /// The number of the oldest handle. It begins at random, so that other sessions reject it.
    first: u64,
    keys: VecDeque<Arc<[u8]>>,
    numbers: HashMap<Arc<[u8]>, u64>,
    n_bytes: usize,
    is_used: bool,
}

impl RowHandles {
    /// True if a handle was issued or looked up since `reset_use`.
    pub fn is_used(&self) -> bool {
        self.0.lock().is_used
    }

    pub fn reset_use(&self) {
        self.0.lock().is_used = false;
    }

    fn issue(&self, key: &[u8]) -> Address {
        let issued = &mut *self.0.lock();
        issued.is_used = true;
        if issued.keys.is_empty() {
            issued.first = RandomState::new().hash_one(()) % (HANDLE_COUNT / 2);
        }
        let number = issued.numbers.get(key).copied().unwrap_or_else(|| {
            let (key, number) = (Arc::<[u8]>::from(key), issued.first + issued.keys.len() as u64);
            issued.n_bytes += key.len() + HANDLE_OVERHEAD;
            issued.keys.push_back(key.clone());
            issued.numbers.insert(key, number);
            number
        });
        while issued.n_bytes > HANDLE_BYTES_MAX
            && let Some(oldest) = issued.keys.pop_front()
        {
            issued.n_bytes -= oldest.len() + HANDLE_OVERHEAD;
            issued.numbers.remove(&oldest);
            issued.first += 1;
        }
        let block = HANDLE_BLOCKS.start + (number / HANDLES_PER_BLOCK) as u32;
        (block, (number % HANDLES_PER_BLOCK) as u16 + 1)
    }

    fn key(&self, (block, offset): Address) -> Option<Box<[u8]>> {
        let offset = u64::from(offset).checked_sub(1).filter(|it| *it < HANDLES_PER_BLOCK)?;
        let number = u64::from(block - HANDLE_BLOCKS.start) * HANDLES_PER_BLOCK + offset;
        let mut issued = self.0.lock();
        issued.is_used = true;
        let at = usize::try_from(number.checked_sub(issued.first)?).ok()?;
        issued.keys.get(at).map(|key| key[..].into())
    }
}

fn of_address((block, offset): Address) -> Datum {
    // Tools start a scan by blocks at one of the first two addresses.
    let prefix = if (block, offset) <= (0, 1) { BEFORE_ROWS } else { AFTER_ROWS };
    Datum::Bytea([&prefix[..], &block.to_be_bytes(), &offset.to_be_bytes()].concat().into())
}

fn read_address(bytes: [u8; 6]) -> Address {
    let [a, b, c, d, e, f] = bytes;
    (u32::from_be_bytes([a, b, c, d]), u16::from_be_bytes([e, f]))
}

/// Returns the address that a client sees. Without handles, a row has the invalid address.
pub(crate) fn address(value: &[u8], handles: Option<&RowHandles>) -> Address {
    let own = value.strip_prefix(&BEFORE_ROWS).or_else(|| value.strip_prefix(&AFTER_ROWS));
    match own.and_then(|it| it.try_into().ok()) {
        Some(bytes) => read_address(bytes),
        None => handles.map_or((u32::MAX, 0), |it| it.issue(value)),
    }
}

fn resolve(address: Address, settings: &ValueSettings) -> Result<Datum, ValueError> {
    if !HANDLE_BLOCKS.contains(&address.0) {
        return Ok(of_address(address));
    }
    let key = settings.row_handles.as_ref().and_then(|it| it.key(address));
    key.map(Datum::Bytea).ok_or_else(|| {
        let message = format!("ctid ({},{}) is not known to this session", address.0, address.1);
        ValueError::new(ValueErrorKind::NotInPrerequisiteState, message).with_hint(
            "A session remembers about the last million values of ctid that it has returned. Read the row again, or use its primary key.",
        )
    })
}

pub(crate) fn parse(text: &str, settings: &ValueSettings) -> Result<Datum, ValueError> {
    let address = || {
        // PostgreSQL ignores the text around the parentheses, and DuckDB sends quotes there.
        let (block, offset) = text.split_once('(')?.1.split_once(')')?.0.split_once(',')?;
        let block = trim(block);
        let block = block.parse().ok().or_else(|| block.parse().ok().map(i32::cast_unsigned))?;
        Some((block, trim(offset).parse().ok()?))
    };
    resolve(address().ok_or_else(|| ValueError::invalid_text("tid", text))?, settings)
}

pub(crate) fn decode_binary(bytes: [u8; 6], settings: &ValueSettings) -> Result<Datum, ValueError> {
    resolve(read_address(bytes), settings)
}

/// Replaces the row keys in a `tid` or an array of them by handles, for the binary format.
#[inline]
pub fn with_handles<'a>(value: &'a Datum, ty: SqlType, settings: &ValueSettings) -> Cow<'a, Datum> {
    match ty.element().unwrap_or(ty) {
        SqlType::Tid => Cow::Owned(as_address(value, settings)),
        _ => Cow::Borrowed(value),
    }
}

fn as_address(value: &Datum, settings: &ValueSettings) -> Datum {
    match value {
        Datum::Bytea(value) => of_address(address(value, settings.row_handles.as_deref())),
        Datum::Array(array) => {
            let elements = array.elements.iter().map(|it| as_address(it, settings)).collect();
            Datum::Array(Box::new(array.with_elements(array.element, elements)))
        }
        other => other.clone(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_oldest_handle_is_forgotten_and_never_names_another_row() {
        let handles = RowHandles::default();
        let key = |n: usize| [&n.to_be_bytes()[..], &[7; 1 << 20]].concat();
        let first = handles.issue(&key(0));
        assert_eq!(handles.issue(&key(0)), first);
        let later = Vec::from_iter((1..100).map(|n| handles.issue(&key(n))));
        assert_eq!(handles.key(first), None);
        assert_eq!(handles.key(later[98]).as_deref(), Some(&key(99)[..]));
        assert!(handles.0.lock().n_bytes <= HANDLE_BYTES_MAX);
        assert_eq!(RowHandles::default().key(later[98]), None);
    }
}
