//! Sets of values that a predicate allows for one column (`Domain`) and for a row (`Constraint`).
//!
//! The sets consist of points and ranges, and support intersection and union. Values are compared
//! by their key encoding, so the order always matches key order. A set may be too large, but never
//! too small. `condition` builds the sets, and `prune` uses them.

use std::{cmp::Ordering, collections::BTreeMap};

use cortex_row_executor::pattern::{above_prefix, like_prefix};
pub use cortex_row_executor::plan::Comparison;
use cortex_shard_api::{
    Datum, SqlType,
    key::{KeyOrder, encode_datum},
};

/// Maximum number of spans in a domain. Larger domains use their hull, because such a long IN list
/// is cheaper to read as a range than as keys.
pub const SPANS_MAX: usize = 1000;

/// A position between values. `At` is before or after all values that equal `value`.
#[derive(Clone, Debug)]
pub enum Cut {
    Min,
    At { value: Datum, encoded: Vec<u8>, after: bool },
    Max,
}

/// The values between two cuts; never empty, never NULL.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Span {
    pub low: Cut,
    pub high: Cut,
}

/// A set of values of one column. NULL is tracked separately.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Domain {
    /// Ascending and disjoint.
    spans: Vec<Span>,
    nulls: bool,
}

impl Cut {
    fn at(value: &Datum, ty: SqlType, after: bool) -> Cut {
        let mut encoded = Vec::new();
        encode_datum(&mut encoded, value, ty, KeyOrder::default());
        Cut::At { value: value.clone(), encoded, after }
    }
}

impl PartialEq for Cut {
    fn eq(&self, other: &Cut) -> bool {
        self.cmp(other) == Ordering::Equal
    }
}

impl Eq for Cut {}

impl PartialOrd for Cut {
    fn partial_cmp(&self, other: &Cut) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Cut {
    fn cmp(&self, other: &Cut) -> Ordering {
        match (self, other) {
            (Cut::Min, Cut::Min) | (Cut::Max, Cut::Max) => Ordering::Equal,
            (Cut::Min, _) | (_, Cut::Max) => Ordering::Less,
            (Cut::Max, _) | (_, Cut::Min) => Ordering::Greater,
            (
                Cut::At { encoded: left, after: left_after, .. },
                Cut::At { encoded: right, after: right_after, .. },
            ) => left.cmp(right).then(left_after.cmp(right_after)),
        }
    }
}

impl Span {
    const ALL: Span = Span { low: Cut::Min, high: Cut::Max };

    fn new(low: Cut, high: Cut) -> Option<Span> {
        (low < high).then_some(Span { low, high })
    }

    /// The value, if the span holds just one.
    pub fn point(&self) -> Option<&Datum> {
        match (&self.low, &self.high) {
            (
                Cut::At { value, encoded: low, after: false },
                Cut::At { encoded: high, after: true, .. },
            ) if low == high => Some(value),
            _ => None,
        }
    }

    /// Bounded below and above.
    pub fn is_bounded(&self) -> bool {
        !matches!(self.low, Cut::Min) && !matches!(self.high, Cut::Max)
    }
}

impl Domain {
    pub fn everything() -> Domain {
        Domain { spans: vec![Span::ALL], nulls: true }
    }

    pub fn nothing() -> Domain {
        Domain { spans: vec![], nulls: false }
    }

    pub fn null() -> Domain {
        Domain { spans: vec![], nulls: true }
    }

    pub fn not_null() -> Domain {
        Domain { spans: vec![Span::ALL], nulls: false }
    }

    /// The values for which the comparison is true. Comparing with NULL is never true.
    pub fn compare(comparison: Comparison, value: &Datum, ty: SqlType) -> Domain {
        if matches!(value, Datum::Null) {
            return Domain::nothing();
        }
        let (before, after) = (Cut::at(value, ty, false), Cut::at(value, ty, true));
        let spans = match comparison {
            Comparison::Equal => vec![Span::new(before, after)],
            Comparison::NotEqual => {
                vec![Span::new(Cut::Min, before), Span::new(after, Cut::Max)]
            }
            Comparison::Less => vec![Span::new(Cut::Min, before)],
            Comparison::LessOrEqual => vec![Span::new(Cut::Min, after)],
            Comparison::Greater => vec![Span::new(after, Cut::Max)],
            Comparison::GreaterOrEqual => vec![Span::new(before, Cut::Max)],
        };
        Domain { spans: spans.into_iter().flatten().collect(), nulls: false }
    }

    /// Returns the strings that can match `LIKE pattern`: those with the prefix before its first
    /// wildcard.
    pub fn like(pattern: &str, ty: SqlType) -> Domain {
        match like_prefix(pattern) {
            (whole, true) => Domain::compare(Comparison::Equal, &Datum::Text(whole.into()), ty),
            (prefix, false) => Domain::prefix(&prefix, ty),
        }
    }

    /// The strings that begin with `prefix`.
    pub fn prefix(prefix: &str, ty: SqlType) -> Domain {
        if prefix.is_empty() {
            return Domain::not_null();
        }
        let from = Domain::compare(Comparison::GreaterOrEqual, &Datum::Text(prefix.into()), ty);
        match above_prefix(prefix) {
            Some(end) => from.and(&Domain::compare(Comparison::Less, &Datum::Text(end.into()), ty)),
            None => from,
        }
    }

    pub fn spans(&self) -> &[Span] {
        &self.spans
    }

    pub fn has_nulls(&self) -> bool {
        self.nulls
    }

    pub fn is_everything(&self) -> bool {
        self.nulls && self.spans == [Span::ALL]
    }

    pub fn is_nothing(&self) -> bool {
        !self.nulls && self.spans.is_empty()
    }

    /// True if there is a lower or an upper limit. A gap (`<>`) does not narrow a search.
    pub fn is_bounded(&self) -> bool {
        let (first, last) = (self.spans.first(), self.spans.last());
        first.is_none_or(|span| !matches!(span.low, Cut::Min))
            || last.is_none_or(|span| !matches!(span.high, Cut::Max))
    }

    /// All values, NULL last, if they can be listed.
    pub fn points(&self) -> Option<Vec<Datum>> {
        let mut points: Vec<Datum> =
            self.spans.iter().map(|span| span.point().cloned()).collect::<Option<_>>()?;
        if self.nulls {
            points.push(Datum::Null);
        }
        Some(points)
    }

    pub fn and(&self, other: &Domain) -> Domain {
        let (mut left, mut right) = (self.spans.iter().peekable(), other.spans.iter().peekable());
        let mut spans = Vec::new();
        while let (Some(a), Some(b)) = (left.peek(), right.peek()) {
            let low = (&a.low).max(&b.low).clone();
            let high = (&a.high).min(&b.high).clone();
            spans.extend(Span::new(low, high));
            if a.high <= b.high {
                left.next()
            } else {
                right.next()
            };
        }
        Domain { spans, nulls: self.nulls && other.nulls }
    }

    pub fn or(&self, other: &Domain) -> Domain {
        Domain::union(vec![self.clone(), other.clone()])
    }

    /// The union of many, in one pass.
    pub fn union(domains: Vec<Domain>) -> Domain {
        let nulls = domains.iter().any(|domain| domain.nulls);
        let mut all: Vec<Span> = domains.into_iter().flat_map(|domain| domain.spans).collect();
        all.sort_by(|a, b| a.low.cmp(&b.low));
        let mut spans: Vec<Span> = Vec::with_capacity(all.len());
        for span in all {
            match spans.last_mut() {
                Some(last) if span.low <= last.high => {
                    if span.high > last.high {
                        last.high = span.high;
                    }
                }
                _ => spans.push(span),
            }
        }
        if spans.len() > SPANS_MAX
            && let (Some(first), Some(last)) = (spans.first(), spans.last())
        {
            spans = vec![Span { low: first.low.clone(), high: last.high.clone() }];
        }
        Domain { spans, nulls }
    }
}

/// The domain of each column in the rows that satisfy a predicate.
#[derive(Clone, Debug)]
pub struct Constraint {
    /// By column position; a column that is not here may have any value.
    columns: BTreeMap<usize, Domain>,
    /// No row satisfies the predicate.
    never: bool,
}

impl Constraint {
    pub fn everything() -> Constraint {
        Constraint { columns: BTreeMap::new(), never: false }
    }

    pub fn nothing() -> Constraint {
        Constraint { columns: BTreeMap::new(), never: true }
    }

    pub fn column(position: usize, domain: Domain) -> Constraint {
        if domain.is_nothing() {
            return Constraint::nothing();
        }
        if domain.is_everything() {
            return Constraint::everything();
        }
        Constraint { columns: BTreeMap::from([(position, domain)]), never: false }
    }

    pub fn is_everything(&self) -> bool {
        !self.never && self.columns.is_empty()
    }

    pub fn is_nothing(&self) -> bool {
        self.never
    }

    /// Returns the domain of a column, or `None` if it is unconstrained.
    pub fn domain(&self, position: usize) -> Option<&Domain> {
        self.columns.get(&position)
    }

    /// Whether the other one holds wherever this one does.
    pub fn implies(&self, other: &Constraint) -> bool {
        let is_within = |(position, domain): (&usize, &Domain)| {
            self.columns.get(position).is_some_and(|known| known.and(domain) == *known)
        };
        self.never || (!other.never && other.columns.iter().all(is_within))
    }

    /// Returns the constraint if it restricts only one column.
    pub fn of_one_column(self) -> Option<Constraint> {
        (!self.never && self.columns.len() == 1).then_some(self)
    }

    /// Returns the conjunction. Halves are combined, because each `<>` adds a span to its domain,
    /// and adding them one by one would take quadratic time.
    pub fn all(mut parts: Vec<Constraint>) -> Constraint {
        if parts.len() <= 2 {
            return parts
                .into_iter()
                .reduce(Constraint::and)
                .unwrap_or_else(Constraint::everything);
        }
        let second = parts.split_off(parts.len() / 2);
        Constraint::all(parts).and(Constraint::all(second))
    }

    pub fn and(mut self, other: Constraint) -> Constraint {
        if self.never || other.never {
            return Constraint::nothing();
        }
        for (position, domain) in other.columns {
            let both = match self.columns.get(&position) {
                Some(known) => known.and(&domain),
                None => domain,
            };
            if both.is_nothing() {
                return Constraint::nothing();
            }
            self.columns.insert(position, both);
        }
        self
    }

    /// Returns the union per column. It is too large if several columns differ, but never too
    /// small.
    pub fn or(self, other: Constraint) -> Constraint {
        Constraint::any(vec![self, other])
    }

    /// The union of many alternatives.
    pub fn any(alternatives: Vec<Constraint>) -> Constraint {
        let mut alternatives: Vec<Constraint> =
            alternatives.into_iter().filter(|alternative| !alternative.never).collect();
        let Some(first) = alternatives.pop() else { return Constraint::nothing() };
        let mut columns = BTreeMap::new();
        for (position, domain) in first.columns {
            let mut domains = vec![domain];
            for alternative in &mut alternatives {
                match alternative.columns.remove(&position) {
                    Some(domain) => domains.push(domain),
                    None => break,
                }
            }
            if domains.len() == alternatives.len() + 1 {
                let union = Domain::union(domains);
                if !union.is_everything() {
                    columns.insert(position, union);
                }
            }
        }
        Constraint { columns, never: false }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Whether the domain holds the string.
    fn holds(domain: &Domain, text: &str) -> bool {
        let point = Domain::compare(Comparison::Equal, &Datum::Text(text.into()), SqlType::Text);
        !domain.and(&point).is_nothing()
    }

    #[test]
    fn a_prefix_is_just_the_strings_that_begin_with_it() {
        let parts = ["", "a", "b", "z", "\u{7f}", "\u{80}", "\u{d7ff}", "\u{e000}", "\u{10ffff}"];
        let strings: Vec<String> = parts
            .iter()
            .flat_map(|a| parts.iter().map(move |b| format!("{a}{b}")))
            .flat_map(|two| parts.iter().map(move |c| format!("{two}{c}")))
            .collect();
        for prefix in &strings {
            let domain = Domain::prefix(prefix, SqlType::Text);
            for text in &strings {
                let begins = text.starts_with(prefix.as_str());
                assert_eq!(holds(&domain, text), begins, "{text:?} and {prefix:?}");
            }
        }
    }

    #[test]
    fn a_pattern_narrows_up_to_its_first_wildcard() {
        let like = |pattern| Domain::like(pattern, SqlType::Text);
        assert!(holds(&like("a\\%b%c"), "a%b") && !holds(&like("a\\%b%c"), "axbc"));
        assert!(holds(&like("a_"), "a") && holds(&like("a_"), "axyz") && !holds(&like("a_"), "b"));
        assert!(holds(&like("ab"), "ab") && !holds(&like("ab"), "abc"));
        // An error for strings that reach the open escape: they must be looked at.
        assert!(holds(&like("ab\\"), "abc") && !holds(&like("ab\\"), "ac"));
        assert!(holds(&like("%a"), "b") && like("%a").spans() == [Span::ALL]);
    }
}
