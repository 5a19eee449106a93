//! Guards the reader of the `sfa` archives in which lsm-tree stores files and manifests.

use std::io::{self, Read, Seek, SeekFrom};

use bytes::Buf;
use xxhash_rust::xxh3::xxh3_128;

/// Magic number, version and checksum type; then checksum, offset and length of the contents.
const TRAILER_BYTES: usize = 38;
const CHECKSUM_OFFSET: usize = 6;

/// An archive has fewer than ten sections.
const CONTENTS_BYTES_MAX: u64 = 64 << 10;

/// Verifies the table of contents. `sfa` allocates memory for the stored number of sections before
/// it compares the checksum, so one flipped bit would abort the process.
pub(super) fn verify_contents(archive: &mut (impl Read + Seek)) -> io::Result<()> {
    let damaged = || io::Error::new(io::ErrorKind::InvalidData, "the table of contents is damaged");
    let mut trailer = [0; TRAILER_BYTES];
    let end = archive.seek(SeekFrom::End(-(TRAILER_BYTES as i64))).map_err(|_| damaged())?;
    archive.read_exact(&mut trailer)?;
    let mut fields = &trailer[CHECKSUM_OFFSET..];
    let (checksum, start) = (fields.get_u128_le(), fields.get_u64_le());
    let length = end.checked_sub(start).filter(|it| *it <= CONTENTS_BYTES_MAX);
    let mut contents = vec![0; length.ok_or_else(damaged)? as usize];
    archive.seek(SeekFrom::Start(start))?;
    archive.read_exact(&mut contents)?;
    if xxh3_128(&contents) == checksum { Ok(()) } else { Err(damaged()) }
}
