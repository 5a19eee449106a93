//! Functions on json and jsonb. Accessors work on slices of the text, which is canonical for jsonb
//! and unchanged for json. Modifications use the tree `cortex_types::value::json::Json`.

pub mod build;
pub(crate) mod edit;
pub(crate) mod path;
pub(crate) mod scan;
pub(crate) mod standard;

use std::{cmp::Ordering, fmt::Write};

use cortex_shard_api::{
    Datum, SqlType,
    key::{KeyOrder, encode_datum},
    value::json::{Json, parse},
};

use self::{
    build::{
        append_array, append_json, append_record, build_array, build_object, object_of_arrays,
        quote, row, to_json,
    },
    edit::{
        concatenated, delete, delete_path, insert, set, set_lax, strip, strip_text,
        wrong_subscripts,
    },
    scan::{array_length, decodable, element, extract_path, kind, member, slice_text, wrap_slice},
};
use super::{
    call::{Call, Kernel, Result},
    table::{Entry, scalar},
    values::{array, int4, make_text, text},
};

pub(super) const ACCESSORS: &[Entry] = &accessors::<true>();

/// Returns the first revision of `->`, `->>`, `#>` and `#>>`, which accepted every `\u` escape.
pub(crate) const FIRST_REVISIONS: &[Entry] = &accessors::<false>();

const fn accessors<const CHECKS: bool>() -> [Entry; 12] {
    fn source<const CHECKS: bool>(args: &[Datum]) -> Result<&str> {
        if CHECKS { decodable(&args[0]) } else { text(&args[0]) }
    }
    let field: Kernel =
        |call, args| Ok(wrap_slice(call, member(source::<CHECKS>(args)?, text(&args[1])?)));
    let field_text: Kernel =
        |_, args| Ok(slice_text(member(source::<CHECKS>(args)?, text(&args[1])?)));
    let item: Kernel =
        |call, args| Ok(wrap_slice(call, element(source::<CHECKS>(args)?, int4(&args[1])?)));
    let item_text: Kernel =
        |_, args| Ok(slice_text(element(source::<CHECKS>(args)?, int4(&args[1])?)));
    let path: Kernel =
        |call, args| source::<CHECKS>(args).and_then(|_| Ok(wrap_slice(call, extract_path(args)?)));
    let path_text: Kernel =
        |_, args| source::<CHECKS>(args).and_then(|_| Ok(slice_text(extract_path(args)?)));
    // A json value may hold an escape that cannot be decoded, but a jsonb value cannot.
    [
        scalar(&["json_object_field"], field),
        scalar(&["jsonb_object_field"], field).total(),
        scalar(&["json_object_field_text"], field_text),
        scalar(&["jsonb_object_field_text"], field_text).total(),
        scalar(&["json_array_element"], item),
        scalar(&["jsonb_array_element"], item).total(),
        scalar(&["json_array_element_text"], item_text),
        scalar(&["jsonb_array_element_text"], item_text).total(),
        scalar(&["json_extract_path"], path),
        scalar(&["jsonb_extract_path"], path).total(),
        scalar(&["json_extract_path_text"], path_text),
        scalar(&["jsonb_extract_path_text"], path_text).total(),
    ]
}

pub(super) const FUNCTIONS: &[Entry] = &[
    scalar(&["json_array_length", "jsonb_array_length"], array_length),
    scalar(&["json_typeof", "jsonb_typeof"], |_, args| Ok(make_text(kind(text(&args[0])?))))
        .total(),
    scalar(&["to_json", "to_jsonb", "json_scalar"], to_json),
    scalar(&["array_to_json"], |call, args| {
        let mut out = String::new();
        let pretty = matches!(args.get(1), Some(Datum::Bool(true)));
        append_array(array(&args[0])?, if pretty { ",\n " } else { "," }, call, &mut out)?;
        Ok(Datum::Json(out.into()))
    }),
    scalar(&["json_build_object", "jsonb_build_object"], build_object),
    scalar(&["json_build_array", "jsonb_build_array"], build_array),
    scalar(&["cortex_json_row"], row),
    scalar(&["cortex_json_element"], |call, args| {
        let mut out = String::from("\n ");
        append_json(&args[0], call.args[0], call, &mut out)?;
        Ok(Datum::Json(out.into()))
    }),
    scalar(&["row_to_json"], |call, args| {
        let mut out = String::new();
        let pretty = matches!(args.get(1), Some(Datum::Bool(true)));
        append_record(text(&args[0])?, if pretty { ",\n " } else { "," }, call, &mut out)?;
        Ok(Datum::Json(out.into()))
    }),
    scalar(&["json_object", "jsonb_object"], object_of_arrays),
    scalar(&["jsonb_contains"], |_, args| {
        Ok(Datum::Bool(contains(&tree(&args[0])?, &tree(&args[1])?, true)))
    })
    .total(),
    scalar(&["jsonb_contained"], |_, args| {
        Ok(Datum::Bool(contains(&tree(&args[1])?, &tree(&args[0])?, true)))
    })
    .total(),
    scalar(&["jsonb_exists"], |_, args| Ok(Datum::Bool(exists(&tree(&args[0])?, text(&args[1])?))))
        .total(),
    scalar(&["jsonb_exists_any"], |_, args| {
        let value = tree(&args[0])?;
        Ok(Datum::Bool(keys(&args[1])?.iter().any(|key| exists(&value, key))))
    })
    .total(),
    scalar(&["jsonb_exists_all"], |_, args| {
        let value = tree(&args[0])?;
        Ok(Datum::Bool(keys(&args[1])?.iter().all(|key| exists(&value, key))))
    })
    .total(),
    scalar(&["jsonb_concat"], |_, args| make(concatenated(tree(&args[0])?, tree(&args[1])?))),
    scalar(&["jsonb_delete"], delete),
    scalar(&["jsonb_delete_path"], delete_path),
    scalar(&["jsonb_set"], set),
    scalar(&["jsonb_set_lax"], set_lax).since(11),
    scalar(&["jsonb_insert"], insert),
    scalar(&["jsonb_pretty"], |_, args| {
        let mut out = String::new();
        pretty(&tree(&args[0])?, 0, &mut out);
        Ok(make_text(out))
    }),
    scalar(&["json_strip_nulls"], |_, args| {
        let mut out = String::new();
        strip_text(decodable(&args[0])?, &mut out);
        Ok(Datum::Json(out.into()))
    }),
    scalar(&["jsonb_strip_nulls"], |_, args| make(strip(tree(&args[0])?))),
];

/// Orders two jsonb values as PostgreSQL's btree does.
pub(crate) fn compare(left: &str, right: &str) -> Ordering {
    if left == right {
        return Ordering::Equal;
    }
    let key = |value: &str| {
        let mut out = Vec::new();
        encode_datum(&mut out, &Datum::Jsonb(value.into()), SqlType::Jsonb, KeyOrder::default());
        out
    };
    key(left).cmp(&key(right))
}

pub(super) fn tree(value: &Datum) -> Result<Json> {
    parse(text(value)?)
}

pub(super) fn make(value: Json) -> Result<Datum> {
    Ok(Datum::Jsonb(value.to_string().into()))
}

/// JSON text as the type the call returns.
fn wrap(call: &Call<'_>, out: String) -> Result<Datum> {
    if call.returns == SqlType::Jsonb { make(parse(&out)?) } else { Ok(Datum::Json(out.into())) }
}

/// `@>`. At the top an array also contains a bare scalar.
fn contains(outer: &Json, inner: &Json, top: bool) -> bool {
    match (outer, inner) {
        (Json::Object(outer), Json::Object(inner)) => inner.iter().all(|(key, wanted)| {
            cortex_limits::poll();
            outer
                .iter()
                .find(|(name, _)| name == key)
                .is_some_and(|(_, value)| contains(value, wanted, false))
        }),
        (Json::Array(outer), Json::Array(inner)) => inner.iter().all(|wanted| {
            cortex_limits::poll();
            outer.iter().any(|element| contains(element, wanted, false))
        }),
        (Json::Array(outer), scalar) if top && !matches!(scalar, Json::Object(_)) => {
            outer.iter().any(|element| element == scalar)
        }
        (left, right) => left == right,
    }
}

/// `?`: a key of an object, a string in an array, or the string itself.
fn exists(value: &Json, key: &str) -> bool {
    cortex_limits::poll();
    match value {
        Json::Object(members) => members.iter().any(|(name, _)| &**name == key),
        Json::Array(elements) => {
            elements.iter().any(|element| matches!(element, Json::String(text) if &**text == key))
        }
        Json::String(text) => &**text == key,
        _ => false,
    }
}

/// The strings of a text array, NULLs left out.
fn keys(value: &Datum) -> Result<Vec<&str>> {
    array(value)?
        .elements
        .iter()
        .filter(|element| !matches!(element, Datum::Null))
        .map(text)
        .collect()
}

/// Returns the names in a one-dimensional array, without NULLs.
fn flat_keys(value: &Datum) -> Result<Vec<&str>> {
    if array(value)?.n_dimensions() > 1 { wrong_subscripts() } else { keys(value) }
}

fn pretty(value: &Json, depth: usize, out: &mut String) {
    cortex_limits::poll();
    let indent = |out: &mut String, depth: usize| {
        out.push('\n');
        out.push_str(&"    ".repeat(depth));
    };
    match value {
        Json::Array(elements) => {
            out.push('[');
            for (position, element) in elements.iter().enumerate() {
                if position > 0 {
                    out.push(',');
                }
                indent(out, depth + 1);
                pretty(element, depth + 1, out);
            }
            indent(out, depth);
            out.push(']');
        }
        Json::Object(members) => {
            out.push('{');
            for (position, (key, element)) in members.iter().enumerate() {
                if position > 0 {
                    out.push(',');
                }
                indent(out, depth + 1);
                quote(out, key);
                out.push_str(": ");
                pretty(element, depth + 1, out);
            }
            indent(out, depth);
            out.push('}');
        }
        scalar => {
            let _ = write!(out, "{scalar}");
        }
    }
}
