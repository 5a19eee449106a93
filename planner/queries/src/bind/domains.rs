//! Derives the domain of an expression from the domains of its parts.
//!
//! The type of a bound expression is always a base type, and `TypedExpr::domain` has the domain
//! beside it. The domain chooses among overloads, and becomes the type of a column of CREATE TABLE
//! AS.

use std::borrow::Borrow;

pub(crate) use cortex_catalog::ValueDomain;
use cortex_catalog::ValueDomain::{Base, Of, Unknown};
use cortex_functions::registry;
use cortex_shard_api::{TypeMod, value::row_type::RowTypeId};
use sqlparser::ast::{Expr, Value};

use super::{Binder, TypedExpr, names::ScopeRelation, typed::Kind};

impl TypedExpr {
    pub(crate) fn with_domain(self, domain: impl Into<ValueDomain>) -> TypedExpr {
        TypedExpr { domain: domain.into(), ..self }
    }

    /// Returns the domain of an array of this value.
    pub(crate) fn array_domain(&self) -> ValueDomain {
        self.domain.array(self.ty.ty.element().is_some())
    }
}

/// True for syntax that always has a base type, even if it is bound as one of its operands.
pub(super) fn has_base_type(expr: &Expr) -> bool {
    match expr {
        Expr::Value(value) => !matches!(value.value, Value::Placeholder(_)),
        Expr::Identifier(_)
        | Expr::CompoundIdentifier(_)
        | Expr::CompoundFieldAccess { .. }
        | Expr::Nested(_)
        | Expr::Collate { .. }
        | Expr::Cast { .. }
        | Expr::TypedString(_)
        | Expr::Function(_)
        | Expr::BinaryOp { .. }
        | Expr::Case { .. }
        | Expr::Array(_)
        | Expr::Subquery(_) => false,
        _ => true,
    }
}

/// Returns the domain that all values have, or else the base type.
pub(crate) fn common_domain<'e>(values: impl IntoIterator<Item = &'e TypedExpr>) -> ValueDomain {
    ValueDomain::common(values.into_iter().map(|it| it.domain))
}

impl Binder<'_> {
    /// Returns the domain of the elements of an array.
    pub(crate) fn element_domain(&self, array: ValueDomain) -> ValueDomain {
        let Of(array) = array else { return array };
        let levels = self.namespace.catalog.domain_levels(array);
        levels.iter().rfind(|level| level.of_elements).map(|level| level.oid).into()
    }

    /// Returns the domain of a field, or `None` if the row type has no name.
    pub(crate) fn field_domain(&self, row: TypeMod, index: usize) -> Option<ValueDomain> {
        self.namespace.catalog.field_domain(RowTypeId::of(row)?, index)
    }

    /// Gives the columns of a view their domains. The table that stands for a view has none.
    pub(crate) fn add_view_domains(&self, relation: &mut ScopeRelation) {
        let catalog = &self.namespace.catalog;
        for (position, column) in relation.columns.iter_mut().enumerate() {
            let Some(domain) = relation.oid.and_then(|it| catalog.view_domain(it, position)) else {
                return;
            };
            column.expr.domain = domain;
        }
    }

    /// Returns the domain of the result of a built-in function or operator.
    pub(crate) fn result_domain(&self, name: &str, args: &[impl Borrow<TypedExpr>]) -> ValueDomain {
        let args = || args.iter().map(Borrow::<TypedExpr>::borrow);
        let Some(first) = args().next().filter(|_| args().any(|it| it.domain != Base)) else {
            return Base;
        };
        let is_array = |it: &TypedExpr| it.ty.ty.element().is_some();
        match name {
            "coalesce" | "greatest" | "least" => common_domain(args()),
            "lag" | "lead" => {
                let default = args().nth(2).filter(|it| it.domain != Base || !it.is_null_literal());
                common_domain([first].into_iter().chain(default))
            }
            "first_value" | "last_value" | "nth_value" | "any_value" => first.domain,
            "array_agg" | "array_fill" => first.array_domain(),
            "unnest" => self.element_domain(first.domain),
            // PostgreSQL's rules for a mix of domains and base types are not modelled.
            "nullif" | "_pg_expandarray" if args().any(is_array) => Unknown,
            _ if args().any(is_array) && registry::returns_its_array(name) => Unknown,
            _ => Base,
        }
    }

    /// Returns the call of a built-in aggregate or window function with its domain.
    pub(super) fn with_aggregate_domain(&self, name: &str, call: TypedExpr) -> TypedExpr {
        let args = match &call.kind {
            Kind::Aggregate(it) if matches!(name, "mode" | "percentile_disc") => {
                let sorted = it.order_by.first().map(|it| &it.expr).or(it.args.first());
                let domain = sorted.map_or(Unknown, |sorted| match sorted.ty.ty == call.ty.ty {
                    true => sorted.domain,
                    false => sorted.array_domain(),
                });
                return call.with_domain(domain);
            }
            Kind::Aggregate(it) => &it.args,
            Kind::Window(it) => &it.args,
            _ => return call.with_domain(Unknown),
        };
        let domain = self.result_domain(name, args);
        call.with_domain(domain)
    }
}
