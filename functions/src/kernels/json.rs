//! Functions on json and jsonb. Accessors work on slices of the text, which is canonical for jsonb
//! and unchanged for json. Modifications use the tree `cortex_types::value::json::Json`.

use std::{cmp::Ordering, collections::BTreeSet, fmt::Write};

use cortex_shard_api::{
    Datum, SqlType, ValueError, ValueErrorKind,
    key::{KeyOrder, encode_datum},
    value::{
        ArrayValue,
        json::{Json, parse, sort_members, write_string},
        record,
    },
};

use super::{
    Call, Kernel, Result, array, boolean, error, hstore, int4, invalid_parameter, make_text,
    output, text,
};

pub(super) fn find(name: &str) -> Option<Kernel> {
    accessor::<true>(name).or_else(|| other(name))
}

/// Returns the first revision of `->`, `->>`, `#>` and `#>>`, which accepted every `\u` escape.
pub(crate) fn first_meaning(name: &str) -> Option<Kernel> {
    accessor::<false>(name)
}

fn accessor<const CHECKS: bool>(name: &str) -> Option<Kernel> {
    fn source<const CHECKS: bool>(args: &[Datum]) -> Result<&str> {
        if CHECKS { decodable(&args[0]) } else { text(&args[0]) }
    }
    Some(match name {
        "json_object_field" | "jsonb_object_field" => {
            |call, args| Ok(wrap_slice(call, member(source::<CHECKS>(args)?, text(&args[1])?)))
        }
        "json_object_field_text" | "jsonb_object_field_text" => {
            |_, args| Ok(slice_text(member(source::<CHECKS>(args)?, text(&args[1])?)))
        }
        "json_array_element" | "jsonb_array_element" => {
            |call, args| Ok(wrap_slice(call, element(source::<CHECKS>(args)?, int4(&args[1])?)))
        }
        "json_array_element_text" | "jsonb_array_element_text" => {
            |_, args| Ok(slice_text(element(source::<CHECKS>(args)?, int4(&args[1])?)))
        }
        "json_extract_path" | "jsonb_extract_path" => |call, args| {
            source::<CHECKS>(args)?;
            Ok(wrap_slice(call, extract_path(args)?))
        },
        "json_extract_path_text" | "jsonb_extract_path_text" => |_, args| {
            source::<CHECKS>(args)?;
            Ok(slice_text(extract_path(args)?))
        },
        _ => return None,
    })
}

/// Returns the text of a document whose strings can all be converted to text. The input of json,
/// unlike that of jsonb, accepts `\u0000` and lone surrogates.
pub(super) fn decodable(value: &Datum) -> Result<&str> {
    let document = text(value)?;
    if matches!(value, Datum::Json(_)) && document.contains("\\u") {
        let mut scanner = Scanner::new(document);
        while let Some(offset) = document.get(scanner.at..).and_then(|rest| rest.find('"')) {
            scanner.at += offset;
            parse(scanner.value())?;
        }
    }
    Ok(document)
}

fn other(name: &str) -> Option<Kernel> {
    Some(match name {
        "json_array_length" | "jsonb_array_length" => array_length,
        "json_typeof" | "jsonb_typeof" => |_, args| Ok(make_text(kind(text(&args[0])?))),
        "to_json" | "to_jsonb" => to_json,
        "array_to_json" => |call, args| {
            let mut out = String::new();
            let pretty = matches!(args.get(1), Some(Datum::Bool(true)));
            append_array(array(&args[0])?, if pretty { ",\n " } else { "," }, call, &mut out)?;
            Ok(Datum::Json(out.into()))
        },
        "json_build_object" | "jsonb_build_object" => build_object,
        "json_build_array" | "jsonb_build_array" => build_array,
        "cortex_json_row" => row,
        "cortex_json_element" => |call, args| {
            let mut out = String::from("\n ");
            append_json(&args[0], call.args[0], call, &mut out)?;
            Ok(Datum::Json(out.into()))
        },
        "row_to_json" => |call, args| {
            let mut out = String::new();
            let pretty = matches!(args.get(1), Some(Datum::Bool(true)));
            append_record(text(&args[0])?, if pretty { ",\n " } else { "," }, call, &mut out)?;
            Ok(Datum::Json(out.into()))
        },
        "json_object" | "jsonb_object" => object_of_arrays,
        "jsonb_contains" => {
            |_, args| Ok(Datum::Bool(contains(&tree(&args[0])?, &tree(&args[1])?, true)))
        }
        "jsonb_contained" => {
            |_, args| Ok(Datum::Bool(contains(&tree(&args[1])?, &tree(&args[0])?, true)))
        }
        "jsonb_exists" => |_, args| Ok(Datum::Bool(exists(&tree(&args[0])?, text(&args[1])?))),
        "jsonb_exists_any" => |_, args| {
            let value = tree(&args[0])?;
            Ok(Datum::Bool(keys(&args[1])?.iter().any(|key| exists(&value, key))))
        },
        "jsonb_exists_all" => |_, args| {
            let value = tree(&args[0])?;
            Ok(Datum::Bool(keys(&args[1])?.iter().all(|key| exists(&value, key))))
        },
        "jsonb_concat" => |_, args| make(concatenated(tree(&args[0])?, tree(&args[1])?)),
        "jsonb_delete" => delete,
        "jsonb_delete_path" => delete_path,
        "jsonb_set" => set,
        "jsonb_set_lax" => set_lax,
        "jsonb_insert" => insert,
        "jsonb_pretty" => |_, args| {
            let mut out = String::new();
            pretty(&tree(&args[0])?, 0, &mut out);
            Ok(make_text(out))
        },
        "json_strip_nulls" => |_, args| {
            let mut out = String::new();
            strip_text(decodable(&args[0])?, &mut out);
            Ok(Datum::Json(out.into()))
        },
        "jsonb_strip_nulls" => |_, args| make(strip(tree(&args[0])?)),
        _ => return None,
    })
}

/// Orders two jsonb values as Postgres's btree does.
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

/// A value of any type as JSON.
pub(super) fn to_json(call: &Call<'_>, args: &[Datum]) -> Result<Datum> {
    let mut out = String::new();
    append_json(&args[0], call.args[0], call, &mut out)?;
    wrap(call, out)
}

/// A slice of a document as the type the call returns; nothing is NULL.
pub(super) fn wrap_slice(call: &Call<'_>, slice: Option<&str>) -> Datum {
    match slice {
        None => Datum::Null,
        Some(slice) if call.returns == SqlType::Jsonb => Datum::Jsonb(slice.into()),
        Some(slice) => Datum::Json(slice.into()),
    }
}

/// Returns the result of `->>`: strings without quotes, and NULL for JSON null.
pub(super) fn slice_text(slice: Option<&str>) -> Datum {
    match slice {
        None | Some("null") => Datum::Null,
        Some(slice) if slice.starts_with('"') => make_text(unquoted(slice)),
        Some(slice) => make_text(slice),
    }
}

/// A JSON string's characters.
fn unquoted(slice: &str) -> String {
    if !slice.contains('\\') {
        return slice[1..slice.len() - 1].to_owned();
    }
    match parse(slice) {
        Ok(Json::String(text)) => text.into(),
        _ => slice.to_owned(),
    }
}

/// Returns the result of `json_typeof`.
pub(crate) fn kind(document: &str) -> &'static str {
    match document.trim_start().as_bytes().first() {
        Some(b'{') => "object",
        Some(b'[') => "array",
        Some(b'"') => "string",
        Some(b't' | b'f') => "boolean",
        Some(b'n') => "null",
        _ => "number",
    }
}

/// Walks over valid JSON text.
struct Scanner<'a> {
    text: &'a str,
    at: usize,
}

impl<'a> Scanner<'a> {
    fn new(text: &'a str) -> Scanner<'a> {
        Scanner { text, at: 0 }
    }

    fn blank(&mut self) {
        while self.text.as_bytes().get(self.at).is_some_and(u8::is_ascii_whitespace) {
            self.at += 1;
        }
    }

    fn byte(&mut self) -> Option<u8> {
        self.blank();
        self.text.as_bytes().get(self.at).copied()
    }

    /// Returns the text of the next value and advances past it.
    fn value(&mut self) -> &'a str {
        cortex_limits::poll();
        self.blank();
        let start = self.at;
        let bytes = self.text.as_bytes();
        let mut depth = 0usize;
        while let Some(byte) = bytes.get(self.at) {
            match byte {
                b'"' => self.string(),
                b'{' | b'[' => {
                    depth += 1;
                    self.at += 1;
                }
                b'}' | b']' | b',' | b':' if depth == 0 => break,
                b'}' | b']' => {
                    depth -= 1;
                    self.at += 1;
                }
                byte if depth == 0 && byte.is_ascii_whitespace() => break,
                _ => self.at += 1,
            }
            if depth == 0 && matches!(bytes.get(self.at - 1), Some(b'}' | b']' | b'"')) {
                break;
            }
        }
        &self.text[start..self.at]
    }

    fn string(&mut self) {
        let bytes = self.text.as_bytes();
        self.at += 1;
        while let Some(byte) = bytes.get(self.at) {
            self.at += match byte {
                b'\\' => 2,
                b'"' => {
                    self.at += 1;
                    return;
                }
                _ => 1,
            };
        }
    }
}

/// Returns the members of an object in order, or `None` for a non-object.
pub(crate) fn members(document: &str) -> Option<Vec<(String, &str)>> {
    let mut scanner = Scanner::new(document);
    if scanner.byte() != Some(b'{') {
        return None;
    }
    scanner.at += 1;
    let mut found = Vec::new();
    while scanner.byte().is_some_and(|byte| byte != b'}') {
        let key = unquoted(scanner.value());
        scanner.blank();
        scanner.at += 1;
        found.push((key, scanner.value()));
        if scanner.byte() == Some(b',') {
            scanner.at += 1;
        }
    }
    Some(found)
}

/// Returns the elements of an array, or `None` for a non-array.
pub(super) fn elements(document: &str) -> Option<Vec<&str>> {
    let mut scanner = Scanner::new(document);
    if scanner.byte() != Some(b'[') {
        return None;
    }
    scanner.at += 1;
    let mut found = Vec::new();
    while scanner.byte().is_some_and(|byte| byte != b']') {
        found.push(scanner.value());
        if scanner.byte() == Some(b',') {
            scanner.at += 1;
        }
    }
    Some(found)
}

/// A member by key; of several the last counts.
pub(super) fn member<'a>(document: &'a str, key: &str) -> Option<&'a str> {
    members(document)?.into_iter().rev().find(|(name, _)| name == key).map(|(_, value)| value)
}

/// An element by position from 0, or from the end if negative.
fn element(document: &str, position: i32) -> Option<&str> {
    let all = elements(document)?;
    let at = if position < 0 { all.len() as i64 + i64::from(position) } else { position.into() };
    usize::try_from(at).ok().and_then(|at| all.get(at).copied())
}

pub(super) fn extract_path(args: &[Datum]) -> Result<Option<&str>> {
    let mut current = text(&args[0])?.trim();
    let path: &[Datum] = match &args[1..] {
        [Datum::Array(path)] => &path.elements,
        path => path,
    };
    for step in path {
        if matches!(step, Datum::Null) {
            return Ok(None);
        }
        let step = text(step)?;
        let next = match kind(current) {
            "object" => member(current, step),
            "array" => step.trim().parse().ok().and_then(|at| element(current, at)),
            _ => None,
        };
        match next {
            Some(next) => current = next,
            None => return Ok(None),
        }
    }
    Ok(Some(current))
}

fn array_length(_call: &Call<'_>, args: &[Datum]) -> Result<Datum> {
    let document = text(&args[0])?;
    match (elements(document), kind(document)) {
        (Some(elements), _) => Ok(Datum::Int4(elements.len() as i32)),
        (None, "object") => invalid_parameter("cannot get array length of a non-array"),
        (None, _) => invalid_parameter("cannot get array length of a scalar"),
    }
}

/// Appends a value's JSON form, as `to_json` makes it.
pub(crate) fn append_json(
    value: &Datum,
    ty: SqlType,
    call: &Call<'_>,
    out: &mut String,
) -> Result<()> {
    match value {
        Datum::Null => out.push_str("null"),
        Datum::Bool(value) => out.push_str(if *value { "true" } else { "false" }),
        Datum::Json(text) | Datum::Jsonb(text) => out.push_str(text),
        Datum::Text(record) if ty == SqlType::Record => append_record(record, ",", call, out)?,
        // Its cast to json counts.
        Datum::Text(_) if ty == SqlType::Hstore => {
            out.push_str(text(&hstore::to_json(value, SqlType::Json, false)?)?);
        }
        Datum::Int2(_)
        | Datum::Int4(_)
        | Datum::Int8(_)
        | Datum::Float4(_)
        | Datum::Float8(_)
        | Datum::Numeric(_) => {
            let shown = output(value, ty, call)?;
            // NaN and the infinities are no JSON numbers.
            if shown.starts_with(|c: char| c.is_ascii_digit())
                || shown.as_bytes().get(1).is_some_and(u8::is_ascii_digit)
            {
                out.push_str(&shown);
            } else {
                quote(out, &shown);
            }
        }
        Datum::Array(array) => append_array(array, ",", call, out)?,
        // ISO 8601, whatever DateStyle says.
        Datum::Date(_) => quote(out, &iso(value, ty, call)),
        Datum::Timestamp(_) => quote(out, &iso(value, ty, call).replacen(' ', "T", 1)),
        Datum::Timestamptz(_) => {
            let mut shown = iso(value, ty, call).replacen(' ', "T", 1);
            // The zone always has its minutes here.
            let zone = shown.rfind(['+', '-']).filter(|at| *at > 10);
            if let Some(at) = zone
                && !shown[at..].contains(':')
                && shown[at..].len() == 3
            {
                shown.push_str(":00");
            }
            quote(out, &shown);
        }
        value => quote(out, &output(value, ty, call)?),
    }
    Ok(())
}

fn append_record(value: &str, between: &str, call: &Call<'_>, out: &mut String) -> Result<()> {
    out.push('{');
    for (index, field) in record::fields(value).enumerate() {
        if index > 0 {
            out.push_str(between);
        }
        quote(out, field.name);
        out.push(':');
        append_json(&field.value(), field.ty, call, out)?;
    }
    out.push('}');
    Ok(())
}

fn iso(value: &Datum, ty: SqlType, call: &Call<'_>) -> String {
    let mut shown = String::new();
    let settings = call.context.settings.plain_styles();
    cortex_shard_api::value::text::format(value, ty, &settings, &mut shown);
    shown
}

/// Appends a JSON string.
pub(crate) fn quote(out: &mut String, text: &str) {
    // Writing to a String cannot fail.
    let _ = write_string(out, text);
}

fn key_null(call: &Call<'_>, position: usize) -> ValueError {
    if call.returns == SqlType::Jsonb {
        return ValueError::new(
            ValueErrorKind::InvalidParameter,
            format!("argument {position}: key must not be null"),
        );
    }
    ValueError::new(ValueErrorKind::InvalidParameter, format!("argument {position} cannot be null"))
        .with_hint("Object keys should be text.")
}

/// Formats a row without spaces. The arguments are a prefix, then alternating names and values.
fn row(call: &Call<'_>, args: &[Datum]) -> Result<Datum> {
    let mut out = text(&args[0])?.to_owned();
    out.push('{');
    for (position, pair) in args[1..].chunks(2).enumerate() {
        if position > 0 {
            out.push(',');
        }
        quote(&mut out, text(&pair[0])?);
        out.push(':');
        append_json(&pair[1], call.args[2 * position + 2], call, &mut out)?;
    }
    out.push('}');
    wrap(call, out)
}

fn build_object(call: &Call<'_>, args: &[Datum]) -> Result<Datum> {
    if args.len() % 2 == 1 {
        let name = if call.returns == SqlType::Jsonb { "jsonb" } else { "json" };
        return Err(ValueError::new(
            ValueErrorKind::InvalidParameter,
            "argument list must have even number of elements",
        )
        .with_hint(format!(
            "The arguments of {name}_build_object() must consist of alternating keys and values."
        )));
    }
    let mut out = String::from("{");
    for (position, pair) in args.chunks(2).enumerate() {
        if position > 0 {
            out.push_str(", ");
        }
        if matches!(pair[0], Datum::Null) {
            return Err(key_null(call, position * 2 + 1));
        }
        append_key(&pair[0], call.args[position * 2], call, &mut out)?;
        out.push_str(" : ");
        append_json(&pair[1], call.args[position * 2 + 1], call, &mut out)?;
    }
    out.push('}');
    wrap(call, out)
}

/// Appends an object key: the value's JSON form as a string.
fn append_key(value: &Datum, ty: SqlType, call: &Call<'_>, out: &mut String) -> Result<()> {
    use SqlType::{Array, Hstore, Json, Jsonb, Record};
    if matches!(ty, Array(_) | Hstore | Json | Jsonb | Record) {
        return invalid_parameter("key value must be scalar, not array, composite, or json");
    }
    let mut key = String::new();
    append_json(value, ty, call, &mut key)?;
    if key.starts_with('"') {
        out.push_str(&key)
    } else {
        quote(out, &key)
    }
    Ok(())
}

/// Each dimension as an array in the one before; `between` stands between the elements of the first.
fn append_array(
    array: &ArrayValue,
    between: &str,
    call: &Call<'_>,
    out: &mut String,
) -> Result<()> {
    let lengths: Vec<usize> = array.dimensions().map(|it| it.length as usize).collect();
    append_elements(&array.elements, array.element, &lengths, between, call, out)
}

fn append_elements(
    elements: &[Datum],
    ty: SqlType,
    lengths: &[usize],
    between: &str,
    call: &Call<'_>,
    out: &mut String,
) -> Result<()> {
    out.push('[');
    if let [length, inner @ ..] = lengths {
        for (position, part) in elements.chunks(elements.len() / length).enumerate() {
            if position > 0 {
                out.push_str(between);
            }
            match (inner, part) {
                ([], [element]) => append_json(element, ty, call, out)?,
                _ => append_elements(part, ty, inner, ",", call, out)?,
            }
        }
    }
    out.push(']');
    Ok(())
}

fn build_array(call: &Call<'_>, args: &[Datum]) -> Result<Datum> {
    let mut out = String::from("[");
    for (position, (value, ty)) in args.iter().zip(call.args).enumerate() {
        if position > 0 {
            out.push_str(", ");
        }
        append_json(value, *ty, call, &mut out)?;
    }
    out.push(']');
    wrap(call, out)
}

/// `json_object(keys_and_values)` and `json_object(keys, values)`.
fn object_of_arrays(call: &Call<'_>, args: &[Datum]) -> Result<Datum> {
    let first = array(&args[0])?;
    match (first.n_dimensions(), args.get(1)) {
        (0 | 1, None) => {}
        (2, None) if first.n_inner() == 2 => {}
        (2, None) => return error(ValueErrorKind::ArraySubscript, "array must have two columns"),
        (0 | 1, Some(values)) if array(values)?.n_dimensions() < 2 => {}
        _ => return wrong_subscripts(),
    }
    let first = &first.elements;
    let pairs: Vec<(&Datum, &Datum)> = match args.get(1) {
        None => {
            if first.len() % 2 == 1 {
                return error(
                    ValueErrorKind::ArraySubscript,
                    "array must have even number of elements",
                );
            }
            first.chunks(2).map(|pair| (&pair[0], &pair[1])).collect()
        }
        Some(values) => {
            let values = &array(values)?.elements;
            if first.len() != values.len() {
                return error(ValueErrorKind::ArraySubscript, "mismatched array dimensions");
            }
            first.iter().zip(values).collect()
        }
    };
    let mut out = String::from("{");
    for (position, (key, value)) in pairs.into_iter().enumerate() {
        if position > 0 {
            out.push_str(", ");
        }
        if matches!(key, Datum::Null) {
            return error(ValueErrorKind::NullNotAllowed, "null value not allowed for object key");
        }
        quote(&mut out, text(key)?);
        out.push_str(" : ");
        match value {
            Datum::Null => out.push_str("null"),
            value => quote(&mut out, text(value)?),
        }
    }
    out.push('}');
    wrap(call, out)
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

pub(super) fn wrong_subscripts<T>() -> Result<T> {
    error(ValueErrorKind::ArraySubscript, "wrong number of array subscripts")
}

fn concatenated(left: Json, right: Json) -> Json {
    let listed = |value: Json| match value {
        Json::Array(elements) => elements,
        other => vec![other],
    };
    match (left, right) {
        (Json::Object(mut left), Json::Object(right)) => {
            left.extend(right);
            sort_members(&mut left);
            Json::Object(left)
        }
        (left, right) => {
            let mut elements = listed(left);
            elements.extend(listed(right));
            Json::Array(elements)
        }
    }
}

fn delete(_call: &Call<'_>, args: &[Datum]) -> Result<Datum> {
    let value = tree(&args[0])?;
    let scalar = || invalid_parameter("cannot delete from scalar");
    if let Datum::Int4(position) = &args[1] {
        return match value {
            Json::Array(mut elements) => {
                if let Some(at) = position_in(*position, elements.len()) {
                    elements.remove(at);
                }
                make(Json::Array(elements))
            }
            Json::Object(_) => invalid_parameter("cannot delete from object using integer index"),
            _ => scalar(),
        };
    }
    let wanted = match &args[1] {
        Datum::Array(_) => flat_keys(&args[1])?,
        key => vec![text(key)?],
    };
    let wanted: BTreeSet<&str> = wanted.into_iter().collect();
    make(match value {
        Json::Object(mut members) => {
            members.retain(|(name, _)| !wanted.contains(&**name));
            Json::Object(members)
        }
        Json::Array(mut elements) => {
            elements.retain(
                |element| !matches!(element, Json::String(text) if wanted.contains(&**text)),
            );
            Json::Array(elements)
        }
        _ => return scalar(),
    })
}

/// A position from 0, or from the end if negative, where there is one.
pub(super) fn position_in(position: i32, length: usize) -> Option<usize> {
    let at = if position < 0 { length as i64 + i64::from(position) } else { position.into() };
    usize::try_from(at).ok().filter(|at| *at < length)
}

pub(super) fn path_position(step: &str, level: usize) -> Result<i32> {
    step.trim().parse().map_err(|_| {
        ValueError::new(
            ValueErrorKind::InvalidText,
            format!("path element at position {level} is not an integer: \"{step}\""),
        )
    })
}

fn delete_path(_call: &Call<'_>, args: &[Datum]) -> Result<Datum> {
    let (value, path) = (tree(&args[0])?, path(&args[1])?);
    if !matches!(value, Json::Array(_) | Json::Object(_)) {
        return invalid_parameter("cannot delete path in scalar");
    }
    if is_empty(&value) {
        return make(value);
    }
    make(change(value, path, 1, &mut |place| {
        Ok(match place {
            Place::Member | Place::Element => Change::Remove,
            Place::Missing => Change::Keep,
        })
    })?)
}

/// True for `[]` and `{}`. PostgreSQL does not read a path that cannot change them.
fn is_empty(value: &Json) -> bool {
    match value {
        Json::Array(elements) => elements.is_empty(),
        Json::Object(members) => members.is_empty(),
        _ => false,
    }
}

fn path(value: &Datum) -> Result<&[Datum]> {
    let steps = array(value)?;
    if steps.n_dimensions() > 1 { wrong_subscripts() } else { Ok(&steps.elements) }
}

/// The target of a path.
enum Place {
    Member,
    Element,
    /// The path does not exist: a member that could be added, or a position outside the array.
    Missing,
}

enum Change {
    Keep,
    Remove,
    Put(Json),
    /// Inserts into an array at this position.
    InsertBefore(Json),
    InsertAfter(Json),
}

/// Follows a path and applies a change at its end.
fn change(
    value: Json,
    path: &[Datum],
    level: usize,
    decide: &mut dyn FnMut(Place) -> Result<Change>,
) -> Result<Json> {
    let Some((step, rest)) = path.split_first() else { return Ok(value) };
    let Datum::Text(step) = step else {
        let message = format!("path element at position {level} is null");
        return error(ValueErrorKind::NullNotAllowed, message);
    };
    match value {
        Json::Object(mut members) => {
            let at = members.iter().position(|(name, _)| name == step);
            match (at, rest.is_empty()) {
                (Some(at), true) => match decide(Place::Member)? {
                    Change::Remove => {
                        members.remove(at);
                    }
                    Change::Put(new) => members[at].1 = new,
                    Change::InsertBefore(_) | Change::InsertAfter(_) => {
                        return Err(ValueError::new(
                            ValueErrorKind::InvalidParameter,
                            "cannot replace existing key",
                        )
                        .with_hint("Try using the function jsonb_set to replace key value."));
                    }
                    Change::Keep => {}
                },
                (Some(at), false) => {
                    let inner = std::mem::replace(&mut members[at].1, Json::Null);
                    members[at].1 = change(inner, rest, level + 1, decide)?;
                }
                (None, true) => {
                    if let Change::Put(new) | Change::InsertBefore(new) | Change::InsertAfter(new) =
                        decide(Place::Missing)?
                    {
                        members.push((step.clone(), new));
                        sort_members(&mut members);
                    }
                }
                (None, false) => {}
            }
            Ok(Json::Object(members))
        }
        Json::Array(mut elements) => {
            let position = path_position(step, level)?;
            match (position_in(position, elements.len()), rest.is_empty()) {
                (Some(at), true) => match decide(Place::Element)? {
                    Change::Remove => {
                        elements.remove(at);
                    }
                    Change::Put(new) => elements[at] = new,
                    Change::InsertBefore(new) => elements.insert(at, new),
                    Change::InsertAfter(new) => elements.insert(at + 1, new),
                    Change::Keep => {}
                },
                (Some(at), false) => {
                    let inner = std::mem::replace(&mut elements[at], Json::Null);
                    elements[at] = change(inner, rest, level + 1, decide)?;
                }
                (None, true) => {
                    if let Change::Put(new) | Change::InsertBefore(new) | Change::InsertAfter(new) =
                        decide(Place::Missing)?
                    {
                        let at = if position < 0 { 0 } else { elements.len() };
                        elements.insert(at, new);
                    }
                }
                (None, false) => {}
            }
            Ok(Json::Array(elements))
        }
        scalar => Ok(scalar),
    }
}

fn require_container(value: &Json) -> Result<()> {
    if matches!(value, Json::Array(_) | Json::Object(_)) {
        return Ok(());
    }
    invalid_parameter("cannot set path in scalar")
}

fn set(_call: &Call<'_>, args: &[Datum]) -> Result<Datum> {
    let value = tree(&args[0])?;
    require_container(&value)?;
    let new = tree(&args[2])?;
    let create = args.get(3).map_or(Ok(true), boolean)?;
    let path = path(&args[1])?;
    if !create && is_empty(&value) {
        return make(value);
    }
    make(change(value, path, 1, &mut |place| {
        Ok(match place {
            Place::Missing if !create => Change::Keep,
            _ => Change::Put(new.clone()),
        })
    })?)
}

/// `jsonb_set_lax(target, path, value [, create_if_missing [, null_value_treatment]])`
fn set_lax(call: &Call<'_>, args: &[Datum]) -> Result<Datum> {
    const TREATMENTS: &str = "null_value_treatment must be \"delete_key\", \"return_target\", \
                              \"use_json_null\", or \"raise_exception\"";
    if args[0].is_null() || args[1].is_null() || args.get(3).is_some_and(Datum::is_null) {
        return Ok(Datum::Null);
    }
    let treatment = match args.get(4) {
        None => "use_json_null",
        Some(Datum::Null) => return invalid_parameter(TREATMENTS),
        Some(treatment) => text(treatment)?,
    };
    match treatment {
        _ if !args[2].is_null() => set(call, args),
        "use_json_null" => {
            let mut args = args.to_vec();
            args[2] = make(Json::Null)?;
            set(call, &args)
        }
        "delete_key" => delete_path(call, args),
        "return_target" => Ok(args[0].clone()),
        "raise_exception" => {
            Err(ValueError::new(ValueErrorKind::NullNotAllowed, "JSON value must not be null")
                .with_detail(
                    "Exception was raised because null_value_treatment is \"raise_exception\".",
                )
                .with_hint(
                    "To avoid, either change the null_value_treatment argument or ensure that \
                     an SQL NULL is not passed.",
                ))
        }
        _ => invalid_parameter(TREATMENTS),
    }
}

fn insert(_call: &Call<'_>, args: &[Datum]) -> Result<Datum> {
    let value = tree(&args[0])?;
    require_container(&value)?;
    let new = tree(&args[2])?;
    let after = args.get(3).map_or(Ok(false), boolean)?;
    make(change(value, path(&args[1])?, 1, &mut |_| {
        Ok(if after { Change::InsertAfter(new.clone()) } else { Change::InsertBefore(new.clone()) })
    })?)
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

fn strip(value: Json) -> Json {
    match value {
        Json::Array(elements) => Json::Array(elements.into_iter().map(strip).collect()),
        Json::Object(members) => Json::Object(
            members
                .into_iter()
                .filter(|(_, value)| *value != Json::Null)
                .map(|(key, value)| (key, strip(value)))
                .collect(),
        ),
        scalar => scalar,
    }
}

/// Copies the text without null members and whitespace, keeping the keys unchanged.
fn strip_text(document: &str, out: &mut String) {
    if let Some(members) = members(document) {
        out.push('{');
        let kept = members.into_iter().filter(|(_, value)| *value != "null");
        for (position, (key, value)) in kept.enumerate() {
            if position > 0 {
                out.push(',');
            }
            quote(out, &key);
            out.push(':');
            strip_text(value, out);
        }
        out.push('}');
    } else if let Some(elements) = elements(document) {
        out.push('[');
        for (position, element) in elements.into_iter().enumerate() {
            if position > 0 {
                out.push(',');
            }
            strip_text(element, out);
        }
        out.push(']');
    } else {
        out.push_str(document.trim());
    }
}
