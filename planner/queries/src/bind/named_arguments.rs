//! Maps named arguments to their positions: `make_interval(days => 3)`.
//!
//! Covers only built-in functions. `cortex_session::administration` has the argument names of its
//! own functions.

use std::{borrow::Cow, sync::LazyLock};

use sqlparser::ast::{Expr, Value};

use crate::{PlanError, PlanErrorKind};

/// The value for an omitted argument that precedes a given one.
#[derive(Clone, Copy)]
enum Missing {
    /// The argument is required.
    Never,
    Zero,
    True,
    False,
    EmptyObject,
}

use Missing::{EmptyObject, False, Never, True, Zero};

/// The parameters of functions, as PostgreSQL names them.
const PARAMETERS: [(&str, &[(&str, Missing)]); 22] = [
    ("json_array_elements", &[("from_json", Never)]),
    ("json_array_elements_text", &[("from_json", Never)]),
    ("json_each", &[("from_json", Never)]),
    ("json_each_text", &[("from_json", Never)]),
    ("jsonb_array_elements", &[("from_json", Never)]),
    ("jsonb_array_elements_text", &[("from_json", Never)]),
    ("jsonb_each", &[("from_json", Never)]),
    ("jsonb_each_text", &[("from_json", Never)]),
    ("jsonb_insert", &JSONB_INSERT),
    ("jsonb_path_exists", &JSONB_PATH),
    ("jsonb_path_match", &JSONB_PATH),
    ("jsonb_path_query", &JSONB_PATH),
    ("jsonb_path_query_array", &JSONB_PATH),
    ("jsonb_path_query_first", &JSONB_PATH),
    ("jsonb_set", &JSONB_SET),
    ("jsonb_set_lax", &JSONB_SET),
    ("make_date", &[("year", Never), ("month", Never), ("day", Never)]),
    ("make_interval", &MAKE_INTERVAL),
    ("make_time", &[("hour", Never), ("min", Never), ("sec", Never)]),
    ("make_timestamp", &MAKE_TIMESTAMP),
    ("make_timestamptz", &MAKE_TIMESTAMP),
    ("parse_ident", &[("str", Never), ("strict", True)]),
];

const JSONB_INSERT: [(&str, Missing); 4] =
    [("jsonb_in", Never), ("path", Never), ("replacement", Never), ("insert_after", False)];

const JSONB_SET: [(&str, Missing); 5] = [
    ("jsonb_in", Never),
    ("path", Never),
    ("replacement", Never),
    ("create_if_missing", True),
    ("null_value_treatment", Never),
];

const JSONB_PATH: [(&str, Missing); 4] =
    [("target", Never), ("path", Never), ("vars", EmptyObject), ("silent", False)];

const MAKE_INTERVAL: [(&str, Missing); 7] = [
    ("years", Zero),
    ("months", Zero),
    ("weeks", Zero),
    ("days", Zero),
    ("hours", Zero),
    ("mins", Zero),
    ("secs", Zero),
];

const MAKE_TIMESTAMP: [(&str, Missing); 7] = [
    ("year", Never),
    ("month", Never),
    ("mday", Never),
    ("hour", Never),
    ("min", Never),
    ("sec", Never),
    ("timezone", Never),
];

impl Missing {
    fn value(self) -> Option<&'static Expr> {
        static ZERO: LazyLock<Expr> =
            LazyLock::new(|| Expr::value(Value::Number("0".to_owned(), false)));
        static TRUE: LazyLock<Expr> = LazyLock::new(|| Expr::value(Value::Boolean(true)));
        static FALSE: LazyLock<Expr> = LazyLock::new(|| Expr::value(Value::Boolean(false)));
        static EMPTY_OBJECT: LazyLock<Expr> =
            LazyLock::new(|| Expr::value(Value::SingleQuotedString("{}".to_owned())));
        Some(match self {
            Never => return None,
            Zero => &ZERO,
            True => &TRUE,
            False => &FALSE,
            EmptyObject => &EMPTY_OBJECT,
        })
    }
}

/// Returns the arguments in parameter order; trailing ones may be missing. `named` follow the
/// positional arguments.
pub(super) fn in_place<'e>(
    function: &str,
    args: Vec<Cow<'e, Expr>>,
    named: &[(String, &'e Expr)],
) -> Result<Vec<Cow<'e, Expr>>, PlanError> {
    let Some((last, _)) = named.last() else { return Ok(args) };
    let undefined = || {
        let what = format!("function {function} has no form with the argument \"{last}\"");
        PlanError::new(PlanErrorKind::UndefinedFunction, what).with_hint(
            "No function matches the given name and arguments. Give the arguments by position.",
        )
    };
    let parameters = PARAMETERS.iter().find(|(name, _)| *name == function);
    let parameters = parameters.map(|(_, parameters)| *parameters).ok_or_else(undefined)?;
    let mut places: Vec<Option<Cow<'e, Expr>>> = args.into_iter().map(Some).collect();
    let n_by_position = places.len();
    places.resize(parameters.len().max(n_by_position), None);
    for (name, value) in named {
        let place = parameters.iter().position(|(parameter, _)| parameter == name);
        match place.filter(|place| *place >= n_by_position).map(|place| &mut places[place]) {
            Some(place @ None) => *place = Some(Cow::Borrowed(value)),
            Some(Some(_)) => {
                let what = format!("argument name \"{name}\" used more than once");
                return Err(PlanError::new(PlanErrorKind::Syntax, what));
            }
            None => return Err(undefined()),
        }
    }
    while let Some(None) = places.last() {
        places.pop();
    }
    let all = places.into_iter().zip(parameters.iter());
    all.map(|(given, (_, missing))| {
        given.or_else(|| missing.value().map(Cow::Borrowed)).ok_or_else(undefined)
    })
    .collect()
}
