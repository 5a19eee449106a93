//! Decides whether a document matches a query.

use crate::{
    query::{Node, Operator, Query, Term},
    vector::Vector,
};

/// A document, or a part of one.
pub trait Document {
    /// Returns true if the term occurs.
    fn has(&self, term: &Term) -> bool;
    /// Returns the ascending positions of the term, or `None` if it occurs at unknown positions.
    fn positions(&self, term: &Term) -> Option<Vec<usize>>;
}

impl Document for Vector<'_> {
    fn has(&self, term: &Term) -> bool {
        let mut found = self.find(&term.text, term.is_prefix).iter().map(|it| &it.positions);
        found.any(|positions| {
            positions.is_empty() || positions.iter().any(|it| term.accepts(it.weight))
        })
    }

    fn positions(&self, term: &Term) -> Option<Vec<usize>> {
        let mut all = Vec::new();
        for lexeme in self.find(&term.text, term.is_prefix) {
            lexeme.positions.first()?;
            all.extend(
                lexeme
                    .positions
                    .iter()
                    .filter(|it| term.accepts(it.weight))
                    .map(|it| usize::from(it.at)),
            );
        }
        all.sort_unstable();
        all.dedup();
        Some(all)
    }
}

/// The matches of an operand inside a phrase.
#[derive(Default)]
struct Matches {
    /// The positions at which a match ends or, if `is_inverted`, the only ones at which none does.
    ends: Vec<usize>,
    is_inverted: bool,
    /// The distance from the first to the last word of a match.
    width: usize,
}

impl Matches {
    fn is_empty(&self) -> bool {
        self.ends.is_empty() && !self.is_inverted
    }
}

/// Returns `None` if the answer depends on unknown positions.
fn matches_of(node: &Node, document: &dyn Document) -> Option<Matches> {
    cortex_limits::poll();
    let (operator, left, right) = match node {
        Node::Term(term) => {
            return Some(Matches { ends: document.positions(term)?, ..Matches::default() });
        }
        Node::Not(operand) => {
            return matches_of(operand, document)
                .map(|it| Matches { is_inverted: !it.is_inverted, ..it });
        }
        Node::Binary(operator, left, right) => {
            (*operator, matches_of(left, document), matches_of(right, document))
        }
    };
    let is_or = operator == Operator::Or;
    if !is_or && [&left, &right].into_iter().flatten().any(Matches::is_empty) {
        return Some(Matches::default());
    }
    let (left, right) = (left?, right?);
    let [left_width, right_width] =
        [&left, &right].map(|it| if it.is_empty() { 0 } else { it.width });
    let (width, right_shift) = match operator {
        Operator::Phrase(distance) => (left_width + usize::from(distance) + right_width, 0),
        _ => (left_width.max(right_width), left_width.saturating_sub(right_width)),
    };
    let sides = [(&left, width - left_width), (&right, right_shift)];
    let combine = |[left, right]: [bool; 2]| if is_or { left || right } else { left && right };
    let is_inverted = combine([left.is_inverted, right.is_inverted]);
    let mut ends: Vec<usize> =
        sides.iter().flat_map(|(side, shift)| side.ends.iter().map(move |it| it + shift)).collect();
    ends.sort_unstable();
    ends.dedup();
    ends.retain(|end| {
        let holds = |(side, shift): (&Matches, usize)| {
            end.checked_sub(shift).is_some_and(|it| side.ends.binary_search(&it).is_ok())
                != side.is_inverted
        };
        combine(sides.map(holds)) != is_inverted
    });
    Some(Matches { ends, is_inverted, width })
}

impl Node {
    /// Returns true if the document matches.
    pub fn matches(&self, document: &dyn Document) -> bool {
        match self {
            Node::Term(term) => document.has(term),
            Node::Not(operand) => !operand.matches(document),
            Node::Binary(Operator::And, left, right) => {
                left.matches(document) && right.matches(document)
            }
            Node::Binary(Operator::Or, left, right) => {
                left.matches(document) || right.matches(document)
            }
            Node::Binary(Operator::Phrase(_), ..) => {
                matches_of(self, document).is_some_and(|it| !it.is_empty())
            }
        }
    }
}

impl Query {
    /// Returns true if the document matches.
    pub fn matches(&self, document: &dyn Document) -> bool {
        self.0.as_ref().is_some_and(|root| root.matches(document))
    }
}

/// A sequence of words, each with its position and the terms that it matches.
pub(crate) struct Span<'a, W>(pub &'a [W]);

/// A word of a `Span`.
pub(crate) trait Occurrence {
    fn position(&self) -> usize;
    fn is_of(&self, term: &Term) -> bool;
}

impl<W: Occurrence> Document for Span<'_, W> {
    fn has(&self, term: &Term) -> bool {
        self.0.iter().any(|it| it.is_of(term))
    }

    fn positions(&self, term: &Term) -> Option<Vec<usize>> {
        let mut all: Vec<usize> =
            self.0.iter().filter(|it| it.is_of(term)).map(W::position).collect();
        all.dedup();
        Some(all)
    }
}
