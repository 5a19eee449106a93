//! Builds the Python wheel: the binary, the client, and modules that start servers and ingest
//! documents.

use std::{
    fmt::Write as _,
    fs::{self, File},
    io::Write as _,
    path::{Path, PathBuf},
};

use anyhow::{Context, Result};
use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use sha2::{Digest, Sha256};
use zip::{CompressionMethod, DateTime, ZipWriter, write::SimpleFileOptions};

use super::{Program, VERSION, licence};

/// The path in the wheel, the permissions and the contents of a file.
type Entry = (String, u32, Vec<u8>);

/// `cortexdb-VERSION-py3-none-manylinux_2_XX_MACHINE.whl`
pub fn make(program: &Program, out: &Path) -> Result<PathBuf> {
    let (major, minor) = program.needs.glibc;
    let tag = format!("py3-none-manylinux_{major}_{minor}_{}", program.needs.machine);
    let info = format!("cortexdb-{VERSION}.dist-info");
    let metadata = format!(
        "Metadata-Version: 2.1\nName: cortexdb\nVersion: {VERSION}\n\
         Summary: A database cluster that any Postgres client can use\n\
         License: Apache-2.0\nRequires-Python: >=3.8\n\
         Provides-Extra: client\nRequires-Dist: psycopg[binary]>=3.2; extra == 'client'\n\
         Provides-Extra: ingestion\nRequires-Dist: psycopg>=3.2; extra == 'ingestion'\n"
    );
    let wheel = format!(
        "Wheel-Version: 1.0\nGenerator: cargo-xtask ({VERSION})\nRoot-Is-Purelib: false\nTag: {tag}\n"
    );
    let sources = Path::new(env!("CARGO_MANIFEST_DIR")).join("packaging/python");
    let mut files = modules(&sources, "cortexdb")?;
    files.extend([
        ("cortexdb/py.typed".into(), 0o644, Vec::new()),
        ("cortexdb/bin/cortexdb".into(), 0o755, program.bytes.clone()),
        (format!("{info}/METADATA"), 0o644, metadata.into()),
        (format!("{info}/WHEEL"), 0o644, wheel.into()),
        (
            format!("{info}/entry_points.txt"),
            0o644,
            b"[console_scripts]\ncortexdb = cortexdb:main\n".into(),
        ),
    ]);
    if let Some(licence) = licence()? {
        files.push((format!("{info}/LICENSE"), 0o644, licence));
    }
    let mut record = String::new();
    for (name, _, bytes) in &files {
        let hash = URL_SAFE_NO_PAD.encode(Sha256::digest(bytes));
        writeln!(record, "{name},sha256={hash},{}", bytes.len())?;
    }
    // The RECORD file has no checksum of itself.
    writeln!(record, "{info}/RECORD,,")?;
    files.push((format!("{info}/RECORD"), 0o644, record.into()));

    let path = out.join(format!("cortexdb-{VERSION}-{tag}.whl"));
    let file = File::create(&path).with_context(|| path.display().to_string())?;
    let mut zip = ZipWriter::new(file);
    let options = match program.compression.level() {
        0 => SimpleFileOptions::default().compression_method(CompressionMethod::Stored),
        _ => SimpleFileOptions::default().compression_method(CompressionMethod::Deflated),
    };
    // A fixed time makes the archive reproducible.
    let options = options.last_modified_time(DateTime::default());
    for (name, mode, bytes) in &files {
        zip.start_file(name, options.unix_permissions(*mode))?;
        zip.write_all(bytes)?;
    }
    zip.finish()?.sync_all()?;
    Ok(path)
}

/// Returns the Python files of a package and its subpackages, sorted for a reproducible archive.
fn modules(directory: &Path, package: &str) -> Result<Vec<Entry>> {
    let mut files = Vec::new();
    for entry in fs::read_dir(directory).with_context(|| directory.display().to_string())? {
        let entry = entry?;
        let (path, name) = (entry.path(), format!("{package}/{}", entry.file_name().display()));
        if path.is_dir() {
            files.extend(modules(&path, &name)?);
        } else if path.extension().is_some_and(|it| it == "py") {
            files.push((name, 0o644, fs::read(&path)?));
        }
    }
    files.sort();
    Ok(files)
}
