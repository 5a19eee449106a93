//! `to_tsvector` and `ts_headline`, of text and of the strings in a JSON document.

use cortex_shard_api::{
    Datum, ValueError, ValueErrorKind,
    value::json::{self, Json},
};
use cortex_text_search::{
    headline::{self, Options},
    vector::Vector,
};

use super::{configured, query, shown};
use crate::kernels::{
    call::{Call, Result},
    json::{build::quote, scan},
    values::{make_text, text},
};

/// Copies a JSON document. `visit` gets the kind and text of each key and scalar, and may replace
/// a string.
fn walk(value: &str, out: &mut String, visit: &mut dyn FnMut(&str, &str) -> Option<String>) {
    cortex_limits::poll();
    let members = scan::members(value)
        .map(|all| all.into_iter().map(|(key, value)| (Some(key), value)).collect::<Vec<_>>());
    let brackets = if members.is_some() { ['{', '}'] } else { ['[', ']'] };
    let Some(children) =
        members.or_else(|| Some(scan::elements(value)?.into_iter().map(|it| (None, it)).collect()))
    else {
        let content = scan::slice_text(Some(value));
        return match text(&content).ok().and_then(|it| visit(scan::kind(value), it)) {
            Some(replacement) => quote(out, &replacement),
            None => out.push_str(value),
        };
    };
    out.push(brackets[0]);
    for (index, (key, value)) in children.into_iter().enumerate() {
        out.push_str(if index == 0 { "" } else { "," });
        if let Some(key) = key {
            visit("key", &key);
            quote(out, &key);
            out.push(':');
        }
        stacker::maybe_grow(64 << 10, 1 << 20, || walk(value, out, visit));
    }
    out.push(brackets[1]);
}

/// Reads the last argument of `jsonb_to_tsvector`: the kinds of values to index.
fn indexed_kinds(filter: &Datum) -> Result<Vec<&'static str>> {
    const KINDS: [(&str, &str); 4] =
        [("key", "key"), ("string", "string"), ("numeric", "number"), ("boolean", "boolean")];
    let flags = match json::parse(text(filter)?)? {
        Json::Array(flags) => flags,
        flag => vec![flag],
    };
    let mut kinds = Vec::new();
    for flag in flags {
        let is_named =
            |name: &str| matches!(&flag, Json::String(it) if it.eq_ignore_ascii_case(name));
        if !is_named("all") && !KINDS.iter().any(|it| is_named(it.0)) {
            return Err(ValueError::new(
                ValueErrorKind::InvalidParameter,
                format!("wrong flag in flag array: {flag}"),
            )
            .with_hint(
                "Possible values are: \"string\", \"numeric\", \"boolean\", \"key\", and \"all\".",
            ));
        }
        kinds.extend(KINDS.iter().filter(|it| is_named("all") || is_named(it.0)).map(|it| it.1));
    }
    Ok(kinds)
}

pub(super) fn to_vector(call: &Call<'_>, args: &[Datum]) -> Result<Datum> {
    let (configured, args) = configured(call, args)?;
    let config = configured.get()?;
    if let Datum::Text(document) = &args[0] {
        return Ok(shown(Vector::of_texts(config, [&**document])?));
    }
    let (kinds, mut texts) = (args.get(1).map_or(Ok(vec!["string"]), indexed_kinds)?, Vec::new());
    walk(scan::decodable(&args[0])?.trim(), &mut String::new(), &mut |kind, text| {
        texts.extend(kinds.contains(&kind).then(|| text.to_owned()));
        None
    });
    Ok(shown(Vector::of_texts(config, texts.iter().map(String::as_str))?))
}

pub(super) fn headline(call: &Call<'_>, args: &[Datum]) -> Result<Datum> {
    let (configured, args) = configured(call, args)?;
    let config = configured.get()?;
    let (query, options) = (query(&args[1])?, Options::parse(args.get(2).map_or(Ok(""), text)?)?);
    let marked = |text: &str| headline::headline(config, text, &query, &options);
    if let Datum::Text(document) = &args[0] {
        return Ok(make_text(marked(document)));
    }
    let mut out = String::new();
    walk(scan::decodable(&args[0])?.trim(), &mut out, &mut |kind, text| {
        (kind == "string").then(|| marked(text))
    });
    cortex_shard_api::value::text::parse(call.returns, &out, &call.context.settings)
}
