//! Keeps the copies of a domain's constraints up to date. Columns of the domain and casts to it have
//! such copies, because shards know no domains.

use std::collections::BTreeSet;

use cortex_query_planner::{
    PlanError,
    catalog::{Catalog, Domain, Table, domain_casts::DomainCast, written_calls::inlined_routines},
};
use cortex_shard_api::{
    Oid, ScalarExpr,
    expr::{children, children_mut},
};

use super::{Ddl, domain::conditions};

/// True if the expression has a cast to a domain, at any depth.
pub(crate) fn has_domain_cast(expr: &ScalarExpr) -> bool {
    DomainCast::of(expr).is_some() || children(expr).into_iter().any(has_domain_cast)
}

fn has_same_constraints(old: &Domain, new: &Domain) -> bool {
    (old.not_null, old.checks.len()) == (new.not_null, new.checks.len())
        && old
            .checks
            .iter()
            .zip(&new.checks)
            .all(|(a, b)| a.name == b.name && a.expr.is_same(&b.expr))
}

impl Ddl<'_> {
    /// Updates all domains and tables after a command.
    pub(crate) fn follow_domains(&mut self, before: &Catalog) -> Result<(), PlanError> {
        let changed = self.changed_domains(before);
        if changed.is_empty() {
            return Ok(());
        }
        self.edit_domains(|ddl, exprs| ddl.update_casts(exprs, &changed));
        let tables = Vec::from_iter(self.catalog.tables.keys().copied());
        tables.into_iter().try_for_each(|it| self.follow_domains_in(it, &changed))
    }

    /// Returns the domains that had other constraints in an earlier version.
    pub(crate) fn changed_domains(&self, before: &Catalog) -> BTreeSet<Oid> {
        let changed = before.types.changes(&self.catalog.types).filter_map(|(oid, old, new)| {
            (!has_same_constraints(old?.domain()?, new?.domain()?)).then_some(*oid)
        });
        changed.collect()
    }

    pub(crate) fn follow_domains_in(
        &mut self,
        oid: Oid,
        changed: &BTreeSet<Oid>,
    ) -> Result<(), PlanError> {
        let old = self.table_by_oid(oid)?;
        let mut table = Table::clone(&old);
        let has_column = old
            .columns
            .iter()
            .filter_map(|it| it.domain)
            .any(|it| self.is_constrained_by(it, changed));
        if !self.update_casts(table.expressions_mut(), changed) && !has_column {
            return Ok(());
        }
        self.add_domain_checks(&mut table);
        // An index must have the exact expression that the binder gives to queries.
        for (at, index) in old.descriptor.indexes.iter().enumerate() {
            let mut written = Vec::from_iter(old.written_expressions(index).cloned());
            if self.update_casts(written.iter_mut().collect(), changed) {
                let schemas = written
                    .iter()
                    .flat_map(inlined_routines)
                    .filter_map(|it| Some(self.catalog.routines.get(&it)?.schema));
                table = self
                    .as_system(schemas, |ddl| ddl.with_rebound_index(&table, at, index))
                    .map_err(|cause| {
                        cause.with_hint(format!(
                            "Drop index \"{}\", which casts to the domain.",
                            index.name
                        ))
                    })?;
            }
        }
        self.put_refreshed(&old, table);
        Ok(())
    }

    fn is_constrained_by(&self, domain: Oid, others: &BTreeSet<Oid>) -> bool {
        self.catalog.domain_levels(domain).iter().any(|it| others.contains(&it.oid))
    }

    /// Replaces the constraints in the casts to these domains. Returns true if there is such a cast.
    fn update_casts(&self, exprs: Vec<&mut ScalarExpr>, changed: &BTreeSet<Oid>) -> bool {
        let mut is_found = false;
        for expr in exprs {
            is_found |= self.update_casts(children_mut(expr), changed);
            let cast = DomainCast::of(expr).filter(|it| self.is_constrained_by(it.domain, changed));
            let Some(DomainCast { domain, value }) = cast else { continue };
            let levels = self.catalog.domain_levels(domain);
            let mut current =
                Vec::from_iter(levels.into_iter().flat_map(|it| conditions(it, value)));
            if let ScalarExpr::Case { branches, .. } = expr {
                let marker = match &branches[0].0 {
                    ScalarExpr::And(terms) => terms[0].clone(),
                    marker => marker.clone(),
                };
                current.insert(0, marker);
                branches[0].0 = ScalarExpr::And(current);
            }
            is_found = true;
        }
        is_found
    }
}
