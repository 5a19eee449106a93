//! Division of a pattern into the pieces whose boundaries decide what the groups capture.
//!
//! PostgreSQL first fixes the extent of the whole match. It then gives each piece, from left to
//! right, the longest or shortest text that still lets the remaining pieces match. Neighboring
//! atoms without groups form one piece as long as their preferences agree.

use std::{cell::Cell, ops::Range, rc::Rc};

use super::{
    automaton::StateId,
    syntax::{Count, Node, Preference},
};

#[derive(Debug)]
pub(super) struct Piece {
    pub node: Rc<Node>,
    pub traits: Traits,
    pub shape: Shape,
    /// Start states of the forward and the backward automaton, once they are compiled.
    pub automata: [Cell<Option<StateId>>; 2],
}

#[derive(Debug)]
pub(super) enum Shape {
    /// Contains no groups and no back-references.
    Plain,
    Group(usize, Box<Piece>),
    Backreference(usize, Count),
    Sequence(Vec<Piece>),
    Choice(Vec<Piece>),
    /// `rest` is `body*`, which finds the positions from which the loop can be completed.
    Loop {
        body: Box<Piece>,
        count: Count,
        rest: Box<Piece>,
    },
}

#[derive(Clone, Debug, Default)]
pub(super) struct Traits {
    /// The preference of the first part that has one.
    preference: Option<Preference>,
    /// True if parts have opposite preferences.
    is_mixed: bool,
    /// Numbers of the groups inside.
    pub groups: Range<usize>,
    pub has_backreferences: bool,
}

impl Traits {
    fn preferring(preference: Option<Preference>) -> Traits {
        Traits { preference, ..Traits::default() }
    }

    pub fn prefers_shortest(&self) -> bool {
        self.preference == Some(Preference::Shortest)
    }

    fn is_plain(&self) -> bool {
        self.groups.is_empty() && !self.has_backreferences
    }

    fn followed_by(&self, next: &Traits) -> Traits {
        let conflicts = self.preference.zip(next.preference).is_some_and(|(a, b)| a != b);
        let groups = match (self.groups.is_empty(), next.groups.is_empty()) {
            (true, _) => next.groups.clone(),
            (_, true) => self.groups.clone(),
            _ => self.groups.start..next.groups.end,
        };
        Traits {
            preference: self.preference.or(next.preference),
            is_mixed: self.is_mixed || next.is_mixed || conflicts,
            groups,
            has_backreferences: self.has_backreferences || next.has_backreferences,
        }
    }
}

impl Piece {
    fn new(node: Rc<Node>, traits: Traits, shape: Shape) -> Piece {
        let shape = if traits.is_plain() { Shape::Plain } else { shape };
        Piece { node, traits, shape, automata: Default::default() }
    }

    fn plain(node: Node, traits: Traits) -> Piece {
        Piece::new(Rc::new(node), traits, Shape::Plain)
    }

    pub fn of(node: &Rc<Node>) -> Piece {
        let (traits, shape) = match &**node {
            Node::Set(_) | Node::Constraint(_) => (Traits::default(), Shape::Plain),
            Node::Group(number, inner) => {
                let inner = Piece::of(inner);
                let own = Traits { groups: *number..number + 1, ..Traits::default() };
                (own.followed_by(&inner.traits), Shape::Group(*number, Box::new(inner)))
            }
            Node::Backreference(group) => {
                let traits = Traits { has_backreferences: true, ..Traits::default() };
                (traits, Shape::Backreference(*group, Count::ONCE))
            }
            Node::Sequence(items) => {
                let pieces = sequence(items);
                (combined(None, &pieces), Shape::Sequence(pieces))
            }
            Node::Choice(branches) => {
                let pieces: Vec<Piece> = branches.iter().map(Piece::of).collect();
                (combined(Some(Preference::Longest), &pieces), Shape::Choice(pieces))
            }
            Node::Repeat(_, Count { max: Some(0), .. }, _) => (Traits::default(), Shape::Plain),
            Node::Repeat(inner, count, preference) => repeat(inner, *count, *preference),
        };
        Piece::new(node.clone(), traits, shape)
    }
}

fn combined(preference: Option<Preference>, pieces: &[Piece]) -> Traits {
    pieces.iter().fold(Traits::preferring(preference), |all, piece| all.followed_by(&piece.traits))
}

fn sequence(items: &[Rc<Node>]) -> Vec<Piece> {
    let mut pieces = Vec::new();
    let (mut run, mut run_traits) = (Vec::new(), Traits::default());
    for item in items {
        let piece = Piece::of(item);
        let joined = run_traits.followed_by(&piece.traits);
        if joined.is_plain() && !joined.is_mixed {
            run.push(item.clone());
            run_traits = joined;
            continue;
        }
        let (nodes, traits) = (std::mem::take(&mut run), std::mem::take(&mut run_traits));
        if !nodes.is_empty() {
            pieces.push(Piece::plain(Node::Sequence(nodes), traits));
        }
        pieces.push(piece);
    }
    if !run.is_empty() {
        pieces.push(Piece::plain(Node::Sequence(run), run_traits));
    }
    pieces
}

fn repeat(inner: &Rc<Node>, count: Count, preference: Option<Preference>) -> (Traits, Shape) {
    let body = Piece::of(inner);
    let traits = Traits::preferring(preference).followed_by(&body.traits);
    let repeated = |count| {
        let node = Node::Repeat(inner.clone(), count, None);
        Piece::plain(node, Traits::preferring(traits.preference))
    };
    let shape = match **inner {
        Node::Backreference(group) => Shape::Backreference(group, count),
        _ if count == Count::ONCE => Shape::Sequence(vec![body]),
        // Only the last iteration captures, so the earlier ones form one plain piece.
        _ if count.min > 0 && !traits.has_backreferences => {
            let earlier = Count { min: count.min - 1, max: count.max.map(|max| max - 1) };
            Shape::Sequence(vec![repeated(earlier), body])
        }
        _ => Shape::Loop { body: Box::new(body), count, rest: Box::new(repeated(Count::ANY)) },
    };
    (traits, shape)
}
