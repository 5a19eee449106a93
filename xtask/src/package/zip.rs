//! Writes the subset of the zip format that wheels need: UTF-8 names and less than 4 GiB.

use std::io::{self, Seek, Write};

use flate2::{Compression, Crc, write::DeflateEncoder};

/// Version needed to extract: 2.0, which has DEFLATE.
const VERSION: u16 = 20;
/// Host system of the file modes: Unix.
const MADE_BY: u16 = 3 << 8 | VERSION;
/// Names are UTF-8.
const FLAGS: u16 = 1 << 11;
const DEFLATED: u16 = 8;
/// 1980-01-01, so that archives are reproducible.
const DATE: u16 = 1 << 5 | 1;

pub struct Zip<W: Write + Seek> {
    out: W,
    directory: Vec<u8>,
    n_files: u16,
    compression: Compression,
}

fn too_large<E>(_: E) -> io::Error {
    io::Error::new(io::ErrorKind::FileTooLarge, "an archive of 4 GiB or more")
}

impl<W: Write + Seek> Zip<W> {
    pub fn new(out: W, compression: Compression) -> Zip<W> {
        Zip { out, directory: Vec::new(), n_files: 0, compression }
    }

    /// Adds a file. `mode` holds its permissions, as for `chmod`.
    pub fn add(&mut self, name: &str, mode: u32, bytes: &[u8]) -> io::Result<()> {
        let offset = u32::try_from(self.out.stream_position()?).map_err(too_large)?;
        let mut crc = Crc::new();
        crc.update(bytes);
        let mut packed = DeflateEncoder::new(Vec::new(), self.compression);
        packed.write_all(bytes)?;
        let packed = packed.finish()?;
        // The local and the central header share these fields.
        let mut entry = Vec::new();
        for field in [VERSION, FLAGS, DEFLATED, 0, DATE] {
            entry.extend(field.to_le_bytes());
        }
        let (n_packed, n_bytes) = (u32::try_from(packed.len()), u32::try_from(bytes.len()));
        for field in [crc.sum(), n_packed.map_err(too_large)?, n_bytes.map_err(too_large)?] {
            entry.extend(field.to_le_bytes());
        }
        entry.extend(u16::try_from(name.len()).map_err(too_large)?.to_le_bytes());
        entry.extend([0; 2]);
        self.out.write_all(b"PK\x03\x04")?;
        self.out.write_all(&entry)?;
        self.out.write_all(name.as_bytes())?;
        self.out.write_all(&packed)?;

        self.directory.extend(b"PK\x01\x02");
        self.directory.extend(MADE_BY.to_le_bytes());
        self.directory.extend(entry);
        // No comment, disk 0, no internal attributes.
        self.directory.extend([0; 6]);
        // A regular file.
        self.directory.extend(((0o100_000 | mode) << 16).to_le_bytes());
        self.directory.extend(offset.to_le_bytes());
        self.directory.extend(name.as_bytes());
        self.n_files += 1;
        Ok(())
    }

    pub fn finish(mut self) -> io::Result<W> {
        let offset = u32::try_from(self.out.stream_position()?).map_err(too_large)?;
        self.out.write_all(&self.directory)?;
        let n_bytes = u32::try_from(self.directory.len()).map_err(too_large)?;
        self.out.write_all(b"PK\x05\x06\0\0\0\0")?;
        self.out.write_all(&self.n_files.to_le_bytes())?;
        self.out.write_all(&self.n_files.to_le_bytes())?;
        self.out.write_all(&n_bytes.to_le_bytes())?;
        self.out.write_all(&offset.to_le_bytes())?;
        self.out.write_all(&[0; 2])?;
        Ok(self.out)
    }
}
