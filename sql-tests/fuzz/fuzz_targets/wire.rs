//! Any body of a frontend message decodes or fails with an error, in every client encoding. A
//! decoder accepts no trailing byte.

#![no_main]

// The gateway's crate would add DataFusion to the instrumented build.
#[allow(dead_code, reason = "the gateway uses the rest")]
#[path = "../../../crates/session-api/src/message.rs"]
mod message;

use bytes::Bytes;
use cortex_shard_api::encoding::Encoding;
use message::{Bind, Execute, Parse, Target, Text};

/// Returns the strings of a message, or `None` if it is rejected.
fn decode(kind: u8, body: Bytes) -> Option<Vec<Text>> {
    match kind % 5 {
        0 => Parse::decode(body).ok().map(|it| vec![it.name, it.sql]),
        1 => Bind::decode(body).ok().map(|it| vec![it.portal, it.statement]),
        2 => Execute::decode(body).ok().map(|it| vec![it.portal]),
        3 => match Target::decode(body, "Describe").ok()? {
            Target::Statement(name) | Target::Portal(name) => Some(vec![name]),
        },
        _ => message::decode_text(body, "Query").ok().map(|it| vec![it]),
    }
}

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    let [kind, encoding, body @ ..] = input else { return };
    let Some(texts) = decode(*kind, Bytes::copy_from_slice(body)) else { return };
    assert!(decode(*kind, [body, &[0]].concat().into()).is_none(), "a trailing byte is accepted");
    let Some(encoding) = Encoding::by_number(i32::from(*encoding)) else { return };
    for text in texts {
        if let Ok(read) = text.read(encoding) {
            assert!(!read.contains('\0'), "{read:?}");
        }
    }
});
