//! Sequences in FROM: `SELECT last_value, is_called FROM s`.

use super::{FromItem, plan_alias};
use crate::{PlanError, bind::Binder, catalog::Sequence};
use sqlparser::ast::TableAlias;

impl Binder<'_> {
    /// The one row of a sequence, as it is when the statement runs.
    pub(super) fn bind_sequence(
        &mut self,
        sequence: &Sequence,
        shown: &str,
        alias: Option<&TableAlias>,
    ) -> Result<FromItem, PlanError> {
        let state = format!("SELECT * FROM cortex_sequence_state({}::regclass)", sequence.oid);
        let relational = self.bind_apart(&state, &sequence.name)?;
        let aliased = plan_alias(self, relational, shown)?;
        self.derived_item(aliased, shown, alias, Some(sequence.oid))
    }
}
