//! Functions of the extension uuid-ossp.

use std::time::{SystemTime, UNIX_EPOCH};

use cortex_shard_api::{Datum, ValueErrorKind};
use sha2::Digest;

use super::{
    call::{Result, error},
    table::{Entry, scalar},
    values::text,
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
    scalar(&["uuid_generate_v4"], |_, _| Ok(Datum::Uuid(*uuid::Uuid::new_v4().as_bytes()))),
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
