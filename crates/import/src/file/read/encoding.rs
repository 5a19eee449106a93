//! Detects the character encoding of a file, and converts the file to UTF-8.

use std::io::{BufRead, BufReader, Read};

use anyhow::{Context, Result, ensure};
use chardetng::{EncodingDetector, Iso2022JpDetection, Utf8Detection};
use cortex_pg_client::Decoded;
use encoding_rs::{Encoding, UTF_8, UTF_16BE, UTF_16LE};

use super::input::{Bytes, Input};
use crate::{progress::Progress, sql::shown};

/// Detection stops after this many bytes of lines that are not ASCII.
const SAMPLE_BYTES: usize = 64 << 10;

const BUFFER_BYTES: usize = 64 << 10;

/// Returns the encoding of `input`, which begins with `start`.
pub fn choose(
    input: &Input,
    start: &[u8],
    label: Option<&str>,
    notes: &mut Vec<String>,
) -> Result<&'static Encoding> {
    let marked = Encoding::for_bom(start).map(|(encoding, _)| encoding);
    if let Some(label) = label {
        let named = Encoding::for_label_no_replacement(label.as_bytes()).with_context(|| {
            format!("unknown --encoding {}: use a name such as windows-1252", shown(label))
        })?;
        // The label "utf-16" names no byte order.
        return Ok(if named == UTF_16LE && marked == Some(UTF_16BE) { UTF_16BE } else { named });
    }
    if let Some(encoding) = marked.or_else(|| unmarked_utf16(start)) {
        return Ok(encoding);
    }
    guess(&sample(input.open(Progress::hidden())?)?, notes)
}

/// Returns the first lines that are not ASCII, wherever they are in the file.
fn sample(bytes: Bytes) -> Result<Vec<u8>> {
    let mut bytes = BufReader::with_capacity(BUFFER_BYTES, bytes);
    let (mut sample, mut line) = (Vec::new(), Vec::new());
    // A very long line is read in pieces.
    let piece = SAMPLE_BYTES as u64;
    while sample.len() < SAMPLE_BYTES && (&mut bytes).take(piece).read_until(b'\n', &mut line)? > 0
    {
        if !line.is_ascii() {
            sample.append(&mut line);
        }
        line.clear();
    }
    Ok(sample)
}

/// Recognizes UTF-16 by the zero bytes of its ASCII characters.
fn unmarked_utf16(start: &[u8]) -> Option<&'static Encoding> {
    let zeros = |from| start.iter().skip(from).step_by(2).filter(|it| **it == 0).count();
    let is_mostly = |zeros: usize, others: usize| zeros > start.len() / 8 && zeros > others * 4;
    let (even, odd) = (zeros(0), zeros(1));
    is_mostly(odd, even).then_some(UTF_16LE).or(is_mostly(even, odd).then_some(UTF_16BE))
}

fn guess(sample: &[u8], notes: &mut Vec<String>) -> Result<&'static Encoding> {
    let (mut n_valid, mut n_invalid) = (0, 0);
    for chunk in sample.utf8_chunks() {
        n_valid += chunk.valid().chars().filter(|it| !it.is_ascii()).count();
        n_invalid += usize::from(!chunk.invalid().is_empty());
    }
    // In a UTF-8 file with a few damaged rows, only those rows are rejected.
    if n_valid >= n_invalid {
        return Ok(UTF_8);
    }
    let mut detector = EncodingDetector::new(Iso2022JpDetection::Deny);
    // A full sample can end inside a character.
    detector.feed(sample, sample.len() < SAMPLE_BYTES);
    let encoding = detector.guess(None, Utf8Detection::Deny);
    let mut lines = sample.split(|it| matches!(it, b'\n' | b'\r'));
    let has_utf8_line = lines.any(|it| !it.is_ascii() && str::from_utf8(it).is_ok());
    ensure!(
        !(has_utf8_line && encoding.is_single_byte()),
        "the file mixes UTF-8 with another encoding: choose one with --encoding utf-8 or \
         --encoding {}",
        encoding.name()
    );
    let text = encoding.decode_without_bom_handling(sample).0;
    let mut words = text.split(|it: char| it.is_ascii() && !it.is_ascii_alphanumeric());
    notes.push(format!(
        "the file is read as {}, which gives {}; --encoding overrides this",
        encoding.name(),
        shown(words.find(|it| !it.is_ascii()).unwrap_or_default())
    ));
    Ok(encoding)
}

/// Converts to UTF-8.
pub fn decode(bytes: Bytes, encoding: &'static Encoding) -> Bytes {
    if encoding == UTF_8 {
        return bytes;
    }
    Box::new(Decoded::new(BufReader::with_capacity(BUFFER_BYTES, bytes), encoding))
}
