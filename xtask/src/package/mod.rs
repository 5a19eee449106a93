//! `cargo xtask package`: builds the binary packages, a server archive and a Python wheel.
//!
//! This file builds the binary and chooses the contents of each package. `elf` reads what the
//! binary requires. The other packaged files are in `xtask/packaging/`.

mod elf;

mod wheel;

use std::{
    fs::{self, File},
    path::{Path, PathBuf},
};

use anyhow::{Context, Result, ensure};
use cortex_sql_tests::server;
use flate2::{Compression, write::GzEncoder};

const VERSION: &str = env!("CARGO_PKG_VERSION");

/// 1980-01-01, as in the wheel.
const MADE_AT: u64 = 315_532_800;

const SERVICE: &str = include_str!("../../packaging/cortexdb.service");
const NODE_SERVICE: &str = include_str!("../../packaging/cortexdb-node.service");

#[derive(clap::Args)]
pub struct Options {
    /// Build profile; `dev` is for tests and is not compressed
    #[arg(long, default_value = "release")]
    profile: String,
    /// Output directory
    #[arg(long, default_value = "target/packages", value_name = "DIR")]
    out: PathBuf,
    /// Sysroot of an older system, whose glibc then suffices [default: requires this system's]
    #[arg(long, value_name = "DIR")]
    sysroot: Option<PathBuf>,
}

/// The built binary.
struct Program {
    bytes: Vec<u8>,
    needs: elf::Needs,
    compression: Compression,
}

pub fn make(options: &Options) -> Result<()> {
    let path = build(&options.profile, options.sysroot.as_deref())?;
    let bytes = fs::read(&path).with_context(|| path.display().to_string())?;
    let needs = elf::needs(&bytes).with_context(|| path.display().to_string())?;
    let is_for_tests = options.profile == "dev";
    let compression = if is_for_tests { Compression::none() } else { Compression::default() };
    let program = Program { bytes, needs, compression };
    fs::create_dir_all(&options.out)?;
    let (major, minor) = program.needs.glibc;
    println!("needs glibc {major}.{minor} on {}", program.needs.machine);
    for package in [archive(&program, &options.out)?, wheel::make(&program, &options.out)?] {
        let bytes = fs::metadata(&package)?.len();
        println!("{} ({:.1} MB)", package.display(), bytes as f64 / 1e6);
    }
    Ok(())
}

/// Builds `cortexdb`. `cargo rustc` passes the arguments after `--` only to the binary, so no
/// library is recompiled.
fn build(profile: &str, sysroot: Option<&Path>) -> Result<PathBuf> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let mut command = server::cargo();
    command.args(["rustc", "--locked", "--package", "cortex-gateway", "--bin", "cortexdb"]);
    command.args(["--profile", profile, "--"]);
    if let Some(sysroot) = sysroot {
        command.args(link_with(sysroot)?);
    }
    ensure!(command.current_dir(&root).status()?.success(), "cortexdb could not be built");
    // The output is next to the directory of this command's executable.
    let own = std::env::current_exe()?;
    let target = own.ancestors().nth(2).context("this executable is not in a target directory")?;
    let folder = if profile == "dev" { "debug" } else { profile };
    Ok(target.join(folder).join("cortexdb"))
}

/// Links against a sysroot. A binary requires the newest symbol versions available at link time, so
/// older libraries lower the requirement. Compilation still uses this system's headers.
fn link_with(sysroot: &Path) -> Result<Vec<String>> {
    let sysroot = sysroot.canonicalize().with_context(|| sysroot.display().to_string())?;
    let root = sysroot.to_str().context("the sysroot's name is not UTF-8")?;
    let start = sysroot.join("usr/lib64/crt1.o");
    ensure!(start.exists(), "{} is missing: {root} is not a sysroot", start.display());
    let arguments = [
        format!("--sysroot={root}"),
        // Debian's compilers do not search these directories by default.
        format!("-B{root}/usr/lib64"),
        format!("-L{root}/usr/lib64"),
        format!("-L{root}/lib64"),
        // The local libgcc_s requires the local glibc; the target system has its own libgcc_s.
        "-Wl,--allow-shlib-undefined".to_owned(),
    ];
    Ok(arguments.map(|it| format!("-Clink-arg={it}")).to_vec())
}

/// `cortexdb-VERSION-MACHINE-linux.tar.gz`: the program, its units for systemd, the licence.
fn archive(program: &Program, out: &Path) -> Result<PathBuf> {
    let name = format!("cortexdb-{VERSION}-{}-linux", program.needs.machine);
    let path = out.join(format!("{name}.tar.gz"));
    let file = File::create(&path).with_context(|| path.display().to_string())?;
    let mut tar = tar::Builder::new(GzEncoder::new(file, program.compression));
    let mut add = |file: &str, mode: u32, bytes: &[u8]| {
        let mut header = tar::Header::new_gnu();
        header.set_size(bytes.len() as u64);
        header.set_mode(mode);
        // Keep the archive reproducible. tar warns about timestamps in 1970.
        header.set_mtime(MADE_AT);
        tar.append_data(&mut header, format!("{name}/{file}"), bytes)
    };
    add("cortexdb", 0o755, &program.bytes)?;
    add("cortexdb.service", 0o644, SERVICE.as_bytes())?;
    add("cortexdb-node.service", 0o644, NODE_SERVICE.as_bytes())?;
    if let Some(licence) = licence()? {
        add("LICENSE", 0o644, &licence)?;
    }
    tar.into_inner()?.finish()?.sync_all()?;
    Ok(path)
}

/// Returns the project's licence, if it has one.
fn licence() -> Result<Option<Vec<u8>>> {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../LICENSE");
    Ok(if path.exists() { Some(fs::read(path)?) } else { None })
}
