//! Reads the logs of all shards as a continuous backup does, beside any other workloads.

use std::collections::BTreeMap;

use anyhow::{Context, Result, bail};
use cortex_cluster::{
    backup::log::{Chunk, Request, take_entry},
    log_holds::Moment,
};
use cortex_shard_api::{
    Datum, ShardId, copies::CopyCursor, hybrid_clock::Stamp, log_holds::LogHold,
};
use cortex_shard_node::stamps::stamp_of;
use serde::de::DeserializeOwned;

use crate::{
    client::Client,
    cluster::eventually,
    faults, scenario,
    world::{history, process::Layout, random, tasks::sleep},
};

fn hold() -> LogHold {
    LogHold { name: "consumer".to_owned(), bytes_max: u64::MAX, ..LogHold::default() }
}

async fn ask<T: DeserializeOwned>(client: &mut Client, request: Request) -> Result<T> {
    let mut bytes = Vec::new();
    ciborium::into_writer(&request, &mut bytes)?;
    let hex = String::from_iter(bytes.iter().map(|it| format!("{it:02x}")));
    let rows = client.run(format!("SELECT cortex.backup_log('\\x{hex}')")).await?;
    let Datum::Bytea(answer) = &rows[0][0] else { bail!("unexpected rows: {rows:?}") };
    Ok(ciborium::from_reader(&answer[..])?)
}

fn require(holds: bool, shard: ShardId, what: &str) {
    if !holds {
        history::violation(format_args!("the log of shard {shard} {what}"));
    }
}

/// `ends` has the position and the last stamp of each shard.
async fn consume(
    client: &mut Client,
    ends: &mut BTreeMap<ShardId, (CopyCursor, Stamp)>,
) -> Result<()> {
    let moment: Moment = ask(client, Request::Moment).await?;
    for (&shard, status) in &moment.shards {
        let held = status.hold(&hold().name).filter(|it| !it.is_invalid);
        require(held.is_some(), shard, "has lost its hold");
        let start = CopyCursor::behind(held.context("no hold")?.after.index);
        let ((after, newest), last) = (ends.entry(shard).or_insert((start, 0)), status.cursor());
        while *after != last {
            let chunk: Option<Chunk> =
                ask(client, Request::Read { shard, after: *after, last }).await?;
            require(chunk.is_some(), shard, "has a gap");
            let Chunk { mut entries, next, .. } = chunk.context("a gap")?;
            for stamp in std::iter::from_fn(|| take_entry(&mut entries))
                .filter_map(|it| stamp_of(&it.payload))
            {
                require(std::mem::replace(newest, stamp) < stamp, shard, "has a falling stamp");
            }
            *after = next;
        }
        require(*newest > moment.stamp, shard, "ends before the moment");
    }
    let holds =
        moment.shards.iter().map(|(shard, it)| (*shard, LogHold { after: it.end, ..hold() }));
    ask(client, Request::Advance(holds.collect())).await
}

pub async fn run() -> Result<()> {
    let (mut client, mut ends) = (Client::of_any_gateway("consumer"), BTreeMap::new());
    ask::<()>(&mut client, Request::Hold(hold())).await?;
    scenario::run_beside(Layout::Processes, async |_| {
        while !faults::is_healed() {
            sleep(random::millis(100..5000)).await;
            // Errors are expected under faults.
            drop(consume(&mut client, &mut ends).await);
        }
        Ok(())
    })
    .await?;
    eventually("read the logs", async || consume(&mut client, &mut ends).await).await
}
