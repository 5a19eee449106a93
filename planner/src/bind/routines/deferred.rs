//! Calls of volatile functions whose results a statement writes. Such a function sees the rows
//! that the statement has written so far, so it cannot run in the query that finds all rows first.

use cortex_functions::registry::RoutineCall;
use cortex_shard_api::SqlType;

use crate::{
    PlanError,
    bind::{Binder, TypedExpr, names::stand_in, records::Constructor, typed::Kind},
};

impl Binder<'_> {
    /// Replaces a value that calls a volatile function with a record of its inputs. Returns the
    /// expression that computes the value from that record, which it reads at `position`.
    pub(crate) fn defer_calls(
        &mut self,
        value: &mut TypedExpr,
        position: usize,
    ) -> Result<Option<TypedExpr>, PlanError> {
        let is_deferred = self.routines.has_calls && value.any(&mut |it| {
            matches!(&it.kind, Kind::Call { call, .. } if RoutineCall::of(&call.signature).is_some_and(|it| it.is_volatile))
        });
        if !is_deferred {
            return Ok(None);
        }
        let (mut rest, mut fields) = (value.clone(), Vec::new());
        self.take_inputs(&mut rest, position, &mut fields)?;
        if rest.to_row_scalar().is_none() {
            return Ok(None);
        }
        *value = Constructor { names: vec![String::new(); fields.len()], fields, exists: None }
            .into_record(-1)?;
        Ok(Some(rest))
    }

    fn take_inputs(
        &mut self,
        expr: &mut TypedExpr,
        position: usize,
        inputs: &mut Vec<TypedExpr>,
    ) -> Result<(), PlanError> {
        if !matches!(expr.kind, Kind::Column { .. } | Kind::Plan(_) | Kind::Subquery(_)) {
            return expr
                .children_mut()
                .into_iter()
                .try_for_each(|it| self.take_inputs(it, position, inputs));
        }
        let field =
            self.field_at(stand_in(position, SqlType::Record.into()), inputs.len(), expr.ty)?;
        inputs.push(std::mem::replace(expr, field));
        Ok(())
    }
}
