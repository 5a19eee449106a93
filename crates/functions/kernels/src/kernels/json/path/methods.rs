//! The item methods of `jsonpath`, such as `size()` and `keyvalue()`.

use cortex_shard_api::{
    ValueErrorKind as Kind,
    value::{Numeric, json::Json},
};

use super::{
    datetime::Moment,
    evaluate::{Evaluator, Item, Outcome, Scope, Value, fail},
};

fn type_name(value: Value<'_>) -> &'static str {
    match value {
        Value::Time(moment) => moment.ty.sql_name(),
        Value::Json(Json::Null) => "null",
        Value::Json(Json::Bool(_)) => "boolean",
        Value::Json(Json::Number(_)) => "number",
        Value::Json(Json::String(_)) => "string",
        Value::Json(Json::Array(_)) => "array",
        Value::Json(Json::Object(_)) => "object",
    }
}

fn count(n: usize) -> Json {
    Json::Number(Numeric::from_i64(n as i64))
}

/// The IDs of objects that are not part of the document begin here.
const GENERATED_IDS: usize = 10_000_000_000;

/// Records the ID of each object, which is its offset in PostgreSQL's stored form of the document.
/// Returns the offset after the value.
fn note_offsets(
    value: &Json,
    at: usize,
    ids: &mut std::collections::HashMap<usize, usize>,
) -> usize {
    let start = at.next_multiple_of(4);
    match value {
        Json::Null | Json::Bool(_) => at,
        Json::String(text) => at + text.len(),
        // Two headers, and two bytes for every four digits.
        Json::Number(number) => {
            start
                + 6
                + 2 * number
                    .abs()
                    .to_string()
                    .split('.')
                    .map(|it| it.trim_start_matches('0').len().div_ceil(4))
                    .sum::<usize>()
        }
        Json::Array(elements) => elements
            .iter()
            .fold(start + 4 * (1 + elements.len()), |at, it| note_offsets(it, at, ids)),
        Json::Object(members) => {
            ids.insert(std::ptr::from_ref(value).addr(), start);
            let keys: usize = members.iter().map(|it| 8 + it.0.len()).sum();
            members.iter().fold(start + 4 + keys, |at, it| note_offsets(&it.1, at, ids))
        }
    }
}

impl Evaluator<'_> {
    pub fn method(
        &self,
        name: &str,
        argument: Option<&str>,
        value: Value<'_>,
        scope: Scope<'_>,
    ) -> Outcome<Vec<Item>> {
        let misfit = |kind, wanted: &str| {
            fail(kind, format!("jsonpath item method .{name}() can only be applied to {wanted}"))
        };
        let result = match (name, value) {
            ("type", _) => Json::String(type_name(value).into()),
            ("size", Value::Json(Json::Array(elements))) => count(elements.len()),
            ("size", _) if self.is_lax => count(1),
            ("size", _) if scope.is_lenient => return Ok(Vec::new()),
            ("size", _) => return misfit(Kind::JsonArrayNotFound, "an array"),
            ("abs", Value::Json(Json::Number(number))) => Json::Number(number.abs()),
            ("floor", Value::Json(Json::Number(number))) => Json::Number(number.floor()),
            ("ceiling", Value::Json(Json::Number(number))) => Json::Number(number.ceil()),
            ("double", Value::Json(Json::Number(number))) if number.to_f64().is_finite() => {
                Json::Number(number.clone())
            }
            ("double", Value::Json(Json::String(text)))
                if let Some(number) =
                    text.trim().parse::<f64>().ok().filter(|it| it.is_finite()) =>
            {
                Json::Number(Numeric::from_f64(number))
            }
            ("double", _) => {
                return misfit(
                    Kind::JsonNonNumeric,
                    "a string or number that is a finite double precision value",
                );
            }
            ("datetime", Value::Json(Json::String(text))) => {
                return Ok(vec![Item::Time(Moment::parse(text, argument)?)]);
            }
            ("datetime", _) => return misfit(Kind::JsonDatetime, "a string"),
            ("keyvalue", Value::Json(object @ Json::Object(members))) => {
                let mut ids = self.object_ids.borrow_mut();
                if ids.is_empty() {
                    note_offsets(self.root, 0, &mut ids);
                }
                let next = GENERATED_IDS + ids.len();
                let id = *ids.entry(std::ptr::from_ref(object).addr()).or_insert(next);
                let pair = |(key, value): &(Box<str>, Json)| {
                    Item::Json(Json::Object(vec![
                        ("id".into(), count(id)),
                        ("key".into(), Json::String(key.clone())),
                        ("value".into(), value.clone()),
                    ]))
                };
                return Ok(members.iter().map(pair).collect());
            }
            ("keyvalue", _) => return misfit(Kind::JsonObjectNotFound, "an object"),
            _ => return misfit(Kind::JsonNonNumeric, "a numeric value"),
        };
        Ok(vec![Item::Json(result)])
    }
}
