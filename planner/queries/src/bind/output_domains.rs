//! The domains of a query's output columns, which CREATE TABLE AS gives to its table.

use std::collections::HashMap;

use cortex_shard_api::Oid;
use sqlparser::ast::{Expr, Query, SetExpr};

use super::{Binder, Clause, Scope};
use crate::{PlanError, query::BoundQuery};

impl Binder<'_> {
    /// Binds a query. Also returns the domain, or array of a domain, of each output column.
    pub fn bind_query_with_domains(
        &mut self,
        query: &Query,
    ) -> Result<(BoundQuery, Vec<Option<Oid>>), PlanError> {
        self.item_domains = Some(HashMap::new());
        let bound = self.bind_query(query);
        let items = self.item_domains.take().unwrap_or_default();
        let bound = bound?;
        let domains = bound.columns.iter().enumerate().map(|(position, column)| {
            output_domain(&items, &query.body, position).or_else(|| {
                let (table, number) = column.source;
                let table = self.namespace.catalog.tables.get(&Oid(table))?;
                table.columns.get(usize::try_from(number - 1).ok()?)?.domain
            })
        });
        let domains = domains.collect();
        Ok((bound, domains))
    }

    /// Records the domain at an output position of a select list or of a row of VALUES, if the
    /// caller collects them.
    pub(crate) fn note_item_domain<T>(
        &mut self,
        list: &[T],
        position: usize,
        expr: &Expr,
        scope: &Scope,
    ) {
        if self.item_domains.is_some()
            && self.view_depth == 0
            && let Some(domain) = self.domain_of(expr, scope, Clause::Select)
            && let Some(items) = &mut self.item_domains
        {
            items.insert((list.as_ptr().addr(), position), domain);
        }
    }
}

/// Returns the domain that all branches of a set operation and all rows of VALUES have at a
/// position.
fn output_domain(
    items: &HashMap<(usize, usize), Oid>,
    body: &SetExpr,
    position: usize,
) -> Option<Oid> {
    let (mut pending, mut common) = (vec![body], None);
    while let Some(body) = pending.pop() {
        let mut add = |list: usize| {
            let domain = *items.get(&(list, position))?;
            (*common.get_or_insert(domain) == domain).then_some(())
        };
        match body {
            SetExpr::Select(select) => add(select.projection.as_ptr().addr())?,
            SetExpr::Values(values) => {
                values.rows.iter().try_for_each(|row| add(row.content.as_ptr().addr()))?
            }
            SetExpr::Query(query) => pending.push(&query.body),
            SetExpr::SetOperation { left, right, .. } => pending.extend([&**left, &**right]),
            _ => return None,
        }
    }
    common
}
