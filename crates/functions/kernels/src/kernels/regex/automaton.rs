//! Finite automata for the parts of a pattern, determinized while they run.
//!
//! An automaton only finds the positions at which its part can end, in time linear in the text.
//! `matcher` chooses among those positions.

use std::{collections::HashMap, rc::Rc};

use super::{
    classes::CharSet,
    syntax::{Count, Node, too_complex},
};
use crate::kernels::call::Result;

/// Maximum number of nodes that one pattern compiles to. `{m,n}` copies its operand.
const NODES_MAX: usize = 500_000;

/// Memory for the deterministic states of one pattern. The cache is emptied when it is full.
const CACHE_BYTES_MAX: usize = 2 << 20;

/// Estimated memory of one entry in a hash table of the cache.
const ENTRY_BYTES: usize = 64;

const STACK_RED_ZONE: usize = 64 << 10;
const STACK_SEGMENT: usize = 1 << 20;

/// Index into `Automata::states`.
pub(super) type StateId = u32;

/// Index into `Cache::sets`.
pub(super) type SetId = u32;

/// Bit `i` is set if constraint `i` holds at a position.
pub(super) type Context = u128;

/// The final state, which all automata of a pattern share.
const ACCEPT: StateId = 0;

/// Marks a transition that has not been computed.
const UNKNOWN: SetId = SetId::MAX;

/// Transitions per set in the dense table: each ASCII character, with and without a restart.
const ROW_LENGTH: usize = 256;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Direction {
    Forward,
    Backward,
}

#[derive(Debug)]
enum State {
    Accept,
    Char(Rc<CharSet>, StateId),
    Constraint(usize, StateId),
    Split(StateId, StateId),
}

/// A deterministic state: the start of its automaton, and the sorted states that are active.
type Set = (StateId, Rc<[StateId]>);

#[derive(Debug, Default)]
struct Cache {
    sets: Vec<Set>,
    ids: HashMap<Set, SetId>,
    initial: HashMap<(StateId, Context), SetId>,
    /// Transitions by ASCII characters to positions at which no constraint holds.
    dense: Vec<SetId>,
    sparse: HashMap<(SetId, char, bool, Context), SetId>,
    bytes: usize,
}

/// All automata of one pattern.
#[derive(Debug)]
pub(super) struct Automata {
    states: Vec<State>,
    groups: Vec<Rc<Node>>,
    n_nodes: usize,
    cache: Cache,
    /// For each state, the number of the last closure that visited it.
    visited: Vec<u64>,
    n_closures: u64,
    /// Steps since the caller last reset this counter.
    pub steps: usize,
}

impl Automata {
    pub fn new(groups: Vec<Rc<Node>>) -> Automata {
        Automata {
            states: vec![State::Accept],
            groups,
            n_nodes: 0,
            cache: Cache::default(),
            visited: Vec::new(),
            n_closures: 0,
            steps: 0,
        }
    }

    /// Adds an automaton and returns its start state.
    pub fn add(&mut self, node: &Node, direction: Direction) -> Result<StateId> {
        self.compile(node, ACCEPT, direction, true)
    }

    fn push(&mut self, state: State) -> StateId {
        self.states.push(state);
        (self.states.len() - 1) as StateId
    }

    /// Adds states that match `node` and continue at `next`. Constraints count if `is_exact`.
    fn compile(
        &mut self,
        node: &Node,
        next: StateId,
        direction: Direction,
        is_exact: bool,
    ) -> Result<StateId> {
        self.n_nodes += 1;
        if self.n_nodes > NODES_MAX {
            return Err(too_complex());
        }
        let part = |this: &mut Automata, next: StateId, node: &Rc<Node>| {
            this.compile(node, next, direction, is_exact)
        };
        stacker::maybe_grow(STACK_RED_ZONE, STACK_SEGMENT, || match node {
            Node::Set(set) => Ok(self.push(State::Char(set.clone(), next))),
            Node::Constraint(index) if is_exact => Ok(self.push(State::Constraint(*index, next))),
            Node::Constraint(_) => Ok(next),
            Node::Group(_, inner) => part(self, next, inner),
            // The referenced text matches the group's pattern, but may have other neighbors.
            // The matcher compares the text itself.
            Node::Backreference(group) => {
                let inner = self.groups[group - 1].clone();
                self.compile(&inner, next, direction, false)
            }
            Node::Sequence(items) => match direction {
                Direction::Forward => items.iter().try_rfold(next, |to, it| part(self, to, it)),
                Direction::Backward => items.iter().try_fold(next, |to, it| part(self, to, it)),
            },
            Node::Choice(branches) => {
                let mut start = None;
                for branch in branches {
                    let entry = part(self, next, branch)?;
                    start =
                        Some(start.map_or(entry, |other| self.push(State::Split(entry, other))));
                }
                Ok(start.unwrap_or(next))
            }
            Node::Repeat(inner, Count { min, max }, _) => {
                let mut start = next;
                if let Some(max) = max {
                    for _ in *min..*max {
                        let entry = part(self, start, inner)?;
                        start = self.push(State::Split(entry, next));
                    }
                    return (0..*min).try_fold(start, |to, _| part(self, to, inner));
                }
                let repeat = self.push(State::Split(next, next));
                let entry = part(self, repeat, inner)?;
                self.states[repeat as usize] = State::Split(entry, next);
                start = if *min == 0 { repeat } else { entry };
                (1..*min).try_fold(start, |to, _| part(self, to, inner))
            }
        })
    }

    /// Returns the set in which an automaton starts.
    pub fn initial(&mut self, start: StateId, context: Context) -> SetId {
        if let Some(set) = self.cache.initial.get(&(start, context)) {
            return *set;
        }
        if self.cache.bytes > CACHE_BYTES_MAX {
            self.cache = Cache::default();
        }
        let members = self.closure(vec![start], context);
        let set = self.intern((start, members));
        self.cache.initial.insert((start, context), set);
        self.cache.bytes += ENTRY_BYTES;
        set
    }

    /// Consumes a character. With `restarts`, a new match also begins after it. Earlier set IDs
    /// become invalid.
    #[inline]
    pub fn step(&mut self, from: SetId, c: char, restarts: bool, context: Context) -> SetId {
        self.steps += 1;
        let known = match dense_slot(from, c, restarts, context) {
            Some(slot) => self.cache.dense[slot],
            None => *self.cache.sparse.get(&(from, c, restarts, context)).unwrap_or(&UNKNOWN),
        };
        if known == UNKNOWN { self.compute_step(from, c, restarts, context) } else { known }
    }

    fn compute_step(
        &mut self,
        mut from: SetId,
        c: char,
        restarts: bool,
        context: Context,
    ) -> SetId {
        let (start, members) = self.cache.sets[from as usize].clone();
        if self.cache.bytes > CACHE_BYTES_MAX {
            self.cache = Cache::default();
            from = self.intern((start, members.clone()));
        }
        self.steps += members.len();
        let targets = members.iter().filter_map(|id| match &self.states[*id as usize] {
            State::Char(set, next) if set.contains(c) => Some(*next),
            _ => None,
        });
        let targets = targets.chain(restarts.then_some(start)).collect();
        let members = self.closure(targets, context);
        let to = self.intern((start, members));
        match dense_slot(from, c, restarts, context) {
            Some(slot) => self.cache.dense[slot] = to,
            None => {
                self.cache.sparse.insert((from, c, restarts, context), to);
                self.cache.bytes += ENTRY_BYTES;
            }
        }
        to
    }

    #[inline]
    pub fn accepts(&self, set: SetId) -> bool {
        self.cache.sets[set as usize].1.first() == Some(&ACCEPT)
    }

    #[inline]
    pub fn is_dead(&self, set: SetId) -> bool {
        self.cache.sets[set as usize].1.is_empty()
    }

    /// Returns the states that are reachable without consuming a character.
    fn closure(&mut self, mut pending: Vec<StateId>, context: Context) -> Rc<[StateId]> {
        self.n_closures += 1;
        self.visited.resize(self.states.len(), 0);
        let mut members = Vec::new();
        while let Some(id) = pending.pop() {
            let last_visit = std::mem::replace(&mut self.visited[id as usize], self.n_closures);
            if last_visit == self.n_closures {
                continue;
            }
            self.steps += 1;
            match self.states[id as usize] {
                State::Accept | State::Char(..) => members.push(id),
                State::Constraint(index, next) if (context >> index) & 1 == 1 => pending.push(next),
                State::Constraint(..) => {}
                State::Split(first, second) => pending.extend([first, second]),
            }
        }
        members.sort_unstable();
        members.into()
    }

    fn intern(&mut self, set: Set) -> SetId {
        let cache = &mut self.cache;
        if let Some(id) = cache.ids.get(&set) {
            return *id;
        }
        let id = cache.sets.len() as SetId;
        cache.bytes += (ROW_LENGTH + set.1.len()) * size_of::<SetId>() + ENTRY_BYTES;
        cache.dense.resize(cache.dense.len() + ROW_LENGTH, UNKNOWN);
        cache.sets.push(set.clone());
        cache.ids.insert(set, id);
        id
    }
}

#[inline]
fn dense_slot(from: SetId, c: char, restarts: bool, context: Context) -> Option<usize> {
    let column = 2 * c as usize + usize::from(restarts);
    (context == 0 && c.is_ascii()).then_some(from as usize * ROW_LENGTH + column)
}
