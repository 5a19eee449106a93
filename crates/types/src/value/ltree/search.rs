//! The type ltxtquery: a condition on the labels of a path, such as `Europe & !(a | b*)`.

use std::fmt;

use super::{Input, labels, word::Word};
use crate::{
    error::{ValueError, ValueErrorKind},
    types::SqlType,
};

/// Limits the recursion over parentheses and negations.
const DEPTH_MAX: usize = 100;

/// A value of ltxtquery.
#[derive(Debug)]
pub struct Search<'a>(Node<'a>);

#[derive(Debug)]
enum Node<'a> {
    Word(Word<'a>),
    Not(Box<Node<'a>>),
    And(Vec<Node<'a>>),
    Or(Vec<Node<'a>>),
}

impl<'a> Node<'a> {
    fn parse(input: &mut Input<'a>, depth: usize) -> Result<Node<'a>, ValueError> {
        let joined = |mut nodes: Vec<Node<'a>>, join: fn(Vec<Node<'a>>) -> Node<'a>| {
            if nodes.len() == 1 { nodes.remove(0) } else { join(nodes) }
        };
        let all = |input: &mut Input<'a>| {
            Ok(joined(input.list('&', |input| Node::operand(input, depth))?, Node::And))
        };
        Ok(joined(input.list('|', all)?, Node::Or))
    }

    fn operand(input: &mut Input<'a>, depth: usize) -> Result<Node<'a>, ValueError> {
        if depth > DEPTH_MAX {
            let message = format!("ltxtquery is nested more than {DEPTH_MAX} levels deep");
            return Err(ValueError::new(ValueErrorKind::LimitExceeded, message));
        }
        input.take_while(char::is_whitespace);
        let node = if input.eat('!') {
            // The canonical text of `!!a` is `!( !a )`, which must not count as deeper.
            input.take_while(char::is_whitespace);
            let depth = depth + usize::from(!input.rest.starts_with('('));
            Node::Not(Box::new(Node::operand(input, depth)?))
        } else if input.eat('(') {
            let inner = Node::parse(input, depth + 1)?;
            input.eat(')').then_some(inner).ok_or_else(|| input.unexpected())?
        } else {
            Node::Word(Word::parse(input)?)
        };
        input.take_while(char::is_whitespace);
        Ok(node)
    }

    fn holds(&self, path: &str) -> bool {
        match self {
            Node::Word(word) => labels(path).any(|label| word.matches(label)),
            Node::Not(node) => !node.holds(path),
            Node::And(nodes) => nodes.iter().all(|it| it.holds(path)),
            Node::Or(nodes) => nodes.iter().any(|it| it.holds(path)),
        }
    }
}

impl fmt::Display for Node<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (nodes, operator) = match self {
            Node::Word(word) => return word.fmt(f),
            Node::Not(node) if matches!(**node, Node::Word(_)) => return write!(f, "!{node}"),
            Node::Not(node) => return write!(f, "!( {node} )"),
            Node::And(nodes) => (nodes, " & "),
            Node::Or(nodes) => (nodes, " | "),
        };
        for (at, node) in nodes.iter().enumerate() {
            f.write_str(if at > 0 { operator } else { "" })?;
            if matches!(node, Node::Or(_)) { write!(f, "( {node} )") } else { node.fmt(f) }?;
        }
        Ok(())
    }
}

impl<'a> Search<'a> {
    pub fn parse(text: &'a str) -> Result<Search<'a>, ValueError> {
        let mut input = Input::new(SqlType::Ltxtquery, text);
        let node = Node::parse(&mut input, 0)?;
        input.end().map(|()| Search(node))
    }

    pub fn matches(&self, path: &str) -> bool {
        self.0.holds(path)
    }
}

impl fmt::Display for Search<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}
