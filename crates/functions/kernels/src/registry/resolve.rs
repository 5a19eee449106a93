//! Resolves overloaded functions and operators as PostgreSQL does in `func_get_detail`,
//! `oper`, `func_select_candidate`.
//!
//! Everything is pure; the messages are PostgreSQL's.

use cortex_shard_api::{Oid, SqlType, types::RangeType};

use super::{
    CastContext, ResolveError, can_cast, common_type,
    facts::{Kind, Operator, Procedure, facts},
    types::{ArgType, category, is_preferred},
};

/// A candidate with its argument list as long as the call's.
struct Candidate<'a, T> {
    item: &'a T,
    args: Vec<ArgType>,
    variadic: bool,
    /// The domain of each parameter; empty if none has one.
    domains: &'a [Option<Oid>],
}

impl<T> Candidate<'_, T> {
    /// Returns a parameter's type, unless it is a domain: that neither matches a base type exactly,
    /// nor is a preferred type.
    fn plain_type(&self, at: usize) -> Option<ArgType> {
        self.domains.get(at).is_none_or(Option::is_none).then_some(self.args[at])
    }
}

/// The parameter types of a user's routine or operator, with one entry for each argument of a call.
#[derive(Clone, Debug, Default, PartialEq)]
#[doc(hidden)]
pub struct Form {
    /// The base types.
    pub types: Vec<ArgType>,
    pub domains: Vec<Option<Oid>>,
}

impl Form {
    pub fn has_domains(&self) -> bool {
        self.domains.iter().any(Option::is_some)
    }
}

impl From<Vec<ArgType>> for Form {
    fn from(types: Vec<ArgType>) -> Form {
        Form { domains: vec![None; types.len()], types }
    }
}

impl FromIterator<(ArgType, Option<Oid>)> for Form {
    fn from_iter<I: IntoIterator<Item = (ArgType, Option<Oid>)>>(parameters: I) -> Form {
        let (types, domains) = parameters.into_iter().unzip();
        Form { types, domains }
    }
}

/// What was chosen: the item, the types its arguments must have, and the types its pseudo-types stand for.
pub(super) struct Choice<'a, T> {
    pub item: &'a T,
    pub arg_types: Vec<SqlType>,
    pub returns: SqlType,
}

/// Chooses among the functions of a name and some kinds.
pub(super) fn function(
    name: &str,
    kinds: &[Kind],
    args: &[SqlType],
) -> Result<Choice<'static, Procedure>, ResolveError> {
    if let ("min" | "max", [SqlType::Enum(_)]) = (name, args) {
        let choice = function(name, kinds, &[SqlType::Text])?;
        return Ok(Choice { arg_types: args.to_vec(), returns: args[0], ..choice });
    }
    let candidates = facts()
        .named(name)
        .filter(|procedure| kinds.contains(&procedure.kind))
        .flat_map(|procedure| expand(procedure, args))
        .collect::<Vec<_>>();
    let chosen = match exact(&candidates, args) {
        Some(position) => position,
        None => {
            let matching = matching(&candidates, args);
            match matching.len() {
                0 => return Err(ResolveError::Undefined(undefined_function(name, args))),
                1 => matching[0],
                _ => select(&candidates, matching, args).ok_or_else(|| {
                    ResolveError::Ambiguous(format!(
                        "function {name}({}) is not unique",
                        names(args)
                    ))
                })?,
            }
        }
    };
    let candidate = &candidates[chosen];
    choice(candidate.item, &candidate.args, candidate.item, args)
}

/// `function f(integer, text) does not exist`
pub(super) fn undefined_function(name: &str, args: &[SqlType]) -> String {
    format!("function {name}({}) does not exist", names(args))
}

fn names(args: &[SqlType]) -> String {
    args.iter().map(|ty| ty.sql_name()).collect::<Vec<_>>().join(", ")
}

/// The forms of a procedure that take a call's arguments: as it is, with defaults left out, or with its variadic part repeated.
fn expand(procedure: &'static Procedure, args: &[SqlType]) -> Vec<Candidate<'static, Procedure>> {
    let (declared, n) = (procedure.args.len(), args.len());
    let mut forms = Vec::new();
    // The array itself in a variadic place is `VARIADIC array` to Postgres.
    let plain = procedure.variadic == 0
        || (procedure.variadic != ANY_OID && args.last().is_some_and(|ty| ty.element().is_some()));
    if plain && n <= declared && n + procedure.defaults >= declared {
        forms.push(Candidate {
            item: procedure,
            args: procedure.args[..n].to_vec(),
            variadic: false,
            domains: &[],
        });
    }
    if procedure.variadic != 0 && n >= declared {
        let fixed = declared - 1;
        let mut args = procedure.args[..fixed].to_vec();
        let element = procedure.args[fixed].variadic_element();
        args.resize(n, element);
        forms.push(Candidate { item: procedure, args, variadic: true, domains: &[] });
    }
    forms
}

/// The pseudo-type "any".
const ANY_OID: u32 = 2276;

/// Chooses an operator; `left` is `None` for prefix operators.
pub(super) fn operator(
    name: &str,
    left: Option<SqlType>,
    right: SqlType,
) -> Result<Choice<'static, Operator>, ResolveError> {
    if let Some(choice) = enum_operator(name, left, right) {
        return choice;
    }
    let facts = facts();
    // `!=` is `<>` for Postgres's lexer.
    let name = if name == "!=" { "<>" } else { name };
    let candidates = facts
        .operators_by_name
        .get(name)
        .into_iter()
        .flatten()
        .map(|position| &facts.operators[*position])
        .filter(|operator| operator.left.is_some() == left.is_some())
        .map(|operator| Candidate {
            item: operator,
            args: operator.left.into_iter().chain([operator.right]).collect(),
            variadic: false,
            domains: &[],
        })
        .collect::<Vec<_>>();
    let given = left.into_iter().chain([right]).collect::<Vec<_>>();
    let chosen =
        match exact(&candidates, &given).or_else(|| exact_with_unknown(&candidates, &given)) {
            Some(position) => position,
            None => {
                let matching = matching(&candidates, &given);
                match matching.len() {
                    0 => {
                        return Err(ResolveError::Undefined(format!(
                            "operator does not exist: {}",
                            spelled(name, left, right)
                        )));
                    }
                    1 => matching[0],
                    // Two untyped operands are more likely vectors than texts to compare by trigrams.
                    _ => select_operator(&candidates, matching, &given)
                        .filter(|_| name != "<->" || given != [SqlType::Unknown; 2])
                        .ok_or_else(|| {
                            ResolveError::Ambiguous(format!(
                                "operator is not unique: {}",
                                spelled(name, left, right)
                            ))
                        })?,
                }
            }
        };
    let candidate = &candidates[chosen];
    let procedure = &facts.procedures[facts.by_oid[&candidate.item.function]];
    choice(candidate.item, &candidate.args, procedure, &given)
}

/// Like `select`. Extensions exist in every database, so a call that is unambiguous without them
/// must stay so: `'{"a": 1}' ? 'a'` uses jsonb, not hstore.
fn select_operator(
    candidates: &[Candidate<'_, Operator>],
    matching: Vec<usize>,
    given: &[SqlType],
) -> Option<usize> {
    let is_built_in = |at: &usize| !Oid::EXTENSIONS.contains(&candidates[*at].item.oid);
    let built_in: Vec<usize> = matching.iter().copied().filter(is_built_in).collect();
    select(candidates, matching, given).or_else(|| match built_in[..] {
        [] => None,
        [only] => Some(only),
        _ => select(candidates, built_in, given),
    })
}

/// Resolves comparisons of one enum type to comparisons of the stored strings.
fn enum_operator(
    name: &str,
    left: Option<SqlType>,
    right: SqlType,
) -> Option<Result<Choice<'static, Operator>, ResolveError>> {
    let ty = match (left?, right) {
        (ty @ SqlType::Enum(_), SqlType::Unknown) | (SqlType::Unknown, ty @ SqlType::Enum(_)) => ty,
        (left @ SqlType::Enum(_), right) if left == right => left,
        _ => return None,
    };
    if !matches!(name, "=" | "<>" | "!=" | "<" | "<=" | ">" | ">=") {
        return None;
    }
    let choice = operator(name, Some(SqlType::Text), SqlType::Text);
    Some(choice.map(|choice| Choice { arg_types: vec![ty, ty], ..choice }))
}

fn spelled(name: &str, left: Option<SqlType>, right: SqlType) -> String {
    match left {
        Some(left) => format!("{} {name} {}", left.sql_name(), right.sql_name()),
        None => format!("{name} {}", right.sql_name()),
    }
}

fn exact<T>(candidates: &[Candidate<'_, T>], args: &[SqlType]) -> Option<usize> {
    candidates.iter().position(|candidate| {
        candidate.args.len() == args.len()
            && (0..args.len()).all(|at| candidate.plain_type(at) == Some(ArgType::Type(args[at])))
    })
}

/// `binary_oper_exact`: an unknown operand is first taken to be of the other operand's type.
fn exact_with_unknown<T>(candidates: &[Candidate<'_, T>], args: &[SqlType]) -> Option<usize> {
    match args {
        [SqlType::Unknown, known] | [known, SqlType::Unknown] if *known != SqlType::Unknown => {
            exact(candidates, &[*known, *known])
        }
        _ => None,
    }
}

/// `func_match_argtypes`: candidates that the arguments can be coerced to implicitly.
fn matching<T>(candidates: &[Candidate<'_, T>], args: &[SqlType]) -> Vec<usize> {
    let found = (0..candidates.len())
        .filter(|position| accepts(&candidates[*position].args, args))
        .collect::<Vec<_>>();
    // Where a function matches with and without repeating its variadic part, the plain form wins.
    found
        .iter()
        .copied()
        .filter(|position| {
            let this = &candidates[*position];
            !this.variadic
                || !found.iter().any(|other| {
                    !candidates[*other].variadic && candidates[*other].args == this.args
                })
        })
        .collect()
}

/// `can_coerce_type` over a whole argument list, implicit context.
fn accepts(declared: &[ArgType], given: &[SqlType]) -> bool {
    declared.len() == given.len()
        && declared.iter().zip(given).all(|(declared, given)| match declared {
            ArgType::Type(ty) => can_cast(*given, *ty, CastContext::Implicit),
            _ => true,
        })
        && polymorphic_types(declared, given).is_ok()
}

/// `func_select_candidate`.
fn select<T>(
    candidates: &[Candidate<'_, T>],
    mut alive: Vec<usize>,
    given: &[SqlType],
) -> Option<usize> {
    let best = |alive: &[usize], score: &dyn Fn(ArgType, SqlType) -> bool| {
        let scores = alive
            .iter()
            .map(|position| {
                let declared = |at| candidates[*position].plain_type(at);
                (0..given.len())
                    .filter(|at| given[*at] != SqlType::Unknown)
                    .filter(|at| declared(*at).is_some_and(|it| score(it, given[*at])))
                    .count()
            })
            .collect::<Vec<_>>();
        let most = scores.iter().copied().max().unwrap_or(0);
        alive
            .iter()
            .zip(&scores)
            .filter(|(_, score)| **score == most)
            .map(|(position, _)| *position)
            .collect::<Vec<_>>()
    };
    let is_exact = |declared: ArgType, given: SqlType| declared == ArgType::Type(given);
    alive = best(&alive, &is_exact);
    if let [only] = alive[..] {
        return Some(only);
    }
    alive = best(&alive, &|declared, given| {
        is_exact(declared, given)
            || matches!(declared, ArgType::Type(ty) if is_preferred(ty) && category(ty) == category(given))
    });
    if let [only] = alive[..] {
        return Some(only);
    }
    let unknowns = (0..given.len()).filter(|i| given[*i] == SqlType::Unknown).collect::<Vec<_>>();
    if unknowns.is_empty() {
        return None;
    }
    if let Some(slots) = unknown_categories(candidates, &alive, &unknowns) {
        let kept = alive
            .iter()
            .copied()
            .filter(|position| {
                unknowns.iter().zip(&slots).all(|(slot, (wanted, has_preferred))| {
                    let candidate = &candidates[*position];
                    candidate.args[*slot].category() == *wanted
                        && (!has_preferred
                            || candidate.plain_type(*slot).is_some_and(ArgType::is_preferred))
                })
            })
            .collect::<Vec<_>>();
        if !kept.is_empty() {
            alive = kept;
        }
        if let [only] = alive[..] {
            return Some(only);
        }
    }
    // Last gasp: unknown arguments take the type that all known ones share.
    let mut known = given.iter().copied().filter(|ty| *ty != SqlType::Unknown);
    let shared = known.next()?;
    if known.any(|ty| ty != shared) {
        return None;
    }
    let assumed = vec![shared; given.len()];
    let mut fitting =
        alive.iter().filter(|position| accepts(&candidates[**position].args, &assumed));
    match (fitting.next(), fitting.next()) {
        (Some(only), None) => Some(*only),
        _ => None,
    }
}

/// For each unknown argument the category to prefer and whether a candidate has that category's preferred type.
fn unknown_categories<T>(
    candidates: &[Candidate<'_, T>],
    alive: &[usize],
    unknowns: &[usize],
) -> Option<Vec<(char, bool)>> {
    let mut slots = Vec::new();
    for slot in unknowns {
        let mut chosen: Option<(char, bool)> = None;
        let mut conflict = false;
        for position in alive {
            let candidate = &candidates[*position];
            let this = candidate.args[*slot].category();
            let preferred = candidate.plain_type(*slot).is_some_and(ArgType::is_preferred);
            match &mut chosen {
                None => chosen = Some((this, preferred)),
                Some((wanted, has_preferred)) if *wanted == this => *has_preferred |= preferred,
                Some(wanted) if this == 'S' => *wanted = ('S', preferred),
                Some(_) => conflict = true,
            }
        }
        let chosen = chosen?;
        if conflict && chosen.0 != 'S' {
            return None;
        }
        slots.push(chosen);
    }
    Some(slots)
}

/// The actual types of anyelement and anycompatible in a call. `None` if all such arguments are
/// unknown.
#[derive(Clone, Copy, Default)]
struct Polymorphic {
    element: Option<SqlType>,
    compatible: Option<SqlType>,
    range: Option<RangeType>,
    compatible_range: Option<RangeType>,
}

impl Polymorphic {
    /// Records the range type of an argument that is declared as one, and returns its subtype.
    fn note_range(&mut self, declared: ArgType, given: SqlType) -> Result<SqlType, String> {
        let (known, is_multirange) = match declared {
            ArgType::AnyRange => (&mut self.range, false),
            ArgType::AnyMultirange => (&mut self.range, true),
            ArgType::AnyCompatibleRange => (&mut self.compatible_range, false),
            ArgType::AnyCompatibleMultirange => (&mut self.compatible_range, true),
            _ => return Ok(given),
        };
        match given {
            SqlType::Range(ty)
                if ty.is_multirange() == is_multirange
                    && known.get_or_insert(ty).range() == ty.range() =>
            {
                Ok(ty.subtype())
            }
            _ => Err(format!("type {} does not match the declared range type", given.sql_name())),
        }
    }
}

/// `check_generic_type_consistency` and `enforce_generic_type_consistency`.
fn polymorphic_types(declared: &[ArgType], given: &[SqlType]) -> Result<Polymorphic, String> {
    let mut types = Polymorphic::default();
    let mut compatible = Vec::new();
    let mut has_compatible = false;
    for (declared, given) in declared.iter().zip(given) {
        let is_array = matches!(declared, ArgType::AnyArray | ArgType::AnyCompatibleArray);
        has_compatible |= matches!(
            declared,
            ArgType::AnyCompatible
                | ArgType::AnyCompatibleArray
                | ArgType::AnyCompatibleNonArray
                | ArgType::AnyCompatibleRange
                | ArgType::AnyCompatibleMultirange
        );
        if !declared.is_polymorphic() || *given == SqlType::Unknown {
            continue;
        }
        let element = match (is_array, given.element()) {
            (true, Some(element)) => element,
            (true, None) => {
                return Err(format!(
                    "argument declared anyarray is not an array but type {}",
                    given.sql_name()
                ));
            }
            (false, Some(_))
                if matches!(declared, ArgType::AnyNonArray | ArgType::AnyCompatibleNonArray) =>
            {
                return Err(format!(
                    "type matched to anynonarray is an array type: {}",
                    given.sql_name()
                ));
            }
            (false, _) => types.note_range(*declared, *given)?,
        };
        match declared {
            ArgType::AnyElement
            | ArgType::AnyArray
            | ArgType::AnyNonArray
            | ArgType::AnyRange
            | ArgType::AnyMultirange => {
                if types.element.is_some_and(|known| known != element) {
                    return Err("arguments declared \"anyelement\" are not all alike".to_owned());
                }
                types.element = Some(element);
            }
            _ => compatible.push(element),
        }
    }
    if has_compatible && !compatible.is_empty() {
        let common = common_type(&compatible, "").map_err(|error| error.to_string())?;
        let fits = |ty: &SqlType| can_cast(*ty, common, CastContext::Implicit);
        let is_subtype = types.compatible_range.is_none_or(|it| it.subtype() == common);
        if !compatible.iter().all(fits) || !is_subtype {
            return Err(
                "arguments of anycompatible family cannot be cast to a common type".to_owned()
            );
        }
        types.compatible = Some(common);
    } else if has_compatible {
        types.compatible = Some(SqlType::Text);
    }
    Ok(types)
}

fn choice<'a, T>(
    item: &'a T,
    declared: &[ArgType],
    procedure: &Procedure,
    given: &[SqlType],
) -> Result<Choice<'a, T>, ResolveError> {
    let types = polymorphic_types(declared, given).map_err(ResolveError::TypeMismatch)?;
    let arg_types = declared
        .iter()
        .zip(given)
        .map(|(declared, given)| concrete(*declared, Some(*given), types))
        .collect::<Result<Vec<_>, _>>()?;
    let keeps_enums = takes_enum_values(procedure);
    let returns = concrete(procedure.returns, None, types)?;
    let arg_types = arg_types.into_iter().map(|ty| if keeps_enums { ty } else { labelled(ty) });
    Ok(Choice { item, arg_types: arg_types.collect(), returns })
}

/// True for a function that returns, compares or counts its polymorphic arguments. Labels would
/// not do: they sort differently, and RENAME VALUE does not find them in a stored expression.
fn takes_enum_values(procedure: &Procedure) -> bool {
    let name = procedure.name;
    procedure.returns.is_polymorphic()
        || name.starts_with("array") && !name.starts_with("array_to_")
        || matches!(name, "cardinality" | "generate_subscripts" | "width_bucket")
}

/// Polymorphic functions that convert their argument receive the label of an enum value.
fn labelled(ty: SqlType) -> SqlType {
    match ty {
        SqlType::Enum(_) => SqlType::Text,
        SqlType::Array(SqlType::Enum(_)) => SqlType::Array(&SqlType::Text),
        ty => ty,
    }
}

/// The type a declared type stands for.
fn concrete(
    declared: ArgType,
    given: Option<SqlType>,
    types: Polymorphic,
) -> Result<SqlType, ResolveError> {
    let undetermined = || {
        ResolveError::TypeMismatch(
            "could not determine polymorphic type because input has type unknown".to_owned(),
        )
    };
    let array_of = |element: SqlType| {
        element.array().ok_or_else(|| {
            ResolveError::TypeMismatch(format!(
                "could not find array type for data type {}",
                element.sql_name()
            ))
        })
    };
    let range = |known: Option<RangeType>, member: fn(RangeType) -> RangeType| {
        known.map(|it| SqlType::Range(member(it))).ok_or_else(undetermined)
    };
    match declared {
        ArgType::Type(ty) => Ok(ty),
        ArgType::AnyRange => range(types.range, RangeType::range),
        ArgType::AnyMultirange => range(types.range, RangeType::multirange),
        ArgType::AnyCompatibleRange => range(types.compatible_range, RangeType::range),
        ArgType::AnyCompatibleMultirange => range(types.compatible_range, RangeType::multirange),
        // "any" accepts every type. An untyped literal stays text.
        ArgType::Any => Ok(match given {
            None | Some(SqlType::Unknown) => SqlType::Unknown,
            Some(ty) => ty,
        }),
        ArgType::AnyElement | ArgType::AnyNonArray => types.element.ok_or_else(undetermined),
        ArgType::AnyArray => array_of(types.element.ok_or_else(undetermined)?),
        ArgType::AnyCompatible | ArgType::AnyCompatibleNonArray => {
            types.compatible.ok_or_else(undetermined)
        }
        ArgType::AnyCompatibleArray => array_of(types.compatible.ok_or_else(undetermined)?),
    }
}

/// Chooses among the forms of user routines, given as their argument types, and the built-in
/// functions of this name. Returns the position of the form, or `None` for a built-in function.
///
/// `n_leading` is the number of forms that precede `pg_catalog` in the search path, or `None` if
/// the call cannot mean a built-in function. `given` has base types, so the caller looks for a form
/// with exactly the domains of the arguments first.
#[doc(hidden)]
pub fn choose_overload_in_path(
    name: &str,
    forms: &[Form],
    n_leading: Option<usize>,
    given: &[SqlType],
) -> Result<Option<usize>, ResolveError> {
    choose_form(name, forms, n_leading, given).or_else(|error| {
        if !forms.iter().any(Form::has_domains) {
            return Err(error);
        }
        // PostgreSQL reports an ambiguity. Earlier releases took each domain for its base type.
        let plain = Vec::from_iter(forms.iter().map(|it| Form::from(it.types.clone())));
        choose_form(name, &plain, n_leading, given)
    })
}

/// Returns the parameters of a built-in function that the planner expands, and so has no kernel.
fn planned_form(name: &str) -> Option<Vec<ArgType>> {
    let (document, form) = match name.split_once('_')? {
        ("pg", "collation_for") => return Some(vec![ArgType::Any]),
        ("json", form) => (ArgType::Type(SqlType::Json), form),
        ("jsonb", form) => (ArgType::Type(SqlType::Jsonb), form),
        _ => return None,
    };
    match form {
        "to_record" | "to_recordset" => Some(vec![document]),
        "populate_record" | "populate_recordset" => Some(vec![ArgType::AnyElement, document]),
        _ => None,
    }
}

fn choose_form(
    name: &str,
    forms: &[Form],
    n_leading: Option<usize>,
    given: &[SqlType],
) -> Result<Option<usize>, ResolveError> {
    let is_same = |form: &Form, args: &[ArgType]| form.types == args && !form.has_domains();
    let listed = facts().named(name).flat_map(|it| expand(it, given));
    let planned = planned_form(name).filter(|args| args.len() == given.len());
    let built_ins = listed.map(|it| (it.args, it.variadic)).chain(planned.map(|it| (it, false)));
    let built_ins = built_ins.filter(|(args, _)| {
        n_leading.is_some_and(|n| !forms.iter().take(n).any(|form| is_same(form, args)))
    });
    let mut candidates: Vec<Candidate<'_, ()>> = built_ins
        .map(|(args, variadic)| Candidate { item: &(), args, variadic, domains: &[] })
        .collect();
    let n_built_ins = candidates.len();
    // A built-in function hides a later form with the same arguments.
    let is_hidden = |form: &Form| candidates.iter().any(|it| is_same(form, &it.args));
    let shown: Vec<usize> = (0..forms.len()).filter(|it| !is_hidden(&forms[*it])).collect();
    candidates.extend(shown.iter().map(|at| {
        let Form { types, domains } = &forms[*at];
        Candidate { item: &(), args: types.clone(), variadic: false, domains }
    }));
    let ambiguous =
        || ResolveError::Ambiguous(format!("function {name}({}) is not unique", names(given)));
    let chosen = match (exact(&candidates, given), matching(&candidates, given)) {
        (Some(position), _) => position,
        (None, all) if all.is_empty() => {
            return Err(ResolveError::Undefined(undefined_function(name, given)));
        }
        (None, all) if all.len() == 1 => all[0],
        (None, all) => select(&candidates, all, given).ok_or_else(ambiguous)?,
    };
    let form = chosen.checked_sub(n_built_ins).map(|at| shown[at]);
    let is_repeated = |at: &usize| forms.iter().filter(|it| **it == forms[*at]).count() > 1;
    if form.as_ref().is_some_and(is_repeated) { Err(ambiguous()) } else { Ok(form) }
}

/// True if a built-in function, aggregate or window function accepts these arguments.
#[doc(hidden)]
pub fn accepts_call(name: &str, given: &[SqlType]) -> bool {
    facts().named(name).flat_map(|it| expand(it, given)).any(|it| accepts(&it.args, given))
}

/// Returns the type that `wanted` stands for in a call with the given arguments.
pub fn instantiate(
    declared: &[ArgType],
    given: &[SqlType],
    wanted: ArgType,
) -> Result<SqlType, ResolveError> {
    concrete(wanted, None, polymorphic_types(declared, given).map_err(ResolveError::TypeMismatch)?)
}
