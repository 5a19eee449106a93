//! The Debian package table, which gives tests and benchmarks realistic data.
//!
//! Finds and parses the real file. If the file is missing, generates a table of the same shape, so
//! that callers always get data.

use std::{fs::File, io::Read, path::PathBuf};

use anyhow::{Context, Result};
use flate2::read::GzDecoder;
use rand::{RngExt, SeedableRng, rngs::StdRng};

/// The columns, as `CREATE TABLE` takes them.
pub const COLUMNS: &str = "id int PRIMARY KEY, name text, section text, priority text, arch text, \
    version text, source text, installed_size int, size bigint, description text";
/// Rows of the generated table; the real one has 63,666.
const GENERATED_ROWS: i32 = 20_000;

/// Returns the table as CSV with a header line.
pub fn csv() -> Result<String> {
    let Some(path) = file() else {
        println!("CORTEX_TEST_DATA is not set; using a generated package table");
        return Ok(generated());
    };
    let mut text = String::new();
    let file = File::open(&path).with_context(|| path.display().to_string())?;
    GzDecoder::new(file).read_to_string(&mut text)?;
    Ok(text)
}

/// Returns the path of `packages.csv.gz` in the directory `CORTEX_TEST_DATA`, if that is set.
fn file() -> Option<PathBuf> {
    Some(PathBuf::from(std::env::var_os("CORTEX_TEST_DATA")?).join("packages.csv.gz"))
}

fn generated() -> String {
    let mut random = StdRng::seed_from_u64(1);
    let mut text =
        "id,name,section,priority,arch,version,source,installed_size,size,description\n".to_owned();
    let sections =
        ["libs", "devel", "python", "admin", "doc", "games", "net", "perl", "utils", "x11"];
    // Names are all over the alphabet, and some prefixes are common.
    let stems = ["apt-", "base-", "game-", "lib", "libreoffice-", "mail-", "python3-", "xorg-"];
    let mut before = (0, 0);
    for id in 1..=GENERATED_ROWS {
        let mut pick = |n: usize| random.random_range(0..n);
        let section = sections[pick(10) * pick(10) / 10];
        let stem = stems[pick(stems.len())];
        let kib = pick(90_000);
        let mut built = (pick(6_000) * pick(100) / 100, kib * 300 + pick(300));
        // Occasionally, all packages of one source have the same size.
        if id % 50 == 0 {
            built = before;
        }
        before = built;
        let (source, size) = built;
        let arch = if pick(3) == 0 { "all" } else { "amd64" };
        text += &format!(
            "{id},{stem}{id},{section},optional,{arch},{}.{}-1,source-{source},{kib},{size},\"A \"\"{section}\"\" package, number {id}\"\n",
            pick(9),
            pick(20),
        );
    }
    text
}
