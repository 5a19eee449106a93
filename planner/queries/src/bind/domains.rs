//! Derives the domain of an expression from the domains of its parts.
//!
//! The type of a bound expression is always a base type, and `TypedExpr::domain` has the domain
//! beside it. The domain chooses among overloads, and becomes the type of a column of CREATE TABLE
//! AS. An array of a domain has the domain's OID plus one.

use cortex_shard_api::{
    Oid, TypeMod,
    value::row_type::{RowTypeId, RowTypes},
};
use sqlparser::ast::{Expr, Value};

use super::{Binder, TypedExpr, typed::Kind};

/// The domain that PostgreSQL would give a value.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[doc(hidden)]
pub enum ValueDomain {
    /// The value has its base type.
    Base,
    /// A domain, or an array of one.
    Of(Oid),
    /// The source of the value records only base types. Overloads that differ only in their domains
    /// are then ambiguous, so a missing rule causes an error and no wrong call.
    #[default]
    Unknown,
}

use ValueDomain::{Base, Of, Unknown};

impl From<Option<Oid>> for ValueDomain {
    fn from(declared: Option<Oid>) -> ValueDomain {
        declared.map_or(Base, Of)
    }
}

impl ValueDomain {
    pub(crate) fn oid(self) -> Option<Oid> {
        if let Of(oid) = self { Some(oid) } else { None }
    }

    /// Returns the domain of an array of such values. An array of arrays has the type of its parts.
    pub(crate) fn array(self, is_array: bool) -> ValueDomain {
        match self {
            // A domain over an array has no array type here.
            Of(oid) if is_array && oid.0.is_multiple_of(2) => Unknown,
            Of(oid) => Of(Oid(oid.0 | 1)),
            other => other,
        }
    }

    /// Returns the domain that all values have, or else the base type.
    pub(crate) fn common(domains: impl IntoIterator<Item = ValueDomain>) -> ValueDomain {
        let domains = Vec::from_iter(domains);
        let mut known = domains.iter().copied().filter(|it| *it != Unknown);
        match known.next() {
            Some(first) if first == Base || known.any(|it| it != first) => Base,
            Some(first) if !domains.contains(&Unknown) => first,
            _ => Unknown,
        }
    }
}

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
    pub(super) fn field_domain(&self, row: TypeMod, index: usize) -> Option<ValueDomain> {
        let (catalog, id) = (&self.namespace.catalog, RowTypeId::of(row)?);
        Some(match id {
            _ if catalog.types.is_empty() => Base,
            RowTypeId::Relation(oid) if catalog.views.contains_key(&oid) => Unknown,
            _ => catalog.row_fields(id)?.get(index)?.domain.into(),
        })
    }

    /// Returns the domain of the result of a built-in function or operator.
    pub(crate) fn result_domain(&self, name: &str, args: &[&TypedExpr]) -> ValueDomain {
        let Some(first) = args.first().filter(|_| args.iter().any(|it| it.domain != Base)) else {
            return Base;
        };
        match name {
            "coalesce" | "greatest" | "least" => common_domain(args.iter().copied()),
            "lag" | "lead" => {
                let default = args.get(2).filter(|it| it.domain != Base || !it.is_null_literal());
                common_domain([first].into_iter().chain(default).copied())
            }
            "first_value" | "last_value" | "nth_value" | "any_value" => first.domain,
            "array_agg" | "array_fill" => first.array_domain(),
            "unnest" => self.element_domain(first.domain),
            // The other polymorphic functions that can return a domain take arrays.
            _ if args.iter().any(|it| it.ty.ty.element().is_some()) => Unknown,
            _ => Base,
        }
    }

    /// Returns the call of a built-in aggregate or window function with its domain.
    pub(super) fn with_aggregate_domain(&self, name: &str, call: TypedExpr) -> TypedExpr {
        let args = match &call.kind {
            _ if matches!(name, "mode" | "percentile_disc") => return call.with_domain(Unknown),
            Kind::Aggregate(it) => &it.args,
            Kind::Window(it) => &it.args,
            _ => return call.with_domain(Unknown),
        };
        let domain = self.result_domain(name, &Vec::from_iter(args));
        call.with_domain(domain)
    }
}
