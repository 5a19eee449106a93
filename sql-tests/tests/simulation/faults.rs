//! Faults of processes and of the network. Each ends by itself after its duration.

use std::{cell::Cell, rc::Rc, time::Duration};

use anyhow::{Result, ensure};
use cortex_shard_api::ShardId;

use crate::{
    client::Client,
    cluster::{self, ALL_SHARDS},
    world::{
        clock::{self, millis},
        disk, history, network,
        process::{self, Kind, Process},
        random,
        tasks::{sleep, spawn},
    },
};

/// A trap that has not fired after this time is removed.
const TRAP_WAIT: Duration = Duration::from_secs(2);

thread_local! {
    static IS_HEALED: Cell<bool> = const { Cell::new(false) };
}

#[derive(Clone, Copy, Debug)]
enum Fault {
    Kill,
    PowerLoss,
    /// SIGTERM, with a switchover of what the process leads.
    Terminate,
    Pause,
    /// All processes of the victim's kind lose power, and come back in any order.
    Outage,
    /// The victim's peers are killed, and later the victim loses power. The peers come back first.
    KillPeersFirst,
    /// Blocks packets between the victim and its peers, but not its clients.
    CutFromPeers(Direction),
    CutFromAll(Direction),
    /// Blocks a few random paths, each in one direction.
    CutPaths,
    /// Cuts the victim's replica of one shard from the others. Its other shards go on.
    CutReplica(ShardId),
    /// Leaves the victim alone with its entry until it has given up on a quorum, and then cuts its
    /// power. The shard's other replicas cannot elect a leader meanwhile.
    StrandEntry(ShardId),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Direction {
    Incoming,
    Outgoing,
    Both,
}

impl Fault {
    fn random(committing: Option<ShardId>) -> Fault {
        let direction = random::pick(&[Direction::Incoming, Direction::Outgoing, Direction::Both]);
        if let Some(shard) = committing
            && random::one_in(2)
        {
            return random::pick(&[
                Fault::CutReplica(shard),
                Fault::StrandEntry(shard),
                Fault::StrandEntry(shard),
            ]);
        }
        random::pick(&[
            Fault::Kill,
            Fault::PowerLoss,
            Fault::Terminate,
            Fault::Pause,
            Fault::Pause,
            Fault::Outage,
            Fault::KillPeersFirst,
            Fault::CutFromPeers(direction),
            Fault::CutFromPeers(direction),
            Fault::CutFromAll(direction),
            Fault::CutPaths,
        ])
    }

    fn inject(self, victim: &'static Process, time: Duration) {
        history::note(format_args!("FAULT {self:?} of {victim} for {time:?}"));
        match self {
            Fault::Kill => victim.kill(time),
            Fault::PowerLoss => victim.cut_power(time),
            Fault::Terminate => victim.terminate(),
            Fault::Pause => victim.pause(time),
            Fault::Outage => {
                for process in process::of_kind(victim.kind) {
                    process.cut_power(random::millis(0..time.as_millis() as u64));
                }
            }
            Fault::KillPeersFirst => {
                victim.peers().iter().for_each(|peer| peer.kill(time));
                kill_later(victim, time - millis(100));
            }
            Fault::CutFromPeers(direction) => cut(victim, victim.peers(), direction, time),
            Fault::CutFromAll(direction) => cut(victim, process::all(), direction, time),
            Fault::CutPaths => {
                let all: Vec<_> = process::all().iter().collect();
                for _ in 0..random::within(2..12) {
                    let (from, to) = (random::pick(&all), random::pick(&all));
                    history::note(format_args!("blocking packets from {from} to {to}"));
                    network::block(from, to, time);
                }
            }
            Fault::CutReplica(shard) => cut_replica(victim, shard, time),
            Fault::StrandEntry(shard) => {
                let time = random::millis(2300..3200);
                for process in process::of_kind(victim.kind) {
                    cut_replica(process, shard, time + millis(100));
                }
                kill_later(victim, time);
            }
        }
    }
}

/// Blocks the packets between one replica of a shard and the other replicas.
pub fn cut_replica(process: &Process, shard: ShardId, time: Duration) {
    match shard {
        ShardId::META => cut(process, process.peers(), Direction::Both, time),
        _ => network::block_raft(process, shard, time),
    }
}

fn kill_later(victim: &'static Process, delay: Duration) {
    spawn(async move {
        sleep(delay).await;
        if !is_healed() {
            Fault::PowerLoss.inject(victim, Duration::from_secs(3));
        }
    });
}

fn cut(
    victim: &Process,
    others: impl IntoIterator<Item = &'static Process>,
    direction: Direction,
    time: Duration,
) {
    for other in others {
        if direction != Direction::Incoming {
            network::block(victim, other, time);
        }
        if direction != Direction::Outgoing {
            network::block(other, victim, time);
        }
    }
}

/// Injects one fault after another, mostly into the leaders of `targets`.
pub async fn inject_until(end: Duration, targets: &[ShardId]) {
    loop {
        sleep(random::millis(100..1500)).await;
        let Some(left) = end.checked_sub(clock::now() + millis(500)) else { return };
        // Shorter than an election, long enough for one, or longer than every lease.
        let time = random::pick(&[200..1200, 2000..5000, 2000..5000, 2000..5000, 5000..14000]);
        let time = random::millis(time).min(left + millis(500));
        let shard = random::pick(if random::one_in(5) { &ALL_SHARDS } else { targets });
        let any = random::pick(&process::all().iter().collect::<Vec<_>>());
        match random::within(0..9) {
            0..4 => inject_during_commit(shard, time).await,
            4 => Fault::random(None).inject(process::leader_of(shard).unwrap_or(any), time),
            5 => Fault::random(None).inject(any, time),
            6 | 7 => drop(transfer_behind_paused_gateway(shard).await),
            _ => {
                // A machine that runs the meta leader and another leader fails as a whole.
                let fault = random::pick(&[Fault::Pause, Fault::PowerLoss]);
                let leaders = [shard, ShardId::META].map(process::leader_of);
                leaders.into_iter().flatten().for_each(|leader| fault.inject(leader, time));
            }
        }
        sleep(time.min(end.saturating_sub(clock::now()))).await;
    }
}

/// In one run of three, sets the wall clocks of processes forward and back. They stay wrong.
pub async fn jump_clocks_until(end: Duration) {
    let has_jumps = random::one_in(3);
    while has_jumps && clock::now() < end {
        let victim = random::pick(&process::all().iter().collect::<Vec<_>>());
        let seconds = random::pick(&[-1, 1]) * random::pick(&[0, 2, 30, 3600, 40_000_000]);
        history::note(format_args!("FAULT the clock of {victim} is off by {seconds} s"));
        victim.clock_error_seconds.set(seconds);
        sleep(random::millis(100..1000)).await;
    }
}

/// Injects a fault when a replica has written one of the next log entries but not yet synced it.
async fn inject_during_commit(shard: ShardId, time: Duration) {
    let leader = process::leader_of(shard).map(|leader| leader.index);
    let (hits_leader, mut n_skipped) = (!random::one_in(5), random::within(0..6));
    let has_fired = Rc::new(Cell::new(false));
    let fired = has_fired.clone();
    disk::set_trap(Some(Box::new(move |writer, written, _| {
        if written != shard || (Some(writer.index) == leader) != hits_leader {
            return false;
        }
        if n_skipped > 0 {
            n_skipped -= 1;
            return false;
        }
        if random::one_in(6) {
            let fault = random::pick(&[Fault::Kill, Fault::PowerLoss, Fault::Pause]);
            fault.inject(random::pick(&process::of_kind(Kind::Gateway)), time);
        } else {
            Fault::random(Some(shard)).inject(writer, time);
        }
        fired.set(true);
        true
    })));
    let deadline = clock::now() + TRAP_WAIT;
    while !has_fired.get() && clock::now() < deadline {
        sleep(millis(100)).await;
    }
    disk::set_trap(None);
}

/// Moves the leadership away and back while one gateway, with its open transactions, is paused.
async fn transfer_behind_paused_gateway(shard: ShardId) -> Result<()> {
    let paused = random::pick(&process::of_kind(Kind::Gateway));
    let mut client = Client::new("operator", paused.peers()[0]);
    let nodes = async |client: &mut Client, role: &str| {
        let nodes =
            cluster::nodes(client, &format!("shard_id = {shard} AND role = '{role}'")).await?;
        ensure!(!nodes.is_empty(), "shard {shard} has no {role}");
        Ok(random::pick(&nodes))
    };
    let (leader, follower) =
        (nodes(&mut client, "leader").await?, nodes(&mut client, "follower").await?);
    Fault::Pause.inject(paused, random::millis(4000..6000));
    // The paused gateway must not hear of the other leader from a request that is still waiting.
    sleep(random::millis(0..2500)).await;
    client.run(format!("SELECT cortex.transfer({shard}, {follower})")).await?;
    sleep(random::millis(500..1200)).await;
    client.run(format!("SELECT cortex.transfer({shard}, {leader})")).await?;
    Ok(())
}

pub fn is_healed() -> bool {
    IS_HEALED.get()
}

/// Ends all faults.
pub fn heal() {
    history::note("healing");
    IS_HEALED.set(true);
    disk::set_trap(None);
    network::heal();
    for process in process::all() {
        process.pause(Duration::ZERO);
        process.start_in(Duration::ZERO);
    }
}
