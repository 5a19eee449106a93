//! Builds a `tsquery` from its text form, or from the text of a search.

use crate::{
    Error, Result,
    defined::Configuration,
    is_letter, is_space,
    query::{DEPTH_MAX, Node, Operator, Query, Term, too_deep},
    vector::weight_of,
    word_input,
};

/// The syntax of a search.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Syntax {
    /// The operators of `tsquery`.
    Operators,
    /// Words that must all occur.
    Plain,
    /// Words that must follow each other.
    Phrase,
    /// Words, quoted phrases, `or` and `-`.
    Web,
}

/// A part of a query without its stop words. A phrase counts the removed words in its distances.
#[derive(Default)]
struct Part {
    node: Option<Node>,
    /// The distances that were removed at the left and the right edge.
    before: usize,
    after: usize,
    depth: usize,
}

impl Part {
    fn term(term: Option<Term>) -> Part {
        Part { node: term.map(Node::Term), ..Part::default() }
    }

    fn negated(self) -> Result<Part> {
        let depth = Some(self.depth + 1).filter(|it| *it <= DEPTH_MAX).ok_or_else(too_deep)?;
        Ok(Part { node: self.node.map(|it| Node::Not(it.into())), depth, ..self })
    }

    fn join(mut self, operator: Operator, mut right: Part) -> Result<Part> {
        cortex_limits::poll();
        let gap = match operator {
            Operator::Phrase(distance) => Some(self.after + usize::from(distance) + right.before),
            _ => None,
        };
        Ok(match (self.node.take(), right.node.take()) {
            (None, None) => {
                let width = gap.unwrap_or(self.after.max(right.before));
                Part { before: width, after: width, ..Part::default() }
            }
            (None, node) => Part { node, before: gap.unwrap_or(right.before), ..right },
            (node, None) => Part { node, after: gap.unwrap_or(self.after), ..self },
            (Some(first), Some(second)) => {
                let depth = Some(self.depth.max(right.depth) + 1)
                    .filter(|it| *it <= DEPTH_MAX)
                    .ok_or_else(too_deep)?;
                let operator = gap.map_or(Ok(operator), |it| Operator::phrase(it as i64))?;
                let (before, after) = gap.map_or((0, 0), |_| (self.before, right.after));
                Part {
                    node: Some(Node::Binary(operator, first.into(), second.into())),
                    before,
                    after,
                    depth,
                }
            }
        })
    }
}

/// Returns the lexemes of a text, joined by an operator. They get the weights of `like`.
fn words(config: Configuration<'_>, operator: Operator, like: &Term) -> Result<Part> {
    let (mut part, mut n_stop_words) = (Part::default(), 0);
    for word in config.words(&like.text) {
        let Some(text) = word else {
            n_stop_words += 1;
            continue;
        };
        let next = Part {
            before: std::mem::take(&mut n_stop_words),
            ..Part::term(Some(Term { text, weights: like.weights, is_prefix: like.is_prefix }))
        };
        part = if part.node.is_some() {
            part.join(operator, next)?
        } else {
            Part { before: 0, ..next }
        };
    }
    Ok(part)
}

fn plain(text: &str) -> Term {
    Term { text: text.to_owned(), weights: 0, is_prefix: false }
}

fn is_operator(c: char) -> bool {
    "!&|()<".contains(c)
}

/// A construct whose last operand has not ended.
enum Open {
    Not,
    Parenthesis,
    Binary(Part, Operator),
}

struct Reader<'a> {
    text: &'a str,
    rest: &'a str,
    /// Normalizes the operands, unless the text is that of a `tsquery` value.
    config: Option<Configuration<'a>>,
}

impl Reader<'_> {
    fn malformed(&self) -> Error {
        Error::Syntax(format!("syntax error in tsquery: \"{}\"", self.text))
    }

    fn eat(&mut self, symbol: char) -> bool {
        self.rest = self.rest.trim_start_matches(is_space);
        self.rest.strip_prefix(symbol).map(|rest| self.rest = rest).is_some()
    }

    /// Reads operands and their operators. It does not recurse, because the text of a valid query
    /// can nest twice as deeply as the query.
    fn expression(&mut self) -> Result<Part> {
        let mut open = Vec::new();
        loop {
            let mut part = self.operand(&mut open)?;
            let mut next = self.operator()?;
            loop {
                match open.pop() {
                    Some(Open::Not) => part = part.negated()?,
                    Some(Open::Binary(left, operator))
                        if next.is_none_or(|it| it.priority() <= operator.priority()) =>
                    {
                        part = left.join(operator, part)?;
                    }
                    Some(Open::Parenthesis) if next.is_none() => {
                        if !self.eat(')') {
                            return Err(self.malformed());
                        }
                        next = self.operator()?;
                    }
                    other => {
                        open.extend(other);
                        break;
                    }
                }
            }
            let Some(operator) = next else { return Ok(part) };
            open.push(Open::Binary(part, operator));
        }
    }

    fn operator(&mut self) -> Result<Option<Operator>> {
        if self.eat('&') {
            return Ok(Some(Operator::And));
        } else if self.eat('|') {
            return Ok(Some(Operator::Or));
        } else if !self.eat('<') {
            return Ok(None);
        }
        let (distance, rest) = self.rest.split_once('>').ok_or_else(|| self.malformed())?;
        self.rest = rest;
        match distance {
            "-" => Operator::phrase(1),
            _ if distance.is_empty() || !distance.bytes().all(|it| it.is_ascii_digit()) => {
                Err(self.malformed())
            }
            _ => Operator::phrase(distance.parse().unwrap_or(i64::MAX)),
        }
        .map(Some)
    }

    /// Reads up to the end of the next term.
    fn operand(&mut self, open: &mut Vec<Open>) -> Result<Part> {
        // The text of a valid query has at most one pair of parentheses for each operator.
        while open.len() <= 2 * DEPTH_MAX {
            if self.eat('!') {
                open.push(Open::Not);
            } else if self.eat('(') {
                open.push(Open::Parenthesis);
            } else {
                return self.term();
            }
        }
        Err(too_deep())
    }

    fn term(&mut self) -> Result<Part> {
        if self.rest.is_empty() {
            return Err(Error::Syntax(format!("no operand in tsquery: \"{}\"", self.text)));
        }
        let word = (!self.rest.starts_with(':'))
            .then(|| word_input::read(&mut self.rest, is_operator))
            .flatten();
        let mut term = plain(&word.ok_or_else(|| self.malformed())?);
        if let Some(labels) = self.rest.strip_prefix(':') {
            self.rest = labels.trim_start_matches(|c| c == '*' || weight_of(c).is_some());
            let labels = &labels[..labels.len() - self.rest.len()];
            term.is_prefix = labels.contains('*');
            term.weights = labels.chars().filter_map(weight_of).fold(0, |all, it| all | 1 << it);
        }
        match self.config {
            Some(config) => words(config, Operator::Phrase(1), &term),
            None => word_input::check_length(&term.text).map(|()| Part::term(Some(term))),
        }
    }
}

fn with_operators(text: &str, config: Option<Configuration<'_>>) -> Result<Part> {
    let mut reader = Reader { text, rest: text.trim_start_matches(is_space), config };
    if reader.rest.is_empty() {
        return Ok(Part::default());
    }
    let part = reader.expression()?;
    if reader.rest.chars().all(is_space) { Ok(part) } else { Err(reader.malformed()) }
}

/// Returns the text after the word `or`, if that is an operator here.
fn after_or(text: &str) -> Option<&str> {
    let rest = text.get(..2).filter(|it| it.eq_ignore_ascii_case("or")).map(|_| &text[2..])?;
    let mut chars = rest.chars();
    let is_word =
        chars.next().is_none_or(|c| c == '-' || c == '_' || c.is_ascii_digit() || is_letter(c));
    (!is_word && !chars.all(is_space)).then_some(rest)
}

/// Reads the syntax of web search, in which every text is valid.
fn web(text: &str, config: Configuration<'_>) -> Result<Part> {
    let is_skipped = |c| is_space(c) || is_operator(c);
    let (mut rest, mut any, mut all) = (text, Part::default(), None::<Part>);
    while !rest.is_empty() {
        let operand = rest.trim_start_matches(|c| is_skipped(c) || c == '-');
        let n_negations = rest[..rest.len() - operand.len()].matches('-').count();
        let word;
        (word, rest) = match operand.strip_prefix('"') {
            Some(phrase) => phrase.split_once('"').unwrap_or((phrase, "")),
            None => {
                let mut ends = operand
                    .char_indices()
                    .skip(1)
                    .filter(|(_, c)| is_skipped(*c) || "\":".contains(*c));
                operand.split_at(ends.next().map_or(operand.len(), |it| it.0))
            }
        };
        let part = words(config, Operator::Phrase(1), &plain(word))?;
        let part = (0..n_negations).try_fold(part, |part, _| part.negated())?;
        let joined = match all.take() {
            Some(all) => all.join(Operator::And, part)?,
            None => part,
        };
        rest = rest.trim_start_matches(is_skipped);
        match after_or(rest) {
            Some(after) => (any, rest) = (any.join(Operator::Or, joined)?, after),
            None => all = Some(joined),
        }
    }
    any.join(Operator::Or, all.unwrap_or_default())
}

impl Query {
    /// Reads the text form, whose lexemes are taken as they are.
    pub fn parse(text: &str) -> Result<Query> {
        Ok(Query(with_operators(text, None)?.node))
    }

    /// Returns the query for a search, with the lexemes that a configuration gives its words.
    pub fn of_search<'d>(
        config: impl Into<Configuration<'d>>,
        syntax: Syntax,
        text: &str,
    ) -> Result<Query> {
        let config = config.into();
        let part = match syntax {
            Syntax::Operators => with_operators(text, Some(config)),
            Syntax::Plain => words(config, Operator::And, &plain(text)),
            Syntax::Phrase => words(config, Operator::Phrase(1), &plain(text)),
            Syntax::Web => web(text, config),
        };
        Ok(Query(part?.node))
    }
}
