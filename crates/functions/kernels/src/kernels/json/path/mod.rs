//! The functions and operators that apply a `jsonpath` to a `jsonb` value.

mod datetime;
mod evaluate;
mod methods;
pub(in crate::kernels) mod standard;

use cortex_shard_api::{
    Datum, SqlType, ValueErrorKind,
    client::Row,
    value::{
        json::{self, Json},
        jsonpath,
    },
};

use self::evaluate::{Evaluator, Failure, Item};
use crate::kernels::{
    call::{Call, Result, error, invalid_parameter},
    table::{Entry, scalar, set},
    values::text,
};

pub(in crate::kernels) const FUNCTIONS: &[Entry] = &[
    scalar(&["jsonb_path_exists"], |call, args| exists(call, args, Mode::PLAIN)).since(13),
    scalar(&["jsonb_path_exists_tz"], |call, args| exists(call, args, Mode::ZONED)).since(13),
    scalar(&["jsonb_path_exists_opr"], |call, args| exists(call, args, Mode::OPERATOR)).since(13),
    scalar(&["jsonb_path_match"], |call, args| matches(call, args, Mode::PLAIN)).since(13),
    scalar(&["jsonb_path_match_tz"], |call, args| matches(call, args, Mode::ZONED)).since(13),
    scalar(&["jsonb_path_match_opr"], |call, args| matches(call, args, Mode::OPERATOR)).since(13),
    scalar(&["jsonb_path_query_array"], |call, args| array(call, args, Mode::PLAIN)).since(13),
    scalar(&["jsonb_path_query_array_tz"], |call, args| array(call, args, Mode::ZONED)).since(13),
    scalar(&["jsonb_path_query_first"], |call, args| first(call, args, Mode::PLAIN)).since(13),
    scalar(&["jsonb_path_query_first_tz"], |call, args| first(call, args, Mode::ZONED)).since(13),
];

pub(in crate::kernels) const SET_FUNCTIONS: &[Entry] = &[
    set(&["jsonb_path_query"], |call, args| rows(call, args, Mode::PLAIN)).since(13),
    set(&["jsonb_path_query_tz"], |call, args| rows(call, args, Mode::ZONED)).since(13),
];

#[derive(Clone, Copy)]
struct Mode {
    /// Whether comparisons may use the session's time zone.
    uses_zone: bool,
    /// The default of the argument `silent`.
    is_silent: bool,
    /// Whether the caller only asks if there is an item.
    checks_existence: bool,
}

impl Mode {
    const PLAIN: Mode = Mode { uses_zone: false, is_silent: false, checks_existence: false };
    const ZONED: Mode = Mode { uses_zone: true, ..Mode::PLAIN };
    const OPERATOR: Mode = Mode { is_silent: true, ..Mode::PLAIN };

    fn is_silent(self, args: &[Datum]) -> bool {
        self.is_silent || matches!(args.get(3), Some(Datum::Bool(true)))
    }
}

/// Returns the items that the path gives, and whether a suppressed error ended it.
fn run(call: &Call<'_>, args: &[Datum], mode: Mode) -> Result<(Vec<Item>, bool)> {
    let (root, path) = (json::parse(text(&args[0])?)?, jsonpath::parse(text(&args[1])?)?);
    let variables = match args.get(2).map(|it| json::parse(text(it)?)).transpose()? {
        None => Vec::new(),
        Some(Json::Object(members)) => members,
        Some(_) => return invalid_parameter("\"vars\" argument is not an object"),
    };
    let evaluator = Evaluator {
        context: call.context,
        root: &root,
        variables: &variables,
        is_lax: !path.is_strict,
        uses_zone: mode.uses_zone,
        object_ids: Default::default(),
    };
    let mut items = Vec::new();
    match evaluator.run(&path.expr, mode.checks_existence, &mut items) {
        Ok(()) => Ok((items, false)),
        Err(Failure::Item(_)) if mode.is_silent(args) => Ok((items, true)),
        Err(Failure::Item(error) | Failure::Fatal(error)) => Err(error),
    }
}

fn jsonb(value: &Json) -> Datum {
    Datum::Jsonb(value.to_string().into())
}

fn exists(call: &Call<'_>, args: &[Datum], mode: Mode) -> Result<Datum> {
    let (items, has_failed) = run(call, args, Mode { checks_existence: true, ..mode })?;
    Ok(if has_failed { Datum::Null } else { Datum::Bool(!items.is_empty()) })
}

fn matches(call: &Call<'_>, args: &[Datum], mode: Mode) -> Result<Datum> {
    match run(call, args, mode)?.0[..] {
        [Item::Json(Json::Bool(answer))] => Ok(Datum::Bool(answer)),
        [Item::Json(Json::Null)] => Ok(Datum::Null),
        _ if mode.is_silent(args) => Ok(Datum::Null),
        _ => error(ValueErrorKind::JsonSingleton, "single boolean result is expected"),
    }
}

fn array(call: &Call<'_>, args: &[Datum], mode: Mode) -> Result<Datum> {
    let array = Json::Array(run(call, args, mode)?.0.into_iter().map(Item::into_json).collect())
        .to_string();
    // The new level may exceed the limit on nesting.
    cortex_shard_api::value::text::parse(SqlType::Jsonb, &array, &call.context.settings)
}

fn first(call: &Call<'_>, args: &[Datum], mode: Mode) -> Result<Datum> {
    Ok(run(call, args, mode)?.0.into_iter().next().map_or(Datum::Null, |it| jsonb(&it.into_json())))
}

fn rows(call: &Call<'_>, args: &[Datum], mode: Mode) -> Result<Vec<Row>> {
    Ok(run(call, args, mode)?.0.into_iter().map(|it| vec![jsonb(&it.into_json())]).collect())
}
