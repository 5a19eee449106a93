//! Limits on the depth of statements, checked on tokens before any recursive code runs.

use sqlparser::tokenizer::{Token, TokenWithSpan};

use crate::{
    ParseError, ParseErrorKind, dialect::is_word, grammar::operand::LEFT_DEEP_TERMS_MAX,
    positions::char_position,
};

/// Parentheses and brackets inside each other. PostgreSQL stops at some thousands.
const NESTING_MAX: usize = 250;

/// Operators, casts, joins and set operations in one chain. A left-deep tree of this depth must
/// fit the stack of every recursive pass after the parser.
const CHAIN_MAX: usize = 4_000;

/// OR and WHEN in one expression, and AND in one of its terms.
const TERMS_MAX: usize = 10_000;

const OPERATORS: [&str; 11] = [
    "not", "is", "like", "ilike", "similar", "isnull", "notnull", "collate", "zone", "in",
    "overlaps",
];

/// The counts for one pair of parentheses or one CASE.
#[derive(Default)]
struct Level {
    is_case: bool,
    /// Operators in the current term.
    operators: usize,
    /// Operators in the longest finished term of the current list element.
    longest_term: usize,
    /// Joins and set operations in the current list element.
    relations: usize,
    /// OR and WHEN in the current list element, with those in its parentheses.
    terms: usize,
    /// AND in the current term of OR or WHEN, with those in its parentheses.
    conjuncts: usize,
    /// AND in the longest finished term.
    most_conjuncts: usize,
    /// BETWEEN whose AND is still to come.
    open_ranges: usize,
    /// Depth and terms of the largest finished list element.
    largest: (usize, usize),
}

impl Level {
    fn depth(&self) -> usize {
        self.operators.max(self.longest_term) + self.relations
    }

    fn end_conjunct(&mut self) {
        self.longest_term = self.longest_term.max(std::mem::take(&mut self.operators));
    }

    fn end_term(&mut self) {
        self.end_conjunct();
        self.most_conjuncts = self.most_conjuncts.max(std::mem::take(&mut self.conjuncts));
    }

    fn end_element(&mut self) {
        self.end_term();
        // A chain of terms is at most this deep, whether it is left-deep or balanced.
        let chains = [self.terms, self.most_conjuncts].map(|it| it.min(LEFT_DEEP_TERMS_MAX));
        let depth = self.depth() + chains[0] + chains[1];
        let largest = (self.largest.0.max(depth), self.largest.1.max(self.terms));
        let Level { is_case, most_conjuncts, .. } = *self;
        *self = Level { is_case, most_conjuncts, largest, ..Level::default() };
    }
}

/// The open levels. The counts of a level are added to the level around it, because the optimizer
/// removes parentheses.
#[derive(Default)]
struct Levels {
    current: Level,
    outer: Vec<Level>,
    parentheses: usize,
}

impl Levels {
    fn open(&mut self, is_case: bool) {
        self.parentheses += usize::from(!is_case);
        self.outer
            .push(std::mem::replace(&mut self.current, Level { is_case, ..Level::default() }));
    }

    fn close(&mut self) {
        let Some(outer) = self.outer.pop() else { return };
        let mut inner = std::mem::replace(&mut self.current, outer);
        inner.end_element();
        self.parentheses -= usize::from(!inner.is_case);
        let (depth, terms) = inner.largest;
        self.current.operators += depth;
        self.current.terms += terms;
        self.current.conjuncts += inner.most_conjuncts;
    }

    fn count(&mut self, token: &TokenWithSpan, is_name: bool) {
        let is_any = |words: &[&str]| words.iter().any(|word| is_word(token, word));
        match &token.token {
            Token::LParen | Token::LBracket => self.open(false),
            Token::RParen | Token::RBracket => {
                while self.current.is_case {
                    self.close();
                }
                self.close();
            }
            Token::Comma => self.current.end_element(),
            Token::Word(_) if is_name => {}
            Token::Word(_) if is_any(&["case"]) => self.open(true),
            Token::Word(_) if self.current.is_case && is_any(&["end"]) => self.close(),
            Token::Word(_) if is_any(&["or", "when"]) => {
                self.current.end_term();
                self.current.terms += 1;
            }
            Token::Word(_) if is_any(&["between"]) => {
                self.current.open_ranges += 1;
                self.current.operators += 1;
            }
            Token::Word(_) if is_any(&["and"]) && self.current.open_ranges > 0 => {
                self.current.open_ranges -= 1;
            }
            Token::Word(_) if is_any(&["and"]) => {
                self.current.end_conjunct();
                self.current.conjuncts += 1;
            }
            Token::Word(_) if is_any(&["union", "intersect", "except", "join"]) => {
                self.current.relations += 1;
            }
            Token::Word(_) if !is_any(&OPERATORS) => {}
            Token::Number(..)
            | Token::SingleQuotedString(_)
            | Token::Period
            | Token::Placeholder(_) => {}
            _ => self.current.operators += 1,
        }
    }
}

/// Rejects deep nesting and long chains of operators, which would overflow a stack later.
pub(crate) fn check(sql: &str, tokens: &[TokenWithSpan]) -> Result<(), ParseError> {
    let mut levels = Levels::default();
    let mut is_name = false;
    for token in tokens.iter().filter(|token| !matches!(token.token, Token::Whitespace(_))) {
        cortex_limits::poll();
        levels.count(token, is_name);
        is_name = token.token == Token::Period || is_word(token, "as");
        if levels.parentheses >= NESTING_MAX
            || levels.outer.len() > CHAIN_MAX
            || levels.current.depth() > CHAIN_MAX
            || levels.current.terms > TERMS_MAX
            || levels.current.conjuncts > TERMS_MAX
        {
            let error = ParseError::new(ParseErrorKind::TooComplex, "statement is too complex");
            return Err(error.at(char_position(sql, token.span.start)).with_hint(format!(
                "An expression may have {NESTING_MAX} nested parentheses, {CHAIN_MAX} chained \
                 operators and {TERMS_MAX} terms of AND, OR or WHEN. For long lists, use \
                 IN (...), ANY (...) or a join with VALUES."
            )));
        }
    }
    Ok(())
}
