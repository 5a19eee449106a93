//! Writes the schema into the name of a relation.

use std::ops::ControlFlow;

use cortex_shard_api::Oid;
use cortex_sql_parser::walk;
use sqlparser::ast::{Ident, ObjectName, ObjectNamePart, Query, VisitMut, VisitorMut, With};

use super::{names::fold_ident, write::split_name};
use crate::catalog::{Namespace, Relation};

/// Schema-qualifies every relation. Returns the OIDs that the query reads, in ascending order.
pub(crate) fn qualify(namespace: &Namespace, query: &mut impl VisitMut) -> Vec<Oid> {
    let mut qualifier =
        Qualifier { namespace, in_sight: Vec::new(), around: Vec::new(), relations: Vec::new() };
    let _ = walk::visit_mut(query, &mut qualifier);
    let mut relations = qualifier.relations;
    relations.sort_unstable();
    relations.dedup();
    relations
}

/// OID and schema of a relation; system relations have no dependencies worth keeping.
fn place(namespace: &Namespace, relation: &Relation) -> (Option<Oid>, Option<String>) {
    let schema = |oid: Oid| namespace.catalog.schemas.get(&oid).map(|schema| schema.name.clone());
    match relation {
        Relation::Table(table) => (Some(table.descriptor.oid), schema(table.schema)),
        Relation::View(view) => (Some(view.oid), schema(view.schema)),
        Relation::Sequence(sequence) => (Some(sequence.oid), schema(sequence.schema)),
        Relation::System(system) => (None, Some(system.schema.to_owned())),
    }
}

pub(super) struct Qualifier<'a> {
    pub(super) namespace: &'a Namespace,
    /// Names of WITH queries, which hide relations.
    pub(super) in_sight: Vec<String>,
    /// For each enclosing query: its already visited WITH, and the number of names in scope before
    /// it.
    pub(super) around: Vec<(Option<With>, usize)>,
    pub(super) relations: Vec<Oid>,
}

impl VisitorMut for Qualifier<'_> {
    type Break = ();

    /// In `WITH orders AS (SELECT * FROM orders)` the inner one is the table.
    fn pre_visit_query(&mut self, query: &mut Query) -> ControlFlow<()> {
        let (mut with, n_before) = (query.with.take(), self.in_sight.len());
        if let Some(with) = &mut with {
            for cte in &mut with.cte_tables {
                let name = fold_ident(&cte.alias.name);
                self.in_sight.extend(with.recursive.then(|| name.clone()));
                walk::visit_mut(&mut cte.query, self)?;
                self.in_sight.push(name);
            }
        }
        self.around.push((with, n_before));
        ControlFlow::Continue(())
    }

    fn post_visit_query(&mut self, query: &mut Query) -> ControlFlow<()> {
        if let Some((with, n_before)) = self.around.pop() {
            query.with = with;
            self.in_sight.truncate(n_before);
        }
        ControlFlow::Continue(())
    }

    fn pre_visit_relation(&mut self, name: &mut ObjectName) -> ControlFlow<()> {
        if let Ok((schema, relation)) = split_name(name)
            && !(schema.is_none() && self.in_sight.contains(&relation))
            && let Some(found) = self.namespace.relation(schema.as_deref(), &relation)
        {
            let (oid, schema) = place(self.namespace, &found);
            self.relations.extend(oid);
            if let Some(schema) = schema {
                let part = |text: &str| ObjectNamePart::Identifier(Ident::with_quote('"', text));
                *name = ObjectName(vec![part(&schema), part(&relation)]);
            }
        }
        ControlFlow::Continue(())
    }
}
