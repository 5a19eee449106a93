//! The constructor of records, and the fields of the records that functions return. The modifier
//! of such a record's type identifies its fields.

use cortex_shard_api::{Datum, SqlType, ValueError, value::record};

use super::{
    ResolvedCall, Volatility,
    facts::{Procedure, facts},
    types::ArgType,
};

/// Set in modifiers that are the OID of an array's element: `information_schema._pg_expandarray`
/// has fields of that type. Others are the function's own OID.
const ELEMENT: i32 = 1 << 25;

/// The start of the signature of `cortex_record(template, exists, fields...)`.
pub const RECORD_CONSTRUCTOR: &str = "cortex_record(";

/// Returns the call that builds a record with these fields, and its argument `template`.
pub fn record_constructor<'a>(
    fields: impl Iterator<Item = (&'a str, SqlType)>,
) -> Result<(ResolvedCall, Datum), ValueError> {
    let typed = |ty| if ty == SqlType::Unknown { SqlType::Text } else { ty };
    let fields: Vec<(&str, SqlType)> = fields.map(|(name, ty)| (name, typed(ty))).collect();
    let null = Datum::Null;
    let template = record::build(fields.iter().map(|(name, ty)| (*name, *ty, &null)))?;
    let mut arg_types = vec![SqlType::Record, SqlType::Bool];
    arg_types.extend(fields.iter().map(|(_, ty)| *ty));
    let call = ResolvedCall {
        signature: super::signature("cortex_record", &arg_types),
        arg_types,
        returns: SqlType::Record,
        volatility: Volatility::Immutable,
        returns_set: false,
    };
    Ok((call, template))
}

/// The procedure of a call that returns records with named fields.
pub(super) fn record_function(call: &ResolvedCall) -> Option<&'static Procedure> {
    let name = call.signature.split(['(', '@']).next().unwrap_or_default();
    let is_called = |procedure: &&Procedure| {
        let declared = procedure.args.iter().zip(&call.arg_types);
        !procedure.out.is_empty()
            && procedure.args.len() >= call.arg_types.len()
            && declared
                .clone()
                .all(|(declared, given)| !matches!(declared, ArgType::Type(ty) if ty != given))
    };
    facts().named(name).filter(|_| call.returns == SqlType::Record).find(is_called)
}

/// Names and types of a procedure's fields, for an argument that is an array of `element`.
pub(super) fn fields(procedure: &Procedure, element: Option<SqlType>) -> Vec<(String, SqlType)> {
    let field = |(name, ty): &(&str, ArgType)| match ty {
        ArgType::Type(ty) => ((*name).to_owned(), *ty),
        ArgType::AnyElement => ((*name).to_owned(), element.unwrap_or(SqlType::Text)),
        _ => ((*name).to_owned(), SqlType::Text),
    };
    procedure.out.iter().map(field).collect()
}

/// The modifier of the record that a call returns.
pub(super) fn modifier(call: &ResolvedCall) -> i32 {
    let Some(procedure) = record_function(call) else { return -1 };
    let element = call.arg_types.first().and_then(|ty| ty.element());
    match (procedure.oid, element) {
        (0, Some(element)) => ELEMENT | element.oid() as i32,
        (0, None) => -1,
        (oid, _) => oid as i32,
    }
}

/// Returns the names and types of a record's fields, or `None` if they are unknown.
pub fn record_fields(modifier: i32) -> Option<Vec<(String, SqlType)>> {
    let facts = facts();
    let oid = u32::try_from(modifier).ok()?;
    if modifier & !(ELEMENT - 1) == ELEMENT {
        let element = SqlType::from_oid(oid & !(ELEMENT as u32))?;
        return Some(fields(facts.named("_pg_expandarray").next()?, Some(element)));
    }
    let procedure = &facts.procedures[*facts.by_oid.get(&oid)?];
    Some(fields(procedure, None)).filter(|fields| !fields.is_empty())
}
