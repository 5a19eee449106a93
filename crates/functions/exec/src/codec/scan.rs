//! Serializes a table scan for one shard.
//!
//! Only the parts of the descriptor that a scan needs are sent. Constraints and defaults are
//! omitted, because the decoder would have to parse expressions of unknown depth.

use std::sync::Arc;

use arrow::{
    compute::SortOptions,
    datatypes::{DataType, Schema},
};
use cortex_shard_api::{
    Oid, ShardId, SqlType, StorageId,
    client::{Access, ScanSpec},
    descriptor::{ColumnDescriptor, IndexDescriptor, Placement, TableDescriptor},
    row::writer,
    value::arrow::arrow_type,
};
use datafusion::physical_expr::{LexOrdering, PhysicalSortExpr, expressions::Column};
use datafusion_proto::protobuf;
use prost::Message;
use serde::{Deserialize, Serialize};

use super::{CodecError, frame::malformed};
use crate::table_scan::{ScanPartition, TableScanExec};

/// Rows per batch that a scan may ask for: the bound of `cortex.batch_rows`.
const BATCH_ROWS_MAX: usize = 65_536;

#[derive(Debug, Serialize, Deserialize)]
struct Scan {
    schema: Vec<u8>,
    shard: ShardId,
    table: Table,
    columns: Vec<usize>,
    with_identity: bool,
    access: Access,
    limit: Option<usize>,
    batch_rows: usize,
    /// Column, descending, NULLs first.
    ordering: Vec<(usize, bool, bool)>,
}

#[derive(Debug, Serialize, Deserialize)]
struct Table {
    oid: Oid,
    schema: String,
    name: String,
    storage: StorageId,
    version: u32,
    columns: Vec<ColumnDescriptor>,
    primary_key: Vec<usize>,
    primary_key_name: Option<String>,
    placement: Placement,
    placement_epoch: u64,
    indexes: Vec<IndexDescriptor>,
    ttl: Option<usize>,
    #[serde(skip)]
    omits_slot: bool,
}

/// The child tables of a scan.
#[derive(Debug, Serialize, Deserialize)]
struct Family {
    has_table_oid: bool,
    members: Vec<Member>,
}

#[derive(Debug, Serialize, Deserialize)]
struct Member {
    table: Table,
    /// The shard key, if the table has the slot map of the scan's own table. That map is sent once.
    colocated_by: Option<Vec<usize>>,
    omits_slot: bool,
    /// `omits_slot` and `included` of each index.
    indexes: Vec<(bool, Vec<usize>)>,
    columns: Vec<usize>,
    access: Access,
}

impl Member {
    fn of(spec: &ScanSpec, root: &TableDescriptor) -> Member {
        let (mut table, mut colocated_by) = (Table::of(&spec.table), None);
        if let (Placement::Hash { key, map }, Placement::Hash { map: shared, .. }) =
            (&spec.table.placement, &root.placement)
            && (map.group, map.epoch) == (shared.group, shared.epoch)
        {
            (table.placement, colocated_by) = (Placement::Reference(Vec::new()), Some(key.clone()));
        }
        let indexes = table.indexes.iter().map(|it| (it.omits_slot, it.included.clone())).collect();
        let (columns, access) = (spec.columns.clone(), spec.access.clone());
        Member { omits_slot: table.omits_slot, table, colocated_by, indexes, columns, access }
    }

    fn scan(self, root: &Scan) -> Scan {
        let Member { mut table, colocated_by, omits_slot, indexes, columns, access } = self;
        if let (Some(key), Placement::Hash { map, .. }) = (colocated_by, &root.table.placement) {
            table.placement = Placement::Hash { key, map: map.clone() };
        }
        table.omits_slot = omits_slot;
        for (index, later) in table.indexes.iter_mut().zip(indexes) {
            (index.omits_slot, index.included) = later;
        }
        Scan { schema: Vec::new(), table, columns, access, ordering: Vec::new(), ..*root }
    }
}

pub(super) fn encode(scan: &TableScanExec, out: &mut Vec<u8>) -> Result<(), CodecError> {
    let [partition] = scan.partitions() else {
        return Err(malformed("scan is not restricted to one shard"));
    };
    let schema: protobuf::Schema = scan
        .schema_ref()
        .as_ref()
        .try_into()
        .map_err(|error| malformed(format!("a schema: {error}")))?;
    let ordering = scan.ordering().map(|ordering| {
        ordering.iter().map(|term| {
            let column = term.expr.downcast_ref::<Column>();
            let column = column.ok_or_else(|| malformed("scan order is not a list of columns"))?;
            Ok((column.index(), term.options.descending, term.options.nulls_first))
        })
    });
    let ordering = ordering.into_iter().flatten().collect::<Result<Vec<_>, CodecError>>()?;
    let ScanSpec { table, columns, with_identity, access, limit, batch_rows } = &partition.spec;
    let family = scan.members().map(|members| Family {
        has_table_oid: scan.has_table_oid(),
        members: members.map(|it| Member::of(it, table)).collect(),
    });
    let has_all_parts = table.omits_slot || family.is_some();
    let scan = Scan {
        schema: schema.encode_to_vec(),
        shard: partition.shard,
        table: Table::of(table),
        columns: columns.clone(),
        with_identity: *with_identity,
        access: access.clone(),
        limit: *limit,
        batch_rows: *batch_rows,
        ordering,
    };
    let bytes = postcard::to_vec(&scan).map_err(|error| malformed(error.to_string()))?;
    out.extend_from_slice(&bytes);
    // The descriptors of this format lack these fields. Only a cluster that knows them has such
    // indexes. An index with included columns also has `omits_slot`.
    if has_all_parts || table.indexes.iter().any(|index| index.omits_slot) {
        out.extend(table.indexes.iter().map(|index| u8::from(index.omits_slot)));
    }
    if has_all_parts || table.indexes.iter().any(|index| !index.included.is_empty()) {
        let included: Vec<_> = table.indexes.iter().map(|index| &index.included).collect();
        out.extend(postcard::to_vec(&included).map_err(|error| malformed(error.to_string()))?);
    }
    out.extend(has_all_parts.then_some(u8::from(table.omits_slot)));
    if let Some(family) = family {
        out.extend(postcard::to_vec(&family).map_err(|error| malformed(error.to_string()))?);
    }
    Ok(())
}

pub(super) fn decode(bytes: &[u8]) -> Result<TableScanExec, CodecError> {
    let unreadable = |error| malformed(format!("a scan: {error}"));
    let (mut scan, rest): (Scan, _) = postcard::take_from_bytes(bytes).map_err(unreadable)?;
    let (omit_slot, rest) = rest.split_at(rest.len().min(scan.table.indexes.len()));
    for (index, omits_slot) in scan.table.indexes.iter_mut().zip(omit_slot) {
        index.omits_slot = *omits_slot != 0;
    }
    let mut family: Option<Family> = None;
    if !rest.is_empty() {
        let (included, rest): (Vec<Vec<usize>>, _) =
            postcard::take_from_bytes(rest).map_err(unreadable)?;
        scan.table.omits_slot = rest.first() == Some(&1);
        if let [_, members @ ..] = rest
            && !members.is_empty()
        {
            family = Some(postcard::from_bytes(members).map_err(unreadable)?);
        }
        scan.table.indexes.iter_mut().zip(included).for_each(|(index, it)| index.included = it);
    }
    let schema = protobuf::Schema::decode(&scan.schema[..])
        .map_err(|error| malformed(format!("a schema: {error}")))?;
    let schema =
        Schema::try_from(&schema).map_err(|error| malformed(format!("a schema: {error}")))?;
    let has_table_oid = family.as_ref().is_some_and(|it| it.has_table_oid);
    scan.check(&schema, has_table_oid)?;
    let checked = |member: Member| {
        let member = member.scan(&scan);
        member.check(&schema, has_table_oid).map(|()| member.spec())
    };
    let members =
        family.map(|it| it.members.into_iter().map(checked).collect::<Result<Arc<[_]>, _>>());
    let members = Vec::from_iter(members.transpose()?);
    let terms = scan.ordering.iter().map(|(column, descending, nulls_first)| {
        let name = schema.field(*column).name();
        let options = SortOptions { descending: *descending, nulls_first: *nulls_first };
        PhysicalSortExpr::new(Arc::new(Column::new(name, *column)), options)
    });
    let ordering = LexOrdering::new(terms.collect::<Vec<_>>());
    let partition = ScanPartition { shard: scan.shard, spec: scan.spec() };
    let scan = TableScanExec::new(Arc::new(schema), vec![partition], ordering, Arc::new(()));
    Ok(scan.with_members(members, has_table_oid))
}

impl Scan {
    fn spec(self) -> ScanSpec {
        let Scan { table, columns, with_identity, access, limit, batch_rows, .. } = self;
        let table = Arc::new(table.descriptor());
        ScanSpec { table, columns, with_identity, access, limit, batch_rows }
    }

    /// Whether the parts fit together: positions name columns, and the schema is that of the columns.
    fn check(&self, schema: &Schema, has_table_oid: bool) -> Result<(), CodecError> {
        let table = &self.table;
        let n_columns = table.columns.len();
        let indexed = table.indexes.iter().flat_map(|index| &index.columns);
        let key = match &table.placement {
            Placement::Hash { key, .. } | Placement::Range { key, .. } => &key[..],
            Placement::Home(_) | Placement::Reference(_) => &[],
        };
        let positions = self.columns.iter().chain(&table.primary_key).chain(key).chain(&table.ttl);
        let positions = positions.copied();
        let mut positions = positions.chain(indexed.filter_map(|column| column.column));
        if positions.any(|position| position >= n_columns && position != writer::POSITION) {
            return Err(malformed("scanned column does not exist in the table"));
        }
        let has_index = match &self.access {
            Access::Terms { index, .. }
            | Access::IndexRanges { index, .. }
            | Access::IndexLookups { index, .. } => *index < table.indexes.len(),
            Access::KeySkips { columns, .. } => *columns <= table.primary_key.len(),
            Access::Full | Access::KeyRanges(_) | Access::Empty => true,
            // A fragment reads rows.
            Access::IndexEntries { .. } | Access::Count { .. } | Access::AcrossSlots(_) => false,
        };
        if !has_index || self.batch_rows > BATCH_ROWS_MAX {
            return Err(malformed("scanned index does not exist on the table"));
        }
        let own = self.columns.iter().map(|position| {
            arrow_type(table.columns.get(*position).map_or(SqlType::Xid, |it| it.ty.ty))
        });
        let identity = [DataType::Binary, DataType::UInt64];
        let types = own.chain(identity.into_iter().filter(|_| self.with_identity));
        let types = types.chain(has_table_oid.then_some(DataType::UInt32));
        if !types.eq(schema.fields().iter().map(|field| field.data_type().clone())) {
            return Err(malformed("scan schema does not match its columns"));
        }
        if self.ordering.iter().any(|(column, ..)| *column >= schema.fields().len()) {
            return Err(malformed("scan is ordered by a column that it does not return"));
        }
        Ok(())
    }
}

impl Table {
    fn of(table: &TableDescriptor) -> Table {
        Table {
            oid: table.oid,
            schema: table.schema.clone(),
            name: table.name.clone(),
            storage: table.storage,
            version: table.version,
            columns: table.columns.clone(),
            primary_key: table.primary_key.clone(),
            primary_key_name: table.primary_key_name.clone(),
            placement: table.placement.clone(),
            placement_epoch: table.placement_epoch,
            indexes: table.indexes.clone(),
            ttl: table.ttl,
            omits_slot: table.omits_slot,
        }
    }

    fn descriptor(self) -> TableDescriptor {
        TableDescriptor {
            oid: self.oid,
            schema: self.schema,
            name: self.name,
            storage: self.storage,
            version: self.version,
            columns: self.columns,
            primary_key: self.primary_key,
            primary_key_name: self.primary_key_name,
            placement: self.placement,
            placement_epoch: self.placement_epoch,
            indexes: self.indexes,
            checks: Vec::new(),
            foreign_keys: Vec::new(),
            referenced_by: Vec::new(),
            ttl: self.ttl,
            omits_slot: self.omits_slot,
            published: None,
            bounds: Vec::new(),
            generated: Vec::new(),
        }
    }
}
