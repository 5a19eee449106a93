//! `cargo xtask bench text`: GIN and BM25 indexes over generated documents.

use std::{
    fmt::Write,
    hash::{BuildHasher, BuildHasherDefault, DefaultHasher},
    path::Path,
    time::Duration,
};

use anyhow::{Result, ensure};
use clap::{Args, value_parser};

use super::servers::{Placement, Servers};
use crate::{
    bench::{POSTGRES_AND_US, compare_cpu},
    peer::Peer,
};

/// The words have the frequencies of Zipf's law, without the ranks that stop words would have.
const RANKS: std::ops::Range<f64> = 10.0..100_000.0;

/// CortexDB deletes a dropped index after 10 seconds. That work must not count for the next build.
const DELETION_WAIT: Duration = Duration::from_secs(11);

const MATCHES: &str = "FROM documents WHERE words @@ plainto_tsquery('english', $1)";
/// CortexDB's index contains the primary key, so only the second value needs the rows.
const SUMMED: [(&str, &str); 2] = [("keys", "id"), ("rows", "octet_length(body)")];
const BY_RANK: &str = "
    SELECT id FROM documents WHERE words @@ to_tsquery('english', replace($1, ' ', '|'))
    ORDER BY ts_rank(words, to_tsquery('english', replace($1, ' ', '|'))) DESC LIMIT 10";
const BY_BM25: &str = "SELECT id FROM documents ORDER BY body <@> $1 LIMIT 10";

#[derive(Args)]
pub struct Plan {
    #[arg(long, default_value_t = 1_000_000, value_parser = value_parser!(u64).range(1..))]
    documents: u64,
    /// Placement of CortexDB's table
    #[arg(long, default_value = "home")]
    placement: Placement,
    /// Alternating runs of each side
    #[arg(long, default_value_t = 3, value_parser = value_parser!(u32).range(1..))]
    runs: u32,
}

pub fn run(bin: &Path, binary: &Path, plan: &Plan) -> Result<()> {
    // A generic plan would parse the query again for each row.
    let servers = Servers::start(
        bin,
        binary,
        4,
        &["work_mem=64MB", "jit=off", "plan_cache_mode=force_custom_plan"],
    )?;
    let (input, [postgres, cortex]) = (documents(plan.documents)?, &servers.sides);
    load(&servers, plan, &input)?;
    for (what, ranks) in [
        ("a rare word", &[20_000][..]),
        ("two common words", &[100, 300]),
        ("a frequent word", &[30]),
    ] {
        let values = queries(ranks);
        for (read, summed) in SUMMED {
            let sql = format!("SELECT count(*), sum({summed}) {MATCHES}");
            let [theirs, ours] = [postgres, cortex].map(|side| {
                anyhow::Ok(
                    side.connect()?.extended(&sql, &[Some(values[0].clone())], false)?.text(),
                )
            });
            ensure!(theirs? == ours?, "the servers find different rows for {what}");
            compare_cpu(
                &format!("GIN search for {what}, reading {read}"),
                POSTGRES_AND_US,
                plan.runs,
                |side| servers.sides[side].repeat(&sql, &values),
            )?;
        }
    }
    let mut tantivy = Peer::start("tantivy", "tantivy~=0.25", input.as_bytes())?;
    for (what, ranks) in [("1 word", &[10][..]), ("3 words", &[10, 30, 100])] {
        let values = queries(ranks);
        compare_cpu(
            &format!("BM25 top 10 of {what}, against ts_rank"),
            POSTGRES_AND_US,
            plan.runs,
            |side| servers.sides[side].repeat([BY_RANK, BY_BM25][side], &values),
        )?;
        compare_cpu(
            &format!("BM25 top 10 of {what}, against tantivy"),
            ["tantivy", "CortexDB"],
            plan.runs,
            |side| match side {
                0 => tantivy.measure(&values.join(",")),
                _ => cortex.repeat(BY_BM25, &values),
            },
        )?;
    }
    Ok(())
}

/// Fills the tables, and measures the index builds.
fn load(servers: &Servers, plan: &Plan, input: &str) -> Result<()> {
    for side in &servers.sides {
        side.execute(&[format!(
            "CREATE TABLE documents (id int PRIMARY KEY, body text,
                 words tsvector GENERATED ALWAYS AS (to_tsvector('english', body)) STORED) {}",
            side.with_clause(plan.placement, "shard_by = 'hash(id)'")
        )])?;
        side.connect()?.copy_in("COPY documents (id, body) FROM STDIN", input.as_bytes())?;
        side.execute(&["VACUUM ANALYZE documents", "CHECKPOINT"])?;
    }
    let build = |side: usize, sql: &str| {
        let side = &servers.sides[side];
        servers.wait_until_idle()?;
        Ok(side
            .measure(&["CHECKPOINT"], || side.execute(&[sql]).map(|()| plan.documents))?
            .cpu_us())
    };
    compare_cpu("GIN build, per document", POSTGRES_AND_US, plan.runs, |side| {
        servers.sides[side].execute(&["DROP INDEX IF EXISTS by_words"])?;
        if side == 1 {
            std::thread::sleep(DELETION_WAIT);
        }
        build(side, "CREATE INDEX by_words ON documents USING gin (words)")
    })?;
    let micros =
        build(1, "CREATE INDEX ON documents USING bm25 (body) WITH (text_config = 'english')")?;
    println!("BM25 build: {micros:.1} us of CPU per document");
    Ok(())
}

/// Returns the input of COPY: documents of 8 to 32 words.
fn documents(n: u64) -> Result<String> {
    let random = |seed: (u64, u64)| BuildHasherDefault::<DefaultHasher>::new().hash_one(seed);
    let (words, mut input) = (Vec::from_iter((0..=RANKS.end as usize).map(word)), String::new());
    for id in 1..=n {
        write!(input, "{id}\t")?;
        for place in 1..=8 + random((id, 0)) % 25 {
            let uniform = random((id, place)) as f64 / u64::MAX as f64;
            input += &words[(RANKS.start * (RANKS.end / RANKS.start).powf(uniform)) as usize];
            input.push(' ');
        }
        input.push('\n');
    }
    Ok(input)
}

/// Spells a rank in syllables that no stemmer changes.
fn word(rank: usize) -> String {
    let digits = std::iter::successors(Some(rank), |it| Some(it / 30).filter(|it| *it > 0));
    let letters = digits.flat_map(|it| [b"bdfgklmnpr"[it % 10], b"aou"[it / 10 % 3]]);
    letters.chain(*b"k").map(char::from).collect()
}

/// Returns three queries, each with one word near each of the ranks.
fn queries(ranks: &[usize]) -> Vec<String> {
    (0..3).map(|step| Vec::from_iter(ranks.iter().map(|it| word(it + step))).join(" ")).collect()
}
