//! Reads the architecture and the required glibc version of a binary from its symbol versions.

use anyhow::{Context, Result, bail, ensure};

/// `SHT_GNU_verneed`: versions that are needed, for each library.
const VERSIONS_NEEDED: u32 = 0x6fff_fffe;

const SECTION_BYTES: usize = 64;

/// The glibc version that Rust's standard library requires, even if no symbol has that version.
const GLIBC_MIN: (u32, u32) = (2, 17);

#[derive(Debug, PartialEq, Eq)]
pub struct Needs {
    /// The architecture as wheels name it: `x86_64` or `aarch64`.
    pub machine: &'static str,
    pub glibc: (u32, u32),
}

/// Reads the requirements of a 64-bit little-endian ELF file.
pub fn needs(file: &[u8]) -> Result<Needs> {
    ensure!(file.starts_with(b"\x7fELF\x02\x01"), "packaging requires a 64-bit Linux binary");
    let machine = match u16_at(file, 18)? {
        62 => "x86_64",
        183 => "aarch64",
        other => bail!("unsupported ELF machine type {other}"),
    };
    let (sections, n_sections) = (u64_at(file, 40)?, u16_at(file, 60)?);
    let section = |n: usize| sections + n * SECTION_BYTES;
    let mut glibc = GLIBC_MIN;
    for at in (0..usize::from(n_sections)).map(section) {
        if u32_at(file, at + 4)? != VERSIONS_NEEDED {
            continue;
        }
        let names = u64_at(file, section(u32_at(file, at + 40)? as usize) + 24)?;
        let mut library = u64_at(file, at + 24)?;
        for _ in 0..u32_at(file, at + 44)? {
            let mut version = library + u32_at(file, library + 8)? as usize;
            for _ in 0..u16_at(file, library + 2)? {
                let name = text_at(file, names + u32_at(file, version + 8)? as usize)?;
                glibc = glibc.max(parse(name).unwrap_or_default());
                version += u32_at(file, version + 12)? as usize;
            }
            library += u32_at(file, library + 12)? as usize;
        }
    }
    Ok(Needs { machine, glibc })
}

/// Parses a version such as `GLIBC_2.34`. Returns `None` for other names and `GLIBC_PRIVATE`.
fn parse(version: &str) -> Option<(u32, u32)> {
    let mut numbers = version.strip_prefix("GLIBC_")?.split('.').map(str::parse);
    Some((numbers.next()?.ok()?, numbers.next()?.ok()?))
}

fn bytes_at<const N: usize>(file: &[u8], at: usize) -> Result<[u8; N]> {
    let bytes = file.get(at..).and_then(|behind| behind.first_chunk());
    bytes.copied().context("the file is truncated")
}

fn u16_at(file: &[u8], at: usize) -> Result<u16> {
    Ok(u16::from_le_bytes(bytes_at(file, at)?))
}

fn u32_at(file: &[u8], at: usize) -> Result<u32> {
    Ok(u32::from_le_bytes(bytes_at(file, at)?))
}

fn u64_at(file: &[u8], at: usize) -> Result<usize> {
    Ok(usize::try_from(u64::from_le_bytes(bytes_at(file, at)?))?)
}

fn text_at(file: &[u8], at: usize) -> Result<&str> {
    let text = file.get(at..).and_then(|behind| behind.split(|byte| *byte == 0).next());
    Ok(std::str::from_utf8(text.context("the file is truncated")?)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn this_program_needs_a_glibc() {
        let own = std::fs::read(std::env::current_exe().expect("a path")).expect("a file");
        let needs = needs(&own).expect("an ELF file");
        assert_eq!(needs.machine, std::env::consts::ARCH);
        assert!(needs.glibc >= GLIBC_MIN && needs.glibc < (3, 0), "{needs:?}");
    }

    #[test]
    fn versions_are_numbers() {
        assert_eq!(parse("GLIBC_2.3.4"), Some((2, 3)));
        assert_eq!((parse("GLIBC_PRIVATE"), parse("GCC_3.0")), (None, None));
    }
}
