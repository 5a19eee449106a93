//! The order in which a backup pins the states of the data shards.
//!
//! Shards of release 0.3 cannot pause their commits, and never delete a referenced row of a reference
//! table. Its primary copy is pinned later, so the backup has the parent of every new row.

use std::collections::BTreeSet;

use cortex_catalog::Catalog;
use cortex_shard_api::{ShardId, cross_shard::crosses_shards};

/// True if the states of the shards at different moments could violate a constraint.
pub(super) fn has_constraints_across_shards(catalog: &Catalog) -> bool {
    catalog.tables.values().map(|table| &table.descriptor).any(|table| {
        let mut keys =
            table.foreign_keys.iter().filter_map(|it| Some((it, catalog.tables.get(&it.parent)?)));
        table.global_indexes().next().is_some()
            || keys.any(|(key, parent)| crosses_shards(table, key, &parent.descriptor))
    })
}

/// Returns the shards in groups. Each group is pinned concurrently, after the group before it.
pub(super) fn groups(catalog: &Catalog, mut shards: Vec<ShardId>) -> Vec<Vec<ShardId>> {
    // Pairs of a shard with referencing rows and the shard with their parents' primary copy.
    let mut references = BTreeSet::new();
    for table in catalog.tables.values().map(|table| &table.descriptor) {
        let parents = table.foreign_keys.iter().filter_map(|key| catalog.tables.get(&key.parent));
        for primary in parents.filter_map(|parent| parent.descriptor.primary_copy()) {
            let children = table.written_shards().into_iter().filter(|shard| *shard != primary);
            references.extend(children.map(|child| (child, primary)));
        }
    }
    let mut groups = Vec::new();
    while !shards.is_empty() {
        let must_wait =
            |shard: &ShardId| shards.iter().any(|child| references.contains(&(*child, *shard)));
        let (later, now): (Vec<ShardId>, Vec<ShardId>) =
            shards.iter().copied().partition(must_wait);
        if now.is_empty() {
            // The remaining shards refer to each other, so no order is better than another.
            groups.push(later);
            break;
        }
        groups.push(now);
        shards = later;
    }
    groups
}
