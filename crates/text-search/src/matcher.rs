//! Matches one query against the text of many stored `tsvector` values.

use memchr::memmem::Finder;

use crate::{
    Result,
    query::{Node, Operator, Query, Term},
    vector::Vector,
};

/// A longer query parses the whole document instead of looking for each of its terms.
const SHORT_TERMS_MAX: usize = 16;

pub struct Matcher {
    query: Query,
    /// `None` if the query needs positions or weights, or is long.
    search: Option<Search>,
}

/// A query that substring searches decide.
enum Search {
    /// A lexeme as it is written, without the closing quote if it is a prefix.
    Lexeme {
        quoted: Box<Finder<'static>>,
        is_prefix: bool,
    },
    Not(Box<Search>),
    And(Box<[Search; 2]>),
    Or(Box<[Search; 2]>),
}

impl Matcher {
    pub fn new(query: Query) -> Matcher {
        let root = query.0.as_ref().filter(|_| terms(&query).len() <= SHORT_TERMS_MAX);
        Matcher { search: root.and_then(Search::new), query }
    }

    /// The document must be as `Display` writes a `Vector`.
    pub fn matches(&self, document: &str) -> Result<bool> {
        if let Some(search) = &self.search {
            return Ok(search.matches(document.as_bytes()));
        }
        let terms = terms(&self.query);
        let is_needed = |lexeme: &str| {
            terms.len() > SHORT_TERMS_MAX || terms.iter().any(|it| it.matches(lexeme))
        };
        Ok(self.query.matches(&Vector::parse_some(document, is_needed)?))
    }
}

fn terms(query: &Query) -> Vec<&Term> {
    query.0.iter().flat_map(Node::terms).collect()
}

impl Search {
    fn new(node: &Node) -> Option<Search> {
        let both = |left, right| Some(Box::new([Search::new(left)?, Search::new(right)?]));
        match node {
            // A space or a colon could follow a closing quote, and the others are escaped.
            Node::Term(Term { text, weights: 0, is_prefix })
                if !text.contains([' ', ':', '\'', '\\']) =>
            {
                let quoted = format!("'{text}{}", if *is_prefix { "" } else { "'" });
                Some(Search::Lexeme {
                    quoted: Box::new(Finder::new(&quoted).into_owned()),
                    is_prefix: *is_prefix,
                })
            }
            Node::Not(operand) => Some(Search::Not(Box::new(Search::new(operand)?))),
            Node::Binary(Operator::And, left, right) => both(left, right).map(Search::And),
            Node::Binary(Operator::Or, left, right) => both(left, right).map(Search::Or),
            Node::Term(_) | Node::Binary(Operator::Phrase(_), ..) => None,
        }
    }

    fn matches(&self, text: &[u8]) -> bool {
        match self {
            // Quotes inside a lexeme are doubled.
            Search::Lexeme { quoted, is_prefix } => quoted.find_iter(text).any(|at| {
                (at == 0 || text[at - 1] == b' ')
                    && (*is_prefix || text.get(at + quoted.needle().len()) != Some(&b'\''))
            }),
            Search::Not(operand) => !operand.matches(text),
            Search::And(operands) => operands.iter().all(|it| it.matches(text)),
            Search::Or(operands) => operands.iter().any(|it| it.matches(text)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::vector::{Lexeme, Position};

    #[test]
    fn searching_the_text_equals_parsing_it() -> Result<()> {
        let words =
            ["a", "ab", "ba", "a'", "'a", "'a'", "b 'a' b", "a ", " ", ":1 ", "1", "a\\", "é"];
        let pairs = words.iter().flat_map(|first| words.map(|second| [*first, second]));
        for (number, pair) in pairs.enumerate() {
            let positions = vec![Position::new(1, 0); number % 2];
            let document = Vector::new(
                pair.map(|it| Lexeme { text: it.into(), positions: positions.clone() }).into(),
            )?;
            for (word, is_prefix) in words.iter().flat_map(|it| [(it, false), (it, true)]) {
                let query =
                    Query(Some(Node::Term(Term { text: word.to_string(), weights: 0, is_prefix })));
                let expected = query.matches(&document);
                assert_eq!(
                    Matcher::new(query).matches(&document.to_string())?,
                    expected,
                    "{word} in {document}"
                );
            }
        }
        Ok(())
    }
}
