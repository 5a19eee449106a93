//! Reads and writes the backup file of one shard: its log position, then the pages of its state.
//!
//! ```text
//!   CXBKUP01 │ length u32 │ Start, CBOR │ part u8, length u32, entries │ ... │ 0
//!                                          └ key length u32, value length u32, key, value
//! ```
//!
//! Integers are big-endian. The manifest holds a checksum of each whole file.

use std::{
    io::{self, BufReader, Read},
    path::Path,
};

use anyhow::{Context, Result, anyhow, bail};
use bytes::{Buf, BufMut, Bytes};
use cortex_shard_api::{
    LogIndex, StorageId,
    client::{SequenceSpec, SequenceState, StorageStats},
    ids::{Lsn, Term},
    replica::{CopyStart, Place},
};
use serde::{Deserialize, Serialize};

/// The format of the pages, as numbered in `docs/format/versions.md`.
const FORMAT_VERSION: u32 = 3;

pub const MAGIC: &[u8; 8] = b"CXBKUP01";

/// End marker, written in place of a page's part number.
pub const END: u8 = 0;

/// Maximum size of a valid header. Each storage takes about 30 bytes.
const START_BYTES_MAX: u32 = 256 << 20;

/// File header: the position of a shard at the time of the copy.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Start {
    /// Format version of the shard's state. A later release may store data that this one cannot
    /// read.
    pub format: u32,
    pub index: LogIndex,
    pub lsn: Lsn,
    pub term: Term,
    pub linked: LogIndex,
    /// Storages with their rows and bytes.
    pub counts: Vec<(StorageId, u64, u64)>,
    /// The shard's sequences after the states of all shards were taken. A restore sets them.
    #[serde(default)]
    pub sequences: Vec<(SequenceSpec, SequenceState)>,
}

impl Start {
    pub fn of(copy: &CopyStart) -> Start {
        let counts = copy.counts.iter().map(|(storage, it)| (*storage, it.rows, it.bytes));
        Start {
            format: FORMAT_VERSION,
            index: copy.place.index,
            lsn: copy.place.lsn,
            term: copy.term,
            linked: copy.linked,
            counts: counts.collect(),
            sequences: Vec::new(),
        }
    }

    pub fn encode(&self) -> Result<Vec<u8>, String> {
        let mut bytes = Vec::new();
        ciborium::into_writer(self, &mut bytes).map_err(|error| error.to_string())?;
        Ok(bytes)
    }

    pub fn decode(bytes: &[u8]) -> Result<Start> {
        let start: Start = ciborium::from_reader(bytes).map_err(|error| anyhow!("{error}"))?;
        if start.format > FORMAT_VERSION {
            bail!(
                "the backup has shard format {}, but this release reads formats up to \
                 {FORMAT_VERSION}: use the release that created the backup, or a later one",
                start.format
            );
        }
        Ok(start)
    }

    /// Converts the header to the form needed to create a shard from the pages.
    pub fn copy(&self) -> CopyStart {
        let stats = |(storage, rows, bytes): &(StorageId, u64, u64)| {
            (*storage, StorageStats { rows: *rows, bytes: *bytes })
        };
        CopyStart {
            copy: 0,
            place: Place { index: self.index, lsn: self.lsn },
            term: self.term,
            linked: self.linked,
            counts: self.counts.iter().map(stats).collect(),
        }
    }
}

/// Encodes a page for the file. A page without entries produces no bytes.
pub fn encode(part: u8, entries: &[(Bytes, Bytes)]) -> Vec<u8> {
    if entries.is_empty() {
        return Vec::new();
    }
    let n_bytes: usize = entries.iter().map(|(key, value)| 8 + key.len() + value.len()).sum();
    let mut page = Vec::with_capacity(5 + n_bytes);
    page.put_u8(part);
    page.put_u32(n_bytes as u32);
    for (key, value) in entries {
        page.put_u32(key.len() as u32);
        page.put_u32(value.len() as u32);
        page.put_slice(key);
        page.put_slice(value);
    }
    page
}

/// Reads a shard's file from its beginning to its end.
pub struct Reader<R = BufReader<std::fs::File>> {
    file: R,
    pub start: Start,
    /// Part number of the next page.
    part: u8,
}

impl Reader {
    pub fn open(path: &Path) -> Result<Reader> {
        let open = || Reader::new(BufReader::new(std::fs::File::open(path)?));
        open().with_context(|| format!("could not read {}", path.display()))
    }
}

impl<R: Read> Reader<R> {
    pub fn new(mut file: R) -> Result<Reader<R>> {
        let mut head = [0; 12];
        file.read_exact(&mut head)?;
        let (magic, length) = head.split_at(MAGIC.len());
        let length = length.first_chunk().map_or(0, |it| u32::from_be_bytes(*it));
        if magic != MAGIC || length > START_BYTES_MAX {
            bail!("the file is not a shard backup file");
        }
        let mut start = vec![0; length as usize];
        file.read_exact(&mut start)?;
        let mut reader = Reader { start: Start::decode(&start)?, file, part: END };
        reader.part = reader.byte()?;
        Ok(reader)
    }

    fn byte(&mut self) -> io::Result<u8> {
        let mut byte = [0];
        self.file.read_exact(&mut byte)?;
        Ok(byte[0])
    }

    /// Returns the next page of a part, or `None` after its last page.
    pub fn next_page(&mut self, part: u8) -> io::Result<Option<Vec<(Bytes, Bytes)>>> {
        if self.part != part || part == END {
            return Ok(None);
        }
        let mut length = [0; 4];
        self.file.read_exact(&mut length)?;
        let mut bytes = vec![0; u32::from_be_bytes(length) as usize];
        self.file.read_exact(&mut bytes)?;
        self.part = self.byte()?;
        entries(Bytes::from(bytes)).map(Some)
    }

    /// Returns true if all pages have been read.
    pub fn is_at_end(&self) -> bool {
        self.part == END
    }
}

fn entries(mut page: Bytes) -> io::Result<Vec<(Bytes, Bytes)>> {
    let cut = || io::Error::new(io::ErrorKind::InvalidData, "a page entry is truncated");
    let mut entries = Vec::new();
    while page.has_remaining() {
        let key = page.try_get_u32().map_err(|_| cut())? as usize;
        let value = page.try_get_u32().map_err(|_| cut())? as usize;
        if key.saturating_add(value) > page.len() {
            return Err(cut());
        }
        entries.push((page.split_to(key), page.split_to(value)));
    }
    Ok(entries)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn start() -> Start {
        let (index, lsn, term, linked) = (LogIndex(7), Lsn(900), Term(2), LogIndex(3));
        let counts = vec![(StorageId(16384), 2, 50)];
        Start { format: FORMAT_VERSION, index, lsn, term, linked, counts, sequences: Vec::new() }
    }

    #[test]
    fn pages_are_read_as_they_were_written() {
        let entry = |key: &'static str, value: &'static str| {
            (Bytes::from_static(key.as_bytes()), Bytes::from_static(value.as_bytes()))
        };
        let (rows, more, own) =
            ([entry("a", "1"), entry("b", "")], [entry("c", "3")], [entry("d", "4")]);
        let head = start().encode().expect("encodes");
        let mut file = MAGIC.to_vec();
        file.put_u32(head.len() as u32);
        file.extend(head);
        for (part, entries) in [(1, &rows[..]), (1, &more), (2, &[]), (4, &own)] {
            file.extend(encode(part, entries));
        }
        file.push(END);
        let path = std::env::temp_dir().join(format!("cortex-pages-{}", std::process::id()));
        std::fs::write(&path, &file).expect("writes");
        let mut reader = Reader::open(&path).expect("opens");
        assert_eq!(reader.start.copy().place, Place { index: LogIndex(7), lsn: Lsn(900) });
        let mut read = Vec::new();
        for part in 1..=4 {
            while let Some(page) = reader.next_page(part).expect("reads") {
                read.push((part, page));
            }
        }
        assert!(reader.is_at_end());
        assert_eq!(read, [(1, rows.to_vec()), (1, more.to_vec()), (4, own.to_vec())]);
        for cut in [3, 20, file.len() - 9, file.len() - 1] {
            std::fs::write(&path, &file[..cut]).expect("writes");
            let read = Reader::open(&path).and_then(|mut reader| {
                for part in 1..=4 {
                    while reader.next_page(part)?.is_some() {}
                }
                Ok(())
            });
            assert!(read.is_err(), "cut at {cut}");
        }
        std::fs::remove_file(&path).expect("clean up");
    }

    #[test]
    fn pages_of_a_later_release_are_rejected() {
        let later = Start { format: FORMAT_VERSION + 1, ..start() };
        let error = Start::decode(&later.encode().expect("encodes")).expect_err("refused");
        assert!(error.to_string().contains("a later one"), "{error}");
    }
}
