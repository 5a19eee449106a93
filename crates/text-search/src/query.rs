//! `tsquery`: lexemes combined with AND, OR, NOT and FOLLOWED BY.

use std::fmt;

pub use crate::query_input::Syntax;
use crate::{Error, Result, vector::letter_of, word_input};

/// The greatest depth of a query. All operations on queries are recursive.
pub const DEPTH_MAX: usize = 1_000;
/// The greatest distance of FOLLOWED BY.
pub const DISTANCE_MAX: u16 = 16_384;

/// A lexeme to search for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Term {
    pub text: String,
    /// One bit for each weight that matches, from bit 0 for D. Without any, all weights match.
    pub weights: u8,
    pub is_prefix: bool,
}

impl Term {
    /// Returns true if a position of this weight matches.
    pub fn accepts(&self, weight: u8) -> bool {
        self.weights == 0 || self.weights & (1 << weight) != 0
    }

    /// Returns true if the term matches a lexeme.
    pub fn matches(&self, lexeme: &str) -> bool {
        if self.is_prefix { lexeme.starts_with(&self.text) } else { lexeme == self.text }
    }
}

/// A binary operator.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Operator {
    Or,
    And,
    /// The right operand begins this many words after the left one ends.
    Phrase(u16),
}

impl Operator {
    pub(crate) fn priority(self) -> u8 {
        match self {
            Operator::Or => 1,
            Operator::And => 2,
            Operator::Phrase(_) => 3,
        }
    }

    /// Returns FOLLOWED BY with a distance that a user gave.
    pub fn phrase(distance: i64) -> Result<Operator> {
        u16::try_from(distance).ok().filter(|it| *it <= DISTANCE_MAX).map(Operator::Phrase).ok_or_else(|| {
            Error::InvalidParameter(format!("distance in phrase operator must be an integer value between zero and {DISTANCE_MAX} inclusive"))
        })
    }
}

/// A query that is not empty.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Node {
    Term(Term),
    Not(Box<Node>),
    Binary(Operator, Box<Node>, Box<Node>),
}

/// A query. The empty query matches nothing.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Query(pub Option<Node>);

pub(crate) fn too_deep() -> Error {
    Error::Limit(format!("tsquery has more than {DEPTH_MAX} nested or chained operators"))
}

impl Node {
    /// Returns the terms, from right to left.
    pub fn terms(&self) -> Vec<&Term> {
        self.nodes()
            .into_iter()
            .filter_map(|it| if let Node::Term(term) = it { Some(term) } else { None })
            .collect()
    }

    /// Returns the nodes in the order of the binary format: an operator, its right operand, and
    /// its left operand.
    pub fn nodes(&self) -> Vec<&Node> {
        let (mut pending, mut nodes) = (vec![self], Vec::new());
        while let Some(node) = pending.pop() {
            nodes.push(node);
            match node {
                Node::Term(_) => {}
                Node::Not(operand) => pending.push(operand),
                Node::Binary(_, left, right) => pending.extend([&**left, &**right]),
            }
        }
        nodes
    }

    fn depth(&self) -> usize {
        match self {
            Node::Term(_) => 0,
            Node::Not(operand) => 1 + operand.depth(),
            Node::Binary(_, left, right) => 1 + left.depth().max(right.depth()),
        }
    }

    /// Returns the part of the query that an index can search for, if it has one.
    pub fn indexable(&self) -> Option<Node> {
        match self {
            Node::Term(_) => Some(self.clone()),
            Node::Not(_) => None,
            Node::Binary(operator, left, right) => match (left.indexable(), right.indexable()) {
                (Some(left), Some(right)) => {
                    Some(Node::Binary(*operator, left.into(), right.into()))
                }
                (left, right) => left.or(right).filter(|_| *operator != Operator::Or),
            },
        }
    }

    fn write(&self, f: &mut fmt::Formatter<'_>, outer: u8) -> fmt::Result {
        match self {
            Node::Term(Term { text, weights, is_prefix }) => {
                word_input::write(f, text)?;
                f.write_str(if *is_prefix {
                    ":*"
                } else if *weights != 0 {
                    ":"
                } else {
                    ""
                })?;
                (0..4)
                    .rev()
                    .filter(|it| weights & (1 << it) != 0)
                    .try_for_each(|it| write!(f, "{}", letter_of(it)))
            }
            Node::Not(operand) => f.write_str("!").and_then(|()| operand.write(f, 4)),
            Node::Binary(operator, left, right) => {
                let (priority, is_phrase) =
                    (operator.priority(), matches!(operator, Operator::Phrase(_)));
                f.write_str(if priority < outer { "( " } else { "" })?;
                left.write(f, priority)?;
                match operator {
                    Operator::Or => f.write_str(" | "),
                    Operator::And => f.write_str(" & "),
                    Operator::Phrase(1) => f.write_str(" <-> "),
                    Operator::Phrase(distance) => write!(f, " <{distance}> "),
                }?;
                right.write(f, priority + u8::from(is_phrase))?;
                f.write_str(if priority < outer { " )" } else { "" })
            }
        }
    }
}

impl Query {
    /// Returns a query, unless it is too deep.
    pub fn new(root: Option<Node>) -> Result<Query> {
        if root.as_ref().is_some_and(|it| it.depth() > DEPTH_MAX) {
            Err(too_deep())
        } else {
            Ok(Query(root))
        }
    }

    /// Combines two queries. An empty one is left out.
    pub fn join(self, operator: Operator, other: Query) -> Result<Query> {
        Query::new(match (self.0, other.0) {
            (Some(left), Some(right)) => Some(Node::Binary(operator, left.into(), right.into())),
            (left, right) => left.or(right),
        })
    }

    /// Negates the query, unless it is empty.
    pub fn negated(self) -> Result<Query> {
        Query::new(self.0.map(|it| Node::Not(it.into())))
    }
}

impl fmt::Display for Query {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.as_ref().map_or(Ok(()), |root| root.write(f, 0))
    }
}
