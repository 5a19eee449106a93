//! In-memory shards that run fragments, and tables distributed over them.

use std::{
    collections::BTreeMap,
    fmt,
    sync::{
        Arc,
        atomic::{AtomicI64, Ordering},
    },
};

use bytes::Bytes;
use cortex_async_impl::async_impl;
use cortex_functions::{
    codec,
    failure::shard_error,
    fragment::PlanFragment,
    registry::resolve_operator,
    scalar::{evaluate, index_entry},
    session::EvalContext,
    table_scan::FragmentSource,
};
use cortex_planner::{
    catalog,
    operators::{StatementContext, runtime, session_config, session_state},
};
use cortex_shard_api::{
    Datum, LogIndex, Oid, ScalarExpr, ShardError, ShardId, SnapshotId, SqlType, StorageId,
    TableDescriptor, TypeMod, ValueError,
    client::{
        Access, BatchStream, Fragment, FragmentPlan, FragmentRequest, RequestContext, Row,
        ScanRowsRequest, ScanSource, ScanSpec, ShardClient, StorageStats, StoredRow,
    },
    descriptor::{
        ColumnDescriptor, ForeignKeyDescriptor, IndexColumn, IndexDescriptor, IndexExpression,
        IndexMethod, IndexState, Placement, RangeMap, ReferentialAction, SLOTS, SlotMap,
    },
    key, row,
    value::arrow::RowBatchBuilder,
    vector::{
        NEAREST_QUERIES_MAX, NearestQuery, NearestRequest, NearestRows, Neighbor, Quantization,
        SearchStatistics, VectorEngine, VectorIndexSpec, VectorMetric,
    },
};
use datafusion::{
    arrow::datatypes::{DataType, FieldRef},
    execution::{SessionStateBuilder, TaskContext, config::SessionConfig},
    physical_plan::{ExecutionPlan, ExecutionPlanProperties, displayable},
    prelude::SessionContext,
};
use futures::StreamExt;

/// The keys of one shard: rows and index entries together, as they would be on disk.
#[derive(Clone, Debug, Default)]
struct Keys(Arc<BTreeMap<Bytes, Bytes>>);

/// Tables with their rows.
pub type Tables = Vec<(Arc<catalog::Table>, Vec<Row>)>;

/// A shard that stores its rows in maps.
pub struct FakeShard {
    id: ShardId,
    keys: Keys,
    open_snapshots: AtomicI64,
}

/// Some shards and the tables on them.
#[derive(Debug, Default)]
pub struct Cluster {
    shards: BTreeMap<ShardId, Arc<FakeShard>>,
}

impl Cluster {
    /// Spreads the tables' rows over their shards.
    pub fn new(tables: &Tables) -> Cluster {
        let mut keys: BTreeMap<ShardId, BTreeMap<Bytes, Bytes>> = BTreeMap::new();
        for (table, rows) in tables {
            let table = &table.descriptor;
            for (number, values) in rows.iter().enumerate() {
                let row_key = key::row_key(table, values, Some(number as u64)).expect("a key");
                let homes = match &table.placement {
                    Placement::Reference(shards) => shards.clone(),
                    _ => vec![key::shard_of_row(table, values)],
                };
                for home in homes {
                    let shard = keys.entry(home).or_default();
                    shard.insert(row_key.clone(), row::encode(table, values).into());
                    for (_, index) in table.ordered_indexes() {
                        let context = EvalContext::default();
                        let entry = index_entry(table, index, values, &row_key, &context);
                        shard.extend(entry.expect("an entry"));
                    }
                }
            }
        }
        for (table, _) in tables {
            for shard in table.descriptor.shards() {
                keys.entry(shard).or_default();
            }
        }
        let shards = keys.into_iter().map(|(id, keys)| {
            let keys = Keys(Arc::new(keys));
            (id, Arc::new(FakeShard { id, keys, open_snapshots: AtomicI64::new(0) }))
        });
        Cluster { shards: shards.collect() }
    }

    /// A session that runs one statement on the cluster.
    pub fn session(&self) -> SessionContext {
        let shards = self.shards.clone();
        let find = move |id| shards.get(&id).map(|shard| shard.clone() as Arc<dyn ShardClient>);
        let statement = StatementContext::new(Arc::new(find), RequestContext::default());
        let config = session_config(100, 1 << 30).with_extension(Arc::new(statement));
        let runtime = runtime(64 << 20).expect("a runtime");
        let state = SessionStateBuilder::new_from_existing(session_state(config));
        SessionContext::new_with_state(state.with_runtime_env(runtime).build())
    }

    /// Returns the number of open snapshots.
    pub fn open_snapshots(&self) -> i64 {
        self.shards.values().map(|shard| shard.open_snapshots.load(Ordering::SeqCst)).sum()
    }
}

impl Keys {
    fn rows(&self, spec: &ScanSpec) -> Result<Vec<(Bytes, Bytes)>, ShardError> {
        let table = &spec.table;
        let mut rows: Vec<(Bytes, Bytes)> = Vec::new();
        let range = |start: &Bytes, end: &Bytes| self.0.range(start.clone()..end.clone());
        match &spec.access {
            Access::Empty => {}
            Access::IndexEntries { .. }
            | Access::Count { .. }
            | Access::Terms { .. }
            | Access::AcrossSlots(_) => {
                panic!("a fragment reads rows")
            }
            // Returning extra rows is allowed.
            Access::Full | Access::KeySkips { .. } | Access::IndexLookups { .. } => {
                let start = Bytes::copy_from_slice(&key::storage_prefix(table.storage));
                let end = key::prefix_end(&start).expect("an end");
                rows.extend(range(&start, &end).map(|(key, value)| (key.clone(), value.clone())));
            }
            Access::KeyRanges(ranges) => {
                for (start, end) in ranges {
                    rows.extend(range(start, end).map(|(key, value)| (key.clone(), value.clone())));
                }
            }
            Access::IndexRanges { index, ranges } => {
                for (start, end) in ranges {
                    for (entry, value) in range(start, end) {
                        let index = &table.indexes[*index];
                        let key = key::row_key_of_entry(table, index, entry, value)?;
                        let value = self.0[&key].clone();
                        rows.push((key, value));
                    }
                }
            }
        }
        rows.truncate(spec.limit.unwrap_or(usize::MAX));
        Ok(rows)
    }
}

impl ScanSource for Keys {
    fn scan(&self, spec: &ScanSpec) -> Result<BatchStream, ShardError> {
        let (table, rows) = (&spec.table, self.rows(spec)?);
        let mut builder =
            RowBatchBuilder::new(table, &spec.columns, spec.with_identity, spec.batch_rows);
        let mut batches = Vec::new();
        for chunk in rows.chunks(spec.batch_rows) {
            for (key, value) in chunk {
                builder.push(key, LogIndex(1), value)?;
            }
            batches.push(Ok(builder.finish()?));
        }
        Ok(Box::pin(futures::stream::iter(batches)))
    }
}

impl Keys {
    fn nearest(
        &self,
        request: &NearestRequest,
        query: &NearestQuery,
    ) -> Result<NearestRows, ValueError> {
        let NearestRequest { table, search, .. } = request;
        let spec = table.indexes[search.index].vector().expect("a vector index");
        let ty = spec.vector.ty().ty;
        let distance = resolve_operator(spec.metric.operator(), Some(ty), ty).expect("an operator");
        let eval = EvalContext::default();
        let start = Bytes::copy_from_slice(&key::storage_prefix(table.storage));
        let end = key::prefix_end(&start).expect("an end");
        let mut rows = Vec::new();
        let mut is_complete = true;
        for (key, value) in self.0.range(start..end) {
            let values = row::decode(table, value)?;
            let vector = evaluate(&spec.vector, &values, &[], &eval)?;
            if vector.is_null() {
                is_complete = false;
                continue;
            }
            let passes = |filter: &ScalarExpr| {
                let value = evaluate(filter, &values, &query.parameters, &eval)?;
                Ok::<_, ValueError>(matches!(value, Datum::Bool(true)))
            };
            if !search.filter.as_ref().map_or(Ok(true), passes)? {
                continue;
            }
            let literal = |value| ScalarExpr::literal(value, ty);
            let call = ScalarExpr::Call {
                function: distance.signature.clone(),
                args: vec![literal(vector), literal(Datum::Vector(query.vector[..].into()))],
                ty: TypeMod::plain(SqlType::Float8),
            };
            let Datum::Float8(distance) = evaluate(&call, &[], &[], &eval)? else {
                panic!("a distance that is none");
            };
            let row = StoredRow { key: key.clone(), value: value.clone(), version: LogIndex(1) };
            rows.push(Neighbor { row, distance });
        }
        rows.retain(|it| query.distance_max.is_none_or(|max| it.distance <= max));
        rows.sort_by(|a, b| a.order(b, key::row_key_header(table)));
        rows.truncate(query.k);
        let statistics = SearchStatistics { is_complete, ..SearchStatistics::default() };
        Ok(NearestRows { rows, statistics })
    }
}

impl fmt::Debug for FakeShard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "FakeShard({})", self.id)
    }
}

impl FakeShard {
    fn refuse<T>(&self) -> Result<T, ShardError> {
        Err(ShardError::Unavailable { shard: self.id, reason: "it only reads".to_owned() })
    }
}

#[async_impl]
impl ShardClient for FakeShard {
    fn id(&self) -> ShardId {
        self.id
    }

    async fn open_snapshot(
        &self,
        _context: &RequestContext,
        _tables: &[Arc<TableDescriptor>],
    ) -> Result<SnapshotId, ShardError> {
        self.open_snapshots.fetch_add(1, Ordering::SeqCst);
        Ok(SnapshotId(7))
    }

    fn close_snapshot(&self, snapshot: SnapshotId) {
        assert_eq!(snapshot, SnapshotId(7));
        self.open_snapshots.fetch_sub(1, Ordering::SeqCst);
    }

    async fn execute(&self, request: FragmentRequest) -> Result<BatchStream, ShardError> {
        assert_eq!(request.context.snapshot, Some(SnapshotId(7)));
        let Fragment::Plan(plan) = &request.fragment else {
            return self.refuse();
        };
        let original = plan.as_any().downcast_ref::<PlanFragment>().expect("a plan").plan().clone();
        let plan = travelled(plan.as_ref(), &original)?;
        let source = FragmentSource(Arc::new(self.keys.clone()));
        let config = SessionConfig::new().with_extension(Arc::new(source));
        let context = TaskContext::default().with_session_config(config);
        let stream = plan.execute(0, Arc::new(context));
        let stream = stream.map_err(|error| shard_error(&error))?;
        Ok(Box::pin(stream.map(|batch| batch.map_err(|error| shard_error(&error)))))
    }

    async fn scan_rows(&self, request: ScanRowsRequest) -> Result<Vec<StoredRow>, ShardError> {
        assert_eq!((request.context.snapshot, request.reverse), (Some(SnapshotId(7)), false));
        let rows = self.keys.rows(&request.spec)?.into_iter();
        Ok(rows.map(|(key, value)| StoredRow { key, value, version: LogIndex(1) }).collect())
    }

    /// Compares all rows.
    async fn nearest(&self, request: NearestRequest) -> Result<Vec<NearestRows>, ShardError> {
        assert_eq!(request.context.snapshot, Some(SnapshotId(7)));
        assert!(request.search.queries.len() <= NEAREST_QUERIES_MAX);
        let queries = request.search.queries.iter();
        Ok(queries.map(|query| self.keys.nearest(&request, query)).collect::<Result<_, _>>()?)
    }

    async fn storage_stats(&self, storage: StorageId) -> Result<StorageStats, ShardError> {
        let prefix = key::storage_prefix(storage);
        let rows = self.keys.0.keys().filter(|key| key.starts_with(&prefix)).count() as u64;
        Ok(StorageStats { rows, bytes: 0 })
    }
}

/// Builds tables for tests.
pub struct TableBuilder {
    descriptor: TableDescriptor,
}

impl TableBuilder {
    /// A table on shard 1 with the columns `name type [not null]`, and a primary key of their positions.
    pub fn new(oid: u32, name: &str, columns: &[(&str, SqlType, bool)], key: &[usize]) -> Self {
        let columns = columns.iter().map(|(name, ty, not_null)| ColumnDescriptor {
            name: (*name).to_owned(),
            ty: TypeMod::plain(*ty),
            not_null: *not_null,
            dropped: false,
            added_in: 0,
            missing: Datum::Null,
        });
        TableBuilder {
            descriptor: TableDescriptor {
                oid: Oid(oid),
                schema: "public".to_owned(),
                name: name.to_owned(),
                storage: StorageId(oid),
                version: 1,
                columns: columns.collect(),
                primary_key: key.to_vec(),
                primary_key_name: (!key.is_empty()).then(|| format!("{name}_pkey")),
                placement: Placement::Home(ShardId(1)),
                placement_epoch: 0,
                published: None,
                bounds: Vec::new(),
                omits_slot: false,
                indexes: vec![],
                checks: vec![],
                foreign_keys: vec![],
                referenced_by: vec![],
                ttl: None,
                generated: Vec::new(),
            },
        }
    }

    /// Adds a foreign key from the column to the first column of another table.
    pub fn refers(mut self, column: usize, parent: u32) -> Self {
        self.descriptor.foreign_keys.push(ForeignKeyDescriptor {
            oid: Oid(self.descriptor.oid.0 + 1_000),
            name: format!("{}_fkey", self.descriptor.name),
            columns: vec![column],
            parent: Oid(parent),
            parent_columns: vec![0],
            on_delete: ReferentialAction::NoAction,
            on_update: ReferentialAction::NoAction,
            set_default: vec![],
            match_full: false,
            delete_sets: Vec::new(),
            part_of: None,
        });
        self
    }

    /// Shards by hash. Slots are assigned round-robin to shards 1 to `n_shards`.
    pub fn hash(mut self, key: &[usize], group: u32, n_shards: u32) -> Self {
        let owner = (0..u32::from(SLOTS)).map(|slot| ShardId(slot % n_shards + 1)).collect();
        let map = Arc::new(SlotMap { group: Oid(group), epoch: 1, owner });
        self.descriptor.placement = Placement::Hash { key: key.to_vec(), map };
        self
    }

    /// Ranges of an int4 column, one for each shard, from these values on.
    pub fn range(mut self, column: usize, splits: &[i32], n_shards: u32) -> Self {
        let splits: Vec<Vec<u8>> = splits
            .iter()
            .map(|split| {
                let mut bytes = Vec::new();
                let order = key::KeyOrder::default();
                key::encode_datum(&mut bytes, &Datum::Int4(*split), SqlType::Int4, order);
                bytes
            })
            .collect();
        let owner = (0..=splits.len() as u32).map(|range| ShardId(range % n_shards + 1)).collect();
        let map = RangeMap { group: self.descriptor.oid, epoch: 1, splits, owner };
        self.descriptor.placement = Placement::Range { key: vec![column], map: Arc::new(map) };
        self
    }

    pub fn reference(mut self, n_shards: u32) -> Self {
        self.descriptor.placement = Placement::Reference((1..=n_shards).map(ShardId).collect());
        self
    }

    pub fn index(mut self, name: &str, columns: &[(usize, bool)], unique: bool) -> Self {
        let number = self.descriptor.indexes.len() as u32;
        let columns = columns.iter().map(|(column, descending)| IndexColumn {
            column: Some(*column),
            descending: *descending,
            nulls_first: *descending,
        });
        self.descriptor.indexes.push(IndexDescriptor {
            oid: Oid(self.descriptor.oid.0 * 100 + number),
            name: name.to_owned(),
            storage: StorageId(self.descriptor.storage.0 * 100 + number),
            unique,
            constraint: unique,
            columns: columns.collect(),
            expressions: vec![],
            predicate: None,
            state: IndexState::Public,
            method: IndexMethod::Ordered,
            nulls_not_distinct: false,
            omits_slot: false,
            included: Vec::new(),
            excludes: Vec::new(),
        });
        self
    }

    /// Adds an expression index, which is partial if `predicate` is given.
    pub fn expression_index(
        mut self,
        name: &str,
        expr: ScalarExpr,
        predicate: Option<ScalarExpr>,
    ) -> Self {
        self = self.index(name, &[(0, false)], false);
        let index = self.descriptor.indexes.last_mut().expect("the index");
        index.columns[0].column = None;
        let (name, sql) = (String::new(), String::new());
        index.expressions = vec![IndexExpression { expr, name, sql }];
        index.predicate = predicate;
        self
    }

    /// Adds an index on a `vector(dim)` column, which is partial if `predicate` is given.
    pub fn vector_index(
        mut self,
        name: &str,
        (column, dim): (usize, u16),
        metric: VectorMetric,
        predicate: Option<ScalarExpr>,
    ) -> Self {
        let ty = TypeMod { ty: SqlType::Vector, typmod: dim.into() };
        self.descriptor.columns[column].ty = ty;
        self = self.index(name, &[(column, false)], false);
        let spec = VectorIndexSpec {
            vector: ScalarExpr::Column { position: column, ty },
            predicate,
            metric,
            dim,
            m: 16,
            ef_construction: 64,
            quantization: Quantization::None,
            engine: VectorEngine::Graph,
        };
        let index = self.descriptor.indexes.last_mut().expect("the index");
        index.method = IndexMethod::Vector(Arc::new(spec));
        self
    }

    pub fn build(self) -> Arc<catalog::Table> {
        let columns = self.descriptor.columns.iter().map(|_| catalog::ColumnExtra::default());
        Arc::new(catalog::Table {
            lineage: Default::default(),
            family: None,
            schema: Oid(2200),
            owner: Oid(10),
            columns: columns.collect(),
            descriptor: Arc::new(self.descriptor),
            primary_key_oids: None,
            unique_constraints: vec![],
            index_options: Default::default(),
            options: vec![],
            check_sql: vec![],
            deferrable: Default::default(),
            included: Default::default(),
            triggers_disabled: false,
            unlogged: false,
            statistics_targets: Default::default(),
            not_valid: Default::default(),
            no_inherit: Default::default(),
            index_collations: Default::default(),
            written_predicates: Default::default(),
            written_keys: Default::default(),
            grants: Default::default(),
            row_security: Default::default(),
            replication: Default::default(),
            hints: Default::default(),
            triggers: Vec::new(),
        })
    }
}

/// Returns the plan as a remote shard would decode it, which must be equivalent.
fn travelled(
    fragment: &dyn FragmentPlan,
    original: &Arc<dyn ExecutionPlan>,
) -> Result<Arc<dyn ExecutionPlan>, ShardError> {
    let (version, bytes) = fragment.encode()?;
    let plan = codec::decode(version, &bytes)?.plan;
    let shown = |plan: &Arc<dyn ExecutionPlan>| {
        let fields: Vec<_> = plan.schema().fields().iter().map(described).collect();
        let ordering = plan.output_ordering().map(ToString::to_string);
        format!("{fields:?} {ordering:?}\n{}", displayable(plan.as_ref()).indent(true))
    };
    assert_eq!(shown(&plan), shown(original));
    Ok(plan)
}

fn described(field: &FieldRef) -> (String, DataType, bool) {
    (field.name().clone(), field.data_type().clone(), field.is_nullable())
}
