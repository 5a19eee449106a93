//! Determines parameter types: declared by the client, or inferred from the first use.

use cortex_shard_api::{Datum, Oid, ScalarExpr, SqlType, TypeMod, value::arrow::array_from_datums};
use datafusion::common::ScalarValue;

use super::{
    Binder, Clause,
    typed::{Kind, TypedExpr},
    types::Target,
};
use crate::{PlanError, PlanErrorKind};

/// Maximum number of parameters. The protocol counts them in 16 bits.
const PARAMETERS_MAX: usize = 65_535;

impl Binder<'_> {
    /// A placeholder as the parser gives it: `$1`.
    pub(crate) fn bind_parameter(
        &mut self,
        name: &str,
        position: Option<usize>,
    ) -> Result<TypedExpr, PlanError> {
        if let Some(variable) = self.bind_numbered(name) {
            return variable;
        }
        let number = name.strip_prefix('$').and_then(|digits| digits.parse::<usize>().ok());
        let Some(number) = number.filter(|number| (1..=PARAMETERS_MAX).contains(number)) else {
            return Err(PlanError::new(
                PlanErrorKind::UndefinedParameter,
                format!("there is no parameter {name}"),
            )
            .at(position));
        };
        if self.parameters.len() < number {
            self.parameters.resize(number, None);
        }
        let index = number - 1;
        if let Some(row) = self.routines.row_parameters.get(&index).copied() {
            let text =
                TypedExpr::new(Kind::Parameter(index), self.infer_parameter(index, SqlType::Text));
            return self.coerce(
                text.at(position),
                row,
                cortex_functions::registry::CastContext::Explicit,
            );
        }
        let ty = self.parameters[index].unwrap_or(SqlType::Unknown);
        let domain = self.routines.parameter_domains.get(&index).copied();
        Ok(TypedExpr::new(Kind::Parameter(index), ty).at(position).with_domain(domain))
    }

    /// Binds the conversion of `$1` from the base type `ty` to a domain, or to an array of one.
    #[doc(hidden)]
    pub fn bind_domain_input(&mut self, ty: SqlType, domain: Oid) -> Result<ScalarExpr, PlanError> {
        let typmod =
            self.namespace.catalog.type_by_oid(domain).map_or(-1, |it| it.sql_type().typmod);
        let target = Target { column: "parameter", ty: TypeMod { ty, typmod } };
        let value = self.assign(TypedExpr::new(Kind::Parameter(0), ty), target)?;
        self.domain_check(value, domain)
    }

    /// Returns an expression that checks the first parameter against a domain.
    pub fn bind_domain_check(&mut self, ty: TypeMod, domain: Oid) -> Result<ScalarExpr, PlanError> {
        self.domain_check(TypedExpr::new(Kind::Parameter(0), ty), domain)
    }

    fn domain_check(&mut self, value: TypedExpr, domain: Oid) -> Result<ScalarExpr, PlanError> {
        self.as_domain(value, Some(domain), Clause::Values)?.to_row_scalar().ok_or_else(|| {
            PlanError::new(PlanErrorKind::Internal, "the check of a domain is not scalar")
        })
    }

    /// The type of a parameter that has none yet becomes `ty`; returns the type it has now.
    pub(crate) fn infer_parameter(&mut self, index: usize, ty: SqlType) -> SqlType {
        *self.parameters[index].get_or_insert(ty)
    }

    /// Returns the type of each parameter. Unused parameters are text.
    pub fn parameter_types(&self) -> Vec<SqlType> {
        self.parameters.iter().map(|ty| ty.unwrap_or(SqlType::Text)).collect()
    }
}

/// Values for `LogicalPlan::replace_params_with_values`, each of its parameter's type.
pub fn param_values(values: &[Datum], types: &[SqlType]) -> Result<Vec<ScalarValue>, PlanError> {
    values
        .iter()
        .zip(types)
        .map(|(value, ty)| {
            let array = array_from_datums(*ty, std::slice::from_ref(value))?;
            ScalarValue::try_from_array(&array, 0).map_err(|error| {
                PlanError::new(PlanErrorKind::Internal, format!("parameter value: {error}"))
            })
        })
        .collect()
}
