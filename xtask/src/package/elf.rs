//! Reads the architecture and the required glibc version of a binary from its symbol versions.

use anyhow::{Context, Result, bail};
use object::{Architecture, LittleEndian, Object, read::elf::ElfFile64};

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
    let elf = ElfFile64::<LittleEndian>::parse(file)
        .context("packaging requires a 64-bit Linux binary")?;
    let machine = match elf.architecture() {
        Architecture::X86_64 => "x86_64",
        Architecture::Aarch64 => "aarch64",
        other => bail!("unsupported ELF machine type {other:?}"),
    };
    let (mut glibc, sections) = (GLIBC_MIN, elf.elf_section_table());
    if let Some((mut libraries, link)) = sections.gnu_verneed(LittleEndian, file)? {
        let names = sections.strings(LittleEndian, file, link)?;
        while let Some((_, mut versions)) = libraries.next()? {
            while let Some(version) = versions.next()? {
                let name = std::str::from_utf8(version.name(LittleEndian, names)?)?;
                glibc = glibc.max(parse(name).unwrap_or_default());
            }
        }
    }
    Ok(Needs { machine, glibc })
}

/// Parses a version such as `GLIBC_2.34`. Returns `None` for other names and `GLIBC_PRIVATE`.
fn parse(version: &str) -> Option<(u32, u32)> {
    let mut numbers = version.strip_prefix("GLIBC_")?.split('.').map(str::parse);
    Some((numbers.next()?.ok()?, numbers.next()?.ok()?))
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
