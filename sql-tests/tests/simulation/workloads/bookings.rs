//! Sixteen clients book random intervals in a partitioned table, while slots move. No two bookings
//! of a room overlap, and the index finds each booking.

use anyhow::Result;
use async_trait::async_trait;
use cortex_shard_api::ShardId;

use super::{Workload, moves::Moves};
use crate::{
    client::{Client, integers},
    cluster::DATA_SHARDS,
    scenario,
    world::{history::violation, random},
};

const SCHEMA: [&str; 3] = [
    "CREATE TABLE bookings (room int, during int4range, \
     EXCLUDE USING gist (room WITH =, during WITH &&)) \
     PARTITION BY LIST (room) WITH (shard_by = 'hash(room)', colocate_with = 'items')",
    "CREATE TABLE suites PARTITION OF bookings FOR VALUES IN (0, 1)",
    "CREATE TABLE rooms PARTITION OF bookings DEFAULT",
];

/// `$r` and `$s` are rooms, `$a` and `$b` are intervals.
const TRANSACTIONS: &[&[&str]] = &[
    &["INSERT INTO bookings VALUES ($r, $a)"],
    &["INSERT INTO bookings VALUES ($r, $a), ($s, $b) ON CONFLICT DO NOTHING"],
    &["INSERT INTO bookings VALUES ($r, $a)", "INSERT INTO bookings VALUES ($s, $b)"],
    &["UPDATE bookings SET during = $b WHERE room = $r AND during && $a"],
    &["UPDATE bookings SET room = $s WHERE room = $r AND during && $a"],
    &["DELETE FROM bookings WHERE ctid IN (SELECT ctid FROM bookings WHERE during && $a LIMIT 1)"],
    &[
        "DELETE FROM bookings WHERE room = $r AND during && $a",
        "INSERT INTO bookings VALUES ($r, $a)",
    ],
];

const N_ROOMS: u64 = 4;
const N_HOURS: u64 = 300;

struct Bookings;

pub async fn run() -> Result<()> {
    let mut client = Client::of_any_gateway("setup");
    client.run("CREATE EXTENSION btree_gist").await?;
    for sql in SCHEMA {
        client.run(sql).await?;
    }
    let workloads: Vec<Box<dyn Workload>> = vec![Box::new(Bookings), Box::<Moves>::default()];
    scenario::run_workloads(workloads, async |_| Ok(())).await
}

fn interval() -> String {
    let start = random::within(0..N_HOURS);
    format!("int4range({start}, {})", start + random::within(1..20))
}

/// Reads the bookings of a room in one snapshot, reports an overlap, and returns their starts.
async fn read_room(client: &mut Client, room: u64) -> Result<Vec<i64>> {
    let sql = format!(
        "SELECT lower(during), upper(during) FROM bookings WHERE room = {room} ORDER BY 1, 2"
    );
    let rows = client.run(sql).await?;
    let (starts, ends) = (integers(&rows, 0), integers(&rows, 1));
    if starts.iter().skip(1).zip(&ends).any(|(start, end)| start < end) {
        violation(format_args!("bookings: room {room} has an overlap: {starts:?} to {ends:?}"));
    }
    Ok(starts)
}

#[async_trait(?Send)]
impl Workload for Bookings {
    fn name(&self) -> &'static str {
        "bookings"
    }

    fn critical_shards(&self) -> &'static [ShardId] {
        &DATA_SHARDS
    }

    fn n_clients(&self) -> usize {
        16
    }

    async fn step(&self, client: &mut Client) -> Result<()> {
        let [room, other] = [(); 2].map(|()| random::within(0..N_ROOMS));
        let values = [
            ("$r", room.to_string()),
            ("$s", other.to_string()),
            ("$a", interval()),
            ("$b", interval()),
        ];
        let filled =
            |sql: &str| values.iter().fold(sql.to_owned(), |sql, it| sql.replace(it.0, &it.1));
        let statements = random::pick(TRANSACTIONS);
        let (begin, commit): (&[&str], &[&str]) =
            if statements.len() == 1 { (&[], &[]) } else { (&["BEGIN"], &["COMMIT"]) };
        for sql in begin.iter().chain(statements).chain(commit) {
            if let Err(failure) = client.run(filled(sql)).await {
                if statements.len() > 1 {
                    client.disconnect();
                }
                return Err(failure.into());
            }
        }
        read_room(client, room).await.map(drop)
    }

    async fn check(&self, client: &mut Client) -> Result<()> {
        let mut n_bookings = 0;
        for room in 0..N_ROOMS {
            for start in read_room(client, room).await? {
                let sql = format!(
                    "INSERT INTO bookings VALUES ({room}, '[{start},{start}]') \
                     ON CONFLICT DO NOTHING RETURNING room"
                );
                if !client.run(sql).await?.is_empty() {
                    violation(format_args!("bookings: the index lacks {start} of room {room}"));
                }
                n_bookings += 1;
            }
        }
        if n_bookings == 0 {
            violation("bookings: no booking has succeeded");
        }
        Ok(())
    }
}
