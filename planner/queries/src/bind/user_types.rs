//! Binds user-defined types in expressions: type names, casts and the functions on these types.

use cortex_functions::scalar::repeated::EACH_ELEMENT;
use cortex_shard_api::{Datum, Oid, SqlType, TypeMod, value::row_type::type_oid};
use cortex_sql_parser::array_types::element_type;
use sqlparser::ast::{DataType, Expr};

use super::{
    Binder, Clause, Scope, TypedExpr,
    collation::Collated,
    definition::Definition,
    names::{ScopeColumn, ScopeRelation},
    repeated::Repeated,
    typed::Kind,
    types::data_type,
    write::split_name,
};
use crate::{
    PlanError, PlanErrorKind,
    catalog::{DomainLevel, domain_casts::marker_arguments},
};

impl Binder<'_> {
    /// A type as a statement names it, and its OID if it is a domain or an array of one.
    pub fn named_type(&self, ty: &DataType) -> Result<(TypeMod, Option<Oid>), PlanError> {
        let stored = self.definition().and_then(|it| it.qualified_type(self.namespace, ty));
        let ty = stored.as_ref().unwrap_or(ty);
        let built_in = data_type(ty).map(|ty| (ty, None));
        if built_in.as_ref().is_ok_and(|it| !it.0.ty.yields_to_users()) {
            return built_in;
        }
        let element = element_type(ty);
        let (name, is_array) = match element.unwrap_or(ty) {
            DataType::Custom(name, modifiers) if modifiers.is_empty() => (name, element.is_some()),
            _ => return built_in,
        };
        let (schema, name) = split_name(name)?;
        self.check_schema(schema.as_deref())?;
        self.body_namespace()
            .declared_type(schema.as_deref(), &name, is_array)?
            .map_or(built_in, Ok)
    }

    /// Returns the value, checked against a domain or an array of a domain.
    pub fn as_domain(
        &mut self,
        value: TypedExpr,
        domain: Option<Oid>,
        clause: Clause,
    ) -> Result<TypedExpr, PlanError> {
        let Some(domain) = domain else { return Ok(value.with_domain(None)) };
        let namespace = self.namespace;
        let levels = namespace.catalog.domain_levels(domain);
        let mut repeated = Repeated::default();
        let value = repeated.argument(value);
        let mut conditions = self.all_conditions(domain, &value)?;
        let value = match levels.last().and_then(|level| level.domain.collation) {
            Some(collation) => value.with_collation(Collated::Implicit(collation)),
            None => value,
        };
        // A query is not slowed down for a domain without constraints, and an index expression must
        // equal the expression of the query.
        let is_stored = matches!(clause, Clause::Check | Clause::Default | Clause::Generated);
        if conditions.is_empty() && !is_stored {
            return Ok(repeated.around(value).with_domain(Some(domain)));
        }
        let marker = marker_arguments(domain).map(|(value, ty)| TypedExpr::literal(value, ty));
        conditions.insert(0, self.call("domain_check", marker.into(), None, Clause::Select)?);
        let (kind, position) = (value.ty, value.position);
        let branches = vec![(TypedExpr::and(conditions), value)];
        let checked = TypedExpr::new(Kind::Case { branches, otherwise: None }, kind);
        Ok(repeated.around(checked.at(position)).with_domain(Some(domain)))
    }

    /// Returns calls that are true, or fail because the value violates a constraint of the level.
    fn domain_conditions(
        &mut self,
        level: &DomainLevel<'_>,
        value: &TypedExpr,
    ) -> Result<Vec<TypedExpr>, PlanError> {
        let text = |text: &str| TypedExpr::literal(Datum::Text(text.into()), SqlType::Text);
        let mut conditions = Vec::new();
        if level.domain.not_null {
            let is_there = TypedExpr::boolean(Kind::IsNull(Box::new(value.clone()))).negate();
            let args = vec![is_there, text(level.reported_as)];
            conditions.push(self.call("domain_not_null", args, None, Clause::Select)?);
        }
        let schema =
            self.namespace.catalog.types.get(&level.oid).map_or(Oid::INVALID, |it| it.schema);
        for check in &level.domain.checks {
            let (expr, scope) = (parsed(&check.sql)?, value_alone(value, level.domain.over));
            let holds = self
                .in_definition(Definition::of_domain_check(schema, &check.expr), |it| {
                    it.apart(|it| it.bind_predicate(&expr, &scope, Clause::Check))
                })?;
            let args = vec![holds, text(level.reported_as), text(&check.name)];
            conditions.push(self.call("domain_check", args, None, Clause::Select)?);
        }
        Ok(conditions)
    }

    /// Returns the OID of a value's domain, named row type or enum type.
    pub(super) fn user_type_of(&self, value: &TypedExpr) -> Option<u32> {
        let is_named = matches!(value.ty.ty, SqlType::Enum(_))
            || self.namespace.catalog.row_type_name(value.ty).is_some();
        value.domain.oid().map(|it| it.0).or_else(|| is_named.then(|| type_oid(value.ty)))
    }
}

pub(super) fn parsed(sql: &str) -> Result<Expr, PlanError> {
    cortex_sql_parser::parse_stored_expr(sql).map_err(|error| {
        PlanError::new(PlanErrorKind::Internal, format!("invalid stored expression {sql}: {error}"))
    })
}

/// Returns the scope that resolves VALUE, which has the type that the domain is defined over.
pub(super) fn value_alone(value: &TypedExpr, over: Option<Oid>) -> Scope {
    let column = ScopeColumn { name: "value".to_owned(), expr: value.clone().with_domain(over) };
    let relation = ScopeRelation {
        name: "domain".to_owned(),
        schema: None,
        table_name: None,
        oid: None,
        columns: vec![column.clone()],
        identity: None,
        table: None,
        blocked: false,
        scalar: false,
        rows: None,
        constants: None,
        hidden: Vec::new(),
    };
    Scope { relations: vec![relation], visible: vec![column], ..Scope::empty() }
}

/// Returns a condition that holds for each element of an array.
fn for_each_element(array: &TypedExpr, condition: TypedExpr) -> TypedExpr {
    let (value, body) = (Box::new(array.clone()), Box::new(condition));
    TypedExpr::boolean(Kind::Once { name: EACH_ELEMENT as usize, value, body })
}

impl Binder<'_> {
    /// Returns the conditions of a domain and of the domains that it is defined over.
    fn all_conditions(
        &mut self,
        domain: Oid,
        value: &TypedExpr,
    ) -> Result<Vec<TypedExpr>, PlanError> {
        let (namespace, mut conditions) = (self.namespace, Vec::new());
        for level in &namespace.catalog.domain_levels(domain) {
            if level.of_elements {
                let element = TypedExpr::new(Kind::Again(EACH_ELEMENT as usize), level.domain.base);
                conditions.extend(
                    self.domain_conditions(level, &element)?
                        .into_iter()
                        .map(|it| for_each_element(value, it)),
                );
            } else {
                conditions.extend(self.domain_conditions(level, value)?);
            }
        }
        Ok(conditions)
    }

    /// Returns the conditions of the domains of all fields of a row, or of an array of rows.
    fn field_conditions(&mut self, value: &TypedExpr) -> Result<Vec<TypedExpr>, PlanError> {
        use cortex_shard_api::value::row_type::{RowTypeId, RowTypes};
        let Some(id) = RowTypeId::of(value.ty) else { return Ok(Vec::new()) };
        if value.ty.ty != SqlType::Record {
            let element = TypedExpr::new(Kind::Again(EACH_ELEMENT as usize), id.value_type());
            return Ok(self
                .field_conditions(&element)?
                .into_iter()
                .map(|it| for_each_element(value, it))
                .collect());
        }
        let mut conditions = Vec::new();
        for (index, field) in
            self.namespace.catalog.row_fields(id).into_iter().flatten().enumerate()
        {
            if field.domain.is_some() || RowTypeId::of(field.ty).is_some() {
                let value = self.field_at(value.clone(), index, field.ty)?;
                conditions.extend(
                    field
                        .domain
                        .map(|it| self.all_conditions(it, &value))
                        .transpose()?
                        .into_iter()
                        .flatten(),
                );
                conditions.extend(self.field_conditions(&value)?);
            }
        }
        if conditions.is_empty() {
            return Ok(conditions);
        }
        let is_null = TypedExpr::boolean(Kind::IsNull(Box::new(value.clone())));
        let branches = vec![(is_null, TypedExpr::literal(Datum::Bool(true), SqlType::Bool))];
        Ok(vec![TypedExpr::boolean(Kind::Case {
            branches,
            otherwise: Some(Box::new(TypedExpr::and(conditions))),
        })])
    }

    /// Checks the domains of the fields of a row that was not built from checked fields.
    pub(crate) fn with_field_domains(&mut self, value: TypedExpr) -> Result<TypedExpr, PlanError> {
        let mut repeated = Repeated::default();
        let named = repeated.argument(value.clone());
        let conditions = self.field_conditions(&named)?;
        if conditions.is_empty() {
            return Ok(value);
        }
        let branches = vec![(TypedExpr::and(conditions), named)];
        Ok(repeated.around(TypedExpr::new(Kind::Case { branches, otherwise: None }, value.ty)))
    }

    /// Returns the expression that reads a column of a row and checks the domains of its fields.
    pub fn bind_checked_column(
        &mut self,
        position: usize,
        ty: TypeMod,
    ) -> Result<cortex_shard_api::ScalarExpr, PlanError> {
        let checked =
            self.with_field_domains(super::names::stand_in(position, ty))?.to_row_scalar();
        checked.ok_or_else(|| {
            PlanError::new(PlanErrorKind::Internal, "the check of a domain is not scalar")
        })
    }
}
