//! Moves the calls in SET out of the query of an UPDATE, so that they run once the row is locked.

use cortex_shard_api::SqlType;

use crate::{
    PlanError,
    bind::{Binder, TypedExpr, names::stand_in, records::Constructor, typed::Kind},
};

impl Binder<'_> {
    /// Replaces a value with a record of its inputs. Returns the
    /// expression that computes the value from that record, which it reads at `position`.
    pub(crate) fn defer_calls(
        &mut self,
        value: &mut TypedExpr,
        position: usize,
    ) -> Result<Option<TypedExpr>, PlanError> {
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
