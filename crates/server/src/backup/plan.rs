//! Finds the full backup and the log that a restore needs.

use std::{collections::BTreeMap, pin::pin};

use anyhow::{Context, Error, Result, anyhow, bail, ensure};
use chrono::DateTime;
use cortex_shard_api::{
    ShardId,
    hybrid_clock::{SKEW_SECONDS_MAX, Stamp},
};
use futures::TryStreamExt;

use super::{
    increment::{Base, Increment, Segment, Unusable, time_of},
    manifest::Manifest,
    store::Store,
};

/// How many damaged increments at the end are passed to reach an earlier moment.
const DAMAGED_MAX: u64 = 1000;

pub struct Plan {
    /// The location of the full backup.
    pub base: Store,
    pub manifest: Manifest,
    pub replay: Option<Replay>,
}

/// The log after a full backup.
pub struct Replay {
    pub store: Store,
    pub until: Stamp,
    pub segments: BTreeMap<ShardId, Vec<Segment>>,
}

/// Returns the last readable increment if it has a full backup, and the fault of a later one.
pub async fn last_readable(store: &Store) -> Result<(Option<Increment>, Option<Error>)> {
    let (last, mut fault) = (Increment::last_number(store).await?.unwrap_or(0), None);
    for number in (last.saturating_sub(DAMAGED_MAX) + 1..=last).rev() {
        match Increment::read(store, number).await {
            Ok(increment) if increment.bases.is_empty() => break,
            Ok(increment) => return Ok((Some(increment), fault)),
            Err(error) if error.is::<Unusable>() => fault = fault.or(Some(error)),
            Err(error) => return Err(error),
        }
    }
    fault.map_or(Ok((None, None)), Err)
}

/// Reads a time with its zone, as PostgreSQL and RFC 3339 write it.
fn parse_time(text: &str) -> Option<Stamp> {
    let text =
        text.trim().to_ascii_uppercase().replace("UTC", "Z").replace("GMT", "Z").replace('T', " ");
    let mut formats = ["%Y-%m-%d %H:%M:%S%.f %#z", "%Y-%m-%d %H:%M %#z"].into_iter();
    Some(formats.find_map(|it| DateTime::parse_from_str(&text, it).ok())?.timestamp_micros())
}

async fn resolve(store: &Store, last: &Increment, target: &str) -> Result<Stamp> {
    if let Some(stamp) = parse_time(target) {
        return Ok(stamp);
    }
    let mut points = last.restore_points(store).await?;
    points.retain(|it| it.name == target);
    match &points[..] {
        [point] => Ok(point.stamp),
        [] => bail!(
            "{target:?} is neither a restore point in {store} nor a time with a zone, such as \
             \"2027-01-31 14:05:00+01\"; `cortexdb backup {store} --list` shows the choices"
        ),
        [first, .., newest] => bail!(
            "{} restore points are named {target:?}, from {} to {}: give the time instead",
            points.len(),
            time_of(first.stamp),
            time_of(newest.stamp)
        ),
    }
}

/// A moment of a continuous backup.
pub struct Goal {
    until: Stamp,
    is_time: bool,
    /// The full backups from which a restore reaches the moment, oldest first.
    pub bases: Vec<Base>,
}

impl Goal {
    /// The default target is the newest moment. Returns `None` for a single full backup.
    pub async fn find(store: &Store, target: Option<&str>) -> Result<Option<Goal>> {
        let (Some(last), fault) = last_readable(store).await? else {
            ensure!(
                target.is_none(),
                "{store} holds only a full backup of {}: omit --to, which needs a backup with \
                 --incremental or --follow",
                Manifest::read(store).await?.taken_at
            );
            return Ok(None);
        };
        let spans = last.spans().join(", and ");
        let until = match target {
            Some(target) => resolve(store, &last, target).await,
            None => last.restorable_until().filter(|_| fault.is_none()).context("no newest moment"),
        };
        let found = until.and_then(|until| {
            let bases = Vec::from_iter(last.bases_for(until).cloned());
            ensure!(
                !bases.is_empty(),
                "could not restore {}: {store} is restorable {spans}",
                time_of(until)
            );
            Ok(Some(Goal { until, is_time: target.and_then(parse_time).is_some(), bases }))
        });
        found.map_err(|error| match fault {
            Some(fault) => anyhow!("{fault:#}; with --to, the backup is restorable {spans}"),
            None => error,
        })
    }

    pub async fn plan(&self, store: &Store, base: &Base) -> Result<Plan> {
        let (until, mut segments) = (self.until, BTreeMap::<_, Vec<_>>::new());
        let mut increments = pin!(Increment::read_all(store, base.first..=base.last));
        while let Some(increment) = increments.try_next().await? {
            increment
                .segments
                .into_iter()
                .for_each(|it| segments.entry(it.shard).or_default().push(it));
            if increment.until < until {
                continue;
            }
            let seconds = (increment.until - increment.written_at) / 1_000_000;
            if self.is_time && seconds >= SKEW_SECONDS_MAX {
                tracing::warn!(
                    "a clock of the cluster was {seconds} s ahead of the backup's clock, so the \
                     restored state can be that much older than the given time"
                );
            }
            break;
        }
        let replay = Some(Replay { store: store.clone(), until, segments });
        Ok(Plan { replay, ..Plan::of_full(store.child(&base.folder)?).await? })
    }
}

impl Plan {
    pub async fn of_full(base: Store) -> Result<Plan> {
        Ok(Plan { manifest: Manifest::read(&base).await?, base, replay: None })
    }

    pub fn time(&self) -> String {
        self.replay.as_ref().map_or_else(|| self.manifest.taken_at.clone(), |it| time_of(it.until))
    }

    pub fn n_bytes(&self) -> u64 {
        let segments = self.replay.iter().flat_map(|it| it.segments.values().flatten());
        self.manifest.n_bytes() + segments.map(|it| it.piece.bytes).sum::<u64>()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn time_needs_a_zone_in_one_of_the_usual_spellings() {
        let stamp = 1_801_400_700_000_000;
        for text in [
            "2027-01-31 13:05:00+00",
            "2027-01-31 14:05:00.000+01",
            "2027-01-31T18:35:00+05:30",
            "2027-01-31 08:05 -0500",
            "2027-01-31t13:05:00z",
            " 2027-01-31 13:05:00 UTC\n",
        ] {
            assert_eq!(parse_time(text), Some(stamp), "{text}");
        }
        assert_eq!(parse_time(&time_of(stamp + 1)), Some(stamp + 1));
        for text in ["2027-01-31 13:05:00", "2027-01-31", "2027-01-31 13:05 CET", "monday"] {
            assert_eq!(parse_time(text), None, "{text}");
        }
    }
}
