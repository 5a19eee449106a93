//! Parser for PostgreSQL's regular expressions: advanced, extended, basic and literal.

use std::rc::Rc;

use cortex_shard_api::{ValueError, ValueErrorKind};

use super::classes::{CharSet, add_cases, class, collating_element};
use crate::kernels::call::{Result, invalid_parameter};

/// Maximum nesting of parentheses. Every pass over a pattern recurses that deep.
const DEPTH_MAX: usize = 200;

/// Maximum number of atoms plus character ranges in a pattern, which limits its memory.
const SIZE_MAX: usize = 1_000_000;

/// Maximum number of distinct constraints. The matcher stores their results as bits of a `u128`.
const CONSTRAINTS_MAX: usize = 128;

/// Largest count in `{m,n}`, as in PostgreSQL.
const COUNT_MAX: u32 = 255;

/// Largest code in an escape, as in PostgreSQL.
const ESCAPED_CODE_MAX: u32 = 0x7fff_fffe;

const BAD_BACKREFERENCE: &str = "invalid backreference number";
const BAD_BRACKETS: &str = "brackets [] not balanced";
const BAD_COUNT: &str = "invalid repetition count(s)";
const BAD_ESCAPE: &str = "invalid escape \\ sequence";
const BAD_OPERAND: &str = "quantifier operand invalid";
const BAD_PARENTHESES: &str = "parentheses () not balanced";
const BAD_RANGE: &str = "invalid character range";

pub(super) fn bad_pattern(reason: &str) -> ValueError {
    ValueError::new(ValueErrorKind::InvalidRegex, format!("invalid regular expression: {reason}"))
}

pub(super) fn too_complex() -> ValueError {
    bad_pattern("regular expression is too complex")
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Dialect {
    #[default]
    Advanced,
    Extended,
    Basic,
    Literal,
}

/// Options from the flags argument of a function, or from `(?flags)` at the start of a pattern.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Options {
    dialect: Dialect,
    pub ignores_case: bool,
    /// Only ASCII characters have a case or belong to a class.
    pub is_ascii: bool,
    /// `.` and `[^x]` do not match a newline.
    stops_at_newline: bool,
    /// `^` and `$` match at each line.
    anchors_lines: bool,
    /// Whitespace and `#` comments are ignored.
    is_expanded: bool,
}

impl Options {
    /// Parses a function's flags. The caller interprets `g`.
    pub fn of_flags(flags: &str) -> Result<Options> {
        let mut options = Options::default();
        for flag in flags.chars().filter(|flag| *flag != 'g') {
            // As a function's flag, `e` selects basic syntax in PostgreSQL, unlike `(?e)`.
            if !options.set(if flag == 'e' { 'b' } else { flag }) {
                return invalid_parameter(format!("invalid regular expression option: \"{flag}\""));
            }
        }
        Ok(options)
    }

    /// Applies one option letter. Returns false for an unknown letter.
    fn set(&mut self, letter: char) -> bool {
        match letter {
            'b' => self.dialect = Dialect::Basic,
            'e' => self.dialect = Dialect::Extended,
            'q' => self.dialect = Dialect::Literal,
            'c' | 'i' => self.ignores_case = letter == 'i',
            't' | 'x' => self.is_expanded = letter == 'x',
            'm' | 'n' | 'p' | 's' | 'w' => {
                self.stops_at_newline = matches!(letter, 'm' | 'n' | 'p');
                self.anchors_lines = matches!(letter, 'm' | 'n' | 'w');
            }
            _ => return false,
        }
        true
    }
}

/// The match length that a quantifier prefers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Preference {
    Longest,
    Shortest,
}

/// Limits of a quantifier. `max` is `None` for no limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Count {
    pub min: u32,
    pub max: Option<u32>,
}

impl Count {
    pub const ONCE: Count = Count { min: 1, max: Some(1) };
    pub const ANY: Count = Count { min: 0, max: None };
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Node {
    Set(Rc<CharSet>),
    /// Index into `Syntax::constraints`.
    Constraint(usize),
    /// A capturing group and its number, from 1.
    Group(usize, Rc<Node>),
    Backreference(usize),
    Sequence(Vec<Rc<Node>>),
    Choice(Vec<Rc<Node>>),
    /// `{m}` has no preference of its own.
    Repeat(Rc<Node>, Count, Option<Preference>),
}

/// A condition on a position between two characters.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Constraint {
    TextStart,
    TextEnd,
    LineStart,
    LineEnd,
    WordStart,
    WordEnd,
    WordBoundary,
    NoWordBoundary,
    Lookaround { node: Rc<Node>, is_ahead: bool, is_negated: bool },
}

/// A parsed pattern.
#[derive(Debug)]
pub(super) struct Syntax {
    pub root: Rc<Node>,
    /// Contents of the capturing groups. Group 1 has index 0.
    pub groups: Vec<Rc<Node>>,
    /// A look-around comes after the constraints that it contains.
    pub constraints: Vec<Constraint>,
    pub ignores_case: bool,
}

pub(super) fn parse(pattern: &str, options: Options) -> Result<Syntax> {
    let mut parser = Parser {
        rest: pattern,
        options,
        groups: Vec::new(),
        constraints: Vec::new(),
        depth: 0,
        lookaround_depth: 0,
        size: 0,
    };
    parser.prefixes()?;
    let root = match parser.options.dialect {
        Dialect::Literal => {
            let chars = parser.rest.chars().map(|c| parser.character(c.into()).map(Rc::new));
            Rc::new(Node::Sequence(chars.collect::<Result<_>>()?))
        }
        _ => parser.choice()?,
    };
    Ok(Syntax {
        root,
        groups: parser.groups.into_iter().flatten().collect(),
        constraints: parser.constraints,
        ignores_case: parser.options.ignores_case,
    })
}

/// The meaning of a backslash sequence in an advanced expression.
enum Escape {
    Code(u32),
    Class(CharSet),
    Constraint(Constraint),
    Backreference(usize),
}

/// One element of a bracket expression.
enum Element {
    Code(u32),
    Class(CharSet),
    RangeSign,
}

struct Parser<'a> {
    rest: &'a str,
    options: Options,
    /// `None` while the group is still open.
    groups: Vec<Option<Rc<Node>>>,
    constraints: Vec<Constraint>,
    depth: usize,
    lookaround_depth: usize,
    size: usize,
}

impl Parser<'_> {
    fn next(&mut self) -> Option<char> {
        let c = self.rest.chars().next()?;
        self.rest = &self.rest[c.len_utf8()..];
        Some(c)
    }

    fn eat(&mut self, prefix: &str) -> bool {
        let rest = self.rest.strip_prefix(prefix);
        self.rest = rest.unwrap_or(self.rest);
        rest.is_some()
    }

    fn is_advanced(&self) -> bool {
        self.options.dialect == Dialect::Advanced
    }

    fn is_basic(&self) -> bool {
        self.options.dialect == Dialect::Basic
    }

    /// Reads `***=`, `***:` and embedded options.
    fn prefixes(&mut self) -> Result<()> {
        let Options { dialect, stops_at_newline, anchors_lines, is_expanded, .. } = self.options;
        if dialect == Dialect::Literal {
            return match stops_at_newline || anchors_lines || is_expanded {
                true => Err(bad_pattern("invalid argument to regex function")),
                false => Ok(()),
            };
        }
        if self.eat("***=") {
            self.options.dialect = Dialect::Literal;
        } else if self.eat("***:") {
            self.options.dialect = Dialect::Advanced;
        }
        let letters = self.rest.strip_prefix("(?").filter(|it| it.starts_with(char::is_alphabetic));
        if let Some(letters) = letters.filter(|_| self.is_advanced()) {
            self.rest = letters;
            while !self.eat(")") {
                if !self.next().is_some_and(|letter| self.options.set(letter)) {
                    return Err(bad_pattern("invalid embedded option"));
                }
            }
        }
        Ok(())
    }

    /// Skips whitespace and `#` comments in expanded syntax.
    fn skip_whitespace(&mut self) {
        let is_ascii = self.options.is_ascii;
        let is_space = |c: char| {
            (c.is_ascii() || !is_ascii) && class("space").is_some_and(|space| space.contains(c))
        };
        if !self.options.is_expanded {
            return;
        }
        self.rest = self.rest.trim_start_matches(is_space);
        while self.eat("#") {
            self.rest = self.rest.trim_start_matches(|c| c != '\n').trim_start_matches(is_space);
        }
    }

    /// Skips everything that may stand between two tokens.
    fn skip_ignored(&mut self) {
        self.skip_whitespace();
        while self.is_advanced() && self.eat("(?#") {
            self.rest = self.rest.split_once(')').map_or("", |(_, rest)| rest);
            self.skip_whitespace();
        }
    }

    fn closing_parenthesis(&self) -> &'static str {
        if self.is_basic() { "\\)" } else { ")" }
    }

    fn choice(&mut self) -> Result<Rc<Node>> {
        let mut branches = vec![self.branch()?];
        while self.eat("|") {
            branches.push(self.branch()?);
        }
        Ok(if branches.len() == 1 { branches.remove(0) } else { Rc::new(Node::Choice(branches)) })
    }

    fn branch(&mut self) -> Result<Rc<Node>> {
        let mut items = Vec::new();
        // In basic syntax, `*` is an ordinary character at the start and after a leading `^`.
        let mut is_at_start = true;
        self.grow(1)?;
        loop {
            self.skip_ignored();
            if self.rest.is_empty()
                || !self.is_basic() && self.rest.starts_with('|')
                || self.depth > 0 && self.rest.starts_with(self.closing_parenthesis())
            {
                return Ok(Rc::new(Node::Sequence(items)));
            }
            let is_anchor = items.is_empty() && self.rest.starts_with('^');
            let atom = match self.is_basic() {
                true => self.basic_atom(items.is_empty(), is_at_start)?,
                false => self.atom()?,
            };
            is_at_start = is_anchor;
            self.grow(1)?;
            let quantifier = match atom {
                Node::Constraint(_) => None,
                _ => self.quantifier()?,
            };
            items.push(Rc::new(match quantifier {
                Some((count, preference)) => Node::Repeat(Rc::new(atom), count, preference),
                None => atom,
            }));
        }
    }

    fn grow(&mut self, size: usize) -> Result<()> {
        self.size += size;
        if self.size > SIZE_MAX { Err(too_complex()) } else { Ok(()) }
    }

    /// Parses an atom or a constraint of an advanced or extended expression.
    fn atom(&mut self) -> Result<Node> {
        if self.eat_bound_start() {
            return Err(bad_pattern(BAD_OPERAND));
        }
        match self.next().ok_or_else(|| bad_pattern(BAD_OPERAND))? {
            '*' | '+' | '?' => Err(bad_pattern(BAD_OPERAND)),
            '(' if self.is_advanced() && self.eat("?") => self.special_group(),
            '(' => self.group(),
            ')' if self.is_advanced() => Err(bad_pattern(BAD_PARENTHESES)),
            '^' => self.anchor(Constraint::LineStart, Constraint::TextStart),
            '$' => self.anchor(Constraint::LineEnd, Constraint::TextEnd),
            '\\' if self.is_advanced() => match self.escape()? {
                Escape::Code(code) => self.character(code),
                Escape::Class(set) => self.set(set),
                Escape::Constraint(constraint) => self.constraint(constraint),
                Escape::Backreference(group) => self.backreference(group),
            },
            '\\' => {
                let c = self.next().ok_or_else(|| bad_pattern(BAD_ESCAPE))?;
                self.character(c.into())
            }
            c => self.common_atom(c),
        }
    }

    fn basic_atom(&mut self, is_first: bool, allows_star: bool) -> Result<Node> {
        match self.next().ok_or_else(|| bad_pattern(BAD_OPERAND))? {
            '*' if !allows_star => Err(bad_pattern(BAD_OPERAND)),
            '^' if is_first => self.anchor(Constraint::LineStart, Constraint::TextStart),
            '$' => {
                self.skip_whitespace();
                match self.rest.is_empty() || self.rest.starts_with("\\)") {
                    true => self.anchor(Constraint::LineEnd, Constraint::TextEnd),
                    false => self.character('$'.into()),
                }
            }
            '\\' => match self.next().ok_or_else(|| bad_pattern(BAD_ESCAPE))? {
                '(' => self.group(),
                ')' => Err(bad_pattern(BAD_PARENTHESES)),
                '{' => Err(bad_pattern(BAD_OPERAND)),
                '<' => self.constraint(Constraint::WordStart),
                '>' => self.constraint(Constraint::WordEnd),
                digit @ '1'..='9' => self.backreference(digit as usize - '0' as usize),
                c => self.character(c.into()),
            },
            c => self.common_atom(c),
        }
    }

    /// Parses the atoms that all dialects write alike.
    fn common_atom(&mut self, c: char) -> Result<Node> {
        match c {
            '[' if self.eat("[:<:]]") => self.constraint(Constraint::WordStart),
            '[' if self.eat("[:>:]]") => self.constraint(Constraint::WordEnd),
            '[' => self.brackets(),
            '.' => self.all_except(Vec::new()),
            c => self.character(c.into()),
        }
    }

    fn set(&mut self, set: CharSet) -> Result<Node> {
        self.grow(set.ranges().len())?;
        Ok(Node::Set(Rc::new(set)))
    }

    fn all_except(&mut self, mut ranges: Vec<(u32, u32)>) -> Result<Node> {
        if self.options.stops_at_newline {
            ranges.push(('\n'.into(), '\n'.into()));
        }
        self.set(CharSet::new(ranges).complement())
    }

    fn character(&mut self, code: u32) -> Result<Node> {
        let mut ranges = Vec::new();
        self.add_range(code, code, &mut ranges);
        self.set(CharSet::new(ranges))
    }

    fn add_range(&self, first: u32, last: u32, ranges: &mut Vec<(u32, u32)>) {
        ranges.push((first, last));
        if self.options.ignores_case {
            add_cases(first, if self.options.is_ascii { last.min(0x7f) } else { last }, ranges);
        }
    }

    fn anchor(&mut self, of_line: Constraint, of_text: Constraint) -> Result<Node> {
        self.constraint(if self.options.anchors_lines { of_line } else { of_text })
    }

    fn constraint(&mut self, constraint: Constraint) -> Result<Node> {
        if let Some(index) = self.constraints.iter().position(|known| *known == constraint) {
            return Ok(Node::Constraint(index));
        }
        if self.constraints.len() == CONSTRAINTS_MAX {
            return Err(too_complex());
        }
        self.constraints.push(constraint);
        Ok(Node::Constraint(self.constraints.len() - 1))
    }

    fn backreference(&self, group: usize) -> Result<Node> {
        match self.groups.get(group - 1) {
            Some(Some(_)) if self.lookaround_depth == 0 => Ok(Node::Backreference(group)),
            _ => Err(bad_pattern(BAD_BACKREFERENCE)),
        }
    }

    /// Parses the contents of parentheses, including the closing one.
    fn parenthesized(&mut self) -> Result<Rc<Node>> {
        if self.depth == DEPTH_MAX {
            return Err(too_complex());
        }
        self.depth += 1;
        let inner = self.choice()?;
        self.depth -= 1;
        match self.eat(self.closing_parenthesis()) {
            true => Ok(inner),
            false => Err(bad_pattern(BAD_PARENTHESES)),
        }
    }

    fn group(&mut self) -> Result<Node> {
        // Parentheses in a look-around do not capture.
        if self.lookaround_depth > 0 {
            return Ok(Node::Sequence(vec![self.parenthesized()?]));
        }
        self.groups.push(None);
        let number = self.groups.len();
        let inner = self.parenthesized()?;
        self.groups[number - 1] = Some(inner.clone());
        Ok(Node::Group(number, inner))
    }

    /// Parses a group after its `(?`.
    fn special_group(&mut self) -> Result<Node> {
        if self.eat(":") {
            return Ok(Node::Sequence(vec![self.parenthesized()?]));
        }
        let is_ahead = !self.eat("<");
        let is_negated = match self.next() {
            Some('=') => false,
            Some('!') => true,
            _ => return Err(bad_pattern(BAD_OPERAND)),
        };
        self.lookaround_depth += 1;
        let node = self.parenthesized()?;
        self.lookaround_depth -= 1;
        self.constraint(Constraint::Lookaround { node, is_ahead, is_negated })
    }

    /// Consumes the opening brace of `{m,n}`. A brace before a non-digit is an ordinary character.
    fn eat_bound_start(&mut self) -> bool {
        if self.is_basic() {
            return self.eat("\\{");
        }
        let before = self.rest;
        if self.eat("{") {
            self.skip_whitespace();
            if self.rest.starts_with(|c: char| c.is_ascii_digit()) {
                return true;
            }
        }
        self.rest = before;
        false
    }

    fn quantifier(&mut self) -> Result<Option<(Count, Option<Preference>)>> {
        self.skip_ignored();
        let (count, has_preference) = if self.eat("*") {
            (Count::ANY, true)
        } else if !self.is_basic() && self.eat("+") {
            (Count { min: 1, max: None }, true)
        } else if !self.is_basic() && self.eat("?") {
            (Count { min: 0, max: Some(1) }, true)
        } else if self.eat_bound_start() {
            self.bound()?
        } else {
            return Ok(None);
        };
        let is_lazy = self.is_advanced() && self.eat("?");
        let preference = if is_lazy { Preference::Shortest } else { Preference::Longest };
        Ok(Some((count, has_preference.then_some(preference))))
    }

    /// Parses `m}`, `m,}` or `m,n}`. The flag is true if there is a comma.
    fn bound(&mut self) -> Result<(Count, bool)> {
        let min = self.count().unwrap_or(0);
        let has_comma = self.eat(",");
        let max = if has_comma { self.count() } else { Some(min) };
        if self.rest.is_empty() {
            return Err(bad_pattern("braces {} not balanced"));
        }
        let is_closed = self.eat(if self.is_basic() { "\\}" } else { "}" });
        if !is_closed || min > COUNT_MAX || max.is_some_and(|max| max < min || max > COUNT_MAX) {
            return Err(bad_pattern(BAD_COUNT));
        }
        Ok((Count { min, max }, has_comma))
    }

    fn count(&mut self) -> Option<u32> {
        self.skip_whitespace();
        let count = self.number(10, 1, usize::MAX);
        self.skip_whitespace();
        count
    }

    /// Reads between `min` and `max` digits. The value saturates.
    fn number(&mut self, radix: u32, min: usize, max: usize) -> Option<u32> {
        let digits = self.rest.chars().take(max).map_while(|c| c.to_digit(radix));
        let (length, value) = digits.fold((0, 0u32), |(length, value), digit| {
            (length + 1, value.saturating_mul(radix).saturating_add(digit))
        });
        self.rest = &self.rest[length..];
        (length >= min).then_some(value)
    }

    /// Parses an escape after its backslash.
    fn escape(&mut self) -> Result<Escape> {
        if self.rest.starts_with(|c: char| c.is_ascii_digit()) {
            return self.numeric_escape();
        }
        let code = match self.next().ok_or_else(|| bad_pattern(BAD_ESCAPE))? {
            'A' => return Ok(Escape::Constraint(Constraint::TextStart)),
            'Z' => return Ok(Escape::Constraint(Constraint::TextEnd)),
            'm' => return Ok(Escape::Constraint(Constraint::WordStart)),
            'M' => return Ok(Escape::Constraint(Constraint::WordEnd)),
            'y' => return Ok(Escape::Constraint(Constraint::WordBoundary)),
            'Y' => return Ok(Escape::Constraint(Constraint::NoWordBoundary)),
            letter @ ('d' | 'D' | 's' | 'S' | 'w' | 'W') => {
                let set = self.class(match letter {
                    'd' | 'D' => "digit",
                    's' | 'S' => "space",
                    _ => "word",
                })?;
                let is_negated = letter.is_ascii_uppercase();
                return Ok(Escape::Class(if is_negated { set.complement() } else { set }));
            }
            'a' => Some(0x07),
            'b' => Some(0x08),
            'B' => Some('\\'.into()),
            'c' => self.next().map(|c| u32::from(c) & 0x1f),
            'e' => Some(0x1b),
            'f' => Some(0x0c),
            'n' => Some(0x0a),
            'r' => Some(0x0d),
            't' => Some(0x09),
            'v' => Some(0x0b),
            'u' => self.number(16, 4, 4),
            'U' => self.number(16, 8, 8),
            'x' => self.number(16, 1, usize::MAX),
            c if c.is_ascii_alphabetic() => None,
            c => Some(c.into()),
        };
        let code = code.filter(|code| *code <= ESCAPED_CODE_MAX);
        code.map(Escape::Code).ok_or_else(|| bad_pattern(BAD_ESCAPE))
    }

    /// Parses a back-reference or an octal code. Several digits are a back-reference only if that
    /// many groups precede them.
    fn numeric_escape(&mut self) -> Result<Escape> {
        let digits = self.rest;
        if !digits.starts_with('0')
            && let Some(group) = self.number(10, 1, usize::MAX)
            && (group < 10 || group as usize <= self.groups.len())
        {
            return Ok(Escape::Backreference(group as usize));
        }
        self.rest = digits;
        // Three octal digits fit a byte only if the first is below 4.
        let length = if digits.starts_with(['0', '1', '2', '3']) { 3 } else { 2 };
        self.number(8, 1, length).map(Escape::Code).ok_or_else(|| bad_pattern(BAD_ESCAPE))
    }

    fn class(&self, name: &str) -> Result<CharSet> {
        let is_cased = self.options.ignores_case && matches!(name, "lower" | "upper");
        let set = class(if is_cased { "alpha" } else { name });
        let set = set.ok_or_else(|| bad_pattern("invalid character class"))?;
        // PostgreSQL has the same control characters in every ctype.
        Ok(if self.options.is_ascii && name != "cntrl" { set.only_ascii() } else { set.clone() })
    }

    /// Parses a bracket expression after its `[`.
    fn brackets(&mut self) -> Result<Node> {
        let is_negated = self.eat("^");
        let mut ranges = Vec::new();
        let mut is_first = true;
        while is_first || !self.eat("]") {
            let before = ranges.len();
            match self.element(is_first)? {
                Element::RangeSign => return Err(bad_pattern(BAD_RANGE)),
                Element::Class(set) => ranges.extend_from_slice(set.ranges()),
                Element::Code(first) => {
                    let last = self.range_end()?.unwrap_or(first);
                    if last < first {
                        return Err(bad_pattern(BAD_RANGE));
                    }
                    self.add_range(first, last, &mut ranges);
                }
            }
            self.grow(ranges.len() - before)?;
            is_first = false;
        }
        if is_negated { self.all_except(ranges) } else { self.set(CharSet::new(ranges)) }
    }

    /// Parses the `-z` of a range, if there is one.
    fn range_end(&mut self) -> Result<Option<u32>> {
        if self.rest.starts_with("-]") || !self.eat("-") {
            return Ok(None);
        }
        match self.element(false)? {
            Element::Code(code) => Ok(Some(code)),
            Element::RangeSign => Ok(Some('-'.into())),
            Element::Class(_) => Err(bad_pattern(BAD_RANGE)),
        }
    }

    fn element(&mut self, is_first: bool) -> Result<Element> {
        let code_of =
            |name: &str| collating_element(name).ok_or(bad_pattern("invalid collating element"));
        Ok(match self.next().ok_or_else(|| bad_pattern(BAD_BRACKETS))? {
            '-' if !is_first && !self.rest.starts_with(']') => Element::RangeSign,
            '\\' if self.is_advanced() => match self.escape()? {
                Escape::Code(code) => Element::Code(code),
                Escape::Class(set) => Element::Class(set),
                Escape::Constraint(_) | Escape::Backreference(_) => {
                    return Err(bad_pattern(BAD_ESCAPE));
                }
            },
            '[' if self.eat(":") => {
                let name = self.name_before(":]")?;
                Element::Class(self.class(&name)?)
            }
            '[' if self.eat(".") => Element::Code(code_of(&self.name_before(".]")?)?),
            '[' if self.eat("=") => {
                let code = code_of(&self.name_before("=]")?)?;
                let mut ranges = Vec::new();
                self.add_range(code, code, &mut ranges);
                Element::Class(CharSet::new(ranges))
            }
            c => Element::Code(c.into()),
        })
    }

    fn name_before(&mut self, end: &str) -> Result<String> {
        let (name, rest) = self.rest.split_once(end).ok_or_else(|| bad_pattern(BAD_BRACKETS))?;
        self.rest = rest;
        Ok(name.to_owned())
    }
}
