//! Multibyte encodings, implemented with `encoding_rs`.
//!
//! That crate implements the web's encodings, which extend PostgreSQL's. This module rejects the
//! characters that PostgreSQL's variant lacks, and adds a few that only PostgreSQL has.

use std::{collections::HashMap, sync::LazyLock};

use crate::ValueError;
use encoding_rs::{BIG5, EUC_JP, EUC_KR, EncoderResult, GB18030, GBK, SHIFT_JIS};

use super::{Encoding, untranslatable};

pub(super) fn codec(encoding: Encoding) -> Option<&'static encoding_rs::Encoding> {
    Some(match encoding.name() {
        "EUC_JP" => EUC_JP,
        "EUC_KR" | "UHC" => EUC_KR,
        "EUC_CN" | "GBK" => GBK,
        "GB18030" => GB18030,
        "SJIS" => SHIFT_JIS,
        "BIG5" => BIG5,
        _ => return None,
    })
}

/// Characters that PostgreSQL encodes in Shift-JIS but `encoding_rs` does not, because older
/// systems mapped them to other code points.
const SJIS_ALSO: &[(char, [u8; 2])] = &[
    ('\u{a2}', [0x81, 0x91]),
    ('\u{a3}', [0x81, 0x92]),
    ('\u{ac}', [0x81, 0xca]),
    ('\u{2016}', [0x81, 0x61]),
    ('\u{301c}', [0x81, 0x60]),
];

/// The supplementary kanji of EUC_JP (JIS X 0212), which `encoding_rs` reads and does not write.
static EUC_JP_ALSO: LazyLock<HashMap<char, [u8; 3]>> = LazyLock::new(|| {
    let mut also = HashMap::new();
    for (high, low) in (0xa1..=0xfe).flat_map(|high| (0xa1..=0xfe).map(move |low| (high, low))) {
        let bytes = [0x8f, high, low];
        let text = EUC_JP.decode_without_bom_handling_and_without_replacement(&bytes);
        if let Some(character) = text.and_then(|text| text.chars().next()) {
            also.insert(character, bytes);
        }
    }
    also
});

/// Returns the length of the first character from its leading bytes. If they are insufficient, the
/// result exceeds the input length.
fn length(encoding: Encoding, bytes: &[u8]) -> usize {
    match (encoding.name(), bytes) {
        (_, [0..0x80, ..]) => 1,
        ("SJIS", [0xa1..=0xdf, ..]) => 1,
        ("EUC_JP", [0x8f, ..]) => 3,
        ("GB18030", [_, 0x30..=0x39, ..]) => 4,
        _ => 2,
    }
}

/// Whether these bytes have the form of one character.
fn is_valid(encoding: Encoding, bytes: &[u8]) -> bool {
    let [lead, rest @ ..] = bytes else { return false };
    let lead = *lead;
    let all_high = || bytes.iter().all(|byte| (0xa1..=0xfe).contains(byte));
    match encoding.name() {
        _ if bytes.len() == 1 => lead < 0x80 || encoding.name() == "SJIS",
        "SJIS" => {
            matches!(lead, 0x81..=0x9f | 0xe0..=0xfc) && matches!(rest, [0x40..=0x7e | 0x80..=0xfc])
        }
        "EUC_JP" if lead == 0x8e => matches!(rest, [0xa1..=0xdf]),
        "EUC_JP" if lead == 0x8f => rest.iter().all(|byte| (0xa1..=0xfe).contains(byte)),
        "EUC_JP" | "EUC_KR" | "EUC_CN" => all_high(),
        "GB18030" if bytes.len() == 4 => {
            matches!(lead, 0x81..=0xfe) && matches!(rest, [_, 0x81..=0xfe, 0x30..=0x39])
        }
        _ => matches!(lead, 0x81..=0xfe) && matches!(rest, [0x40..=0x7e | 0x80..=0xfe]),
    }
}

pub(super) fn whole_characters(encoding: Encoding, bytes: &[u8]) -> usize {
    let mut at = 0;
    while at < bytes.len() {
        let rest = &bytes[at..];
        let length = length(encoding, rest);
        // The second byte of a GB18030 character determines its length.
        if length > rest.len() {
            return at;
        }
        at += length;
    }
    at
}

pub(super) fn decode(encoding: Encoding, bytes: &[u8]) -> Result<String, ValueError> {
    let Some(codec) = codec(encoding) else {
        return Err(encoding.invalid(&bytes[..bytes.len().min(1)]));
    };
    let characters = || {
        let mut rest = bytes;
        std::iter::from_fn(move || {
            let (character, after) = rest.split_at(length(encoding, rest).min(rest.len()));
            rest = after;
            (!character.is_empty()).then_some(character)
        })
    };
    if let Some(wrong) = characters().find(|character| !is_valid(encoding, character)) {
        return Err(encoding.invalid(wrong));
    }
    if let Some(text) = codec.decode_without_bom_handling_and_without_replacement(bytes) {
        return Ok(text.into_owned());
    }
    let unknown = characters()
        .find(|bytes| codec.decode_without_bom_handling_and_without_replacement(bytes).is_none());
    Err(untranslatable(unknown.unwrap_or_default(), encoding, Encoding::UTF8))
}

/// Appends a character beyond ASCII; false if the encoding does not have it.
pub(super) fn encode(encoding: Encoding, character: char, out: &mut Vec<u8>) -> bool {
    let Some(codec) = codec(encoding) else { return false };
    let (mut text, mut bytes) = ([0; 4], [0; 8]);
    let text = character.encode_utf8(&mut text);
    let (result, _, written) =
        codec.new_encoder().encode_from_utf8_without_replacement(text, &mut bytes, true);
    let made = &bytes[..written];
    let fits = result == EncoderResult::InputEmpty
        && (is_valid(encoding, made) || (encoding.name() == "GBK" && made == [0x80]));
    if fits {
        out.extend_from_slice(made);
        return true;
    }
    let also: Option<&[u8]> = match encoding.name() {
        "SJIS" => {
            SJIS_ALSO.iter().find(|(also, _)| *also == character).map(|(_, bytes)| &bytes[..])
        }
        "EUC_JP" => EUC_JP_ALSO.get(&character).map(|bytes| &bytes[..]),
        _ => None,
    };
    out.extend_from_slice(also.unwrap_or_default());
    also.is_some()
}
