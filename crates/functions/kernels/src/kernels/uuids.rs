//! Functions that generate and read UUIDs, including those of the extension uuid-ossp.

use std::{
    sync::atomic::{AtomicU64, Ordering},
    time::{SystemTime, UNIX_EPOCH},
};

use cortex_shard_api::{Datum, ValueErrorKind};
use sha2::Digest;

use super::{
    call::{Call, Result, error},
    datetime::shift,
    table::{Entry, scalar},
    values::{interval, micros, text, unexpected},
};

/// Steps of 100 ns from 1582-10-15, where these identifiers count from, to 1970-01-01.
const EPOCH: u64 = 0x01b2_1dd2_1381_4000;

/// The name spaces of RFC 9562 differ in one byte: `6ba7b81?-9dad-11d1-80b4-00c04fd430c8`.
const NAME_SPACE: [u8; 16] = [
    0x6b, 0xa7, 0xb8, 0x10, 0x9d, 0xad, 0x11, 0xd1, 0x80, 0xb4, 0x00, 0xc0, 0x4f, 0xd4, 0x30, 0xc8,
];

pub(super) const FUNCTIONS: &[Entry] = &[
    scalar(&["uuid_nil"], |_, _| Ok(Datum::Uuid([0; 16]))),
    scalar(&["uuid_ns_dns"], |_, _| Ok(name_space(0x10))),
    scalar(&["uuid_ns_url"], |_, _| Ok(name_space(0x11))),
    scalar(&["uuid_ns_oid"], |_, _| Ok(name_space(0x12))),
    scalar(&["uuid_ns_x500"], |_, _| Ok(name_space(0x14))),
    // Never reveal the server's MAC address to users.
    scalar(&["uuid_generate_v1", "uuid_generate_v1mc"], |_, _| Ok(by_time())),
    scalar(&["uuid_generate_v3"], |_, args| {
        by_name(args, 3, |bytes| md5::Md5::digest(bytes).to_vec())
    }),
    scalar(&["uuidv7"], in_time_order),
    scalar(&["uuid_extract_version"], |_, args| {
        Ok(standard(&args[0])?.map_or(Datum::Null, |it| Datum::Int2(it.get_version_num() as i16)))
    })
    .total(),
    scalar(&["uuid_extract_timestamp"], |_, args| {
        Ok(standard(&args[0])?.map_or(Datum::Null, time_of))
    })
    .total(),
    scalar(&["uuid_generate_v4", "uuidv4"], |_, _| {
        Ok(Datum::Uuid(*uuid::Uuid::new_v4().as_bytes()))
    }),
    scalar(&["uuid_generate_v5"], |_, args| {
        by_name(args, 5, |bytes| sha1::Sha1::digest(bytes).to_vec())
    }),
];

fn name_space(which: u8) -> Datum {
    let mut uuid = NAME_SPACE;
    uuid[3] = which;
    Datum::Uuid(uuid)
}

fn with_version(mut uuid: [u8; 16], version: u8) -> Datum {
    uuid[6] = uuid[6] & 0x0f | version << 4;
    uuid[8] = uuid[8] & 0x3f | 0x80;
    Datum::Uuid(uuid)
}

fn by_name(args: &[Datum], version: u8, digest: fn(&[u8]) -> Vec<u8>) -> Result<Datum> {
    let Datum::Uuid(space) = &args[0] else {
        return error(ValueErrorKind::Internal, "namespace must be a uuid");
    };
    let digest = digest(&[&space[..], text(&args[1])?.as_bytes()].concat());
    let mut uuid = [0; 16];
    uuid.copy_from_slice(&digest[..16]);
    Ok(with_version(uuid, version))
}

/// Generates a time-based UUID with a random node ID, and sets the bit that marks it as random.
fn by_time() -> Datum {
    let elapsed = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let steps = (elapsed.as_nanos() / 100) as u64 + EPOCH;
    let mut uuid: [u8; 16] = rand::random();
    uuid[..4].copy_from_slice(&(steps as u32).to_be_bytes());
    uuid[4..6].copy_from_slice(&((steps >> 32) as u16).to_be_bytes());
    uuid[6..8].copy_from_slice(&((steps >> 48) as u16).to_be_bytes());
    uuid[10] |= 1;
    with_version(uuid, 1)
}

/// Generates a UUID of version 7: milliseconds, then 12 bits for their fraction, then random bits.
fn in_time_order(call: &Call<'_>, args: &[Datum]) -> Result<Datum> {
    // The values of one process increase, even if its clock steps back.
    static LAST: AtomicU64 = AtomicU64::new(0);
    let elapsed = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let now = ((elapsed.as_nanos() << 12) / 1_000_000) as u64;
    let next = |last: u64| now.max(last + 1);
    let last = LAST.try_update(Ordering::Relaxed, Ordering::Relaxed, |it| Some(next(it)));
    let steps = next(last.unwrap_or_default());
    let mut millis = (steps >> 12) as i64;
    if let Some(by) = args.first() {
        millis = micros(&shift(call, &Datum::Timestamptz(millis * 1000), interval(by)?)?)? / 1000;
    }
    let mut uuid: [u8; 16] = rand::random();
    uuid[..8].copy_from_slice(&((millis as u64) << 16 | steps & 0xfff).to_be_bytes());
    Ok(with_version(uuid, 7))
}

/// Returns the UUID if it has the variant of RFC 9562, which has versions.
fn standard(value: &Datum) -> Result<Option<uuid::Uuid>> {
    let Datum::Uuid(bytes) = value else { return Err(unexpected("a uuid", value)) };
    Ok(Some(uuid::Uuid::from_bytes(*bytes)).filter(|it| it.get_variant() == uuid::Variant::RFC4122))
}

fn time_of(uuid: uuid::Uuid) -> Datum {
    let (low, middle, high, _) = uuid.as_fields();
    let [low, middle, high] = [low.into(), middle.into(), i64::from(high & 0xfff)];
    match uuid.get_version_num() {
        1 => Datum::Timestamptz((high << 48 | middle << 32 | low) / 10 - EPOCH as i64 / 10),
        7 => Datum::Timestamptz((low << 16 | middle) * 1000),
        _ => Datum::Null,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_give_the_identifiers_of_the_standard() {
        let args = [name_space(0x10), Datum::Text("www.example.com".into())];
        let made = |version, digest| match by_name(&args, version, digest).expect("a uuid") {
            Datum::Uuid(bytes) => uuid::Uuid::from_bytes(bytes).to_string(),
            other => panic!("{other:?}"),
        };
        let v3 = made(3, |bytes| md5::Md5::digest(bytes).to_vec());
        let v5 = made(5, |bytes| sha1::Sha1::digest(bytes).to_vec());
        assert_eq!(v3, "5df41881-3aed-3515-88a7-2f4a814cf09e");
        assert_eq!(v5, "2ed6657d-e927-568b-95e1-2665a8aea6a2");
    }
}
