//! Chooses a user's operator for two operands.

use cortex_functions::registry::{self, ArgType};
use cortex_shard_api::SqlType;
use sqlparser::ast::BinaryOperator;

use super::signature::arg_type;
use crate::{
    PlanError, PlanErrorKind,
    bind::{Binder, operators::operator_name},
    catalog::aggregates::Support,
};

impl Binder<'_> {
    /// Adds a hint to the error of ANY or ALL, if a user has defined the missing operator.
    pub(crate) fn explain_quantified_operator(&self, symbol: &str, error: PlanError) -> PlanError {
        let mut operators = self.namespace.catalog.schema_objects.values();
        if error.kind != PlanErrorKind::UndefinedFunction
            || !operators.any(|it| it.operator().is_some_and(|it| it.symbol == symbol))
        {
            return error;
        }
        error.with_hint("ANY, ALL and IN cannot use an operator of CREATE OPERATOR. Use EXISTS.")
    }

    /// Returns the function of the user's operator that an expression means. A built-in operator
    /// wins, unless only the user's one has exactly these types.
    pub(in crate::bind) fn choose_operator(
        &mut self,
        operator: &BinaryOperator,
        given: [SqlType; 2],
    ) -> Result<Option<Support>, PlanError> {
        // Stored and generated SQL calls the functions of operators by name.
        let is_generated =
            self.definition().is_some() || self.view_depth > 0 && self.routines.values.is_none();
        if self.namespace.catalog.schema_objects.is_empty() || is_generated {
            return Ok(None);
        }
        let (symbol, namespace) = (operator_name(operator), self.body_namespace());
        let written = match operator {
            BinaryOperator::PGCustomBinaryOperator(parts) if let [.., schema, _] = &parts[..] => {
                Some(cortex_sql_parser::parse_fragment(schema, |it| it.name())?)
            }
            _ => None,
        };
        let path = written.as_ref().map_or(&namespace.search_path[..], std::slice::from_ref);
        let mut found = Vec::<(Vec<ArgType>, Support)>::new();
        for schema in path.iter().filter_map(|it| namespace.catalog.schema_by_name(it)) {
            let own =
                namespace.catalog.schema_objects.values().filter(|it| it.schema == schema.oid);
            for operator in own.filter_map(|it| it.operator()).filter(|it| it.symbol == symbol) {
                let form = operator.operands.map(arg_type).to_vec();
                if found.iter().all(|it| it.0 != form) {
                    found.push((form, operator.function.clone()));
                }
            }
        }
        if found.is_empty() {
            return Ok(None);
        }
        self.check_schema(written.as_deref())?;
        // An untyped operand first counts as having the type of the other.
        let alike = [0, 1].map(|at| given[if given[at] == SqlType::Unknown { 1 - at } else { at }]);
        let built_in = registry::resolve_operator(&symbol, Some(given[0]), given[1]).ok();
        let built_in = built_in.filter(|_| written.as_ref().is_none_or(|it| it == "public"));
        let exact = found.iter().position(|it| it.0 == alike.map(ArgType::Type));
        let chosen = match (built_in, exact) {
            (Some(call), _) if exact.is_none() || call.arg_types == alike && written.is_none() => {
                None
            }
            (_, Some(at)) => Some(at),
            _ => {
                let forms = Vec::from_iter(found.iter().map(|it| it.0.clone()));
                registry::choose_overload_in_path(&symbol, &forms, None, &given).ok().flatten()
            }
        };
        Ok(chosen.map(|at| found.swap_remove(at).1))
    }
}
