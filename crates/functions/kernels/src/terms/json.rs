//! The terms of `jsonb`: the keys that `?` finds, and each scalar with the keys that lead to it.
//! Arrays are not part of that path, because containment and lax paths look through them.

use cortex_shard_api::{
    ValueError,
    key::terms::hash,
    value::{
        json::{self, Json},
        jsonpath::{Accessor, Expr},
    },
};

use super::{Search, of_key};

/// Returns the term of a scalar at the path with this hash, or `None` for an array or object.
fn of_scalar(path: u64, value: &Json) -> Option<Vec<u8>> {
    let text = match value {
        Json::Array(_) | Json::Object(_) => return None,
        Json::Number(number) => number.normalized().to_string(),
        _ => value.to_string(),
    };
    Some([&b"v"[..], &hash(path, text.as_bytes()).to_be_bytes()].concat())
}

/// Returns the terms of a document. Without `is_stored`, it leaves out keys that other terms imply.
pub(super) fn of_document(text: &str, is_stored: bool) -> Result<Vec<Vec<u8>>, ValueError> {
    let (document, mut terms) = (json::parse(text)?, Vec::new());
    let mut pending = vec![(0, &document)];
    while let Some((path, value)) = pending.pop() {
        cortex_limits::poll();
        match value {
            Json::Array(elements) => pending.extend(elements.iter().map(|it| (path, it))),
            Json::Object(members) => {
                pending.extend(members.iter().map(|(key, it)| (hash(path, key.as_bytes()), it)))
            }
            _ => terms.extend(of_scalar(path, value)),
        }
    }
    let string =
        |value: &Json| if let Json::String(text) = value { Some(of_key(text)) } else { None };
    match &document {
        _ if !is_stored && !terms.is_empty() => {}
        Json::Object(members) => terms.extend(members.iter().map(|it| of_key(&it.0))),
        Json::Array(elements) => terms.extend(elements.iter().filter_map(string)),
        value => terms.extend(string(value)),
    }
    Ok(terms)
}

/// Returns the hash of the path that an expression follows, if it is known, and what its filters
/// require. `current` is the path of `@`.
pub(super) fn of_path(expr: &Expr, current: Option<u64>) -> (Option<u64>, Search) {
    let Expr::Chain(head, accessors) = expr else {
        return (
            if matches!(expr, Expr::Root) {
                Some(0)
            } else {
                current.filter(|_| matches!(expr, Expr::Current))
            },
            Search::default(),
        );
    };
    accessors.iter().fold(of_path(head, current), |(path, search), accessor| match accessor {
        Accessor::Key(key) => (path.map(|it| hash(it, key.as_bytes())), search),
        Accessor::AnyElement | Accessor::Elements(_) => (path, search),
        Accessor::Filter(condition) => (path, search.and(of_predicate(condition, path))),
        _ => (None, search),
    })
}

/// Returns what a document needs for a predicate to be true.
pub(super) fn of_predicate(predicate: &Expr, current: Option<u64>) -> Search {
    match predicate {
        Expr::Binary("&&", left, right) => {
            of_predicate(left, current).and(of_predicate(right, current))
        }
        Expr::Binary("||", left, right) => {
            of_predicate(left, current).or(of_predicate(right, current))
        }
        Expr::Exists(path) => of_path(path, current).1,
        Expr::Binary("==", left, right)
            if let (Expr::Literal(value), other) | (other, Expr::Literal(value)) =
                (&**left, &**right) =>
        {
            let (path, search) = of_path(other, current);
            search.and(Search::all(path.and_then(|it| of_scalar(it, value))))
        }
        _ => Search::default(),
    }
}
