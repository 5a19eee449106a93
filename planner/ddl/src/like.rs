//! The LIKE clause of CREATE TABLE: columns, and what INCLUDING copies with them.

use std::sync::Arc;

use cortex_catalog::ConstraintProperties;
use cortex_functions::scalar::replace_columns;
use cortex_query_planner::{
    PlanError, PlanErrorKind,
    catalog::{
        CommentKey, Relation, Table, deparse::index_columns, edit::class, hints::Statistics, naming,
    },
};
use cortex_shard_api::{
    Oid, ScalarExpr,
    descriptor::{CheckDescriptor, GeneratedColumn, IndexDescriptor, IndexMethod},
};
use cortex_sql_parser::ddl::{
    ColumnDefinition, KeyColumns, LikeClause, STORAGE_HINTS, SequenceOptions,
};

use super::{Ddl, index::joined_names, sequence::identity_sequence};

/// The source table of LIKE or the parent of a partition, with the positions of its columns in the new table.
pub(crate) struct Source {
    table: Arc<Table>,
    /// By position in the source. The entries of dropped columns are never read.
    positions: Vec<usize>,
    new: Oid,
}

impl Source {
    pub(crate) fn new(table: Arc<Table>, new: &Table) -> Source {
        let columns = table.descriptor.columns.iter();
        let positions = columns.map(|it| new.descriptor.column(&it.name).unwrap_or(0)).collect();
        Source { table, positions, new: new.descriptor.oid }
    }

    /// Returns an expression over the source as an expression over the new table.
    fn moved(&self, expr: &ScalarExpr) -> ScalarExpr {
        let mut moved = replace_columns(expr, &|position| ScalarExpr::Column {
            position: self.positions[position],
            ty: self.table.descriptor.columns[position].ty,
        });
        cortex_catalog::lineage::move_table_oid(&mut moved, self.table.descriptor.oid, self.new);
        moved
    }

    fn names(&self, positions: &[usize]) -> Vec<String> {
        positions.iter().map(|at| self.table.descriptor.columns[*at].name.clone()).collect()
    }
}

impl Ddl<'_> {
    fn liked_relation(&self, like: &LikeClause) -> Result<Relation, PlanError> {
        let name = &like.source;
        let found = self.namespace().relation(name.schema.as_deref(), &name.name);
        match found {
            Some(Relation::Sequence(_)) | None => {
                self.lookup(name)?.ok_or_else(|| super::undefined_relation(name))?;
                let message = format!("relation \"{}\" is invalid in LIKE clause", name.name);
                Err(PlanError::new(PlanErrorKind::WrongObjectType, message).at(name.position))
            }
            Some(relation) => Ok(relation),
        }
    }

    /// Returns the columns of the source with their types, collations, NOT NULL and identity.
    pub(crate) fn liked_columns(
        &self,
        like: &LikeClause,
    ) -> Result<Vec<ColumnDefinition>, PlanError> {
        Ok(match self.liked_relation(like)? {
            Relation::Table(source) => (source.descriptor.live_columns())
                .map(|(position, column)| {
                    let extra = &source.columns[position];
                    let identity = extra.identity.filter(|_| like.identity);
                    let names = STORAGE_HINTS.into_iter().zip(like.hints).filter(|it| it.1);
                    let hints = names.filter_map(|(name, _)| {
                        let value = source.hints.columns.get(&position)?.get(name)?;
                        Some((name.to_owned(), value.clone()))
                    });
                    ColumnDefinition {
                        hints: hints.collect(),
                        domain: (self.catalog.view_domain(source.descriptor.oid, position))
                            .map_or(extra.domain, |it| it.oid()),
                        collation: extra.collation,
                        not_null: column.not_null.then_some(true),
                        identity: identity.zip(self.identity_options(&source, position)),
                        ..ColumnDefinition::plain(column.name.clone(), column.ty)
                    }
                })
                .collect(),
            Relation::View(view) => (view.columns.iter().enumerate())
                .map(|(position, (name, ty))| ColumnDefinition {
                    collation: view.collations.get(position).copied().flatten(),
                    domain: self.catalog.view_domain(view.oid, position).and_then(|it| it.oid()),
                    ..ColumnDefinition::plain(name.clone(), *ty)
                })
                .collect(),
            Relation::System(system) => system
                .columns
                .iter()
                .map(|(name, ty)| ColumnDefinition::plain(*name, *ty))
                .collect(),
            Relation::Sequence(_) => Vec::new(),
        })
    }

    /// Returns the options of the sequence of an identity column.
    fn identity_options(&self, table: &Table, position: usize) -> Option<SequenceOptions> {
        let sequence = self.catalog.sequences.get(&identity_sequence(table, position)?)?;
        Some(SequenceOptions {
            ty: Some(sequence.ty),
            increment: Some(sequence.spec.increment),
            min: Some(Some(sequence.spec.min)),
            max: Some(Some(sequence.spec.max)),
            start: Some(sequence.start()),
            cache: Some(sequence.cache),
            cycle: Some(sequence.spec.cycle),
            ..SequenceOptions::default()
        })
    }

    /// Returns `None` for a view, which has nothing to include.
    fn liked_table(&self, like: &LikeClause, new: &Table) -> Result<Option<Source>, PlanError> {
        let Relation::Table(table) = self.liked_relation(like)? else { return Ok(None) };
        Ok(Some(Source::new(table, new)))
    }

    /// Copies the defaults, generation expressions and comments of columns.
    pub(crate) fn copy_column_properties(
        &mut self,
        like: &LikeClause,
        table: &mut Table,
    ) -> Result<(), PlanError> {
        let Some(source) = self.liked_table(like, table)? else { return Ok(()) };
        let from = &source.table.descriptor;
        for (position, _) in from.live_columns() {
            let (extra, column) = (&source.table.columns[position], source.positions[position]);
            let generation = from.generation(position);
            let is_included = match generation {
                Some(_) => like.generated,
                None => like.defaults && extra.identity.is_none(),
            };
            if let Some(default) = extra.own_default().filter(|_| is_included) {
                table.columns[column].default = Some(self.own_default(default.clone())?);
                table.columns[column].inherits_default = extra.inherits_default;
            }
            if let Some(expr) = generation.filter(|_| is_included) {
                let generated = GeneratedColumn { column, expr: source.moved(expr) };
                Arc::make_mut(&mut table.descriptor).generated.push(generated);
            }
            let key = |object, position: usize| CommentKey {
                class: class::RELATION,
                object,
                column: position as i32 + 1,
            };
            self.copy_comment(like, key(from.oid, position), key(table.descriptor.oid, column));
        }
        Ok(())
    }

    /// Copies checks, statistics objects, keys and indexes.
    pub(crate) fn copy_constraints(
        &mut self,
        like: &LikeClause,
        table: &mut Table,
    ) -> Result<(), PlanError> {
        let Some(source) = self.liked_table(like, table)? else { return Ok(()) };
        let from = &source.table;
        let key = |class, object| CommentKey { class, object, column: 0 };
        for (check, sql) in from.descriptor.checks.iter().zip(&from.check_sql) {
            if !like.constraints || check.oid == Oid::INVALID {
                continue;
            }
            self.check_constraint_name(table, &check.name)?;
            let (oid, expr) = (self.catalog.ids.oid()?, source.moved(&check.expr));
            let copy = CheckDescriptor { oid, expr, ..check.clone() };
            Arc::make_mut(&mut table.descriptor).checks.push(copy);
            table.check_sql.push(sql.clone());
            // The new table is empty, so the check is valid.
            let properties = from.constraint_properties(check.oid);
            table.set_constraint_properties(
                oid,
                ConstraintProperties { is_not_valid: false, ..properties },
            );
            self.copy_comment(like, key(class::CONSTRAINT, check.oid), key(class::CONSTRAINT, oid));
        }
        for old in from.hints.statistics.iter().filter(|_| like.statistics) {
            let mut new = Statistics {
                oid: self.catalog.ids.oid()?,
                schema: table.schema,
                columns: old.columns.iter().map(|it| source.positions[*it]).collect(),
                expressions: old.expressions.iter().map(|it| source.moved(it)).collect(),
                target: None,
                ..old.clone()
            };
            new.name = self.statistics_name(table, &new);
            let [old_key, new_key] = [old.oid, new.oid].map(|it| key(class::STATISTICS, it));
            self.copy_comment(like, old_key, new_key);
            table.hints.statistics.push(new);
        }
        if !like.indexes {
            return Ok(());
        }
        if let Some(((_, index), copy)) =
            from.primary_key_oids.zip(self.copy_primary_key(&source, table)?)
        {
            self.copy_comment(like, key(class::RELATION, index), key(class::RELATION, copy));
        }
        for index in from.descriptor.public_indexes() {
            let copy = self.copy_index(&source, index, table)?;
            self.copy_comment(like, key(class::RELATION, index.oid), key(class::RELATION, copy));
        }
        Ok(())
    }

    /// Adds the primary key of the source, if it has one. Returns the OID of the new index.
    pub(crate) fn copy_primary_key(
        &mut self,
        source: &Source,
        table: &mut Table,
    ) -> Result<Option<Oid>, PlanError> {
        let from = &source.table;
        let Some((_, index)) = from.primary_key_oids else { return Ok(None) };
        let columns = source.names(&from.descriptor.primary_key);
        let included = source.names(from.included_in(index));
        let parameters = from.storage_parameters(index);
        let tablespace = from.hints.tablespaces.get(&index).cloned();
        let columns =
            KeyColumns { columns, included, nulls_not_distinct: false, parameters, tablespace };
        self.set_primary_key(table, None, &columns)?;
        Ok(table.primary_key_oids.map(|it| it.1))
    }

    /// Adds a copy of an index, with its UNIQUE constraint if it has one. Returns its OID.
    pub(crate) fn copy_index(
        &mut self,
        source: &Source,
        index: &IndexDescriptor,
        table: &mut Table,
    ) -> Result<Oid, PlanError> {
        let from = &source.table;
        let names: Vec<_> = index_columns(from, index.oid).into_iter().map(|it| it.0).collect();
        let joined = joined_names(Vec::new(), &names);
        let label = match (index.is_exclusion(), index.constraint) {
            (true, _) => "excl",
            (_, true) => "key",
            _ => "idx",
        };
        let name = naming::choose(&table.descriptor.name, Some(&joined), label, |name| {
            self.catalog.names.contains_key(&(table.schema, name.to_owned()))
                || table.relation_names().iter().any(|(_, other)| other == name)
                || table.constraint_names().contains(&name)
        });
        let (oid, storage) = (self.catalog.ids.oid()?, self.catalog.ids.storage()?);
        let mut copy = IndexDescriptor { oid, storage, name: name.clone(), ..index.clone() };
        for column in &mut copy.columns {
            column.column = column.column.map(|position| source.positions[position]);
        }
        copy.included.iter_mut().for_each(|position| *position = source.positions[*position]);
        let expressions = copy.expressions.iter_mut().map(|it| &mut it.expr);
        expressions.chain(&mut copy.predicate).for_each(|expr| *expr = source.moved(expr));
        if let IndexMethod::Vector(spec) = &mut copy.method {
            let spec = Arc::make_mut(spec);
            spec.vector = source.moved(&spec.vector);
            spec.predicate = spec.predicate.as_ref().map(|expr| source.moved(expr));
        }
        let mut properties = from.index_properties(index.oid);
        properties.included.iter_mut().for_each(|position| *position = source.positions[*position]);
        properties.written_predicate = properties.written_predicate.map(|it| source.moved(&it));
        properties.written_keys.values_mut().for_each(|it| *it = source.moved(it));
        properties.statistics_targets.clear();
        let tablespace = properties.tablespace.clone();
        table.set_index_properties(oid, properties);
        self.choose_tablespace(table, oid, tablespace.as_deref());
        if index.constraint || index.is_exclusion() {
            let position = table.descriptor.indexes.len();
            table.unique_constraints.push((self.catalog.ids.oid()?, name, position));
        }
        Arc::make_mut(&mut table.descriptor).indexes.push(copy);
        Ok(oid)
    }

    fn copy_comment(&mut self, like: &LikeClause, from: CommentKey, to: CommentKey) {
        if let Some(comment) = self.catalog.comments.get(&from).filter(|_| like.comments).cloned() {
            self.catalog.comments.insert(to, comment);
        }
    }
}
