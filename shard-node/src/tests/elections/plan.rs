//! The events that a seed chooses. They do not depend on the run, so a seed always chooses the same
//! events.

use rand::{RngExt, rngs::StdRng, seq::SliceRandom};

/// The target of a fault.
#[derive(Clone, Copy, Debug)]
pub(super) enum FaultTarget {
    Leader,
    Node(usize),
}

/// What happens in a round besides the work of clients and replicas. Times are in milliseconds.
#[derive(Clone, Copy, Debug)]
pub(super) enum Event {
    Nothing,
    Cut {
        from: usize,
        to: usize,
        time: u64,
    },
    Isolate {
        who: FaultTarget,
        time: u64,
    },
    LosePower {
        who: FaultTarget,
        seed: u64,
        time: u64,
    },
    Kill {
        who: FaultTarget,
        time: u64,
    },
    Pause {
        who: FaultTarget,
        time: u64,
    },
    Stall {
        who: FaultTarget,
        /// Followers then receive entries that the leader can still lose.
        takes_writes: bool,
        time: u64,
    },
    Jump {
        who: FaultTarget,
        time: u64,
    },
    /// The leader purges its log.
    Purge,
    Remove(usize),
    Add(usize),
}

impl Event {
    fn draw(rng: &mut StdRng, n: usize) -> Event {
        let who = match rng.random_range(0..2) {
            0 => FaultTarget::Leader,
            _ => FaultTarget::Node(rng.random_range(0..n)),
        };
        let (node, seed) = (rng.random_range(0..n), rng.random());
        // The last one is the meta shard.
        let (from, to) = (rng.random_range(0..=n), rng.random_range(0..=n));
        let time = rng.random_range(50..4000);
        match rng.random_range(0..100) {
            0..75 => Event::Nothing,
            75..79 => Event::Cut { from, to, time },
            79..82 => Event::Isolate { who, time },
            82..84 => Event::LosePower { who, seed, time },
            84..86 => Event::Kill { who, time },
            86..89 => Event::Pause { who, time },
            89..91 => Event::Stall { who, takes_writes: seed % 2 == 0, time },
            91..92 => Event::Jump { who, time: time / 20 },
            92..94 => Event::Purge,
            94..97 => Event::Remove(node),
            _ => Event::Add(node),
        }
    }
}

/// What a client writes.
#[derive(Clone, Copy, Debug)]
pub(super) struct ClientWrite {
    /// The replica that the client believes is the leader.
    pub to: FaultTarget,
    pub n_rows: i32,
    /// Whether the answer reaches it.
    pub is_heard: bool,
}

/// A round: time passes, then the processes do their work in this order.
#[derive(Debug)]
pub(super) struct Round {
    pub time: u64,
    pub order: Vec<usize>,
    pub patience: Vec<u64>,
    pub event: Event,
    pub write: Option<ClientWrite>,
}

impl Round {
    pub fn draw(rng: &mut StdRng, n: usize) -> Round {
        let time = match rng.random_range(0..10) {
            0 => rng.random_range(200..900),
            _ => rng.random_range(5..160),
        };
        let mut order: Vec<usize> = (0..n).collect();
        order.shuffle(rng);
        let patience = (0..n).map(|_| rng.random_range(0..400)).collect();
        let event = Event::draw(rng, n);
        let to = match rng.random_range(0..4) {
            0 => FaultTarget::Node(rng.random_range(0..n)),
            _ => FaultTarget::Leader,
        };
        let n_rows = if rng.random_range(0..12) == 0 { 3 } else { 1 };
        let write = ClientWrite { to, n_rows, is_heard: rng.random_range(0..8) > 0 };
        let write = (rng.random_range(0..3) > 0).then_some(write);
        Round { time, order, patience, event, write }
    }

    /// A round without faults.
    pub fn quiet(n: usize, turn: usize) -> Round {
        let patience = (0..n).map(|at| (at + turn) as u64 * 97 % 400).collect();
        Round { time: 100, order: (0..n).collect(), patience, event: Event::Nothing, write: None }
    }
}
