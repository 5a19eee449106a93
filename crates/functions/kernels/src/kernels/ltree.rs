//! Functions and operators of the extension ltree. Values are in `cortex_types::value::ltree`.

use cortex_shard_api::{
    Datum, SqlType, ValueErrorKind,
    value::{
        ltree::{Pattern, Search, labels, of_labels},
        text::parse,
    },
};

use super::{
    call::{Call, Result, error, invalid_parameter},
    compare::order,
    table::{Entry, scalar},
    values::{int, text},
};

pub(super) const CONSTRUCTORS: &[Entry] = &[scalar(&["text2ltree"], |call, args| {
    parse(SqlType::Ltree, text(&args[0])?, &call.context.settings)
})];

pub(super) const FUNCTIONS: &[Entry] = &[
    scalar(&["ltree_cmp"], order).total(),
    scalar(&["ltree2text"], |_, args| Ok(args[0].clone())).total(),
    scalar(&["nlevel"], |_, args| Ok(Datum::Int4(labels(text(&args[0])?).count() as i32))).total(),
    scalar(&["subltree"], |_, args| slice(&path(&args[0])?, int(&args[1])?, int(&args[2])?)),
    scalar(&["subpath"], |_, args| subpath(args)),
    scalar(&["index"], |_, args| index(args)).total(),
    scalar(&["lca"], |_, args| common_ancestor(args)),
    scalar(&["ltree_addltree", "ltree_addtext", "ltree_textadd"], concatenate),
    scalar(&["ltree_isparent"], |_, args| any(args, 0, is_ancestor)).total(),
    scalar(&["ltree_risparent"], |_, args| any(args, 1, is_ancestor)).total(),
    scalar(&["_ltree_isparent", "_ltree_r_risparent"], |_, args| any(args, 0, is_ancestor)),
    scalar(&["_ltree_risparent", "_ltree_r_isparent"], |_, args| any(args, 1, is_ancestor)),
    scalar(&["ltq_regex", "lt_q_regex", "_ltq_regex", "_lt_q_regex"], |_, args| any(args, 0, fits)),
    scalar(&["ltq_rregex", "lt_q_rregex", "_ltq_rregex", "_lt_q_rregex"], |_, args| {
        any(args, 1, fits)
    }),
    scalar(&["ltxtq_exec", "_ltxtq_exec"], |_, args| any(args, 0, is_found)),
    scalar(&["ltxtq_rexec", "_ltxtq_rexec"], |_, args| any(args, 1, is_found)),
    scalar(&["_ltree_extract_isparent"], |_, args| first(&args[0], &args[1], is_ancestor)),
    scalar(&["_ltree_extract_risparent"], |_, args| {
        first(&args[0], &args[1], |path, other| is_ancestor(other, path))
    }),
    scalar(&["_ltq_extract_regex"], |_, args| first(&args[0], &args[1], fits)),
    scalar(&["_ltxtq_extract_exec"], |_, args| first(&args[0], &args[1], is_found)),
];

/// A condition on a path and another path or a query.
type Test = fn(&str, &str) -> Result<bool>;

fn is_ancestor(path: &str, other: &str) -> Result<bool> {
    let mut others = labels(other);
    Ok(labels(path).all(|label| others.next() == Some(label)))
}

fn fits(path: &str, pattern: &str) -> Result<bool> {
    Ok(Pattern::parse(pattern)?.matches(path))
}

fn is_found(path: &str, search: &str) -> Result<bool> {
    Ok(Search::parse(search)?.matches(path))
}

fn path(value: &Datum) -> Result<Vec<&str>> {
    Ok(labels(text(value)?).collect())
}

/// Returns the elements of an array, or a value alone.
fn each(value: &Datum) -> Result<&[Datum]> {
    match value {
        Datum::Array(array) if array.n_dimensions() > 1 => {
            error(ValueErrorKind::ArraySubscript, "array must be one-dimensional")
        }
        Datum::Array(array) if array.elements.iter().any(Datum::is_null) => {
            error(ValueErrorKind::NullNotAllowed, "array must not contain nulls")
        }
        Datum::Array(array) => Ok(&array.elements),
        _ => Ok(std::slice::from_ref(value)),
    }
}

/// Returns the first of the paths that passes the test with one of the others.
fn first(paths: &Datum, others: &Datum, test: Test) -> Result<Datum> {
    let others = each(others)?;
    for path in each(paths)? {
        for other in others {
            cortex_limits::poll();
            if test(text(path)?, text(other)?)? {
                return Ok(path.clone());
            }
        }
    }
    Ok(Datum::Null)
}

/// `at` is the position of the paths among the two arguments.
fn any(args: &[Datum], at: usize, test: Test) -> Result<Datum> {
    Ok(Datum::Bool(!first(&args[at], &args[1 - at], test)?.is_null()))
}

fn slice(labels: &[&str], start: i64, end: i64) -> Result<Datum> {
    let count = labels.len() as i64;
    if start < 0 || start >= count || start > end {
        return invalid_parameter("invalid positions");
    }
    of_labels(&labels[start as usize..end.min(count) as usize])
}

fn subpath(args: &[Datum]) -> Result<Datum> {
    let (labels, mut start) = (path(&args[0])?, int(&args[1])?);
    let count = labels.len() as i64;
    // PostgreSQL counts from the end a second time if the first result is negative.
    for _ in 0..2 {
        start += if start < 0 { count } else { 0 };
    }
    let end = match args.get(2).map(int).transpose()? {
        None => count,
        Some(length) if length < 0 => count + length,
        Some(length) => start + length,
    };
    slice(&labels, start, end)
}

fn index(args: &[Datum]) -> Result<Datum> {
    let (labels, wanted) = (path(&args[0])?, path(&args[1])?);
    let start = args.get(2).map_or(Ok(0), int)?;
    let start = if start < 0 { (labels.len() as i64 + start).max(0) } else { start } as usize;
    let is_at = |at: &usize| {
        cortex_limits::poll();
        !wanted.is_empty() && labels[*at..].starts_with(&wanted)
    };
    Ok(Datum::Int4((start..labels.len()).find(is_at).map_or(-1, |at| at as i32)))
}

/// No path counts as its own ancestor here.
fn common_ancestor(args: &[Datum]) -> Result<Datum> {
    let mut common: Option<Vec<&str>> = None;
    for value in if let [array] = args { each(array)? } else { args } {
        let mut labels = path(value)?;
        if labels.pop().is_none() {
            return Ok(Datum::Null);
        }
        if let Some(common) = &common {
            labels.truncate(labels.iter().zip(common).take_while(|it| it.0 == it.1).count());
        }
        common = Some(labels);
    }
    common.map_or(Ok(Datum::Null), |labels| of_labels(&labels))
}

fn concatenate(call: &Call<'_>, args: &[Datum]) -> Result<Datum> {
    for (value, _) in args.iter().zip(call.args).filter(|it| *it.1 != SqlType::Ltree) {
        parse(SqlType::Ltree, text(value)?, &call.context.settings)?;
    }
    of_labels(&[path(&args[0])?, path(&args[1])?].concat())
}
