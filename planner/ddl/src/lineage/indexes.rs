//! The indexes of partitioned tables, each implemented by one index in every partition.

use cortex_query_planner::{
    PlanError, PlanErrorKind,
    catalog::{Catalog, Table, deparse::index_key_list, vector_classes::VectorMethod},
};
use cortex_shard_api::{Oid, ScalarExpr};
use cortex_sql_parser::ddl::{ObjectKind, QualifiedName};

use super::{follow::Pair, invalid_object, name};
use crate::{Ddl, Work, cross_shard::check_keys, like::Source};

/// Fails unless each unique key contains the partition key, so that one partition enforces it.
pub(super) fn check_unique_keys(table: &Table) -> Result<(), PlanError> {
    let descriptor = &table.descriptor;
    let primary = table.primary_key_oids.map(|_| ("PRIMARY KEY", descriptor.primary_key.clone()));
    let unique = descriptor.public_indexes().filter(|it| it.is_distinct());
    let unique =
        unique.map(|it| ("UNIQUE", it.columns.iter().filter_map(|it| it.column).collect()));
    let exclusive = descriptor.public_indexes().filter(|it| it.is_exclusion());
    let exclusive = exclusive.map(|it| ("EXCLUDE", crate::exclusion::equal_columns(it)));
    for (what, columns) in primary.into_iter().chain(unique).chain(exclusive) {
        for part in table.lineage.key.iter().flat_map(|it| &it.parts) {
            let detail = match part.expr {
                ScalarExpr::Column { position, .. } if columns.contains(&position) => continue,
                ScalarExpr::Column { position, .. } => format!(
                    "{what} constraint on table \"{}\" lacks column \"{}\" which is part of the partition key.",
                    name(table),
                    descriptor.columns[position].name
                ),
                _ => format!(
                    "{what} constraints cannot be used when partition keys include expressions."
                ),
            };
            let message =
                "unique constraint on partitioned table must include all partitioning columns";
            let hint = "Add the partition key to the constraint, or define the constraint on each partition.";
            return Err(PlanError::unsupported(message, hint).with_detail(detail));
        }
    }
    Ok(())
}

impl Ddl<'_> {
    /// Marks the indexes that the command has created with ONLY, and forgets dropped ones.
    pub(super) fn mark_incomplete_indexes(&mut self, before: &Catalog) -> Result<(), PlanError> {
        for table in self.changed_tables(before).iter().filter(|it| it.is_partitioned()) {
            let (oid, indexes) = (table.descriptor.oid, table.index_oids());
            let is_only = self.only == Some(oid) && self.catalog.has_children(oid);
            let is_incomplete = |it: &Oid| {
                table.lineage.incomplete.contains(it) || is_only && before.index(*it).is_none()
            };
            let incomplete = indexes.into_iter().filter(is_incomplete).collect();
            if incomplete != table.lineage.incomplete {
                self.edit_table(oid, |it| it.lineage.incomplete = incomplete)?;
            }
        }
        Ok(())
    }

    /// Marks the indexes above an incomplete one.
    pub(super) fn spread_incomplete_indexes(&mut self, before: &Catalog) -> Result<(), PlanError> {
        for table in self.changed_tables(before) {
            let incomplete = table.lineage.incomplete.iter();
            let mut above =
                Vec::from_iter(incomplete.filter_map(|it| table.lineage.origins.get(it).copied()));
            while let Some(index) = above.pop() {
                let parent = self.catalog.index(index).map(|it| it.0.clone());
                if let Some(parent) = parent.filter(|it| !it.lineage.incomplete.contains(&index)) {
                    self.edit_table(parent.descriptor.oid, |it| {
                        _ = it.lineage.incomplete.insert(index)
                    })?;
                    above.extend(parent.lineage.origins.get(&index));
                }
            }
        }
        Ok(())
    }

    pub(super) fn follow_indexes(&mut self, pair: &Pair<'_>) -> Result<(), PlanError> {
        let parent = &pair.parent;
        for origin in parent.index_oids() {
            let child = self.table_by_oid(pair.child)?;
            let is_left_to_user = pair.old.is_some() && parent.lineage.incomplete.contains(&origin);
            if is_left_to_user || child.lineage.copy_of(origin).is_some() {
                continue;
            }
            // As in PostgreSQL, a new index takes an incomplete one, and a new partition does not.
            let is_free = |it: &Oid| {
                !child.lineage.origins.contains_key(it)
                    && (pair.old.is_some() || !child.lineage.incomplete.contains(it))
            };
            let mut free = child.index_oids().into_iter().filter(is_free);
            let own = match free.find(|it| self.implements((&child, *it), (parent, origin))) {
                Some(own) => own,
                None => self.build_copy(pair, origin)?,
            };
            self.edit_table(pair.child, |it| _ = it.lineage.origins.insert(own, origin))?;
        }
        Ok(())
    }

    /// True if an index of a partition can stand for an index of its parent.
    fn implements(&self, own: (&Table, Oid), origin: (&Table, Oid)) -> bool {
        let describe = |(table, oid): (&Table, Oid)| {
            let position = table.descriptor.indexes.iter().position(|it| it.oid == oid);
            let index = position.map(|it| &table.descriptor.indexes[it]);
            let mut keys = index_key_list(&self.catalog, table, position);
            // Storage parameters may differ.
            if let Some((start, _)) =
                table.storage_parameters(oid).first().and(keys.rsplit_once(" WITH ("))
            {
                let end =
                    keys[start.len()..].find(')').map_or(keys.len(), |it| start.len() + it + 1);
                keys.replace_range(start.len()..end, "");
            }
            let method = index.map_or(("btree", None), |it| {
                (it.stored_method(), it.vector().map(|it| VectorMethod::of(it)))
            });
            let uniqueness =
                index.map_or((true, false), |it| (it.is_distinct(), it.is_deferrable()));
            // A plain index, a UNIQUE constraint, or the primary key.
            let rank = index.map_or(2, |it| u8::from(it.constraint));
            (
                (keys, method, uniqueness, index.map(|it| it.excludes.clone()).unwrap_or_default()),
                rank,
            )
        };
        let ((own, own_rank), (origin, rank)) = (describe(own), describe(origin));
        own == origin && own_rank >= rank
    }

    fn build_copy(&mut self, pair: &Pair<'_>, origin: Oid) -> Result<Oid, PlanError> {
        let mut table = self.next_locked(pair.child)?;
        let (source, from) =
            (Source::new(pair.parent.clone(), &table), self.table_by_oid(pair.child)?);
        let own = match pair.parent.descriptor.indexes.iter().find(|it| it.oid == origin) {
            Some(index) => {
                let own = self.copy_index(&source, index, &mut table)?;
                let (descriptor, index) =
                    (table.descriptor.clone(), table.descriptor.indexes.len() - 1);
                match descriptor.indexes[index].vector() {
                    Some(spec) => {
                        self.verify_vector_index(&from, &descriptor.indexes[index].name, spec)
                    }
                    None => self.work.push(Work::BuildIndex { table: descriptor.clone(), index }),
                }
                own
            }
            None => {
                let own = self.copy_primary_key(&source, &mut table)?;
                for position in table.descriptor.primary_key.clone() {
                    if !from.descriptor.columns[position].not_null {
                        self.verify_not_null(&from, position);
                    }
                }
                self.move_storage(&mut table)?;
                self.work.push(Work::Rewrite {
                    from: from.descriptor.clone(),
                    to: table.descriptor.clone(),
                });
                own.unwrap_or_default()
            }
        };
        check_keys(&table.descriptor)?;
        self.catalog.put_table(table);
        Ok(own)
    }

    /// ALTER INDEX ... ATTACH PARTITION.
    pub(super) fn attach_index(
        &mut self,
        origin: Oid,
        named: &QualifiedName,
    ) -> Result<(), PlanError> {
        let table_of = |index| self.catalog.index(index).map(|it| it.0.clone());
        let described = self.describe_relation(origin);
        let parent = table_of(origin).filter(|it| it.is_partitioned());
        let parent =
            parent.ok_or_else(|| invalid_object(format!("{described} is not partitioned")))?;
        named.schema.iter().try_for_each(|schema| self.authority().require_usage(schema))?;
        let own = self.lookup(named)?.ok_or_else(|| crate::undefined_relation(named))?;
        let child = table_of(own).filter(|_| self.kind_of(own) == ObjectKind::Index);
        let child =
            child.ok_or_else(|| invalid_object(format!("\"{}\" is not an index", named.name)))?;
        self.authority().require_owner(child.descriptor.oid)?;
        let refused = |kind, detail: &str| {
            let message =
                format!("cannot attach index \"{}\" as a partition of {described}", named.name);
            Err(PlanError::new(kind, message).with_detail(detail))
        };
        match (child.lineage.copy_of(origin), child.lineage.origins.contains_key(&own)) {
            (Some(known), _) if known == own => return Ok(()),
            (Some(_), _) => {
                return refused(
                    PlanErrorKind::WrongState,
                    "Another index is already attached for that partition.",
                );
            }
            (None, true) => {
                return refused(
                    PlanErrorKind::WrongState,
                    "The index is already attached to another index.",
                );
            }
            (None, false) if child.lineage.parents != [parent.descriptor.oid] => {
                return refused(
                    PlanErrorKind::WrongState,
                    "The index is not on a partition of that table.",
                );
            }
            (None, false) if !self.implements((&child, own), (&parent, origin)) => {
                return refused(
                    PlanErrorKind::InvalidObjectDefinition,
                    "The index definitions do not match.",
                );
            }
            (None, false) => {}
        }
        self.edit_table(child.descriptor.oid, |it| _ = it.lineage.origins.insert(own, origin))?;
        let mut next = Some(origin);
        while let Some((index, table)) =
            next.and_then(|it| Some((it, self.catalog.index(it)?.0.clone())))
            && self.catalog.is_index_complete(&table, index)
        {
            self.edit_table(table.descriptor.oid, |it| _ = it.lineage.incomplete.remove(&index))?;
            next = table.lineage.origins.get(&index).copied();
        }
        Ok(())
    }
}
