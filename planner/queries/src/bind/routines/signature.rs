//! Resolves the types that routines declare.

use cortex_functions::registry::{self, ArgType, Form};
use cortex_shard_api::{
    Oid, SqlType, TypeMod,
    value::row_type::{RowField, RowTypeId, RowTypes},
};
use cortex_sql_parser::ddl::routine::TypeName;

use crate::{
    PlanError, PlanErrorKind,
    bind::{TypedExpr, domains::ValueDomain},
    catalog::{
        Catalog, Namespace, Relation,
        edit::TEMPORARY_SCHEMA,
        routines::{DeclaredType, PSEUDO_TYPES, ParameterMode, Routine},
    },
};

const ANYENUM: u32 = 3500;

/// Like `resolve_type`. Fails with 42501 if the name has a schema that the role may not use.
pub fn resolve_type_for(
    role: Oid,
    namespace: &Namespace,
    name: &TypeName,
) -> Result<DeclaredType, PlanError> {
    let schema = match name {
        TypeName::BuiltIn(_) => None,
        TypeName::Named(named) => named.name.schema.as_ref(),
        TypeName::OfRow(name) => name.schema.as_ref(),
        TypeName::OfColumn(parts) => parts.iter().nth_back(2),
    };
    schema.map_or(Ok(()), |it| namespace.catalog.authority(role).require_usage(it))?;
    resolve_type(namespace, name)
}

/// Resolves the name of a type in a declaration.
pub fn resolve_type(namespace: &Namespace, name: &TypeName) -> Result<DeclaredType, PlanError> {
    let missing = |name: String| {
        PlanError::new(PlanErrorKind::UndefinedTable, format!("relation \"{name}\" does not exist"))
    };
    match name {
        TypeName::BuiltIn(ty) => Ok(DeclaredType::Value(*ty, None)),
        TypeName::Named(named) => {
            let name = &named.name;
            if let Some((_, oid)) =
                PSEUDO_TYPES.iter().find(|it| it.0 == name.name && !named.is_array)
            {
                return Ok(DeclaredType::Pseudo(*oid));
            }
            match namespace.declared_type(name.schema.as_deref(), &name.name, named.is_array)? {
                Some((ty, domain)) => Ok(DeclaredType::Value(ty, domain)),
                None => Err(PlanError::new(
                    PlanErrorKind::UndefinedObject,
                    format!("type \"{name}\" does not exist"),
                )),
            }
        }
        TypeName::OfRow(name) => {
            match namespace.declared_type(name.schema.as_deref(), &name.name, false)? {
                Some((ty, _)) => Ok(DeclaredType::Value(ty, None)),
                None if matches!(
                    namespace.relation(name.schema.as_deref(), &name.name),
                    Some(Relation::System(_))
                ) =>
                {
                    Ok(DeclaredType::plain(SqlType::Record))
                }
                None => Err(missing(name.to_string())),
            }
        }
        TypeName::OfColumn(parts) => {
            let [schemas @ .., relation, column] = &parts[..] else {
                return Err(PlanError::new(
                    PlanErrorKind::Syntax,
                    format!("invalid type name \"{}%TYPE\"", parts.join(".")),
                ));
            };
            let schema = schemas.last().map(String::as_str);
            let fields = match (
                namespace.relation(schema, relation),
                namespace.declared_type(schema, relation, false)?,
            ) {
                (Some(Relation::System(system)), _) => Some(
                    system
                        .columns
                        .iter()
                        .map(|(name, ty)| RowField {
                            name: (*name).to_owned(),
                            ty: *ty,
                            domain: None,
                        })
                        .collect(),
                ),
                (_, ty) => ty.and_then(|it| namespace.catalog.row_fields(RowTypeId::of(it.0)?)),
            };
            let found = fields
                .ok_or_else(|| missing(relation.clone()))?
                .into_iter()
                .find(|it| it.name == *column);
            found.map(|it| DeclaredType::Value(it.ty, it.domain)).ok_or_else(|| {
                PlanError::new(
                    PlanErrorKind::UndefinedColumn,
                    format!("column \"{column}\" of relation \"{relation}\" does not exist"),
                )
            })
        }
    }
}

/// Returns the form that these arguments match exactly.
pub(super) fn form_of<'e>(args: impl IntoIterator<Item = &'e TypedExpr>) -> Form {
    args.into_iter().map(|it| (ArgType::Type(it.ty.ty), it.domain.oid())).collect()
}

pub(super) fn knows_domains<'e>(args: impl IntoIterator<Item = &'e TypedExpr>) -> bool {
    args.into_iter().all(|it| it.domain != ValueDomain::Unknown)
}

/// Removes the domains from the forms if that of an argument is not known.
pub(super) fn comparable<'e>(
    forms: Vec<Form>,
    args: impl IntoIterator<Item = &'e TypedExpr>,
) -> Vec<Form> {
    if knows_domains(args) { forms } else { forms.into_iter().map(|it| it.types.into()).collect() }
}

/// Returns a declared type as overload resolution sees it.
pub fn arg_type(ty: DeclaredType) -> ArgType {
    match ty {
        DeclaredType::Value(ty, _) => ArgType::Type(ty.ty),
        DeclaredType::Pseudo(ANYENUM) => ArgType::AnyNonArray,
        DeclaredType::Pseudo(oid) => {
            ArgType::from_oid(oid).unwrap_or(ArgType::Type(SqlType::Record))
        }
    }
}

/// Drops a type's modifier, as routines do, unless it identifies a row type.
pub fn unmodified(ty: TypeMod) -> TypeMod {
    if RowTypeId::of(ty).is_some() { ty } else { ty.ty.into() }
}

/// Returns the actual type of a declared one, given the declared and actual types of the arguments.
pub fn actual_type(
    wanted: DeclaredType,
    declared: &[ArgType],
    given: &[TypeMod],
) -> Result<TypeMod, PlanError> {
    if let DeclaredType::Value(ty, _) = wanted {
        return Ok(ty);
    }
    let types: Vec<SqlType> = given.iter().map(|it| it.ty).collect();
    let ty = registry::instantiate(declared, &types, arg_type(wanted))?;
    let mut rows = declared
        .iter()
        .zip(given)
        .filter(|it| it.0.is_polymorphic())
        .filter_map(|it| RowTypeId::of(*it.1));
    let typmod = rows
        .next()
        .filter(|_| cortex_shard_api::value::record::is_in(ty))
        .map_or(-1, |it| it.value_type().typmod);
    Ok(TypeMod { ty, typmod })
}

/// Returns the actual type of each parameter for a call with arguments of these types.
pub fn parameter_types(routine: &Routine, args: &[TypeMod]) -> Result<Vec<TypeMod>, PlanError> {
    let declared: Vec<ArgType> = routine.passed().map(|it| arg_type(it.ty)).collect();
    let args = &args[..declared.len().min(args.len())];
    routine.parameters.iter().map(|it| actual_type(it.ty, &declared, args)).collect()
}

/// Returns the names and types of the output parameters, given the types of all parameters.
pub fn output_fields(routine: &Routine, types: &[TypeMod]) -> Vec<RowField> {
    let outputs = routine
        .parameters
        .iter()
        .zip(types)
        .filter(|it| it.0.mode != ParameterMode::In && it.0.mode.is_output());
    let field =
        |((parameter, ty), number): ((&crate::catalog::routines::Parameter, &TypeMod), usize)| {
            RowField {
                name: parameter.name.clone().unwrap_or_else(|| format!("column{number}")),
                ty: *ty,
                domain: parameter.ty.domain(),
            }
        };
    outputs.zip(1..).map(field).collect()
}

/// True if the search path lists `pg_catalog` after the schema of the routine. The functions of
/// extensions exist without CREATE EXTENSION, so they also give way to routines in their schema.
pub(crate) fn precedes_built_ins(catalog: &Catalog, path: &[String], routine: &Routine) -> bool {
    let Some(schema) = catalog.schemas.get(&routine.schema).map(|it| &it.name) else {
        return false;
    };
    if registry::is_of_extension(&routine.name) {
        let mut earlier = path.iter().take_while(|it| *it != "public");
        return schema == "public" || earlier.any(|it| it == schema && it != TEMPORARY_SCHEMA);
    }
    let end = path.iter().position(|it| it == "pg_catalog").unwrap_or(0);
    path[..end].contains(schema)
}

/// Returns the declared collation of the column that `%TYPE` names.
pub fn column_collation(
    namespace: &Namespace,
    name: &TypeName,
) -> Option<cortex_shard_api::collation::Collation> {
    let TypeName::OfColumn(parts) = name else { return None };
    let [schemas @ .., relation, column] = &parts[..] else { return None };
    let (ty, _) =
        namespace.declared_type(schemas.last().map(String::as_str), relation, false).ok()??;
    let fields = namespace.catalog.row_fields(RowTypeId::of(ty)?)?;
    namespace.catalog.field_collation(ty, fields.iter().position(|it| it.name == *column)?)
}
