//! Tests the retention of the log for a consumer, and the replay of that log.

use std::time::Duration;

use cortex_shard_api::{
    LogIndex,
    client::{RequestContext, ShardClient},
    copies::CopyCursor,
    hybrid_clock,
    ids::Term,
    log_holds::{CHANGES_ONLY_SUFFIX, LogChange, LogHold, SLOT_PREFIX},
    replica::BACKUP,
};

use super::{
    backups,
    crash_replica::Disks,
    staging::{N_ROWS, Outcome, catch_up, count, indexed, pair, rows_of, stage},
    write,
};
use crate::{Shard, ShardConfig, log::Entry, roll_forward, stamps::stamp_of};

async fn hold(shard: &Shard, bytes_max: u64) -> Outcome<LogHold> {
    let hold = LogHold { name: "h".to_owned(), bytes_max, ..LogHold::default() };
    Ok(shard.change_log(LogChange::Create(hold)).await?.holds.remove(0))
}

async fn add(shard: &Shard, ids: std::ops::Range<i32>) -> Outcome {
    write(shard, RequestContext::default(), &indexed(), rows_of(ids)).await.map(drop)
}

async fn purge(shard: &Shard) -> Outcome {
    shard.core.followers.reset();
    shard.core.followers.retain_after(shard.core.progress().applied);
    shard.checkpoint().await
}

async fn read(shard: &Shard, after: LogIndex) -> Outcome<Option<Vec<Entry>>> {
    let read =
        shard.read_held(CopyCursor::behind(after), shard.log_status().await?.cursor()).await?;
    Ok(read.map(|read| {
        let numbered = (after.0 + 1..).map(LogIndex).zip(read.entries);
        numbered.map(|(index, it)| Entry { term: it.term, index, payload: it.payload }).collect()
    }))
}

#[tokio::test]
async fn hold_for_changes_stamps_no_other_commit() -> Outcome {
    let [leader, _] = pair().await?;
    let shard = &*leader.shard;
    let name = format!("{SLOT_PREFIX}s:0{CHANGES_ONLY_SUFFIX}");
    let own = LogHold { name, bytes_max: u64::MAX, ..LogHold::default() };
    let n_stamps = async || -> Outcome<usize> {
        let entries = read(shard, LogIndex(0)).await?.expect("the log");
        Ok(entries.iter().filter(|it| stamp_of(&it.payload).is_some()).count())
    };
    shard.change_log(LogChange::Create(own)).await?;
    add(shard, 0..1).await?;
    assert_eq!(n_stamps().await?, 1, "only the creation");
    hold(shard, u64::MAX).await?;
    add(shard, 1..2).await?;
    assert_eq!(n_stamps().await?, 3, "another hold needs all stamps");
    Ok(())
}

#[tokio::test]
async fn waiting_heartbeats_share_one_group() -> Outcome {
    let [leader, _] = pair().await?;
    let shard = &*leader.shard;
    hold(shard, u64::MAX).await?;
    let before = shard.delay_commits(Duration::from_millis(500)).await?;
    let cause = hybrid_clock::tick();
    let heartbeat = || shard.change_log(LogChange::Heartbeat);
    tokio::try_join!(heartbeat(), heartbeat(), heartbeat())?;
    let entries = read(shard, before).await?.expect("the log");
    let stamps = Vec::from_iter(entries.iter().filter_map(|it| stamp_of(&it.payload)));
    assert!(stamps.len() == 1 && stamps[0] > cause, "{stamps:?}");
    Ok(())
}

#[tokio::test]
async fn log_has_stamps_only_under_a_hold() -> Outcome {
    let [leader, _] = pair().await?;
    let shard = &*leader.shard;
    add(shard, 0..1).await?;
    let name = hold(shard, u64::MAX).await?.name;
    let cause = hybrid_clock::tick() + 1_000_000;
    hybrid_clock::observe(cause);
    add(shard, 1..2).await?;
    shard.change_log(LogChange::Release(name)).await?;
    add(shard, 2..3).await?;
    let entries = read(shard, LogIndex(0)).await?.expect("the log");
    let stamps = Vec::from_iter(entries.iter().filter_map(|it| stamp_of(&it.payload)));
    assert!(stamps.len() == 3 && stamps[0] < cause && cause < stamps[1], "{stamps:?}");
    Ok(())
}

#[tokio::test]
async fn held_log_survives_a_copy_a_crash_and_a_failover() -> Outcome {
    let [leader, mut follower] = pair().await?;
    add(&leader.shard, 0..5).await?;
    let held = hold(&leader.shard, u64::MAX).await?;
    add(&leader.shard, 5..10).await?;
    purge(&leader.shard).await?;
    follower.replace(Disks::copy(follower.node, &*leader.shard).await?).await;
    add(&leader.shard, 10..15).await?;
    catch_up(&follower, &leader.shard).await?;
    purge(&follower.shard).await?;
    follower.lose_power(1);
    follower.open();
    let shard = &*follower.shard;
    shard.lead(Term(3)).await?;
    purge(shard).await?;
    let start = held.after.index;
    assert_eq!(
        read(shard, start).await?.expect("held"),
        read(&leader.shard, start).await?.expect("held")
    );
    let after = shard.log_status().await?.end;
    shard.change_log(LogChange::Advance(LogHold { after, ..held })).await?;
    purge(shard).await?;
    assert_eq!(shard.core.log.purge_point().index, after.index);
    Ok(())
}

#[tokio::test]
async fn hold_over_its_limit_is_invalid_and_retains_nothing() -> Outcome {
    let [leader, _] = pair().await?;
    let (shard, held) = (&*leader.shard, hold(&leader.shard, 1000).await?);
    add(shard, 0..100).await?;
    purge(shard).await?;
    assert!(shard.core.log.first_index() > shard.core.log.last_index());
    assert_eq!(read(shard, held.after.index).await?, None);
    let after = shard.log_status().await?.end;
    assert!(
        shard.change_log(LogChange::Advance(LogHold { after, ..held })).await?.holds[0].is_invalid
    );
    Ok(())
}

#[tokio::test]
async fn position_that_a_promotion_has_lost_is_rejected() -> Outcome {
    let [leader, follower] = pair().await?;
    hold(&leader.shard, u64::MAX).await?;
    catch_up(&follower, &leader.shard).await?;
    let shared = leader.shard.log_status().await?.cursor();
    let lost = leader.shard.change_log(LogChange::Heartbeat).await?.cursor();
    follower.shard.lead(Term(3)).await?;
    let end = follower.shard.change_log(LogChange::Heartbeat).await?.cursor();
    for (after, last, is_known) in [(shared, end, true), (lost, end, false), (shared, lost, false)]
    {
        assert_eq!(follower.shard.read_held(after, last).await?.is_some(), is_known);
    }
    Ok(())
}

#[tokio::test]
async fn replay_commits_a_stage_that_is_older_than_the_hold_and_the_backup() -> Outcome {
    let [leader, _] = pair().await?;
    let (shard, txn) = (&*leader.shard, stage(&leader.shard, 1).await?);
    let held = hold(shard, u64::MAX).await?;
    let start = shard.begin_copy(BACKUP).await?;
    let pages = backups::read(shard, &start).await;
    add(shard, 0..7).await?;
    let commit = shard.commit(txn).await?;
    purge(shard).await?;
    let log = read(shard, held.after.index).await?.expect("held");
    for (last, n_rows) in [(start.place.index.0, 0), (commit.0 - 1, 7), (commit.0, N_ROWS + 7)] {
        let (directory, mut pages) = (tempfile::tempdir().expect("a directory"), pages.clone());
        let config = ShardConfig::new(shard.id(), directory.path());
        let next_page = &mut |part| Ok(pages.pop_front_if(|it| it.0 == part).map(|it| it.1));
        let batches =
            &mut log.iter().filter(|it| it.index.0 <= last).map(|it| Ok(vec![it.clone()]));
        roll_forward(&config, (&start, next_page), batches).expect("restored");
        let (restored, _) = Shard::open(config).expect("opens");
        assert_eq!(count(&restored), n_rows);
        assert_eq!(restored.storage_stats(indexed().storage).await?.rows, n_rows as u64);
        assert_eq!(restored.log_status().await?.holds, []);
    }
    Ok(())
}
