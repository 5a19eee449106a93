//! Any text or binary input of any type is a value or an error. A value can be written in every
//! format, and its key can be decoded.

#![no_main]

use cortex_shard_api::{
    key::{KeyOrder, decode_datum, encode_datum},
    types::{SCALARS, SqlType},
    value::{ValueSettings, binary, text},
};

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    let [ty, flags, bytes @ ..] = input else { return };
    let scalar = SCALARS[usize::from(*ty) % SCALARS.len()];
    // It has no values, so it is never part of a key.
    if scalar == SqlType::Void {
        return;
    }
    let ty = scalar.array().filter(|_| flags & 1 == 1).unwrap_or(scalar);
    let settings = ValueSettings::default();
    let value = match std::str::from_utf8(bytes) {
        // The wire protocol cannot carry a zero byte in text.
        Ok(input) if flags & 2 == 0 && !input.contains('\0') => text::parse(ty, input, &settings),
        _ => binary::decode(ty, bytes),
    };
    let Ok(value) = value else { return };
    text::format(&value, ty, &settings, &mut String::new());
    let mut sent = Vec::new();
    binary::encode(&value, ty, &mut sent);
    binary::decode(ty, &sent).unwrap_or_else(|error| panic!("{ty:?} {value:?}: {error}"));
    let mut key = Vec::new();
    encode_datum(&mut key, &value, ty, KeyOrder::default());
    let decoded = decode_datum(&key, ty, KeyOrder::default());
    let (_, length) = decoded.unwrap_or_else(|error| panic!("{ty:?} {value:?}: {error}"));
    assert_eq!(length, key.len(), "{ty:?} {value:?}");
});
