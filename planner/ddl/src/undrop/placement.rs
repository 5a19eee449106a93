//! Places a restored table. Retained rows take no part in shard moves, so they may need a copy.

use std::sync::Arc;

use cortex_catalog::{Catalog, Group, Table};
use cortex_query_planner::PlanError;
use cortex_shard_api::{
    Oid, ShardId, TableDescriptor,
    descriptor::{Placement, SlotMap},
};

use crate::{Ddl, Work, placement::spread_slots};

impl Ddl<'_> {
    /// Returns the shard if it still takes rows, and otherwise a shard that does.
    pub(super) fn usable_shard(&self, shard: ShardId) -> ShardId {
        let shards = self.env.shards;
        shards.first().filter(|_| !shards.contains(&shard)).copied().unwrap_or(shard)
    }

    /// Returns a descriptor that reads retained rows. It has new OIDs, to which no fence applies.
    /// The caller must lock it, which begins the transaction on its shards.
    pub(super) fn unfenced(
        &self,
        table: &TableDescriptor,
    ) -> Result<Arc<TableDescriptor>, PlanError> {
        let mut alias = TableDescriptor { oid: self.catalog.ids.oid()?, ..table.clone() };
        match &mut alias.placement {
            Placement::Home(_) => {}
            Placement::Reference(copies) => copies.truncate(1),
            Placement::Hash { map, .. } => Arc::make_mut(map).group = alias.oid,
            Placement::Range { map, .. } => Arc::make_mut(map).group = alias.oid,
        }
        Ok(Arc::new(alias))
    }

    pub(super) fn restore_placement(
        &mut self,
        oid: Oid,
        then: &Catalog,
        must_copy: bool,
    ) -> Result<(), PlanError> {
        let mut table = Table::clone(&*self.table_by_oid(oid)?);
        let (from, home) = (self.unfenced(&table.descriptor)?, self.home_of(&table)?);
        let descriptor = Arc::make_mut(&mut table.descriptor);
        // A cutover that was abandoned at the time of the drop has left its fence.
        descriptor.placement_epoch += 2;
        let is_in_place = match &mut descriptor.placement {
            Placement::Home(shard) => std::mem::replace(shard, home) == home,
            Placement::Reference(copies) => {
                // A draining shard needs a copy for as long as it has rows that refer to it.
                let used = self.catalog.tables.values().filter(|it| it.descriptor.oid != oid);
                let used = used.flat_map(|it| it.descriptor.written_shards());
                let mut others = std::collections::BTreeSet::from_iter(
                    used.chain(self.env.shards.iter().copied()),
                );
                others.retain(|it| *it != home && *it != ShardId::TEMPORARY);
                let old = std::mem::replace(copies, [home].into_iter().chain(others).collect());
                old.first() == Some(&home) && copies.iter().all(|it| old.contains(it))
            }
            Placement::Hash { map, .. } => {
                let current = self.restore_group(&then.groups[&map.group]);
                std::mem::replace(map, current).owner == map.owner
            }
            Placement::Range { map, .. } => {
                let map = Arc::make_mut(map);
                map.group = self.catalog.ids.oid()?;
                let owner = map.owner.iter().map(|it| self.usable_shard(*it)).collect();
                std::mem::replace(&mut map.owner, owner) == map.owner
            }
        };
        self.work.push(Work::Lock(table.descriptor.clone()));
        if must_copy || !is_in_place {
            self.work.push(Work::Lock(from.clone()));
            return self.move_rows(from, table);
        }
        self.catalog.put_table(table);
        Ok(())
    }

    /// Returns the map of a co-location group or of its successor. Creates the group if needed.
    fn restore_group(&mut self, old: &Group) -> Arc<SlotMap> {
        let groups = &self.catalog.groups;
        let successor = || {
            groups.values().find(|it| old.default && it.default && it.key_types == old.key_types)
        };
        if let Some(group) = groups.get(&old.map.group).or_else(successor) {
            return group.map.clone();
        }
        // The group may have moved before it lost its last table. A version adds up to 2 epochs.
        let mut map = SlotMap { epoch: 2 * self.catalog.version + 2, ..SlotMap::clone(&old.map) };
        if map.owner.iter().any(|it| self.usable_shard(*it) != *it) {
            map.owner = spread_slots(self.env.shards);
        }
        let map = Arc::new(map);
        self.catalog.groups.insert(map.group, Arc::new(Group { map: map.clone(), ..old.clone() }));
        map
    }
}
