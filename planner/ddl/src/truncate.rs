//! Plans TRUNCATE: the table switches to new storage, and the old one is deleted or retained.

use std::collections::BTreeSet;

use cortex_query_planner::{
    PlanError, PlanErrorKind,
    catalog::{Sequence, Table},
};
use cortex_shard_api::Oid;
use cortex_sql_parser::ddl::QualifiedName;

use super::{Ddl, Work};

impl Ddl<'_> {
    pub(crate) fn truncate(
        &mut self,
        (names, only): (&[QualifiedName], &[usize]),
        restart_identity: bool,
        cascade: bool,
    ) -> Result<(), PlanError> {
        let mut tables = Vec::new();
        for (at, name) in names.iter().enumerate() {
            let oid = self.table(name)?.descriptor.oid;
            if self.catalog.materialized(oid).is_some() {
                let message = format!("\"{}\" is not a table", name.name);
                return Err(PlanError::new(PlanErrorKind::WrongObjectType, message));
            }
            tables.push(oid);
            if !only.contains(&at) {
                tables.extend(self.catalog.descendants(oid).iter().map(|it| it.descriptor.oid));
            } else if self.table_by_oid(oid)?.is_partitioned() {
                let message = "cannot truncate only a partitioned table";
                return Err(PlanError::new(PlanErrorKind::WrongObjectType, message)
                    .with_hint("Do not specify the ONLY keyword, or use TRUNCATE ONLY on the partitions directly."));
            }
        }
        let mut going: BTreeSet<Oid> = tables.iter().copied().collect();
        while let Some(oid) = tables.pop() {
            let table = self.table_by_oid(oid)?;
            for child in &table.descriptor.referenced_by {
                if going.contains(child) {
                    continue;
                }
                let child_table = self.table_by_oid(*child)?;
                let child_name = &child_table.descriptor.name;
                if !cascade {
                    return Err(PlanError::new(
                        PlanErrorKind::Unsupported,
                        "cannot truncate a table referenced in a foreign key constraint",
                    )
                    .with_detail(format!(
                        "Table \"{child_name}\" references \"{}\".",
                        table.descriptor.name
                    ))
                    .with_hint(format!(
                        "Truncate table \"{child_name}\" at the same time, or use TRUNCATE ... CASCADE."
                    )));
                }
                self.notice("00000", format!("truncate cascades to table \"{child_name}\""));
                going.insert(*child);
                tables.push(*child);
            }
        }
        // Statements lock a parent before its children.
        let mut going = Vec::from_iter(going);
        going.sort_by_cached_key(|it| {
            self.catalog.tables.get(it).map(|it| self.catalog.ancestors(it).len())
        });
        for oid in going {
            let mut table = Table::clone(&*self.table_by_oid(oid)?);
            self.work.push(Work::Lock(table.descriptor.clone()));
            self.move_storage(&mut table)?;
            if table.descriptor.published.is_some() {
                table.replication.generation = table.descriptor.storage.0;
                table.replication.restarts_identity = restart_identity;
            }
            self.catalog.put_table(table);
            if restart_identity {
                self.restart_sequences_of(oid)?;
            }
        }
        Ok(())
    }

    fn restart_sequences_of(&mut self, table: Oid) -> Result<(), PlanError> {
        for oid in self.owned_sequences(table) {
            if let Some(sequence) = self.catalog.sequences.get(&oid) {
                let mut sequence = Sequence::clone(sequence);
                sequence.restart(&self.catalog.ids)?;
                self.catalog.put_sequence(sequence);
            }
        }
        Ok(())
    }
}
