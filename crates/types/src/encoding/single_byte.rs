//! Single-byte encodings: ASCII below 0x80, and a lookup table above.

use std::{collections::HashMap, sync::LazyLock};

use crate::ValueError;

use super::{Encoding, untranslatable};

const TABLES_TEXT: &str = include_str!("single_byte.txt");

/// Bytes above ASCII.
const HIGH: usize = 128;

struct Table {
    characters: [Option<char>; HIGH],
    bytes: HashMap<char, u8>,
}

static TABLES: LazyLock<HashMap<&str, Table>> = LazyLock::new(|| {
    let table = |line: &'static str| {
        let (name, points) = line.split_once(' ')?;
        let mut table = Table { characters: [None; HIGH], bytes: HashMap::new() };
        for (byte, point) in (0x80..=0xff).zip(points.split(' ')) {
            let character = u32::from_str_radix(point, 16).ok().and_then(char::from_u32);
            if let Some(character) = character {
                table.characters[usize::from(byte) - HIGH] = Some(character);
                table.bytes.insert(character, byte);
            }
        }
        Some((name, table))
    };
    TABLES_TEXT.lines().filter_map(table).collect()
});

pub(super) fn decode(encoding: Encoding, bytes: &[u8]) -> Result<String, ValueError> {
    let table = TABLES.get(encoding.name());
    let mut out = String::with_capacity(bytes.len() + bytes.len() / 4);
    for byte in bytes {
        let high = usize::from(*byte).checked_sub(HIGH);
        let character = match high {
            None => Some(char::from(*byte)),
            Some(at) => table.and_then(|table| table.characters[at]),
        };
        out.push(character.ok_or_else(|| untranslatable(&[*byte], encoding, Encoding::UTF8))?);
    }
    Ok(out)
}

/// The byte of a character beyond ASCII.
pub(super) fn encode(encoding: Encoding, character: char) -> Option<u8> {
    TABLES.get(encoding.name())?.bytes.get(&character).copied()
}
