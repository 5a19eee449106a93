//! The bytes of a file, decompressed if necessary, which can be read more than once.

use std::{
    fs::File,
    io::{self, Read, Seek},
    os::unix::fs::FileExt,
    path::Path,
};

use anyhow::{Context, Result, ensure};
use flate2::read::MultiGzDecoder;

use crate::progress::Progress;

/// Real tables compress by less than 100, and gzip cannot exceed about 1,000.
const EXPANSION_MAX: u64 = 500;

/// Any expansion is harmless up to this size.
const EXPANDED_BYTES_FREE: u64 = 256 << 20;

pub type Bytes = Box<dyn Read + Send>;

pub struct Input {
    /// Stays open, so that every pass reads the same file even if its path is replaced.
    file: File,
    pub size: u64,
    is_gzip: bool,
}

impl Input {
    pub fn new(path: &Path) -> Result<Input> {
        if path == Path::new("-") {
            return Input::spool(io::stdin().lock());
        }
        let file = File::open(path)?;
        let metadata = file.metadata()?;
        ensure!(!metadata.is_dir(), "the path is a directory: name one file");
        if metadata.is_file() { Input::of(file) } else { Input::spool(file) }
    }

    /// Copies a stream to a temporary file without a name.
    fn spool(mut stream: impl Read) -> Result<Input> {
        let context = "could not copy the input to a temporary file (TMPDIR)";
        let mut file = tempfile::tempfile().context(context)?;
        io::copy(&mut stream, &mut file).context(context)?;
        Input::of(file)
    }

    fn of(file: File) -> Result<Input> {
        let mut magic = [0; 2];
        let is_gzip = file.read_exact_at(&mut magic, 0).is_ok() && magic == [0x1f, 0x8b];
        Ok(Input { size: file.metadata()?.len(), file, is_gzip })
    }

    /// Returns an input that allows random access.
    pub fn uncompressed(self) -> Result<Input> {
        if self.is_gzip { Input::spool(self.open(Progress::hidden())?) } else { Ok(self) }
    }

    /// Returns the file at its start. All handles share one offset, so only the latest is usable.
    pub fn file(&self) -> Result<File> {
        let mut file = self.file.try_clone()?;
        file.rewind()?;
        Ok(file)
    }

    /// Opens the content. Bytes that were appended after `new` are not read.
    pub fn open(&self, progress: Progress) -> Result<Bytes> {
        let bytes = Counted { file: self.file()?.take(self.size), n_read: 0, progress };
        if !self.is_gzip {
            return Ok(Box::new(bytes));
        }
        Ok(Box::new(Gunzip { decoder: MultiGzDecoder::new(bytes), n_expanded: 0 }))
    }
}

struct Counted {
    file: io::Take<File>,
    n_read: u64,
    progress: Progress,
}

impl Read for Counted {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let n = self.file.read(buffer)?;
        self.n_read += n as u64;
        self.progress.advance(n as u64);
        Ok(n)
    }
}

struct Gunzip {
    decoder: MultiGzDecoder<Counted>,
    n_expanded: u64,
}

impl Read for Gunzip {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let damaged = |cause| io::Error::other(format!("the gzip data is damaged: {cause}"));
        let n = self.decoder.read(buffer).map_err(damaged)?;
        self.n_expanded += n as u64;
        let limit = self.decoder.get_ref().n_read * EXPANSION_MAX;
        if self.n_expanded > limit.max(EXPANDED_BYTES_FREE) {
            return Err(io::Error::other(format!(
                "the gzip data expands more than {EXPANSION_MAX} times: decompress it first"
            )));
        }
        Ok(n)
    }
}
