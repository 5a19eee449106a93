//! Users' functions that read no table, compiled so that shards can run them (docs/adr/0057).
//!
//! A call has the inputs of the program as its arguments, then the settings and the encoded program
//! as two constants. So it is stored, sent and compared like any other call. The catalog stores
//! these types: add fields and variants, and change none.

use std::{cell::RefCell, rc::Rc};

use cortex_shard_api::{
    Datum, ScalarExpr, SqlType, ValueError,
    expr::children_mut,
    key::KeyOrder,
    value::{
        ValueSettings,
        text::datetime::{DateStyle, IntervalStyle},
        zone::PosixZone,
    },
};
use serde::{Deserialize, Serialize, de::DeserializeOwned};

pub use crate::aggregates::Spec;
use crate::{kernels::call::Call, registry::CompiledCall, scalar::internal, session::EvalContext};

mod machine;
mod query;

/// The name of every compiled function in plans.
pub const NAME: &str = "compiled_function";

/// A thread keeps this many decoded programs.
const CACHED_MAX: usize = 64;

/// The expressions of a program read its registers as `ScalarExpr::Column`.
#[derive(Debug, Serialize, Deserialize)]
pub struct Program {
    pub n_registers: usize,
    /// The register of each argument.
    pub inputs: Vec<usize>,
    /// The register of FOUND.
    pub found: usize,
    pub steps: Vec<Step>,
}

/// Registers with their new values, which are computed in order.
pub type Assignments = Vec<(usize, ScalarExpr)>;

/// Jumps name positions in `Program::steps`.
#[derive(Debug, Serialize, Deserialize)]
pub enum Step {
    Assign(Assignments),
    Jump(usize),
    JumpUnless {
        condition: ScalarExpr,
        to: usize,
    },
    Return(ScalarExpr),
    /// Loads a row of the relation, or NULLs, and sets FOUND.
    Select {
        relation: Relation,
        take: Take,
        then: Assignments,
    },
    BeginLoop(Relation),
    /// Loads the next row of the innermost loop, or jumps to its end.
    Next {
        then: Assignments,
        end: usize,
    },
    /// Begins a block with handlers. The register after `sqlstate` receives the message.
    Try {
        handlers: Vec<Handler>,
        sqlstate: usize,
    },
    /// Ends the innermost loop, block or handler.
    Leave,
    Raise(Box<Raise>),
    /// Raises the error that the innermost handler has caught.
    RaiseAgain,
}

/// Selects the row that `Step::Select` loads.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Take {
    First,
    /// Computes all rows, as PERFORM does.
    Last,
    AtMostOne,
    ExactlyOne,
    /// An array of the only column, whose elements have this type.
    Array(SqlType),
}

#[derive(Debug, Serialize, Deserialize)]
pub struct Handler {
    /// The beginnings of the SQLSTATEs that it catches. An empty one stands for OTHERS.
    pub codes: Vec<String>,
    pub start: usize,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct Raise {
    /// The condition of ASSERT.
    pub unless: Option<ScalarExpr>,
    pub code: [u8; 5],
    /// The parts of the message.
    pub message: Vec<ScalarExpr>,
    pub detail: Option<ScalarExpr>,
    pub hint: Option<ScalarExpr>,
}

/// Rows, and the consecutive registers into which each is loaded.
#[derive(Debug, Serialize, Deserialize)]
pub struct Relation {
    pub rows: Rows,
    pub first: usize,
    pub n_columns: usize,
    /// True if the last column is the number of the row.
    pub has_ordinality: bool,
}

#[derive(Debug, Serialize, Deserialize)]
pub enum Rows {
    /// A call of a set-returning function.
    Set(ScalarExpr),
    Query(Box<Query>),
    /// The first value, the last value and the step of a FOR loop.
    Integers {
        bounds: Box<[ScalarExpr; 3]>,
        is_reverse: bool,
    },
    /// The array of FOREACH.
    Elements(ScalarExpr),
}

/// A SELECT without tables. Its fields apply in this order.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Query {
    /// Nested loops.
    pub from: Vec<Relation>,
    /// Conditions, each with the number of relations after which it is tested.
    pub filters: Vec<(usize, ScalarExpr)>,
    /// Aggregates over all rows.
    pub aggregates: Vec<Aggregate>,
    /// The set-returning function of the select list.
    pub set: Option<Relation>,
    pub outputs: Vec<ScalarExpr>,
    pub is_distinct: bool,
    pub order: Vec<(ScalarExpr, KeyOrder)>,
    pub offset: Option<ScalarExpr>,
    pub limit: Option<ScalarExpr>,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct Aggregate {
    pub register: usize,
    pub accumulator: Accumulator,
    pub args: Vec<ScalarExpr>,
    pub filter: Option<ScalarExpr>,
    pub order: Vec<(ScalarExpr, KeyOrder)>,
}

#[derive(Debug, Serialize, Deserialize)]
pub enum Accumulator {
    /// Combines the values that are not NULL. `step` reads the state and the value as its two
    /// columns. While the state is NULL, a value replaces it.
    Fold {
        initial: Datum,
        step: ScalarExpr,
        is_distinct: bool,
    },
    State(Spec),
}

/// The settings with which an IMMUTABLE function reads and prints dates in every process.
#[derive(Debug, Serialize, Deserialize)]
pub struct FixedSettings {
    time_zone: String,
    zone_rules: Option<PosixZone>,
    day_first: bool,
    year_first: bool,
    date_style: DateStyle,
    interval_style: IntervalStyle,
}

impl FixedSettings {
    pub fn of(settings: &ValueSettings) -> FixedSettings {
        let ValueSettings { zone_rules, day_first, year_first, date_style, interval_style, .. } =
            *settings;
        let time_zone = settings.time_zone.name().to_owned();
        FixedSettings { time_zone, zone_rules, day_first, year_first, date_style, interval_style }
    }

    fn context(&self) -> Option<EvalContext> {
        let settings = ValueSettings {
            time_zone: self.time_zone.parse().ok()?,
            zone_rules: self.zone_rules,
            day_first: self.day_first,
            year_first: self.year_first,
            date_style: self.date_style,
            interval_style: self.interval_style,
            now_micros: ValueSettings::NO_CLOCK,
            ..ValueSettings::default()
        };
        Some(EvalContext { settings, ..EvalContext::default() })
    }
}

/// Returns the argument for a program or for settings, or `None` if it is too deep to be read.
pub fn encode<T: Serialize + DeserializeOwned>(value: &T) -> Option<Box<[u8]>> {
    let mut bytes = Vec::new();
    ciborium::into_writer(value, &mut bytes).ok()?;
    decode::<T>(&bytes).map(|_| bytes.into())
}

fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Option<T> {
    ciborium::from_reader(bytes).ok()
}

/// Returns the expression without the settings of its calls, to compare it with a definition.
pub fn without_settings(mut expr: ScalarExpr) -> ScalarExpr {
    fn remove(expr: &mut ScalarExpr) {
        if let ScalarExpr::Call { function, args, .. } = expr
            && CompiledCall::of(function).is_some()
            && let [.., ScalarExpr::Literal { value, .. }, _] = &mut args[..]
        {
            *value = Datum::Null;
        }
        children_mut(expr).into_iter().for_each(remove);
    }
    remove(&mut expr);
    expr
}

/// The last two arguments of a call, and their decoded forms.
struct Loaded {
    encoded: [Box<[u8]>; 2],
    /// `None` if the program runs in the context of its caller.
    context: Option<EvalContext>,
    program: Program,
}

fn load(settings: &[u8], program: &[u8]) -> Option<Rc<Loaded>> {
    thread_local! {
        static CACHE: RefCell<Vec<Rc<Loaded>>> = const { RefCell::new(Vec::new()) };
    }
    CACHE.with_borrow_mut(|cache| {
        let is_wanted =
            |it: &&Rc<Loaded>| *it.encoded[1] == *program && *it.encoded[0] == *settings;
        if let Some(known) = cache.iter().find(is_wanted) {
            return Some(known.clone());
        }
        let context = match settings {
            [] => None,
            _ => Some(decode::<FixedSettings>(settings)?.context()?),
        };
        let encoded = [settings.into(), program.into()];
        let loaded = Rc::new(Loaded { encoded, context, program: decode(program)? });
        cache.truncate(CACHED_MAX - 1);
        cache.insert(0, loaded.clone());
        Some(loaded)
    })
}

/// The kernel of all compiled functions.
pub(crate) fn call(call: &Call<'_>, args: &[Datum]) -> Result<Datum, ValueError> {
    let [inputs @ .., Datum::Bytea(settings), Datum::Bytea(program)] = args else {
        return Err(malformed());
    };
    let loaded = load(settings, program).ok_or_else(malformed)?;
    machine::run(&loaded.program, inputs, loaded.context.as_ref().unwrap_or(call.context))
}

fn malformed() -> ValueError {
    internal("could not run a compiled function: its program is malformed")
}
