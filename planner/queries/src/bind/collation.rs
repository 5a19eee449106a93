//! Derives the collation of an expression and applies it to sorts and comparisons.
//!
//! As in PostgreSQL, a collation comes from COLLATE, or else from the expression's columns.
//! Equality does not depend on it (`cortex_functions::collation`), and strings are stored, indexed
//! and compared by code point. Ordering by another collation therefore uses keys computed from the
//! strings. Code that knows a column's sort order cannot mistake it for the collated order.

use std::sync::Arc;

use cortex_functions::{
    collation::{Collation, KNOWN_SINCE},
    lower::comparison_operator,
    quoting::in_quotes,
    registry::{self, ResolvedAggregate, ResolvedCall},
};
use cortex_shard_api::{Datum, SqlType, TypeMod, revision, version::is_spoken_by_all};
use cortex_sql_parser::collation::{qualified, unknown_to_some};
use datafusion::logical_expr::Operator;
use sqlparser::ast::ObjectName;

use super::{
    Binder, Clause,
    records::Constructor,
    syntax_marks::mark_collation,
    typed::{Kind, SortKey, SubqueryKind, TypedExpr},
};
use crate::{
    PlanError, PlanErrorKind,
    catalog::{Namespace, deparse, schema_objects::ObjectClass},
};

/// The collation of an expression and its derivation. A stronger derivation overrides a weaker one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Collated {
    /// Not a string.
    #[default]
    Not,
    /// A query column whose collation could not be determined.
    Missing,
    /// The collation of a column, or the type's default.
    Implicit(Collation),
    /// Two implicit collations conflict, and no COLLATE clause resolves the conflict.
    Unclear(Collation, Collation),
    /// Set by a COLLATE clause.
    Explicit(Collation),
    /// Two COLLATE clauses conflict. This is an error even if no collation is needed.
    Contradictory(Collation, Collation),
}

impl Collated {
    /// Returns the default collation of a type.
    pub fn of_type(ty: SqlType) -> Collated {
        match ty.element().unwrap_or(ty) {
            SqlType::Text
            | SqlType::Varchar
            | SqlType::Bpchar
            | SqlType::Citext
            | SqlType::Unknown => Collated::Implicit(Collation::DEFAULT),
            SqlType::Name => Collated::Implicit(Collation::C),
            _ => Collated::Not,
        }
    }

    /// Returns the collation of a column, declared with or without COLLATE.
    pub fn of_column(ty: SqlType, declared: Option<Collation>) -> Collated {
        declared.map_or_else(|| Collated::of_type(ty), Collated::Implicit)
    }

    /// Combines the collations of two function arguments.
    pub fn and(self, other: Collated) -> Collated {
        use Collated::{Contradictory, Explicit, Implicit, Missing, Not, Unclear};
        match (self, other) {
            (Contradictory(..), _) => self,
            (_, Contradictory(..)) => other,
            (Explicit(a), Explicit(b)) if a != b => Contradictory(a, b),
            (Explicit(_), _) => self,
            (_, Explicit(_)) => other,
            (Unclear(..), _) => self,
            (_, Unclear(..)) => other,
            (Implicit(Collation::DEFAULT), Implicit(_)) => other,
            (Implicit(a), Implicit(b)) if a != b && b != Collation::DEFAULT => Unclear(a, b),
            (Implicit(_), _) => self,
            (_, Implicit(_)) | (Not, _) => other,
            (Missing, _) => self,
        }
    }

    /// Returns the collation as a column of a subquery or view, where COLLATE becomes implicit.
    pub fn as_column(self) -> Collated {
        match self {
            Collated::Explicit(collation) => Collated::Implicit(collation),
            Collated::Unclear(..) | Collated::Contradictory(..) => Collated::Missing,
            other => other,
        }
    }

    /// Returns the collation if it is unambiguous.
    pub fn known(self) -> Option<Collation> {
        match self {
            Collated::Implicit(collation) | Collated::Explicit(collation) => Some(collation),
            Collated::Not
            | Collated::Missing
            | Collated::Unclear(..)
            | Collated::Contradictory(..) => None,
        }
    }

    /// Returns the collation to declare for a column created from the expression, unless it is the
    /// type's default.
    pub fn declared(self, ty: SqlType) -> Option<Collation> {
        self.known().filter(|collation| Collated::of_type(ty) != Collated::Implicit(*collation))
    }

    /// Returns the sort collation, unless it is code point order. Fails with 42P22 if it is
    /// indeterminate.
    fn order(self) -> Result<Option<Collation>, PlanError> {
        match self {
            Collated::Unclear(..) | Collated::Missing => Err(indeterminate("string comparison")),
            Collated::Contradictory(left, right) => Err(contradictory(left, right)),
            other => Ok(other.known().filter(|collation| !collation.is_by_code_point())),
        }
    }
}

fn indeterminate(purpose: &str) -> PlanError {
    not_derived(format!("could not determine which collation to use for {purpose}"))
}

/// SQLSTATE 42P22, `indeterminate_collation`.
pub fn not_derived(message: String) -> PlanError {
    PlanError::new(PlanErrorKind::IndeterminateCollation, message)
        .with_hint("Use the COLLATE clause to set the collation explicitly.")
}

/// SQLSTATE 42P21 for two conflicting explicit collations.
pub(crate) fn contradictory(left: Collation, right: Collation) -> PlanError {
    mismatch("explicit", left, right)
}

/// SQLSTATE 42P21 for two conflicting implicit collations where one is required.
pub(crate) fn unclear(left: Collation, right: Collation) -> PlanError {
    mismatch("implicit", left, right).with_hint(
        "You can choose the collation by applying the COLLATE clause to one or both expressions.",
    )
}

fn mismatch(kind: &str, left: Collation, right: Collation) -> PlanError {
    // Only the catalog has the names of users' collations.
    let [left, right] = [left, right]
        .map(|it| it.user_oid().map_or_else(|| it.name().to_owned(), |oid| format!("OID {oid}")));
    PlanError::new(
        PlanErrorKind::CollationMismatch,
        format!("collation mismatch between {kind} collations \"{left}\" and \"{right}\""),
    )
}

/// Derives the collation of an expression from its operands.
pub(super) fn collated(kind: &Kind, ty: SqlType) -> Collated {
    let all = |args: &[TypedExpr]| args.iter().fold(Collated::Not, |all, arg| all.and(of(arg)));
    let inside = match kind {
        Kind::Literal(_)
        | Kind::Column { .. }
        | Kind::Parameter(_)
        | Kind::Again(_)
        | Kind::Plan(_)
        | Kind::Grouping(_)
        | Kind::Row(_) => Collated::Not,
        // The operands are conditions, whose own operands are already checked.
        Kind::And(_) | Kind::Or(_) | Kind::Not(_) | Kind::IsNull(_) => return Collated::Not,
        Kind::Call { args, .. } | Kind::Coalesce(args) | Kind::Array(args) => all(args),
        Kind::Cast { arg, .. } => of(arg),
        Kind::Case { branches, otherwise } => {
            let values = branches.iter().map(|(_, value)| value).chain(otherwise.as_deref());
            values.fold(Collated::Not, |all, value| all.and(of(value)))
        }
        Kind::IsDistinct { left, right, .. } => of(left).and(of(right)),
        Kind::InList { expr, list, .. } => of(expr).and(all(list)),
        Kind::Quantified { left, array, .. } => of(left).and(of(array)),
        Kind::Aggregate(call) => all(&call.args),
        Kind::Window(call) => all(&call.args),
        Kind::Subquery(subquery) => match &subquery.kind {
            SubqueryKind::Quantified { left, right, .. } => all(left).and(all(right)),
            SubqueryKind::Scalar
            | SubqueryKind::Exists
            | SubqueryKind::Array
            | SubqueryKind::Field(_) => Collated::Not,
        },
        Kind::Once { body, .. } => of(body),
    };
    match (Collated::of_type(ty), inside) {
        (_, Collated::Contradictory(..)) => inside,
        (Collated::Not, _) => Collated::Not,
        (own, Collated::Not | Collated::Missing) => own,
        _ => inside,
    }
}

/// Returns the collation that an argument contributes. Its type may have changed since binding,
/// because literals are typed late.
fn of(expr: &TypedExpr) -> Collated {
    match (Collated::of_type(expr.ty.ty), expr.collated) {
        (_, Collated::Contradictory(..)) => expr.collated,
        (Collated::Not, _) => Collated::Not,
        (own, Collated::Not) => own,
        _ => expr.collated,
    }
}

/// Returns the purpose named in errors for functions, other than comparisons, that need a
/// collation.
fn purpose(function: &str) -> Option<&'static str> {
    Some(match function.split('(').next().unwrap_or_default() {
        "lower" => "lower() function",
        "upper" => "upper() function",
        "initcap" => "initcap() function",
        "texticlike" | "texticnlike" | "nameiclike" | "nameicnlike" | "bpchariclike"
        | "bpcharicnlike" => "ILIKE",
        "textregexeq" | "textregexne" | "texticregexeq" | "texticregexne" | "nameregexeq"
        | "nameregexne" | "nameicregexeq" | "nameicregexne" | "bpcharregexeq" | "bpcharregexne"
        | "bpcharicregexeq" | "bpcharicregexne" => "regular expression",
        _ => return None,
    })
}

impl TypedExpr {
    /// Returns this expression with another collation.
    pub fn with_collation(mut self, collated: Collated) -> TypedExpr {
        self.collated = collated;
        self
    }

    /// Returns the current collation. The type may have changed since binding, as for a literal.
    pub fn collation(&self) -> Collated {
        of(self)
    }

    /// Returns the sort collation, unless it is code point order.
    pub(crate) fn order(&self) -> Result<Option<Collation>, PlanError> {
        if let Some(row) = Constructor::of(self) {
            return Ok(row.fields.iter().find_map(|field| field.order().ok().flatten()));
        }
        of(self).order().map_err(|error| error.at(self.position))
    }

    /// Fails with 42P21 if the collation of a sort or grouping key is ambiguous.
    pub(crate) fn check_collation(&self) -> Result<(), PlanError> {
        match of(self) {
            Collated::Unclear(left, right) => Err(unclear(left, right).at(self.position)),
            _ => Ok(()),
        }
    }

    /// Returns the expression that a sort compares: the value or its collation key.
    pub(crate) fn in_order(self) -> Result<TypedExpr, PlanError> {
        self.check_collation()?;
        match self.order()? {
            Some(collation) => key(self, collation),
            None => Ok(self),
        }
    }
}

/// Returns `cortex_collation_key(value, collation)`, the sort key of a string in a collation.
pub(crate) fn key(value: TypedExpr, collation: Collation) -> Result<TypedExpr, PlanError> {
    let position = value.position;
    if !is_spoken_by_all(KNOWN_SINCE) {
        return Err(unknown_to_some(collation).at(position).into());
    }
    // Each field of a row has its own collation.
    if let Some(mut row) = Constructor::of(&value) {
        row.fields = row.fields.into_iter().map(TypedExpr::in_order).collect::<Result<_, _>>()?;
        return row.into_record(-1);
    }
    let is_array = value.ty.ty.element().is_some();
    let text =
        TypeMod::plain(if is_array { SqlType::Array(&SqlType::Text) } else { SqlType::Text });
    let is_explicit = matches!(value.collated, Collated::Explicit(_));
    let value = match value.ty.ty {
        // citext is case-insensitive, so its key must be too.
        SqlType::Citext => {
            let cast = TypedExpr::new(Kind::Cast { arg: Box::new(value), explicit: true }, text);
            call("lower", vec![cast])?
        }
        SqlType::Array(SqlType::Citext) => {
            return Err(PlanError::unsupported(
                format!("ordering citext[] by collation \"{}\" is not supported", collation.name()),
                "Cast the array to text[], or order by code point, with COLLATE \"C\".",
            )
            .at(position));
        }
        SqlType::Text | SqlType::Varchar | SqlType::Array(SqlType::Text) => value,
        _ => TypedExpr::new(Kind::Cast { arg: Box::new(value), explicit: false }, text),
    };
    let name = collation.id();
    let name = if is_explicit { in_quotes(&name) } else { name.into_owned() };
    let name = TypedExpr::literal(Datum::Text(name.into()), SqlType::Text);
    let function = if is_array { "cortex_collation_keys" } else { "cortex_collation_key" };
    Ok(call(function, vec![value, name])?.at(position))
}

/// Builds a call of a function with a single signature that matches the arguments.
fn call(name: &str, args: Vec<TypedExpr>) -> Result<TypedExpr, PlanError> {
    let call = registry::resolve_function(
        name,
        &args.iter().map(|arg| plain(arg.ty.ty)).collect::<Vec<_>>(),
    )?;
    let returns = call.returns;
    Ok(TypedExpr::new(Kind::Call { call: Arc::new(call), args }, returns))
}

/// Functions treat both as one type.
fn plain(ty: SqlType) -> SqlType {
    if ty == SqlType::Varchar { SqlType::Text } else { ty }
}

/// Rewrites min, max, percentile_disc and mode of collated strings as a call over their keys, which
/// returns a key. Returns `None` for code point order. The string is the last argument.
pub(super) fn by_keys(
    call: &ResolvedAggregate,
    args: &[TypedExpr],
) -> Result<Option<(ResolvedAggregate, Vec<TypedExpr>)>, PlanError> {
    let Some((value, direct)) = args.split_last() else { return Ok(None) };
    let Some(collation) = value.order()? else { return Ok(None) };
    if plain(call.returns) != SqlType::Text {
        return Err(PlanError::unsupported(
            format!(
                "{} of type {} by collation \"{}\" is not supported",
                call.signature.split('(').next().unwrap_or_default(),
                call.returns.sql_name(),
                collation.name()
            ),
            "Cast the values to text, or order by code point, with COLLATE \"C\".",
        )
        .at(value.position));
    }
    let mut args = direct.to_vec();
    args.push(key(value.clone(), collation)?);
    let arg_types: Vec<SqlType> = args.iter().map(|arg| arg.ty.ty).collect();
    let names: Vec<&str> = arg_types.iter().map(|ty| ty.catalog_name()).collect();
    let name = call.signature.split('(').next().unwrap_or_default();
    let signature = format!("{name}({})", names.join(","));
    let call = ResolvedAggregate { signature, arg_types, returns: SqlType::Bytea, ..call.clone() };
    Ok(Some((call, args)))
}

/// Recovers the string from the key that an aggregate returned.
pub(super) fn of_key(value: TypedExpr, ty: SqlType) -> Result<TypedExpr, PlanError> {
    let position = value.position;
    let text = call("cortex_collated_text", vec![value])?.at(position);
    if ty == text.ty.ty {
        return Ok(text);
    }
    let kind = Kind::Cast { arg: Box::new(text), explicit: false };
    Ok(TypedExpr::new(kind, ty).at(position))
}

/// `COLLATION FOR (x)`: its name as SQL text, or NULL where there is none.
pub(super) fn collation_for(
    namespace: &Namespace,
    arg: &TypedExpr,
) -> Result<TypedExpr, PlanError> {
    let known = match of(arg) {
        Collated::Not => return Err(not_collatable(arg.ty.ty).at(arg.position)),
        _ if arg.ty.ty == SqlType::Unknown => None,
        other => other.known(),
    };
    let name = deparse::with_search_path(namespace.search_path.clone(), || {
        known.map(|it| Datum::Text(deparse::collation_name(&namespace.catalog, it).into()))
    });
    Ok(TypedExpr::literal(name.unwrap_or(Datum::Null), SqlType::Text))
}

/// The keys of an ORDER BY inside a call.
pub(super) fn sort_keys(keys: Vec<SortKey>) -> Result<Vec<SortKey>, PlanError> {
    keys.into_iter().map(|key| Ok(SortKey { expr: key.expr.in_order()?, ..key })).collect()
}

impl Binder<'_> {
    /// `expr COLLATE collation`
    pub(super) fn collate(
        &mut self,
        arg: TypedExpr,
        collation: &ObjectName,
        position: Option<usize>,
        clause: Clause,
    ) -> Result<TypedExpr, PlanError> {
        let name = qualified(collation);
        self.check_schema(name.schema.as_deref())?;
        let collation = self.body_namespace().collation(name.schema.as_deref(), &name.name);
        let collation = collation.map_err(|error| error.at(position))?;
        if name.schema.is_none() && collation.user_oid().is_none() && self.definition().is_none() {
            self.namespace.refuse_hidden_built_in(ObjectClass::Collation, &name.name)?;
        }
        if Collated::of_type(arg.ty.ty) == Collated::Not {
            return Err(not_collatable(arg.ty.ty).at(position));
        }
        // An untyped literal is text from here on.
        let mut arg = self.default_to_text(arg)?;
        if (self.marks_syntax || clause == Clause::Default) && collation.is_by_code_point() {
            arg = mark_collation(arg, collation);
        }
        Ok(arg.with_collation(Collated::Explicit(collation)))
    }

    /// Binds `text_larger` and its relatives for a collation that needs keys. Returns `None` for any
    /// other call.
    pub(super) fn extreme_in_order(
        &mut self,
        call: &ResolvedCall,
        args: &[TypedExpr],
    ) -> Result<Option<TypedExpr>, PlanError> {
        let ([first, second], Some(ops)) = (args, extreme_operators(call, args)?) else {
            return Ok(None);
        };
        let mut repeated = super::repeated::Repeated::default();
        let pair = [first, second].map(|it| repeated.argument(it.clone()));
        let mut branches = Vec::new();
        for (op, value) in ops.into_iter().zip(&pair) {
            branches
                .push((self.compare(op, pair[0].clone(), pair[1].clone(), None)?, value.clone()));
        }
        Ok(Some(
            repeated.around(TypedExpr::new(Kind::Case { branches, otherwise: None }, call.returns)),
        ))
    }

    /// Builds a call that compares its arguments. Strings with a collation other than code point
    /// order are compared by their keys. `is_default` is true inside a DEFAULT expression.
    pub(super) fn compare_in_order(
        &mut self,
        call: ResolvedCall,
        args: Vec<TypedExpr>,
        is_default: bool,
    ) -> Result<(ResolvedCall, Vec<TypedExpr>), PlanError> {
        if let [left, right] = args.as_slice()
            && is_order(&call)
            && let Some(keys) = row_keys(left, right)?
        {
            return Ok((call, keys));
        }
        let collated = args.iter().fold(Collated::Not, |all, arg| all.and(of(arg)));
        let collation = match collated {
            Collated::Contradictory(left, right) => return Err(contradictory(left, right)),
            Collated::Unclear(..) | Collated::Missing => {
                if comparison_operator(&call.signature).is_some() {
                    return Err(indeterminate("string comparison"));
                }
                return match purpose(&call.signature) {
                    Some(purpose) => Err(indeterminate(purpose)),
                    None => Ok((call, args)),
                };
            }
            other => other.known(),
        };
        let Some(collation) = collation.filter(|collation| !collation.is_by_code_point()) else {
            return Ok((in_collation(call, collated), args));
        };
        let op = match comparison_operator(&call.signature) {
            Some(Operator::Lt) => "<",
            Some(Operator::LtEq) => "<=",
            Some(Operator::Gt) => ">",
            Some(Operator::GtEq) => ">=",
            _ if matches!(collation.name().split('-').next(), Some("tr" | "az")) => {
                let args = with_dotted_i(&call.signature, args)?;
                return Ok((in_collation(call, collated), args));
            }
            _ if (self.marks_syntax || is_default)
                && revision::classifies_letters(&call.signature) =>
            {
                // No collation key names the collation here, so the COLLATE clause needs a mark.
                let mark = |arg: TypedExpr| match arg.collated {
                    Collated::Explicit(_) => mark_collation(arg, collation),
                    _ => arg,
                };
                return Ok((in_collation(call, collated), args.into_iter().map(mark).collect()));
            }
            _ => return Ok((in_collation(call, collated), args)),
        };
        let args =
            args.into_iter().map(|arg| key(arg, collation)).collect::<Result<Vec<_>, _>>()?;
        let call = registry::resolve_operator(op, Some(args[0].ty.ty), args[1].ty.ty)?;
        Ok((call, args))
    }
}

/// Returns the comparisons for which such a call returns its first and its second argument.
pub(crate) fn extreme_operators(
    call: &ResolvedCall,
    args: &[TypedExpr],
) -> Result<Option<[&'static str; 2]>, PlanError> {
    let ops = match call.signature.split('(').next() {
        Some("text_larger" | "bpchar_larger") => [">", "<="],
        Some("text_smaller" | "bpchar_smaller") => ["<", ">="],
        _ => return Ok(None),
    };
    Ok(args.iter().fold(Collated::Not, |all, arg| all.and(of(arg))).order()?.map(|_| ops))
}

/// Selects the variant of a function that classifies letters as the collation does.
pub(crate) fn in_collation(call: ResolvedCall, collated: Collated) -> ResolvedCall {
    match collated.known().and_then(|it| revision::in_collation(&call.signature, it)) {
        Some(signature) => ResolvedCall { signature, ..call },
        None => call,
    }
}

/// Returns the collation whose keys `left op ANY (array)` compares, if it needs keys.
pub(super) fn quantified_order(
    call: &ResolvedCall,
    left: &TypedExpr,
    array: &TypedExpr,
) -> Result<Option<Collation>, PlanError> {
    let collation = of(left).and(of(array)).order()?;
    Ok(collation.filter(|_| is_order(call)))
}

/// True for `<`, `<=`, `>` and `>=`.
fn is_order(call: &ResolvedCall) -> bool {
    let op = comparison_operator(&call.signature);
    matches!(op, Some(Operator::Lt | Operator::LtEq | Operator::Gt | Operator::GtEq))
}

/// Returns two constructed records with collation keys in place of the strings that need them.
fn row_keys(left: &TypedExpr, right: &TypedExpr) -> Result<Option<Vec<TypedExpr>>, PlanError> {
    let (Some(mut first), Some(mut second)) = (Constructor::of(left), Constructor::of(right))
    else {
        return Ok(None);
    };
    for (a, b) in first.fields.iter_mut().zip(&mut second.fields) {
        if let Some(collation) = of(a).and(of(b)).order()?.filter(|_| a.ty.ty == b.ty.ty) {
            (*a, *b) = (key(a.clone(), collation)?, key(b.clone(), collation)?);
        }
    }
    Ok(Some(vec![first.into_record(left.ty.typmod)?, second.into_record(right.ty.typmod)?]))
}

/// Prepares the arguments of a case conversion or of ILIKE in Turkish and Azeri, where `i` pairs
/// with `İ` and `ı` with `I`.
fn with_dotted_i(signature: &str, args: Vec<TypedExpr>) -> Result<Vec<TypedExpr>, PlanError> {
    let apply = |function: &str, value: TypedExpr, constants: &[&str]| {
        let text = |text: &&str| TypedExpr::literal(Datum::Text((*text).into()), SqlType::Text);
        call(function, std::iter::once(value).chain(constants.iter().map(text)).collect())
    };
    let prepare = |arg: TypedExpr| match signature {
        "lower(text)" | "texticlike(text,text)" | "texticnlike(text,text)" => {
            apply("translate", arg, &["I", "ı"])
        }
        "upper(text)" => apply("translate", arg, &["i", "İ"]),
        "initcap(text)" => {
            let lowered = apply("translate", arg, &["I", "ı"])?;
            apply("regexp_replace", lowered, &["(?<![[:alnum:]])i", "İ", "g"])
        }
        _ => Ok(arg),
    };
    args.into_iter().map(prepare).collect()
}

/// SQLSTATE 42804 for a type that does not support collations.
pub fn not_collatable(ty: SqlType) -> PlanError {
    PlanError::new(
        PlanErrorKind::DatatypeMismatch,
        format!("collations are not supported by type {}", ty.sql_name()),
    )
}
