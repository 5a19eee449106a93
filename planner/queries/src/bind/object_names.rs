//! Splits and locates the qualified names of objects.

use sqlparser::ast::{Ident, ObjectName, ObjectNamePart};

use super::{Binder, names::fold_ident};
use crate::{PlanError, PlanErrorKind};

/// (schema, name); a database name in front must be dropped by the caller.
pub(crate) fn split_name(name: &ObjectName) -> Result<(Option<String>, String), PlanError> {
    let parts: Vec<String> = name
        .0
        .iter()
        .map(|part| match part {
            ObjectNamePart::Identifier(ident) => Ok(fold_ident(ident)),
            ObjectNamePart::Function(_) => Err(PlanError::new(
                PlanErrorKind::Syntax,
                format!("\"{name}\" is not a table name"),
            )),
        })
        .collect::<Result<_, _>>()?;
    match &parts[..] {
        [table] => Ok((None, table.clone())),
        [schema, table] | [_, schema, table] => Ok((Some(schema.clone()), table.clone())),
        _ => Err(PlanError::new(
            PlanErrorKind::Syntax,
            format!("improper relation name (too many dotted names): {name}"),
        )),
    }
}

pub(super) fn name_position(binder: &Binder<'_>, name: &ObjectName) -> Option<usize> {
    match name.0.first() {
        Some(ObjectNamePart::Identifier(ident)) => binder.position(ident.span),
        _ => None,
    }
}

/// The last identifier of a column target such as `t.a` or `a`.
pub(crate) fn last_ident(name: &ObjectName) -> Result<&Ident, PlanError> {
    match name.0.last() {
        Some(ObjectNamePart::Identifier(ident)) => Ok(ident),
        _ => Err(PlanError::new(PlanErrorKind::Syntax, format!("\"{name}\" is not a column name"))),
    }
}
