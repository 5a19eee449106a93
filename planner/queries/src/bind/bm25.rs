//! Binds `document <@> 'words'`, the negated BM25 score.
//!
//! The operator becomes two calls. The gateway evaluates the inner one, which weights the words by
//! the statistics of all shards. The outer one is immutable, and a BM25 index provides its order.

use std::sync::Arc;

use cortex_functions::{
    registry,
    terms::{bm25, uncast},
};
use cortex_shard_api::{Datum, Oid, SqlType, descriptor::IndexDescriptor};

use super::{Binder, Clause, Scope, TypedExpr, typed::Kind};
use crate::{PlanError, PlanErrorKind, catalog::Table};

pub(super) const OPERATOR: &str = "<@>";

impl Binder<'_> {
    pub(super) fn bind_bm25(
        &mut self,
        document: TypedExpr,
        query: TypedExpr,
        scope: &Scope,
        clause: Clause,
    ) -> Result<TypedExpr, PlanError> {
        if clause == Clause::Check {
            return Err(PlanError::unsupported(
                "cannot use <@> in a check constraint",
                "Use @@, whose result depends on one row only.",
            ));
        }
        let (query, name) = without_index_name(query)?;
        let is_named = |index: &IndexDescriptor, table: &Table| {
            name.as_ref().is_none_or(|it| {
                let it = it.replace('"', "");
                it == index.name || it == format!("{}.{}", table.descriptor.schema, index.name)
            })
        };
        let mut found = None;
        if let Some((table, key)) = over_table(&document, scope) {
            let indexes = table
                .descriptor
                .public_indexes()
                .filter(|it| is_key(&key, &table, it) && is_named(it, &table));
            found = only_index(indexes.collect())?.map(|index| [table.descriptor.oid, index]);
        }
        // A dump creates views and functions before indexes.
        let oids = found.or(self.describes_only.then_some([Oid::INVALID; 2])).ok_or_else(|| {
            let name = name.as_ref().map_or_else(String::new, |it| format!(" \"{it}\""));
            let message = format!("the left operand of <@> has no BM25 index{name}");
            PlanError::new(PlanErrorKind::UndefinedObject, message).with_hint(
                "Run CREATE INDEX ON t USING bm25 (c) WITH (text_config = 'english'), and apply \
                 <@> to the indexed column or expression of that table. To rank the rows of a \
                 subquery or view, join them with the table.",
            )
        })?;
        self.ranks_text = true;
        let [table, index] = oids.map(|it| TypedExpr::literal(Datum::Oid(it.0), SqlType::Oid));
        let query = self.coerce(query, SqlType::Text.into(), registry::CastContext::Implicit)?;
        let call =
            registry::resolve_function(bm25::QUERY, &[SqlType::Text, SqlType::Oid, SqlType::Oid])?;
        let (position, query) =
            (document.position, self.finish_call(call, vec![query, table, index]));
        self.call(bm25::DISTANCE, vec![document, query], position, clause)
    }
}

/// Prefers an index of the whole table. Fails if the choice would decide the scores.
fn only_index(mut indexes: Vec<&IndexDescriptor>) -> Result<Option<Oid>, PlanError> {
    if indexes.iter().any(|it| it.predicate.is_none()) {
        indexes.retain(|it| it.predicate.is_none());
    }
    let Some((first, others)) = indexes.split_first() else { return Ok(None) };
    let parameters = |index: &IndexDescriptor| index.bm25().map(|it| (it.config, it.k1, it.b));
    match others.iter().find(|it| it.predicate.is_some() || parameters(it) != parameters(first)) {
        None => Ok(Some(first.oid)),
        Some(other) => {
            let message = format!("<@> could use index \"{}\" or \"{}\"", first.name, other.name);
            Err(PlanError::new(PlanErrorKind::AmbiguousColumn, message)
                .with_hint("Choose one with to_bm25query('words', 'index_name')."))
        }
    }
}

/// Keeps the statistics of an index from roles that cannot read its key.
pub(super) fn refuse_direct_call(function: &str) -> Result<(), PlanError> {
    if function != bm25::QUERY {
        return Ok(());
    }
    Err(PlanError::unsupported(format!("function {function} is internal"), "Use the operator <@>."))
}

/// Splits `to_bm25query(words, index)`.
fn without_index_name(query: TypedExpr) -> Result<(TypedExpr, Option<String>), PlanError> {
    match &query.kind {
        Kind::Call { call, args } if call.signature.starts_with("to_bm25query(") => match args
            .get(1)
            .map(|it| &it.kind)
        {
            None => Ok((args[0].clone(), None)),
            Some(Kind::Literal(Datum::Text(name))) => Ok((args[0].clone(), Some(name.to_string()))),
            Some(_) => Err(PlanError::unsupported(
                "the index name in to_bm25query must be a constant",
                "Write the name as a string, or leave it out.",
            )),
        },
        _ => Ok((query, None)),
    }
}

/// Rewrites an expression over one relation into one over the row of its table.
fn over_table(expr: &TypedExpr, scope: &Scope) -> Option<(Arc<Table>, TypedExpr)> {
    let mut first = None;
    let has_several = expr.any(&mut |it| matches!(&it.kind, Kind::Column { column, .. } if first.get_or_insert_with(|| column.clone()).instance != column.instance));
    let column = first.filter(|_| !has_several)?;
    let relation = scope.relations.iter().find(|it| it.instance() == Some(column.instance));
    match relation.and_then(|it| it.rows.as_ref()) {
        Some(rows) => Some((rows.table.clone(), rows.over_table(expr)?)),
        None => Some((column.table.clone()?, expr.clone())),
    }
}

/// True if an expression over the table's row is the key of this BM25 index.
pub(super) fn is_key(expr: &TypedExpr, table: &Table, index: &IndexDescriptor) -> bool {
    let key = index.bm25().and(index.keys().next()).map(|it| it.0.expr(&table.descriptor));
    key.zip(expr.to_scalar()).is_some_and(|(key, expr)| uncast(&key).is_same(uncast(&expr)))
}

/// Returns the document, the weighted query and the index of a bound `<@>`.
pub(crate) fn operands(expr: &TypedExpr) -> Option<(&TypedExpr, &TypedExpr, Oid)> {
    if let Kind::Call { call, args } = &expr.kind
        && call.signature == bm25::DISTANCE_SIGNATURE
        && let [document, query @ TypedExpr { kind: Kind::Call { call, args }, .. }] = &args[..]
        && call.signature.starts_with(bm25::QUERY)
        && let Kind::Literal(Datum::Oid(index)) = args.last()?.kind
    {
        return Some((document, query, Oid(index)));
    }
    None
}
