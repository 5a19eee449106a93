//! Validates a request before the shard sees it: positions must exist in the descriptor, and list
//! lengths must match. The shard can then index by them safely.

use cortex_shard_api::{
    TableDescriptor,
    client::{Access, Arbiter, Key, OnConflict, Row, ScanSpec, WriteOp, WriteRequest},
    cross_shard::Probe,
    descriptor::{Placement, SLOTS},
    vector::{NEAREST_QUERIES_MAX, NEAREST_ROWS_MAX, NearestQuery, NearestSearch},
};

/// Bytes with which every row key begins: the storage id.
const KEY_BYTES_MIN: usize = 4;

/// The description of a request's defect.
pub(crate) type Defect = &'static str;

fn all_below(positions: &[usize], n: usize, wrong: Defect) -> Result<(), Defect> {
    if positions.iter().all(|position| *position < n) { Ok(()) } else { Err(wrong) }
}

/// A table descriptor whose parts fit each other.
pub(crate) fn table(table: &TableDescriptor) -> Result<(), Defect> {
    let n = table.columns.len();
    all_below(&table.primary_key, n, "a primary key column that the table does not have")?;
    for index in &table.indexes {
        if index.columns.iter().filter_map(|column| column.column).any(|column| column >= n) {
            return Err("an index column that the table does not have");
        }
        all_below(&index.included, n, "an included column that the table does not have")?;
        if index.keys().count() != index.columns.len() {
            return Err("an index without one of its expressions");
        }
    }
    all_below(table.ttl.as_slice(), n, "a TTL column that the table does not have")?;
    for expr in table.bound_exprs() {
        let inputs = Vec::from_iter(cortex_shard_api::expr::columns_of(expr));
        all_below(&inputs, n, "a partition key column that the table does not have")?;
    }
    for key in &table.foreign_keys {
        all_below(&key.columns, n, "a foreign key column that the table does not have")?;
        if key.columns.len() != key.parent_columns.len() {
            return Err("a foreign key with more columns on one side");
        }
    }
    match &table.placement {
        Placement::Home(_) => Ok(()),
        Placement::Reference(shards) if shards.is_empty() => {
            Err("a reference table without a copy")
        }
        Placement::Reference(_) => Ok(()),
        Placement::Hash { key, map } => {
            all_below(key, n, "a shard key column that the table does not have")?;
            if map.owner.len() == usize::from(SLOTS) {
                Ok(())
            } else {
                Err("a map without all slots")
            }
        }
        Placement::Range { key, map } => {
            all_below(key, n, "a shard key column that the table does not have")?;
            let has_all = map.owner.len() == map.splits.len() + 1;
            if has_all { Ok(()) } else { Err("a range without an owner") }
        }
    }
}

/// Row keys that have at least a storage id.
pub(crate) fn keys<'a>(keys: impl IntoIterator<Item = &'a Key>) -> Result<(), Defect> {
    let is_whole = keys.into_iter().all(|key| key.len() >= KEY_BYTES_MIN);
    if is_whole { Ok(()) } else { Err("a row key without a storage id") }
}

pub(crate) fn index(table: &TableDescriptor, index: usize) -> Result<(), Defect> {
    if index < table.indexes.len() { Ok(()) } else { Err("an index that the table does not have") }
}

pub(crate) fn scan(spec: &ScanSpec) -> Result<(), Defect> {
    all_below(&spec.columns, spec.table.columns.len(), "a column that the table does not have")?;
    match &spec.access {
        Access::KeySkips { columns, .. } if *columns > spec.table.primary_key.len() => {
            Err("more columns than the primary key has")
        }
        access => access.index().map_or(Ok(()), |position| index(&spec.table, position)),
    }
}

/// A search that fits its table and stays within bounds.
pub(crate) fn nearest(table: &TableDescriptor, search: &NearestSearch) -> Result<(), Defect> {
    for partition in &search.partitions {
        self::table(&partition.table)?;
        nearest_in((&partition.table, partition.index), search)?;
    }
    // The root of these partitions need not have the index.
    if search.partitions.is_empty() { nearest_in((table, search.index), search) } else { Ok(()) }
}

fn nearest_in(
    (table, index): (&TableDescriptor, usize),
    search: &NearestSearch,
) -> Result<(), Defect> {
    let index = table.indexes.get(index);
    let Some(index) = index.filter(|it| it.vector().is_some() || it.bm25().is_some()) else {
        return Err("a vector index that the table does not have");
    };
    if search.queries.len() > NEAREST_QUERIES_MAX {
        return Err("more query vectors than a request may have");
    }
    let fits = |query: &NearestQuery| {
        index.vector().is_none_or(|spec| spec.fits(&query.vector, &query.other))
            && query.k <= NEAREST_ROWS_MAX
    };
    if search.queries.iter().all(fits) {
        Ok(())
    } else {
        Err("a query that its index cannot answer")
    }
}

pub(crate) fn probe(table: &TableDescriptor, probe: &Probe) -> Result<(), Defect> {
    match probe {
        Probe::Rows { index: Arbiter::PrimaryKey, keys: wanted, .. } => keys(wanted),
        Probe::Rows { index: Arbiter::Index(position), keys: wanted, .. } => {
            index(table, *position).and(keys(wanted))
        }
        Probe::Children { foreign_key, keys: wanted } => {
            let key = table.foreign_keys.get(*foreign_key);
            let key = key.ok_or("a foreign key that the table does not have")?;
            rows(wanted.iter().map(|(_, values)| values), key.columns.len())
        }
        Probe::Lock(_) | Probe::Unlock(_) | Probe::MarkRemoval | Probe::Pass { .. } => Ok(()),
    }
}

fn rows<'a>(rows: impl IntoIterator<Item = &'a Row>, n: usize) -> Result<(), Defect> {
    let is_whole = rows.into_iter().all(|row| row.len() == n);
    if is_whole { Ok(()) } else { Err("a row with the wrong number of columns") }
}

pub(crate) fn write(request: &WriteRequest) -> Result<(), Defect> {
    let n = request.table.columns.len();
    let assigns = |assignments: &[(usize, cortex_shard_api::ScalarExpr)]| {
        let is_in = assignments.iter().all(|(position, _)| *position < n);
        if is_in { Ok(()) } else { Err("an assigned column that the table does not have") }
    };
    let arbiter = |arbiter: &Arbiter| match arbiter {
        Arbiter::PrimaryKey => Ok(()),
        Arbiter::Index(position) => index(&request.table, *position),
    };
    match &request.op {
        WriteOp::Insert { rows: inserted, on_conflict } => {
            rows(inserted, n)?;
            match on_conflict {
                OnConflict::Fail | OnConflict::DoNothing { arbiter: None } => Ok(()),
                OnConflict::DoNothing { arbiter: Some(one) }
                | OnConflict::Lock { arbiter: one } => arbiter(one),
                OnConflict::DoUpdate { arbiter: one, assignments, .. } => {
                    arbiter(one)?;
                    assigns(assignments)
                }
            }
        }
        WriteOp::Update { rows: updated, assigned } => {
            rows(updated.iter().map(|update| &update.row), n)?;
            keys(updated.iter().map(|update| &update.key))?;
            all_below(assigned, n, "an assigned column that the table does not have")
        }
        WriteOp::Delete { rows } => keys(rows.iter().map(|(key, _)| key)),
        WriteOp::UpdateByKey { key, assignments, .. } => {
            keys([key])?;
            assigns(assignments)
        }
        WriteOp::DeleteByKey { key, .. } => keys([key]),
        WriteOp::DeleteRanges { ranges, .. } => keys(ranges.iter().map(|(start, _)| start)),
        WriteOp::FillIndexes { keys: filled } => keys(filled),
    }
}
