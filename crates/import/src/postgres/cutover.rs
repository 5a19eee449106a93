//! `--cutover`: ends the subscription of `--follow`, once the copy is equal to the source.

use std::{
    hash::{DefaultHasher, Hasher},
    pin::pin,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, bail, ensure};
use futures::{StreamExt, TryStreamExt, stream};
use tokio_postgres::Client;

use super::{
    follow::name_for,
    schema::existing,
    sequence_value,
    snapshot::{Kind, Relation, Snapshot},
    url::Origin,
};
use crate::{Options, connect::Target, counted, error::server, say};

const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The writers are stopped, so the operator must soon learn that the subscription is stuck.
const STALL_MAX: Duration = Duration::from_secs(60);

/// The settings beside `SESSION` that change the text of values.
const TEXT_FORM: &str = "SET TimeZone = 'UTC'; SET bytea_output = 'hex'; SET search_path = ''";

const UNCHANGED: &str = "the subscription continues";

pub async fn run(origin: &Origin, options: &Options, target: &Target) -> Result<()> {
    let (since, source, client) =
        (Instant::now(), origin.connect().await?, target.connect().await?);
    let name = name_for(&source).await?;
    await_changes(&source, &client, &name).await?;
    say!("All changes are applied.");
    let snapshot = Snapshot::take(origin).await?;
    let copied = existing(&client, &snapshot.relations).await?;
    for it in snapshot.relations.iter().filter(|it| it.kind != Kind::Other) {
        if !copied.iter().any(|copy| copy.name == it.name) {
            ensure!(
                it.kind != Kind::Table || !has_rows(&snapshot, it).await?,
                "table {} exists only in the source, and {UNCHANGED}: copy its definition and its \
                 rows, or drop it there, and repeat the command",
                it.name
            );
            say!("Note: {} exists only in the source.", it.name);
        } else if it.kind == Kind::FilledView {
            say!("Note: materialized view {} has the rows of its last refresh here.", it.name);
        }
    }
    if !options.skip_checksums {
        let tables = copied.iter().filter(|it| it.kind == Kind::Table);
        let comparisons = Vec::from_iter(tables.map(|it| compare(origin, &snapshot, target, it)));
        let are_equal = stream::iter(comparisons).buffer_unordered(options.jobs.into());
        let are_equal: Vec<bool> = are_equal.try_collect().await.context(UNCHANGED)?;
        let n_different = are_equal.iter().filter(|it| !**it).count() as u64;
        ensure!(
            n_different == 0,
            "the checksums of {} differ, and {UNCHANGED}: stop all writers of both databases, and \
             repeat the command",
            counted(n_different, "table")
        );
    }
    for sequence in copied.iter().filter(|it| it.kind == Kind::Sequence) {
        let sql = sequence_value(&snapshot, sequence).await?;
        let set = client.batch_execute(&sql).await.map_err(server);
        set.with_context(|| format!("could not set sequence {}, and {UNCHANGED}", sequence.name))?;
    }
    drop(snapshot);
    let dropped = client.batch_execute(&format!("DROP SUBSCRIPTION {name}")).await.map_err(server);
    dropped.with_context(|| format!("the copy is complete, but subscription {name} remains"))?;
    let dropped = source.batch_execute(&format!("DROP PUBLICATION {name}")).await.map_err(server);
    dropped.with_context(|| format!("the copy is complete, but publication {name} remains"))?;
    say!(
        "Set the sequences, and dropped the subscription, its slot and the publication. The cutover \
         took {:.1} s. Start the writers on CortexDB.",
        since.elapsed().as_secs_f64()
    );
    Ok(())
}

async fn has_rows(snapshot: &Snapshot, table: &Relation) -> Result<bool> {
    let sql = format!("SELECT FROM {} LIMIT 1", table.source_rows());
    Ok(snapshot.client.query_opt(&sql, &[]).await.map_err(server)?.is_some())
}

/// Waits until the subscription has confirmed all commits so far.
async fn await_changes(source: &Client, target: &Client, name: &str) -> Result<()> {
    let sql = "SELECT subenabled FROM pg_subscription s JOIN pg_database d ON d.oid = s.subdbid \
               WHERE subname = $1 AND datname = current_database()";
    let found = target.query_opt(sql, &[&name]).await.map_err(server)?;
    let found =
        found.with_context(|| format!("the target has no subscription {name}: use --follow"))?;
    ensure!(found.try_get::<_, bool>(0)?, "subscription {name} is disabled: enable it first");
    // This commit follows all others in the log, and flushes those that were asynchronous.
    source.batch_execute("SET synchronous_commit = local").await.map_err(server)?;
    let mark = "SELECT pg_logical_emit_message(true, 'cortexdb', 'cutover'::text)::text";
    let end: String = source.query_one(mark, &[]).await.map_err(server)?.try_get(0)?;
    let lag = "SELECT ($1::text::pg_lsn - confirmed_flush_lsn)::bigint FROM pg_replication_slots \
               WHERE slot_name = $2";
    let (mut least, mut advanced) = (i64::MAX, Instant::now());
    loop {
        let row = source.query_opt(lag, &[&end, &name]).await.map_err(server)?;
        let n_bytes: i64 =
            row.with_context(|| format!("the source has no slot {name}"))?.try_get(0)?;
        if n_bytes <= 0 {
            return Ok(());
        } else if n_bytes < least {
            (least, advanced) = (n_bytes, Instant::now());
        } else if advanced.elapsed() > STALL_MAX {
            bail!("subscription {name} stays {n_bytes} bytes behind: see cortex.problems");
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Prints the result for a table, and returns true if both databases have the same rows.
async fn compare(
    origin: &Origin,
    snapshot: &Snapshot,
    target: &Target,
    table: &Relation,
) -> Result<bool> {
    let (source, client) = tokio::try_join!(origin.begin(Some(&snapshot.id)), target.connect())?;
    let from = table.source_rows();
    let both =
        tokio::try_join!(checksum(&source, table, &from), checksum(&client, table, &table.quoted));
    let (theirs, ours) = both.with_context(|| format!("could not compare {}", table.name))?;
    let (name, rows) = (&table.name, counted(ours.0, "row"));
    match theirs == ours {
        true => say!("{name}: {rows}, with the checksum of the source"),
        false => say!("{name}: {rows}, which differ from the {} of the source", theirs.0),
    }
    Ok(theirs == ours)
}

/// Returns the number of rows and the sum of their hashes, which does not depend on their order.
async fn checksum(client: &Client, table: &Relation, from: &str) -> Result<(u64, u64)> {
    client.batch_execute(TEXT_FORM).await.map_err(server)?;
    let sql = format!("COPY (SELECT {} FROM {from}) TO STDOUT", table.columns.join(", "));
    let mut data = pin!(client.copy_out(&sql).await.map_err(server)?);
    let (mut n_rows, mut sum, mut row) = (0, 0u64, Vec::new());
    while let Some(bytes) = data.try_next().await.map_err(server)? {
        let mut start = 0;
        for end in memchr::memchr_iter(b'\n', &bytes) {
            row.extend_from_slice(&bytes[start..end]);
            let mut hasher = DefaultHasher::new();
            hasher.write(&row);
            (n_rows, sum, start) = (n_rows + 1, sum.wrapping_add(hasher.finish()), end + 1);
            row.clear();
        }
        row.extend_from_slice(&bytes[start..]);
    }
    Ok((n_rows, sum))
}
