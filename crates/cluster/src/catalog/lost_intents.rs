//! Undoes schema changes and cutovers whose records were lost with meta replicas (docs/adr/0038).
//!
//! Their fences remain on the shards, which would reject the catalog's table versions forever.

use std::collections::BTreeMap;

use cortex_catalog::{
    Catalog,
    format::{self, Intent},
    placement::{set_placement, set_range, set_slots},
};
use cortex_errors::PgError;
use cortex_shard_api::{
    client::MetaWrite,
    descriptor::{Fence, Placement},
};

use crate::moves::record::Record;

/// The owner of a rebuilt intent. No gateway has this ID.
const NO_GATEWAY: u32 = u32::MAX;

/// Returns the writes that take the catalog past the fences. Moves handle their recorded fences.
pub(super) fn writes(
    catalog: &Catalog,
    fences: &[Fence],
    open_moves: &[Record],
) -> Result<Vec<MetaWrite>, PgError> {
    let (mut versions, mut epochs) = (BTreeMap::new(), BTreeMap::new());
    for fence in fences {
        match *fence {
            Fence::Shape { table, version } | Fence::Privileges { table, version } => {
                let highest = versions.entry(table).or_insert(version);
                *highest = version.max(*highest);
            }
            Fence::Placement { id, epoch } => {
                let highest = epochs.entry(id).or_insert(epoch);
                *highest = epoch.max(*highest);
            }
        }
    }
    epochs.retain(|id, epoch| !open_moves.iter().any(|it| it.fenced.contains(&(*id, *epoch))));
    let (mut next, mut intent) =
        (catalog.clone(), Intent { gateway: NO_GATEWAY, fences: Vec::new() });
    for table in catalog.tables.values().map(|table| &table.descriptor) {
        if let Some(version) = versions.remove(&table.oid).filter(|it| *it > table.version) {
            intent.fences.push((table.oid, version));
        }
        if let Some(fence) = epochs.remove(&table.placement_id()).filter(|it| *it > table.epoch()) {
            match &table.placement {
                Placement::Hash { map, .. } => set_slots(&mut next, map.group, None, fence + 1),
                Placement::Range { .. } => set_range(&mut next, table.oid, None, fence + 1),
                Placement::Home(_) | Placement::Reference(_) => {
                    set_placement(&mut next, table.oid, None, fence + 1)
                }
            }
        }
    }
    let mut writes = format::difference(catalog, &next)?;
    if !intent.fences.is_empty() {
        writes.push(intent.write()?);
    }
    Ok(writes)
}
