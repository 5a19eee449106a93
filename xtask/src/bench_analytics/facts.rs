//! Measures scans, aggregations and a join on one large table: after a start, warm, and after
//! updates.

use std::{
    thread,
    time::{Duration, Instant},
};

use anyhow::Result;

use super::{
    Plan,
    figures::{Before, Figures},
    side::Side,
};

const QUERIES: [(&str, &str); 7] = [
    ("count", "SELECT count(*) FROM facts"),
    ("sum", "SELECT sum(amount) FROM facts"),
    ("filtered count", "SELECT count(*) FROM facts WHERE amount < 100"),
    ("1,000 groups", "SELECT category, count(*), sum(amount) FROM facts GROUP BY category"),
    (
        "100,000 groups",
        "SELECT id % 100000 AS part, count(*), sum(amount) FROM facts GROUP BY id % 100000",
    ),
    ("top 10", "SELECT id, amount FROM facts ORDER BY amount DESC LIMIT 10"),
    (
        "self-join by key",
        "SELECT count(*), sum(a.amount + b.amount) FROM facts a JOIN facts b ON a.id = b.id",
    ),
];

const CATEGORIES: u64 = 1_000;
/// One in this many rows is updated.
const UPDATED: u64 = 100;
/// Rows of one UPDATE.
const UPDATE_ROWS: usize = 1_000;
const PAUSE: Duration = Duration::from_secs(1);

pub fn run(sides: &mut [Side; 2], place: &str, plan: &Plan) -> Result<()> {
    for side in sides.iter() {
        load(side, plan.rows)?;
    }
    let update = |side: &mut Side| update(side, plan.rows);
    let update_and_pause = |side: &mut Side| update(side).map(|()| thread::sleep(PAUSE));
    // A server run without scans saves no column cache.
    let forget = |side: &mut Side| side.restart().and_then(|()| side.restart());
    let states: [(&str, Option<Before<'_>>); 5] = [
        ("first scan", Some(&forget)),
        ("after a start", Some(&Side::restart)),
        ("warm", None),
        ("just after updates of 1 %", Some(&update)),
        ("1 s after updates of 1 %", Some(&update_and_pause)),
    ];
    for (state, before) in states {
        let what = format!("scans on {place}, {state}");
        let mut figures = Figures::new(what, plan.runs);
        for (name, query) in QUERIES {
            figures.measure(sides, name, &query.into(), before);
        }
        figures.finish(sides);
    }
    Ok(())
}

fn load(side: &Side, n_rows: u64) -> Result<()> {
    let since = Instant::now();
    let mut client = side.connect()?;
    let placement = if side.is_cortex() { "WITH (shard_by = 'hash(id)')" } else { "" };
    client.simple(&format!(
        "CREATE TABLE facts (id int PRIMARY KEY, category int, amount double precision, note text) \
         {placement}"
    ))?;
    let n_copied = client.copy_lines("COPY facts FROM STDIN", (1..=n_rows).map(line))?;
    client.simple("VACUUM ANALYZE facts")?;
    println!("{}: {n_copied} rows loaded in {:.1} s", side.name, since.elapsed().as_secs_f64());
    Ok(())
}

fn line(id: u64) -> String {
    let number = scatter(id);
    let (category, millionths) = (number % CATEGORIES, (number >> 16) % 1_000_000_000);
    let (whole, rest) = (millionths / 1_000_000, millionths % 1_000_000);
    format!("{id}\t{category}\t{whole}.{rest:06}\tnote {number:016x}")
}

/// Updates the same scattered rows each time, so that the table's state does not depend on the
/// number of measurements.
fn update(side: &Side, n_rows: u64) -> Result<()> {
    let mut client = side.connect()?;
    let ids = (1..=n_rows).filter(|id| scatter(n_rows + id).is_multiple_of(UPDATED));
    let ids: Vec<String> = ids.map(|id| id.to_string()).collect();
    for ids in ids.chunks(UPDATE_ROWS) {
        let ids = ids.join(", ");
        client.simple(&format!("UPDATE facts SET amount = amount + 1 WHERE id IN ({ids})"))?;
    }
    Ok(())
}

/// Returns pseudorandom numbers, the same for both databases: SplitMix64 by Steele, Lea and Flood.
fn scatter(n: u64) -> u64 {
    let n = n.wrapping_mul(0x9e37_79b9_7f4a_7c15);
    let n = (n ^ (n >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let n = (n ^ (n >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    n ^ (n >> 31)
}
