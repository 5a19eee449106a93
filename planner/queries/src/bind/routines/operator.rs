//! Chooses a user's operator for two operands.

use cortex_functions::registry::{self, Form};
use cortex_shard_api::SqlType;
use sqlparser::ast::BinaryOperator;

use super::signature::{arg_type, comparable, form_of};
use crate::{
    PlanError, PlanErrorKind,
    bind::{Binder, TypedExpr, operators::operator_name},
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
        operands: [&TypedExpr; 2],
    ) -> Result<Option<Support>, PlanError> {
        // Stored and generated SQL calls the functions of operators by name.
        let is_generated =
            self.definition().is_some() || self.view_depth > 0 && self.routines.values.is_none();
        if self.namespace.catalog.schema_objects.is_empty() || is_generated {
            return Ok(None);
        }
        let symbol = operator_name(operator);
        let written = match operator {
            BinaryOperator::PGCustomBinaryOperator(parts) if let [.., schema, _] = &parts[..] => {
                Some(cortex_sql_parser::parse_fragment(schema, |it| it.name())?)
            }
            _ => None,
        };
        let (forms, mut functions) = self.operators_named(written.as_ref(), &symbol);
        if forms.is_empty() {
            return Ok(None);
        }
        self.check_schema(written.as_deref())?;
        let (given, alike) = (operands.map(|it| it.ty.ty), alike(operands));
        let types = alike.map(|it| it.ty.ty);
        let built_in = registry::resolve_operator(&symbol, Some(given[0]), given[1]).ok();
        let built_in = built_in.filter(|_| written.as_ref().is_none_or(|it| it == "public"));
        let (forms, exact) = (comparable(forms, operands), form_of(alike));
        let only = |wanted: &Form| {
            let mut found = (0..forms.len()).filter(|at| forms[*at] == *wanted);
            found.next().filter(|_| found.next().is_none())
        };
        let exact = only(&exact).or_else(|| only(&exact.types.clone().into()));
        let chosen = match (built_in, exact) {
            (Some(call), _) if exact.is_none() || call.arg_types == types && written.is_none() => {
                None
            }
            (_, Some(at)) => Some(at),
            _ => registry::choose_overload_in_path(&symbol, &forms, None, &given).ok().flatten(),
        };
        Ok(chosen.map(|at| functions.swap_remove(at)))
    }

    /// Returns the operand types and the functions of the operators in a schema or the search path.
    fn operators_named(&self, schema: Option<&String>, symbol: &str) -> (Vec<Form>, Vec<Support>) {
        let namespace = self.body_namespace();
        let path = schema.map_or(&namespace.search_path[..], std::slice::from_ref);
        let (mut forms, mut functions) = (Vec::new(), Vec::new());
        for schema in path.iter().filter_map(|it| namespace.catalog.schema_by_name(it)) {
            let own =
                namespace.catalog.schema_objects.values().filter(|it| it.schema == schema.oid);
            for operator in own.filter_map(|it| it.operator()).filter(|it| it.symbol == symbol) {
                let form =
                    operator.operands.iter().map(|it| (arg_type(*it), it.domain())).collect();
                if !forms.contains(&form) {
                    forms.push(form);
                    functions.push(operator.function.clone());
                }
            }
        }
        (forms, functions)
    }
}

/// Replaces an untyped operand by the other, whose type it first counts as having.
fn alike(operands: [&TypedExpr; 2]) -> [&TypedExpr; 2] {
    [0, 1].map(|at| operands[if operands[at].ty.ty == SqlType::Unknown { 1 - at } else { at }])
}
