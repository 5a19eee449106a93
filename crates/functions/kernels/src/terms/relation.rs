//! The searches for the operators of ranges and of ltree.

use cortex_shard_api::{
    Datum, SqlType, ValueError,
    value::{
        ltree::{Pattern, labels},
        range::Span,
    },
};

use super::{
    cells, paths,
    search::{Needs, Search},
};
use crate::kernels::values::text;

/// The terms of the ancestors of a path grow with the square of its depth.
const ANCESTORS_MAX: usize = 256;

/// How an indexed range or path must be related to a value.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Relation {
    /// The ranges overlap or meet.
    Touches,
    Contains,
    /// The key has an element.
    Has,
    /// The key lies inside the value, or equals it.
    Within,
    /// The path matches a pattern.
    Fits,
}

impl Relation {
    const NAMES: [(Relation, &str); 5] = [
        (Relation::Touches, "touches"),
        (Relation::Contains, "contains"),
        (Relation::Has, "has"),
        (Relation::Within, "within"),
        (Relation::Fits, "fits"),
    ];

    /// Returns what a function requires of its argument at this position.
    pub fn of(function: &str, position: usize) -> Option<Relation> {
        let outer_first = |is_outer_first: bool| match is_outer_first == (position == 0) {
            true => Relation::Contains,
            false => Relation::Within,
        };
        let verb = function.trim_start_matches("multi").strip_prefix("range_").unwrap_or(function);
        Some(match (verb.trim_end_matches("_multirange").trim_end_matches("_range"), position) {
            ("contains_elem", 0) | ("elem_contained_by", 1) => Relation::Has,
            ("overlaps" | "adjacent", _) => Relation::Touches,
            ("contains" | "ltree_isparent", _) => outer_first(true),
            ("contained_by" | "ltree_risparent", _) => outer_first(false),
            ("eq" | "ltree_eq", _) => Relation::Within,
            ("ltq_regex", 0) | ("ltq_rregex", 1) => Relation::Fits,
            _ => return None,
        })
    }

    /// Returns the name under which a plan stores it.
    pub fn name(self) -> &'static str {
        Relation::NAMES.iter().find(|it| it.0 == self).map_or("", |it| it.1)
    }

    pub fn named(name: &str) -> Option<Relation> {
        Relation::NAMES.iter().find(|it| it.1 == name).map(|it| it.0)
    }

    pub fn search(self, value: &Datum, ty: SqlType) -> Result<Search, ValueError> {
        let terms = match (self, ty, value) {
            (Relation::Has, SqlType::Range(ty), _) => {
                let point = Span::of_value(value, ty.subtype());
                cells::touching((&point.lower, &point.upper))
            }
            (Relation::Contains, _, Datum::Range(it)) if it.spans.is_empty() => {
                return Ok(Search::default());
            }
            (_, _, Datum::Range(range)) => {
                let empty = (self == Relation::Within).then(|| (cells::EMPTY.to_vec(), false));
                range.ends().into_iter().flat_map(cells::touching).chain(empty).collect()
            }
            (Relation::Contains, ..) => {
                let terms = paths::of_ancestors(text(value)?, ANCESTORS_MAX);
                return Ok(terms.map(|it| Search::at_least(1, it)).unwrap_or_default());
            }
            (Relation::Fits, ..) => {
                vec![(paths::of_labels(Pattern::parse(text(value)?)?.prefix()), true)]
            }
            _ => vec![(paths::of_labels(labels(text(value)?)), true)],
        };
        let terms = terms.into_iter().map(|(term, is_prefix)| (0, term, is_prefix));
        Ok(Search::of(Needs { terms: terms.collect(), n_needed: 1 }))
    }
}
