//! `cortexdb backup --list` and `--verify`, which need no cluster.

use std::{collections::BTreeSet, fmt::Display, io::Write, pin::pin};

use anyhow::{Result, ensure};
use cortex_import::progress::{Progress, Unit};
use cortex_telemetry::say;
use futures::{StreamExt, TryStreamExt, stream};

use super::{
    increment::{Increment, time_of},
    manifest::Manifest,
    piece::READS_AHEAD,
    plan::last_readable,
    store::Store,
};

fn print(line: impl Display) {
    // The reader of a pipe may have seen enough.
    let _ = writeln!(std::io::stdout(), "{line}");
}

/// Prints the contents of a backup. With `verifies`, it reads every object that a restore may need.
pub async fn run(store: &Store, verifies: bool) -> Result<()> {
    let mut check =
        Check { progress: Progress::new("verify", Unit::Bytes, None), faults: BTreeSet::new() };
    let (last, fault) = last_readable(store).await?;
    check.note(fault.map_or(Ok(()), Err));
    let mut lines = Vec::new();
    if let Some(last) = last {
        lines.extend(last.spans().iter().map(|it| format!("restorable {it}")));
        lines.extend(
            last.bases
                .iter()
                .map(|it| format!("full backup of {} in {}", time_of(it.from), it.folder)),
        );
        let points = check.note(last.restore_points(store).await).unwrap_or_default();
        lines.extend(
            points.iter().map(|it| format!("restore point {:?} at {}", it.name, time_of(it.stamp))),
        );
        lines.push(format!("log hold {}", last.hold));
        if verifies {
            check.continuous(store, &last).await?;
        }
    } else {
        lines.push(format!("full backup of {}", Manifest::read(store).await?.taken_at));
        if verifies {
            check.full(store).await;
        }
    }
    check.progress.finish();
    check.faults.iter().for_each(say);
    ensure!(check.faults.is_empty() || !verifies, "{store} has missing or damaged files");
    lines.iter().for_each(print);
    ensure!(check.faults.is_empty(), "the list of {store} is incomplete");
    if verifies {
        print("all files match their checksums");
    }
    Ok(())
}

struct Check {
    progress: Progress,
    faults: BTreeSet<String>,
}

impl Check {
    fn note<T>(&mut self, result: Result<T>) -> Option<T> {
        result.map_err(|error| self.faults.insert(format!("{error:#}"))).ok()
    }

    async fn full(&mut self, store: &Store) {
        let Some(manifest) = self.note(Manifest::read(store).await) else { return };
        let reads = manifest.shards.iter().map(|file| {
            manifest
                .contents(store, file)
                .try_fold(file.bytes, |n_bytes, _| async move { Ok(n_bytes) })
        });
        let mut reads = stream::iter(reads).buffered(READS_AHEAD);
        while let Some(read) = reads.next().await {
            self.note(read).inspect(|n_bytes| self.progress.advance(*n_bytes));
        }
    }

    async fn continuous(&mut self, store: &Store, last: &Increment) -> Result<()> {
        for base in &last.bases {
            self.full(&store.child(&base.folder)?).await;
        }
        let segments = Increment::read_all(store, last.first_retained()..=last.number)
            .map_ok(|it| stream::iter(it.segments).map(anyhow::Ok))
            .try_flatten();
        let reads = segments.map(|segment| async move {
            let piece = segment?.piece;
            piece.clone().read(store.clone()).await.map(|_| piece.bytes)
        });
        let mut reads = pin!(reads.buffered(READS_AHEAD));
        while let Some(read) = reads.next().await {
            self.note(read).inspect(|n_bytes| self.progress.advance(*n_bytes));
        }
        Ok(())
    }
}
