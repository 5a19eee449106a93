//! Merges a device's edit of some columns with their current values.
//!
//! An edit carries the values that it has replaced. It is concurrent with another edit if the
//! current values differ from those, so no version vector is needed.

use std::collections::HashSet;

use cortex_types::{
    key::{KeyOrder, encode_datum},
    types::SqlType,
    value::{ArrayValue, Datum, Numeric, ValueSettings, text},
};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value as Json};

use crate::protocol::Value;

/// The column option `merge`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Rule {
    Sum,
    Max,
    Min,
    Set,
    Json,
    /// Last writer wins. A device uses it for the rules of later releases.
    #[default]
    #[serde(other)]
    Lww,
}

impl Rule {
    pub fn named(name: &str) -> Option<Rule> {
        Some(match name {
            "lww" => Rule::Lww,
            "sum" => Rule::Sum,
            "max" => Rule::Max,
            "min" => Rule::Min,
            "set" => Rule::Set,
            "json" => Rule::Json,
            _ => return None,
        })
    }

    /// Returns the types that the rule needs, unless this is one of them.
    pub fn refuses(self, ty: SqlType) -> Option<&'static str> {
        let is_time =
            matches!(ty, SqlType::Date | SqlType::Time | SqlType::Timestamp | SqlType::Timestamptz);
        let (fits, needed) = match self {
            Rule::Lww => return None,
            Rule::Sum => (ty.is_integer() || ty == SqlType::Numeric, "an integer type or numeric"),
            Rule::Max | Rule::Min => (
                ty.is_number() || is_time || ty == SqlType::Bool,
                "a number, a date, a time, a timestamp or a Boolean",
            ),
            Rule::Set => (ty.element().is_some(), "an array"),
            Rule::Json => (ty == SqlType::Jsonb, "jsonb"),
        };
        (!fits).then_some(needed)
    }
}

/// The three versions of one column.
#[derive(Debug)]
pub struct Cell<'c> {
    /// The caller's position of the column.
    pub at: usize,
    pub rule: Rule,
    pub ty: SqlType,
    pub group: Option<&'c str>,
    /// The value that the edit has replaced. NULL for an insert.
    pub base: &'c Value,
    pub current: &'c Value,
    pub edited: &'c Value,
}

/// Splits cells into the units that win or lose together.
pub fn units(mut cells: Vec<Cell<'_>>) -> Vec<Vec<Cell<'_>>> {
    cells.sort_by_key(|it| it.group);
    let mut units: Vec<Vec<Cell<'_>>> = Vec::new();
    for cell in cells {
        match units.last_mut() {
            Some(unit) if cell.group.is_some() && unit[0].group == cell.group => unit.push(cell),
            _ => units.push(vec![cell]),
        }
    }
    units
}

#[derive(Debug, PartialEq)]
pub struct Merged {
    /// One for each cell.
    pub values: Vec<Value>,
    /// True if the result depends on `edit_wins`. The other side has then lost a value.
    pub is_contested: bool,
}

pub fn merge(unit: &[Cell<'_>], edit_wins: bool) -> Merged {
    let take = |edit: bool, is_contested| Merged {
        values: unit.iter().map(|it| if edit { it.edited } else { it.current }.clone()).collect(),
        is_contested,
    };
    if unit.iter().all(|it| it.current == it.base) {
        return take(true, false);
    } else if unit.iter().all(|it| it.edited == it.base) {
        return take(false, false);
    }
    let is_touched = |it: &Cell<'_>| it.base != it.current || it.base != it.edited;
    let mut touched = unit.iter().enumerate().filter(|it| is_touched(it.1));
    if let (Some((at, cell)), None) = (touched.next(), touched.next())
        && let Some((value, is_contested)) = by_rule(cell, edit_wins)
    {
        let mut merged = take(false, is_contested);
        merged.values[at] = Some(value);
        return merged;
    }
    take(edit_wins, unit.iter().any(|it| it.current != it.edited))
}

/// Returns `None` if the last writer wins: under that rule, or for values that have no merge.
fn by_rule(cell: &Cell<'_>, edit_wins: bool) -> Option<(String, bool)> {
    let (base, current, edited) =
        (cell.base.as_deref(), cell.current.as_deref()?, cell.edited.as_deref()?);
    let value = match cell.rule {
        Rule::Lww => None,
        Rule::Sum => sum(base.unwrap_or("0"), current, edited),
        Rule::Max | Rule::Min => {
            let is_greater = sort_key(cell.ty, edited)? > sort_key(cell.ty, current)?;
            Some(if is_greater == (cell.rule == Rule::Max) { edited } else { current }.to_owned())
        }
        Rule::Set => set(base.unwrap_or("{}"), current, edited),
        Rule::Json => {
            let parse = |text: &str| serde_json::from_str::<Json>(text).ok();
            let base = match base {
                Some(base) => Some(parse(base)?),
                None => None,
            };
            let mut merge = JsonMerge { edit_wins, is_contested: false };
            let value =
                merge.value(base.as_ref(), Some(&parse(current)?), Some(&parse(edited)?))?;
            return Some((value.to_string(), merge.is_contested));
        }
    };
    Some((value?, false))
}

fn sum(base: &str, current: &str, edited: &str) -> Option<String> {
    // A keyspace can store a counter as a JSON string.
    let number =
        |text: &str| Numeric::parse(text.trim_matches('"')).ok().filter(Numeric::is_finite);
    let change = number(edited)?.sub(&number(base)?).ok()?;
    Some(number(current)?.add(&change).ok()?.to_string())
}

fn sort_key(ty: SqlType, value: &str) -> Option<Vec<u8>> {
    let (value, mut key) = (text::parse(ty, value, &ValueSettings::default()).ok()?, Vec::new());
    encode_datum(&mut key, &value, ty, KeyOrder::default());
    Some(key)
}

const TEXTS: SqlType = SqlType::Array(&SqlType::Text);

/// Returns the elements of an array of one dimension, in their text form.
fn elements(array: &str) -> Option<Vec<Option<Box<str>>>> {
    let Datum::Array(array) = text::parse(TEXTS, array, &ValueSettings::default()).ok()? else {
        return None;
    };
    let text = |element| if let Datum::Text(text) = element { Some(text) } else { None };
    array.inner.is_empty().then(|| array.elements.into_iter().map(text).collect())
}

/// Returns the text form of an array.
pub fn array_text(elements: impl IntoIterator<Item = Option<Box<str>>>) -> String {
    let elements = elements.into_iter().map(|it| it.map_or(Datum::Null, Datum::Text)).collect();
    let array = Datum::Array(Box::new(ArrayValue::flat(SqlType::Text, elements)));
    let mut out = String::new();
    text::format(&array, TEXTS, &ValueSettings::default(), &mut out);
    out
}

fn set(base: &str, current: &str, edited: &str) -> Option<String> {
    let (base, current, edited) = (elements(base)?, elements(current)?, elements(edited)?);
    let [in_base, in_edited] = [&base, &edited].map(HashSet::<_>::from_iter);
    let kept = current.iter().filter(|it| in_edited.contains(it) || !in_base.contains(it));
    let added = edited.iter().filter(|it| !in_base.contains(it));
    let mut seen = HashSet::new();
    Some(array_text(kept.chain(added).filter(|it| seen.insert(*it)).cloned()))
}

struct JsonMerge {
    edit_wins: bool,
    is_contested: bool,
}

impl JsonMerge {
    /// `None` is an absent member. The parser has limited the depth.
    fn value(
        &mut self,
        base: Option<&Json>,
        current: Option<&Json>,
        edited: Option<&Json>,
    ) -> Option<Json> {
        if current == base || current == edited {
            return edited.cloned();
        } else if edited == base {
            return current.cloned();
        }
        let (Some(Json::Object(ours)), Some(Json::Object(theirs))) = (current, edited) else {
            self.is_contested = true;
            return if self.edit_wins { edited } else { current }.cloned();
        };
        let mut merged = Map::new();
        for key in ours.keys().chain(theirs.keys().filter(|it| !ours.contains_key(*it))) {
            let member =
                self.value(base.and_then(|it| it.get(key)), ours.get(key), theirs.get(key));
            merged.extend(member.map(|it| (key.clone(), it)));
        }
        Some(Json::Object(merged))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Merges one unit. Each cell is base, current and edited; an empty string is NULL.
    fn merged(rule: Rule, ty: SqlType, cells: &[[&str; 3]], edit_wins: bool) -> (String, bool) {
        let value = |text: &str| (!text.is_empty()).then(|| text.to_owned());
        let values = Vec::from_iter(cells.iter().map(|it| it.map(value)));
        let unit = values.iter().enumerate().map(|(at, [base, current, edited])| Cell {
            at,
            rule,
            ty,
            group: None,
            base,
            current,
            edited,
        });
        let Merged { values, is_contested } = merge(&Vec::from_iter(unit), edit_wins);
        (Vec::from_iter(values.into_iter().map(Option::unwrap_or_default)).join("|"), is_contested)
    }

    #[test]
    fn rules_merge_concurrent_edits_without_a_loser() {
        let json = |it| [r#"{"a":1,"b":{"x":1},"c":3}"#, r#"{"a":2,"b":{"x":1,"y":2},"c":3}"#, it];
        for (rule, ty, cell, expected) in [
            (Rule::Lww, SqlType::Text, ["a", "a", "b"], "b"),
            (Rule::Lww, SqlType::Text, ["a", "b", "b"], "b"),
            (Rule::Lww, SqlType::Text, ["", "b", ""], "b"),
            (Rule::Sum, SqlType::Int4, ["10", "11", "11"], "12"),
            (Rule::Sum, SqlType::Numeric, ["", "0.10", "0.25"], "0.35"),
            (Rule::Sum, SqlType::Jsonb, ["\"5\"", "7", "4"], "6"),
            (Rule::Max, SqlType::Int4, ["1", "10", "9"], "10"),
            (Rule::Min, SqlType::Date, ["", "2020-01-01", "0044-03-15 BC"], "0044-03-15 BC"),
            (Rule::Set, TEXTS, ["{a,b}", "{b,c,NULL}", "{a,\"d e\",c}"], "{c,NULL,\"d e\"}"),
            (
                Rule::Json,
                SqlType::Jsonb,
                json(r#"{"a":1,"b":{"x":1.50}}"#),
                r#"{"a":2,"b":{"x":1.50,"y":2}}"#,
            ),
        ] {
            for edit_wins in [false, true] {
                let found = merged(rule, ty, &[cell], edit_wins);
                assert_eq!(found, (expected.to_owned(), false), "{rule:?} {cell:?}");
            }
        }
    }

    #[test]
    fn values_without_a_merge_are_contested() {
        let deep = "[".repeat(200) + &"]".repeat(200);
        for (rule, ty, cell) in [
            (Rule::Lww, SqlType::Text, ["a", "b", "c"]),
            (Rule::Sum, SqlType::Int4, ["1", "2", ""]),
            (Rule::Sum, SqlType::Numeric, ["1", "NaN", "2"]),
            (Rule::Set, TEXTS, ["{}", "{{a}}", "{b}"]),
            (Rule::Json, SqlType::Jsonb, [r#"{"a":1}"#, r#"{"a":2}"#, "{}"]),
            (Rule::Json, SqlType::Jsonb, ["", &deep, "{}"]),
        ] {
            assert_eq!(merged(rule, ty, &[cell], false), (cell[1].to_owned(), true));
            assert_eq!(merged(rule, ty, &[cell], true), (cell[2].to_owned(), true));
        }
    }

    #[test]
    fn group_wins_or_loses_as_a_whole() {
        let cells = [["text", "other text", "text"], ["[1]", "[1]", "[2]"]];
        assert_eq!(merged(Rule::Lww, SqlType::Text, &cells, true), ("text|[2]".into(), true));
        assert_eq!(
            merged(Rule::Lww, SqlType::Text, &cells, false),
            ("other text|[1]".into(), true)
        );
    }
}
