//! The type lquery: a pattern for a whole path, such as `Top.*{1,2}.!old|draft`.

use std::fmt;

use super::{Input, LEVELS_MAX, check_levels, labels, word::Word};
use crate::{
    error::{ValueError, ValueErrorKind},
    types::SqlType,
};

/// A value of lquery.
#[derive(Debug)]
pub struct Pattern<'a>(Vec<Level<'a>>);

#[derive(Debug)]
struct Level<'a> {
    /// The alternatives. `*` has none.
    words: Vec<Word<'a>>,
    is_negated: bool,
    /// The least and the greatest number of labels, if they are written.
    count: Option<(usize, usize)>,
}

fn limit(input: &mut Input<'_>) -> Result<Option<usize>, ValueError> {
    let digits = input.take_while(|it| it.is_ascii_digit());
    match digits.parse().ok().filter(|it| *it <= LEVELS_MAX) {
        None if !digits.is_empty() => {
            Err(ValueError::new(ValueErrorKind::LimitExceeded, "lquery syntax error")
                .with_detail(format!("A limit exceeds the maximum allowed ({LEVELS_MAX}).")))
        }
        limit => Ok(limit),
    }
}

/// Reads `n}`, `n,}`, `,m}`, `n,m}` or `,}`.
fn count(input: &mut Input<'_>) -> Result<(usize, usize), ValueError> {
    let low = limit(input)?;
    let high = if input.eat(',') { limit(input)?.or(Some(LEVELS_MAX)) } else { low };
    match (low.unwrap_or(0), high) {
        (low, Some(high)) if low > high => {
            Err(ValueError::new(ValueErrorKind::Syntax, "lquery syntax error")
                .with_detail(format!("Low limit ({low}) is greater than high limit ({high}).")))
        }
        (low, Some(high)) if input.eat('}') => Ok((low, high)),
        _ => Err(input.unexpected()),
    }
}

impl<'a> Level<'a> {
    fn parse(input: &mut Input<'a>) -> Result<Level<'a>, ValueError> {
        let is_any = input.eat('*');
        let is_negated = !is_any && input.eat('!');
        let words = if is_any { Vec::new() } else { input.list('|', Word::parse)? };
        let count = input.eat('{').then(|| count(input)).transpose()?;
        let count = count.filter(|it| !is_any || *it != (0, LEVELS_MAX));
        Ok(Level { words, is_negated, count })
    }

    fn accepts(&self, label: &str) -> bool {
        self.words.is_empty() || self.words.iter().any(|it| it.matches(label)) != self.is_negated
    }

    fn limits(&self) -> (usize, usize) {
        self.count.unwrap_or(if self.words.is_empty() { (0, LEVELS_MAX) } else { (1, 1) })
    }
}

impl<'a> Pattern<'a> {
    pub fn parse(text: &'a str) -> Result<Pattern<'a>, ValueError> {
        let mut input = Input::new(SqlType::Lquery, text);
        let levels = input.list('.', Level::parse)?;
        input.end()?;
        check_levels("lquery items", levels.len()).map(|()| Pattern(levels))
    }

    /// Iterates over the labels that every matching path begins with.
    pub fn prefix(&self) -> impl Iterator<Item = &'a str> {
        self.0.iter().map_while(|level| match (&level.words[..], level.limits()) {
            ([word], (1, 1)) if !level.is_negated => word.exact(),
            _ => None,
        })
    }

    /// Takes one pass over the labels for each level, without backtracking.
    pub fn matches(&self, path: &str) -> bool {
        let labels = Vec::from_iter(labels(path));
        // The numbers of labels that the levels so far can consume, ascending.
        let mut reached = vec![0];
        for level in &self.0 {
            cortex_limits::poll();
            let ((low, high), mut end, mut next) = (level.limits(), 0, Vec::new());
            for start in reached {
                end = start.max(end);
                while end < labels.len().min(start + high) && level.accepts(labels[end]) {
                    end += 1;
                }
                let first = next.last().map_or(0, |last| last + 1).max(start + low);
                next.extend(first..=end);
            }
            reached = next;
        }
        reached.last() == Some(&labels.len())
    }
}

impl fmt::Display for Pattern<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (at, Level { words, is_negated, count }) in self.0.iter().enumerate() {
            let signs = [(at > 0, "."), (*is_negated, "!"), (words.is_empty(), "*")];
            signs.into_iter().filter(|it| it.0).try_for_each(|it| f.write_str(it.1))?;
            f.write_str(&Vec::from_iter(words.iter().map(Word::to_string)).join("|"))?;
            match *count {
                None => {}
                Some((low, high)) if low == high => write!(f, "{{{low}}}")?,
                Some((0, LEVELS_MAX)) => f.write_str("{,}")?,
                Some((0, high)) => write!(f, "{{,{high}}}")?,
                Some((low, LEVELS_MAX)) => write!(f, "{{{low},}}")?,
                Some((low, high)) => write!(f, "{{{low},{high}}}")?,
            }
        }
        Ok(())
    }
}
