//! Binds the variables and transition tables that a statement inside a routine reads.

use std::sync::Arc;

use cortex_functions::registry::CastContext;
use cortex_shard_api::{
    Oid, ScalarExpr, SqlType, TypeMod,
    collation::Collation,
    value::row_type::{RowField, RowTypeId},
};
use cortex_sql_parser::{
    ddl::routine::TypeName,
    plpgsql::{Conflict, Declared, NameScope, Program, Slot},
};
use datafusion::{
    catalog::TableProvider, common::TableReference, datasource::provider_as_source,
    logical_expr::LogicalPlanBuilder,
};
use sqlparser::ast::Query;

use crate::{
    PlanError, PlanErrorKind,
    bind::{
        Binder, Clause, Scope, TypedExpr, collation::Collated, domains::ValueDomain, typed::Kind,
    },
    query::{PlanColumn, Relational, engine_error},
};

/// The type that a variable has at present.
#[derive(Clone, Debug, PartialEq)]
pub struct VariableType {
    pub ty: TypeMod,
    pub domain: Option<Oid>,
    /// The fields of the row in a `record` variable.
    pub fields: Option<Arc<[RowField]>>,
    /// The collation of each of `fields`, or of the column of `%TYPE`. Empty if none is declared.
    pub collations: Vec<Option<Collation>>,
}

impl From<TypeMod> for VariableType {
    fn from(ty: TypeMod) -> VariableType {
        VariableType { ty, domain: None, fields: None, collations: Vec::new() }
    }
}

/// The old or new rows of a statement, as its trigger reads them.
#[derive(Clone, Debug)]
pub struct TransitionTable {
    pub name: String,
    pub fields: Vec<RowField>,
    pub rows: Arc<dyn TableProvider>,
}

/// The names that a routine adds to a statement.
#[derive(Clone, Debug)]
pub struct Variables {
    pub program: Arc<Program>,
    /// `None` for a dynamic statement. Its variables are the values of USING.
    pub scope: Option<NameScope>,
    pub types: Vec<VariableType>,
    pub conflict: Conflict,
    pub tables: Vec<TransitionTable>,
    /// The collation of the call, which applies to the variables that declare none.
    pub collation: Option<Collation>,
}

impl Binder<'_> {
    /// Returns the variables that are in sight. A view does not see those of its reader.
    fn variables(&self) -> Option<&Variables> {
        self.routines
            .variables
            .as_ref()
            .filter(|_| self.view_depth == 0 || self.routines.values.is_some())
    }

    /// Returns the domain of a variable. One that takes its type from elsewhere may have lost it.
    fn variable_domain(&self, slot: Slot, recorded: Option<Oid>) -> ValueDomain {
        let program = self.variables().filter(|it| it.scope.is_some()).map(|it| &it.program);
        let is_known = recorded.is_some() || program.is_some_and(|it| self.is_declared(it, slot));
        if is_known { recorded.into() } else { ValueDomain::Unknown }
    }

    /// True if the declaration of a variable would give it any domain that its type has.
    fn is_declared(&self, program: &Program, mut slot: Slot) -> bool {
        while let Declared::LikeVariable(source) = program.variables[slot].ty {
            slot = source;
        }
        match &program.variables[slot].ty {
            Declared::Parameter => !program.is_polymorphic,
            Declared::Type(TypeName::BuiltIn(_) | TypeName::Named(_)) => true,
            Declared::Type(TypeName::OfColumn(parts)) => {
                let [schemas @ .., relation, _] = &parts[..] else { return false };
                let schema = schemas.last().map(String::as_str);
                let row = self.namespace.declared_type(schema, relation, false).ok().flatten();
                let row = row.and_then(|it| RowTypeId::of(it.0));
                row.is_some_and(|it| !self.namespace.catalog.views.contains_key(&it.owner()))
            }
            _ => false,
        }
    }

    fn variable_value(&mut self, slot: Slot) -> Result<TypedExpr, PlanError> {
        let unavailable =
            || PlanError::new(PlanErrorKind::Internal, "the variable has no value here");
        if let Some(values) = &self.routines.values {
            let mut value = values[slot].clone().ok_or_else(unavailable)?;
            value.domain = self.variable_domain(slot, value.domain.oid());
            return Ok(match self.variables().and_then(|it| it.collation) {
                Some(collation) => value.with_collation(Collated::Implicit(collation)),
                None => value,
            });
        }
        let variables = self.variables().ok_or_else(unavailable)?;
        let named = variables
            .scope
            .and_then(|_| variables.program.variables[slot].named_collation.as_ref());
        let named =
            named.map(|it| self.namespace.collation(it.schema.as_deref(), &it.name)).transpose()?;
        let (known, collation) = (
            variables.types[slot].clone(),
            variables.scope.and_then(|_| {
                variables.program.variables[slot]
                    .collation
                    .or(named)
                    .or(variables.collation)
                    .or(variables.types[slot].collations.first().copied().flatten())
                    .or_else(|| {
                        self.namespace
                            .catalog
                            .domain_levels(variables.types[slot].domain?)
                            .last()?
                            .domain
                            .collation
                    })
            }),
        );
        let index = self.routines.read.iter().position(|it| *it == slot).unwrap_or_else(|| {
            self.routines.read.push(slot);

            self.routines.read.len() - 1
        });
        self.parameters.resize(self.parameters.len().max(index + 1), None);
        self.parameters[index] = Some(known.ty.ty);
        let ty = match known.fields {
            Some(fields) => {
                self.anonymous_row(fields.iter().map(|it| (it.name.clone(), it.ty)).collect())
            }
            None => known.ty,
        };
        let value = TypedExpr::new(Kind::Parameter(index), ty)
            .with_domain(self.variable_domain(slot, known.domain));
        Ok(match collation {
            Some(collation) => value.with_collation(Collated::Implicit(collation)),
            None => value,
        })
    }

    /// Binds a name as a variable or a field of one. Returns `None` if no variable has the name.
    pub(crate) fn bind_variable(
        &mut self,
        names: &[String],
    ) -> Option<Result<TypedExpr, PlanError>> {
        let variables = self.variables()?;
        let (slot, n_parts) = variables.program.variable(variables.scope?, names)?;
        let field_collation = variables.types.get(slot).and_then(|it| {
            let [name] = &names[n_parts..] else { return None };
            *it.collations.get(it.fields.as_ref()?.iter().position(|it| it.name == *name)?)?
        });
        let select = |binder: &mut Self| {
            let mut value = binder.variable_value(slot)?;
            for field in &names[n_parts..] {
                let record = &names[n_parts - 1];
                if value.ty == SqlType::Record.into() {
                    return Err(PlanError::new(
                        PlanErrorKind::WrongState,
                        format!("record \"{record}\" is not assigned yet"),
                    )
                    .with_detail(
                        "The tuple structure of a not-yet-assigned record is indeterminate.",
                    ));
                }
                value = binder.select_field(value, field, None).map_err(|error| PlanError {
                    message: format!("record \"{record}\" has no field \"{field}\""),
                    ..error
                })?;
            }
            if let Some(collation) = field_collation {
                value = value.with_collation(Collated::Implicit(collation));
            }
            Ok(value)
        };
        Some(select(self))
    }

    /// Returns the collation of a field, if the value is a `record` variable.
    pub(crate) fn variable_field_collation(
        &self,
        value: &TypedExpr,
        field: usize,
    ) -> Option<Collation> {
        *self.type_of_variable(value)?.collations.get(field)?
    }

    /// Returns the declared type, if the value is a variable.
    pub(in crate::bind) fn type_of_variable(&self, value: &TypedExpr) -> Option<&VariableType> {
        let Kind::Parameter(index) = value.kind else { return None };
        self.variables()?.types.get(*self.routines.read.get(index)?)
    }

    /// Decides between a column and a variable of the same name.
    pub(crate) fn column_or_variable(
        &mut self,
        names: &[String],
        find_column: impl FnOnce(&mut Self) -> Result<TypedExpr, PlanError>,
    ) -> Result<TypedExpr, PlanError> {
        let variables = self
            .variables()
            .filter(|it| it.scope.is_some_and(|scope| it.program.variable(scope, names).is_some()));
        let Some(conflict) = variables.map(|it| it.conflict) else { return find_column(self) };
        let column = if conflict == Conflict::UseVariable { None } else { Some(find_column(self)) };
        match column {
            Some(Ok(_)) if conflict == Conflict::Error => Err(PlanError::new(
                PlanErrorKind::AmbiguousColumn,
                format!("column reference \"{}\" is ambiguous", names.join(".")),
            )
            .with_detail("It could refer to either a PL/pgSQL variable or a table column.")),
            Some(Err(PlanError {
                kind: PlanErrorKind::UndefinedColumn | PlanErrorKind::UndefinedTable,
                ..
            }))
            | None => self.bind_variable(names).unwrap_or_else(|| {
                Err(PlanError::new(PlanErrorKind::Internal, "the variable is missing"))
            }),
            Some(column) => column,
        }
    }

    /// Binds `$n` in a statement whose parameters are those of a routine.
    pub(crate) fn bind_numbered(&mut self, name: &str) -> Option<Result<TypedExpr, PlanError>> {
        let missing = || {
            Err(PlanError::new(
                PlanErrorKind::UndefinedParameter,
                format!("there is no parameter {name}"),
            ))
        };
        let variables = self.variables()?;
        if variables.scope.is_some() {
            return Some(self.bind_variable(&[name.to_owned()]).unwrap_or_else(missing));
        }
        let slot = name[1..]
            .parse::<usize>()
            .ok()
            .and_then(|it| it.checked_sub(1))
            .filter(|it| *it < variables.types.len());
        Some(slot.map_or_else(missing, |slot| self.variable_value(slot)))
    }

    /// Returns a scan of the transition table of this name.
    pub(crate) fn transition_table(&mut self, name: &str) -> Result<Option<Relational>, PlanError> {
        let Some(table) =
            self.variables().and_then(|it| it.tables.iter().find(|it| it.name == name)).cloned()
        else {
            return Ok(None);
        };
        let scan = LogicalPlanBuilder::scan(
            TableReference::bare(self.qualifier(name)),
            provider_as_source(table.rows),
            None,
        );
        let plan = scan.and_then(LogicalPlanBuilder::build).map_err(engine_error)?;
        let columns = table.fields.into_iter().zip(plan.schema().columns());
        // NEW follows FOUND, and has the row type of the trigger's table.
        let row = self.variables().and_then(|it| it.types.get(it.program.found + 1));
        let declared = |index| self.namespace.catalog.field_collation(row?.ty, index);
        let columns = columns.enumerate().map(|(index, (it, column))| PlanColumn {
            name: it.name,
            ty: it.ty,
            column,
            source: (0, 0),
            collated: Collated::of_column(it.ty.ty, declared(index)),
            domain: it.domain.into(),
        });
        Ok(Some(Relational {
            columns: columns.collect(),
            plan,
            rows: None,
            constants: None,
            shape: None,
            sources: Default::default(),
        }))
    }

    /// Binds a SELECT of one expression that needs no query. An untyped constant gets the type
    /// `wanted`. Also returns the type of the result.
    pub fn bind_simple_expression(
        &mut self,
        query: &Query,
        wanted: Option<TypeMod>,
    ) -> Option<(ScalarExpr, VariableType)> {
        let expr = super::inline::only_expression(query)?;
        let mut value = self.bind_expr(expr, &Scope::empty(), Clause::Values).ok()?;
        if let Some(wanted) = wanted.filter(|_| value.ty.ty == SqlType::Unknown) {
            value = self.coerce(value, wanted, CastContext::Assignment).ok()?;
        }
        let value = self.default_to_text(value).ok()?;
        let ty = match self
            .row_type(value.ty)
            .filter(|_| super::signature::unmodified(value.ty).typmod < 0)
        {
            Some(fields) => VariableType {
                collations: (self.all_fields(&value).ok()?.iter())
                    .map(|(_, it)| it.collation().declared(it.ty.ty))
                    .collect(),
                ty: SqlType::Record.into(),
                domain: None,
                fields: Some(
                    fields
                        .into_iter()
                        .map(|(name, ty)| RowField {
                            name,
                            ty: super::signature::unmodified(ty),
                            domain: None,
                        })
                        .collect(),
                ),
            },
            None => stable_type(value.ty).into(),
        };
        Some((value.to_row_scalar()?, ty))
    }
}

/// Drops the modifier of an anonymous row type, which is valid only within one statement.
pub fn stable_type(ty: TypeMod) -> TypeMod {
    if cortex_shard_api::value::record::is_in(ty.ty) {
        super::signature::unmodified(ty)
    } else {
        ty
    }
}
