//! The function registry and PostgreSQL's type resolution, for the binder, shards and system
//! catalogs.
//!
//! `facts` lists the functions, operators, casts and aggregates from PostgreSQL's catalogs.
//! `resolve` resolves overloads, `casts` finds casts, and `types` defines type categories. The
//! implementations are in `kernels`.

use std::{
    collections::HashMap,
    sync::{Arc, LazyLock},
};

use cortex_errors::{PlanError, PlanErrorKind};
use cortex_shard_api::{Oid, SqlType, TypeMod, version::VERSION_UNSAID};
use facts::{Kind, Procedure, facts};
use parking_lot::RwLock;

use self::casts::depends_on_session;
use crate::kernels::{
    call::{Implementation, arguments_text},
    table::Totality,
    variant,
};

pub mod aggregates;
pub mod casts;
mod catalog;
mod catalog_types;
pub(crate) mod facts;
pub(crate) mod large_objects;
mod records;
pub mod releases;
mod resolve;
mod routines;
mod total;
mod types;
mod versions;

pub use casts::can_cast;
pub(crate) use casts::{Pathway, pathway};
pub use catalog::{CastInfo, FunctionInfo, OperatorInfo, casts, functions, operators};
pub use catalog_types::{catalog_type_name, type_name_by_oid, type_oid_by_name};
pub use records::{RECORD_CONSTRUCTOR, record_constructor, record_fields};
pub use total::is_total;

pub use resolve::{Form, accepts_call, choose_overload_in_path, instantiate};

pub use crate::deprecated::choose_overload;
#[doc(hidden)]
pub use routines::CompiledCall;
pub use routines::{RoutineCall, is_routine};
pub use types::{ArgType, category, is_preferred, type_by_name};

/// A scalar function or operator chosen for its arguments.
#[derive(Clone, Debug)]
pub struct ResolvedCall {
    /// Unique signature, e.g. `int4pl(int4,int4)`; what `ScalarExpr::Call::function` holds. The types are those of this call:
    /// `array_append(_int4,int4)`.
    pub signature: String,
    /// The types that the arguments must be cast to (implicitly), one per argument given. `Unknown`: leave a literal as it is
    /// (arguments declared "any": concat, pg_typeof).
    pub arg_types: Vec<SqlType>,
    pub returns: SqlType,
    pub volatility: Volatility,
    /// Set-returning functions may stand in FROM and in a select list.
    pub returns_set: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Volatility {
    Immutable,
    Stable,
    Volatile,
}

/// An aggregate or window function chosen for its arguments.
#[derive(Clone, Debug)]
pub struct ResolvedAggregate {
    pub signature: String,
    pub arg_types: Vec<SqlType>,
    pub returns: SqlType,
    pub window_only: bool,
    /// Needs `WITHIN GROUP (ORDER BY ...)`; its last argument is what is ordered.
    pub ordered_set: bool,
}

/// Error of overload resolution, with PostgreSQL's message ("function foo(integer) does not
/// exist").
#[derive(Clone, Debug, thiserror::Error)]
pub enum ResolveError {
    /// SQLSTATE 42883, `undefined_function`.
    #[error("{0}")]
    Undefined(String),
    /// SQLSTATE 42725, `ambiguous_function`.
    #[error("{0}")]
    Ambiguous(String),
    /// SQLSTATE 42846, `cannot_coerce`, or 42804, `datatype_mismatch`.
    #[error("{0}")]
    TypeMismatch(String),
}

impl ResolveError {
    /// PostgreSQL's HINT for this error.
    pub fn hint(&self) -> Option<&'static str> {
        match self {
            ResolveError::Undefined(message) if message.starts_with("operator") => Some(
                "No operator matches the given name and argument types. You might need to add explicit type casts.",
            ),
            ResolveError::Undefined(_) => Some(
                "No function matches the given name and argument types. You might need to add explicit type casts.",
            ),
            ResolveError::Ambiguous(message) if message.starts_with("operator") => Some(
                "Could not choose a best candidate operator. You might need to add explicit type casts.",
            ),
            ResolveError::Ambiguous(_) => Some(
                "Could not choose a best candidate function. You might need to add explicit type casts.",
            ),
            ResolveError::TypeMismatch(_) => None,
        }
    }
}

impl From<ResolveError> for PlanError {
    fn from(error: ResolveError) -> PlanError {
        let kind = match &error {
            ResolveError::Undefined(_) => PlanErrorKind::UndefinedFunction,
            ResolveError::Ambiguous(_) => PlanErrorKind::AmbiguousFunction,
            ResolveError::TypeMismatch(_) => PlanErrorKind::DatatypeMismatch,
        };
        let hint = error.hint();
        let plan_error = PlanError::new(kind, error.to_string());
        match hint {
            Some(hint) => plan_error.with_hint(hint),
            None => plan_error,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CastContext {
    Implicit,
    Assignment,
    Explicit,
}

/// True if only extensions have functions of this name. Such functions are in the schema `public`.
pub fn is_of_extension(name: &str) -> bool {
    // Those of pgcrypto and uuid-ossp are in no catalog.
    const UNLISTED: [&str; 5] = ["crypt", "digest", "gen_random_bytes", "gen_salt", "hmac"];
    let mut named = facts().named(name).peekable();
    named.peek().is_some()
        && named.all(|it| match it.oid {
            0 => name.starts_with("uuid_") && !it.is_recent || UNLISTED.contains(&name),
            oid => Oid::EXTENSIONS.contains(&oid),
        })
}

/// True if an extension has a function of this name. PostgreSQL may have others, as of `strpos`.
pub fn is_in_extension(name: &str) -> bool {
    is_of_extension(name) || facts().named(name).any(|it| Oid::EXTENSIONS.contains(&it.oid))
}

/// Returns the extension of a function whose name earlier releases left to users.
#[doc(hidden)]
pub fn yielding_extension(name: &str) -> Option<&'static str> {
    facts().named(name).find_map(|it| match it.oid / 1_000 {
        9_071 => Some("fuzzystrmatch"),
        9_074 => Some("ltree"),
        9_075 => Some("cube"),
        9_076 => Some("earthdistance"),
        _ => None,
    })
}

/// True if arguments of these types select a function that PostgreSQL 15 lacks. Many schemas define
/// their own, such as `uuidv7`.
#[doc(hidden)]
pub fn selects_recent(name: &str, args: &[SqlType]) -> bool {
    resolve::function(name, &[Kind::Function, Kind::Aggregate], args)
        .is_ok_and(|choice| choice.item.is_recent)
}

/// True if arguments of these types select a function or an aggregate of an extension.
pub fn selects_extension(name: &str, args: &[SqlType]) -> bool {
    resolve::function(name, &[Kind::Function, Kind::Aggregate], args)
        .is_ok_and(|choice| Oid::EXTENSIONS.contains(&choice.item.oid))
}

/// Chooses a scalar function. `Unknown` marks untyped literals and parameters.
/// Bound by the binder itself: COALESCE, GREATEST, LEAST, NULLIF (`common_type`), CASE, ARRAY[...].
/// Grammar forms have function names: EXTRACT → extract(text, x), AT TIME ZONE → timezone(zone, x), POSITION(a IN b) →
/// position(b, a), TRIM → btrim/ltrim/rtrim, SUBSTRING/OVERLAY by name, x SIMILAR TO p → x ~ similar_to_escape(p),
/// LIKE ... ESCAPE e → x ~~ like_escape(p, e), CURRENT_DATE etc. as functions without arguments, `a[i]` → array_subscript(a, i),
/// `a[i][j]` → array_subscript(a, i, j), `a[i:j]` → array_slice(a, i, j), `a[i:j][k:l]` → array_slice(a, i, j, k, l).
pub fn resolve_function(name: &str, args: &[SqlType]) -> Result<ResolvedCall, ResolveError> {
    // `hstore('a=>1')` and `cidr('10.1')` are literals of those types, whatever the functions of their names take.
    let is_literal =
        |ty: SqlType| ty.is_of_extension() || ty.is_network() || ty.is_macaddr() || ty.is_range();
    if let [SqlType::Unknown] = args
        && type_by_name(name).is_some_and(is_literal)
        && let Some(literal) = function_style_cast(name, args)
    {
        return Ok(literal);
    }
    match resolve::function(name, &[Kind::Function], args) {
        Ok(choice) => {
            let since = choice.item.entry.since;
            versions::check(since, resolved(choice.item, choice.arg_types, choice.returns))
        }
        Err(error) => {
            versions::check(VERSION_UNSAID, function_style_cast(name, args).ok_or(error)?)
        }
    }
}

fn resolved(procedure: &Procedure, arg_types: Vec<SqlType>, returns: SqlType) -> ResolvedCall {
    ResolvedCall {
        signature: signature(procedure.name, &arg_types),
        volatility: volatility(procedure, &arg_types),
        arg_types,
        returns,
        returns_set: procedure.returns_set,
    }
}

/// `text || x` is an SQL function, so it has the volatility of casting x to text.
fn volatility(procedure: &Procedure, args: &[SqlType]) -> Volatility {
    match procedure.name {
        "textanycat" | "anytextcat" if !args.iter().any(|ty| depends_on_session(*ty)) => {
            Volatility::Immutable
        }
        _ => procedure.volatility,
    }
}

fn signature(name: &str, args: &[SqlType]) -> String {
    format!("{name}({})", arguments_text(args))
}

/// Returns the type to which a call such as `date(d)` or `text(n)` casts its argument. As in
/// PostgreSQL, such a cast precedes the functions that would need another type of argument.
#[doc(hidden)]
pub fn cast_by_name(name: &str, from: SqlType) -> Option<SqlType> {
    let cast = function_style_cast(name, &[from]).filter(|_| from != SqlType::Unknown)?;
    let has_function = facts().named(name).any(|it| it.arg_oids == [from.oid()]);
    (!has_function && from != SqlType::Record).then_some(cast.returns)
}

/// `date('2020-01-01')`, `text(x)`: a type's name with one argument casts to it.
fn function_style_cast(name: &str, args: &[SqlType]) -> Option<ResolvedCall> {
    let [from] = args else { return None };
    let to = type_by_name(name).filter(|to| to.element().is_none())?;
    let from = if *from == SqlType::Unknown { to } else { *from };
    casts_without_function(from, to).then(|| ResolvedCall {
        signature: format!("{CAST_PREFIX}{}({})", to.catalog_name(), from.catalog_name()),
        arg_types: vec![from],
        returns: to,
        volatility: Volatility::Stable,
        returns_set: false,
    })
}

/// True for the casts that a call by the name of a type can mean.
#[doc(hidden)]
pub fn casts_without_function(from: SqlType, to: SqlType) -> bool {
    let pathway = || pathway(from, to, CastContext::Explicit);
    [to, SqlType::Unknown].contains(&from)
        || from != SqlType::Record && matches!(pathway(), Some(Pathway::Relabel | Pathway::Text))
}

/// Begins the signature of a cast written as a function.
pub(crate) const CAST_PREFIX: &str = "cast:";

/// Chooses an operator; `left` is `None` for prefix operators. Comparison returns signatures such as `int4eq(int4,int4)`.
pub fn resolve_operator(
    op: &str,
    left: Option<SqlType>,
    right: SqlType,
) -> Result<ResolvedCall, ResolveError> {
    let choice = resolve::operator(op, left, right)?;
    let facts = facts();
    let procedure = &facts.procedures[facts.by_oid[&choice.item.function]];
    Ok(resolved(procedure, choice.arg_types, choice.returns))
}

/// `left op ANY (array)` and `left op ALL (array)`. `arg_types` are the left operand's and the array's.
pub fn resolve_array_operator(
    op: &str,
    left: SqlType,
    array: SqlType,
    all: bool,
) -> Result<ResolvedCall, ResolveError> {
    let element = match array {
        SqlType::Array(element) => *element,
        SqlType::Unknown => SqlType::Unknown,
        _ => {
            return Err(ResolveError::TypeMismatch(
                "op ANY/ALL (array) requires array on right side".to_owned(),
            ));
        }
    };
    let inner = resolve_operator(op, Some(left), element)?;
    if inner.returns != SqlType::Bool {
        return Err(ResolveError::TypeMismatch(
            "op ANY/ALL (array) requires operator to yield boolean".to_owned(),
        ));
    }
    let array = inner.arg_types[1].array().ok_or_else(|| {
        ResolveError::TypeMismatch(format!(
            "could not find array type for data type {}",
            inner.arg_types[1].sql_name()
        ))
    })?;
    Ok(over_elements(&inner, array, all))
}

/// Turns a comparison into its ANY or ALL form over the elements of an array.
pub fn over_elements(inner: &ResolvedCall, array: SqlType, all: bool) -> ResolvedCall {
    ResolvedCall {
        signature: format!("{}{}", if all { ALL_PREFIX } else { ANY_PREFIX }, inner.signature),
        arg_types: vec![inner.arg_types[0], array],
        returns: SqlType::Bool,
        volatility: inner.volatility,
        returns_set: false,
    }
}

/// Returns the signature of the comparison inside that of `op ANY (array)`.
pub fn compared_with_any(signature: &str) -> Option<&str> {
    signature.strip_prefix(ANY_PREFIX)
}

/// Begin the signatures of comparisons with every element of an array.
pub(crate) const ANY_PREFIX: &str = "any:";
pub(crate) const ALL_PREFIX: &str = "all:";

/// True for aggregates, ordered-set aggregates included.
pub fn is_aggregate(name: &str) -> bool {
    facts().named(name).any(|p| matches!(p.kind, Kind::Aggregate | Kind::OrderedSet))
}

/// True for aggregates that need WITHIN GROUP.
pub fn is_ordered_set_aggregate(name: &str) -> bool {
    facts().named(name).any(|p| p.kind == Kind::OrderedSet)
}

/// True for functions that exist only as window functions (row_number, lag, ...).
pub fn is_window_function(name: &str) -> bool {
    facts().named(name).any(|p| p.kind == Kind::Window)
}

/// True if a function or operator of this name takes any array, and returns its type or that of its
/// elements.
#[doc(hidden)]
pub fn returns_its_array(name: &str) -> bool {
    let facts = facts();
    let operators = facts.operators_by_name.get(name).into_iter().flatten();
    let behind =
        operators.map(|at| &facts.procedures[facts.by_oid[&facts.operators[*at].function]]);
    let is_array = |it: &ArgType| matches!(it, ArgType::AnyArray | ArgType::AnyCompatibleArray);
    facts
        .named(name)
        .chain(behind)
        .any(|it| it.returns.is_polymorphic() && it.args.iter().any(is_array))
}

/// Chooses an aggregate or window function. `count(*)` has no arguments; ordered-set aggregates have their direct arguments and
/// then what WITHIN GROUP orders.
pub fn resolve_aggregate(name: &str, args: &[SqlType]) -> Result<ResolvedAggregate, ResolveError> {
    let kinds = [Kind::Aggregate, Kind::OrderedSet, Kind::Window];
    let choice = resolve::function(name, &kinds, args)?;
    versions::check(choice.item.entry.since, resolved(choice.item, Vec::new(), SqlType::Void))?;
    Ok(ResolvedAggregate {
        signature: signature(choice.item.name, &choice.arg_types),
        arg_types: choice.arg_types,
        returns: choice.returns,
        window_only: choice.item.kind == Kind::Window,
        ordered_set: choice.item.kind == Kind::OrderedSet,
    })
}

/// The common type of UNION columns, CASE branches, VALUES, COALESCE, ARRAY elements, as `select_common_type` chooses.
/// `context` is for the message ("UNION types integer and text cannot be matched").
pub fn common_type(types: &[SqlType], context: &str) -> Result<SqlType, ResolveError> {
    let Some(first) = types.first().copied() else { return Ok(SqlType::Text) };
    if first != SqlType::Unknown && types.iter().all(|ty| *ty == first) {
        return Ok(first);
    }
    // Earlier releases had LSNs as text, so they still mix with strings.
    let has_string = types.iter().any(|ty| ty.is_string());
    let mut types_read = types
        .iter()
        .map(|ty| if has_string && *ty == SqlType::PgLsn { SqlType::Text } else { *ty });
    let mut chosen = types_read.next().unwrap_or(first);
    for next in types_read {
        if next == SqlType::Unknown || next == chosen {
            continue;
        }
        if chosen == SqlType::Unknown {
            chosen = next;
        } else if category(next) != category(chosen) {
            return Err(cannot_match(context, chosen, next));
        } else if !is_preferred(chosen)
            && can_cast(chosen, next, CastContext::Implicit)
            && !can_cast(next, chosen, CastContext::Implicit)
        {
            chosen = next;
        }
    }
    if chosen == SqlType::Unknown {
        return Ok(SqlType::Text);
    }
    match types.iter().find(|ty| !can_cast(**ty, chosen, CastContext::Implicit)) {
        Some(stuck) => Err(ResolveError::TypeMismatch(format!(
            "{context} could not convert type {} to {}",
            stuck.sql_name(),
            chosen.sql_name()
        ))),
        None => Ok(chosen),
    }
}

fn cannot_match(context: &str, left: SqlType, right: SqlType) -> ResolveError {
    ResolveError::TypeMismatch(format!(
        "{context} types {} and {} cannot be matched",
        left.sql_name(),
        right.sql_name()
    ))
}

/// Columns that a set-returning function has in FROM: (name, type). One, named as the function, unless it has OUT parameters.
pub fn set_columns(call: &ResolvedCall) -> Vec<(String, SqlType)> {
    if let Some(procedure) = records::record_function(call) {
        return records::fields(procedure, call.arg_types.first().and_then(|ty| ty.element()));
    }
    let name = call.signature.split(['(', '@']).next().unwrap_or_default();
    let column = facts()
        .named(name)
        .filter(|p| p.out.len() == 1)
        .find_map(|p| p.out.first().map(|(name, _)| (*name).to_owned()))
        .unwrap_or_else(|| name.to_owned());
    vec![(column, call.returns)]
}

/// Result modifier of a call: e.g. numeric(10,2) survives `max`, char(n) does not survive `||`.
pub fn result_typmod(call: &ResolvedCall, args: &[TypeMod]) -> i32 {
    // Only a length-coercion keeps a modifier in Postgres; a subscript keeps its array's.
    match args {
        [array, ..] if call.signature.starts_with("array_subscript(") => array.typmod,
        _ if let Some(routine) = RoutineCall::of(&call.signature) => routine.returns.typmod,
        _ if call.returns == SqlType::Record => records::modifier(call),
        _ => -1,
    }
}

/// A call ready to run, found by its signature.
#[derive(Debug)]
pub struct BoundCall {
    pub signature: String,
    pub name: &'static str,
    pub args: Vec<SqlType>,
    pub returns: SqlType,
    pub strict: bool,
    pub volatility: Volatility,
    pub returns_set: bool,
    pub implementation: Implementation,
    pub totality: Totality,
    /// The comparison inside `any:` and `all:`.
    pub inner: Option<Arc<BoundCall>>,
}

impl BoundCall {
    /// True if only a session can evaluate the call.
    #[doc(hidden)]
    pub fn needs_session(&self) -> bool {
        matches!(self.implementation, Implementation::Session)
    }
}

/// Maximum cached signatures. Variadic functions have an unlimited number of them.
const BOUND_CALLS_MAX: usize = 10_000;

/// The call of a signature made by `resolve_*`; `None` if no such function exists (any more).
pub fn bound_call(signature: &str) -> Option<Arc<BoundCall>> {
    static CALLS: LazyLock<RwLock<HashMap<String, Arc<BoundCall>>>> =
        LazyLock::new(RwLock::default);
    let read = CALLS.read();
    if let Some(call) = read.get(signature) {
        return Some(call.clone());
    }
    drop(read);
    let call = Arc::new(bind_signature(signature)?);
    let mut write = CALLS.write();
    if write.len() >= BOUND_CALLS_MAX {
        write.clear();
    }
    write.insert(signature.to_owned(), call.clone());
    Some(call)
}

fn bind_signature(signature: &str) -> Option<BoundCall> {
    if let Some(call) = RoutineCall::of(signature) {
        return Some(call.bound(signature));
    }
    if let Some(call) = CompiledCall::of(signature) {
        return Some(call.bound(signature));
    }
    for (prefix, all) in [(ANY_PREFIX, false), (ALL_PREFIX, true)] {
        if let Some(rest) = signature.strip_prefix(prefix) {
            // An element is never an array, so nested quantifiers are invalid. Signatures may be
            // untrusted.
            if [ANY_PREFIX, ALL_PREFIX].iter().any(|prefix| rest.starts_with(prefix)) {
                return None;
            }
            let inner = bound_call(rest)?;
            let [left, right] = inner.args[..] else { return None };
            return Some(BoundCall {
                signature: signature.to_owned(),
                name: if all { "all" } else { "any" },
                args: vec![left, right.array()?],
                returns: SqlType::Bool,
                strict: false,
                volatility: inner.volatility,
                returns_set: false,
                implementation: Implementation::ArrayComparison { all },
                totality: Totality::MayFail,
                inner: Some(inner),
            });
        }
    }
    let (name, args) = signature.strip_suffix(')')?.split_once('(')?;
    let args = match args {
        "" => Vec::new(),
        list => list.split(',').map(type_by_catalog_name).collect::<Option<Vec<_>>>()?,
    };
    if let Some(to) = name.strip_prefix(CAST_PREFIX) {
        let to = type_by_catalog_name(to)?;
        return Some(BoundCall {
            signature: signature.to_owned(),
            name: to.catalog_name(),
            args,
            returns: to,
            strict: true,
            volatility: Volatility::Stable,
            returns_set: false,
            implementation: Implementation::Cast,
            totality: Totality::MayFail,
            inner: None,
        });
    }
    let (name, suffix) = name.split_at(name.find('@').unwrap_or(name.len()));
    let choice = resolve::function(name, &[Kind::Function], &args).ok()?;
    let procedure = choice.item;
    let is_plain = suffix.is_empty() || suffix.starts_with(cortex_shard_api::revision::DEFINITIONS);
    let implementation =
        if is_plain { procedure.entry.implementation } else { variant(name, suffix)? };
    Some(BoundCall {
        signature: signature.to_owned(),
        name: procedure.name,
        volatility: volatility(procedure, &choice.arg_types),
        args: choice.arg_types,
        returns: choice.returns,
        strict: procedure.strict,
        returns_set: procedure.returns_set,
        implementation,
        totality: procedure.entry.totality,
        inner: None,
    })
}

pub(crate) fn type_by_catalog_name(name: &str) -> Option<SqlType> {
    let scalar = |name: &str| {
        cortex_shard_api::types::SCALARS.iter().copied().find(|ty| ty.catalog_name() == name)
    };
    let of_user = || SqlType::from_stored_oid(name.parse().ok()?);
    scalar(name).or_else(|| scalar(name.strip_prefix('_')?)?.array()).or_else(of_user)
}
