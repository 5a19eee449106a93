//! Plans the scan of a table with its partitions or children, as one scan on each shard.

use std::{collections::BTreeMap, sync::Arc};

use cortex_functions::table_scan::ScanPartition;
use cortex_shard_api::{
    ShardId, TableDescriptor,
    client::{Access, ScanSpec},
};
use datafusion::logical_expr::Expr;

use crate::{
    catalog::{Table, family::Family},
    route::{self, Route},
};

/// The scans of a family on the shards that can hold matching rows.
pub(super) struct FamilyScan {
    /// The scans of the root. Each shard has one, so that it rejects an outdated list of members.
    pub partitions: Vec<ScanPartition>,
    pub members: Vec<Arc<[ScanSpec]>>,
    /// The tables that can hold matching rows, with their routes.
    pub routes: Vec<(Arc<TableDescriptor>, Route)>,
}

/// `spec` has the columns of the root, and no access path. Each member is routed by its own placement
/// and indexes.
pub(super) fn plan(
    (table, family): (&Table, &Family),
    filters: &[Expr],
    own: &Route,
    spec: &ScanSpec,
) -> FamilyScan {
    let mut shards: BTreeMap<ShardId, (Access, Vec<ScanSpec>)> = BTreeMap::new();
    let mut routes = Vec::new();
    for scan in &own.scans {
        let access = if table.is_partitioned() { Access::Empty } else { scan.access.clone() };
        shards.insert(scan.shard, (access, Vec::new()));
    }
    routes.extend((!table.is_partitioned()).then(|| (spec.table.clone(), own.clone())));
    for at in route::partitions::members_for_filters(table, filters) {
        let member = &family.members[at];
        let (table, columns) = (&member.table.descriptor, member.positions(&spec.columns));
        let route = route::with_searched(table, filters).0;
        for scan in &route.scans {
            let (table, columns, access) = (table.clone(), columns.clone(), scan.access.clone());
            let specs = &mut shards.entry(scan.shard).or_insert((Access::Empty, Vec::new())).1;
            specs.push(ScanSpec { table, columns, access, ..*spec });
        }
        routes.push((table.clone(), route));
    }
    let of_shard = |(shard, (access, members)): (ShardId, (Access, Vec<ScanSpec>))| {
        (ScanPartition { shard, spec: ScanSpec { access, ..spec.clone() } }, Arc::from(members))
    };
    let (partitions, members) = shards.into_iter().map(of_shard).unzip();
    FamilyScan { partitions, members, routes }
}
