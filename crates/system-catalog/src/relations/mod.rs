//! Computes the system relations of pg_catalog, information_schema and cortex from one catalog
//! version.
//!
//! `facts` lists the relations and their columns. A relation has a function that builds its rows,
//! or is empty. Rows are built when a scan begins. Rows that depend only on the catalog are cached
//! with its version. `narrowing` builds only the rows about the tables that a query names.

use std::{
    collections::{BTreeSet, HashMap},
    sync::{
        Arc, LazyLock, OnceLock,
        atomic::{AtomicU64, Ordering},
    },
};

use arrow::{
    datatypes::{Schema, SchemaRef},
    record_batch::RecordBatch,
};
use cortex_async_impl::async_impl;
use cortex_planner::catalog::{
    Catalog, SystemRelation, SystemRelations, deparse::with_search_path,
};
use cortex_shard_api::{Oid, ValueError, ValueErrorKind, value::arrow::plan_field};
use datafusion::{
    catalog::{Session, TableProvider, memory::MemorySourceConfig},
    error::{DataFusionError, Result},
    logical_expr::{Expr, TableProviderFilterPushDown, TableType},
    physical_plan::ExecutionPlan,
};
use parking_lot::Mutex;

use self::{facts::RelationFacts, rows::Rows, source::Fill};
use super::{administration, session_info::SessionInfo};

pub mod facts;

mod rows;

mod classes;

mod class_sizes;

mod column_statistics;

mod indexes;

mod user_types;

mod row_types;

mod routines;

mod constraints;

mod definitions;
mod dependencies;

mod builtins;

mod extensions;

mod globals;

pub(crate) mod views;

mod sessions;

mod activity;

mod statistics;

mod extended_statistics;

mod partial_commits;

pub(crate) mod privileges;

pub(crate) mod publications;

mod visibility;

mod locks;

mod information_schema;

mod standard_types;

mod placement;

mod table_sizes;

mod dropped_tables;

mod cluster;

mod citus;

mod tenants;

mod subscriptions;

pub mod replicas;

mod slots;

mod collections;

mod descriptions;

mod progress;

mod columns;

mod text_search;
mod ttl;

mod lineage;
mod live;

mod narrowing;

mod source;
mod version_18;

pub use self::{
    builtins::{named_arguments, support_functions},
    narrowing::narrow_scans,
    source::{Part, Source},
};

/// The source of a relation's rows.
#[derive(Clone, Copy)]
enum Content {
    /// Built from the catalog version alone, and cached with it.
    Catalog(Fill),
    /// Built from the session, or from state that changes without a new catalog version.
    Session(Fill),
    /// Requested from the shards or the meta process.
    Live(&'static live::LiveView),
    /// CortexDB has no objects of this kind.
    Empty,
}

static CONTENTS: LazyLock<HashMap<(&'static str, &'static str), Content>> = LazyLock::new(|| {
    let mut contents = HashMap::new();
    let lists: [(&str, &[(&str, Fill)]); 21] = [
        ("pg_catalog", extended_statistics::RELATIONS),
        ("pg_catalog", publications::RELATIONS),
        ("pg_catalog", citus::RELATIONS),
        ("pg_catalog", text_search::RELATIONS),
        ("pg_catalog", routines::RELATIONS),
        ("pg_catalog", privileges::RELATIONS),
        ("information_schema", privileges::STANDARD_RELATIONS),
        ("pg_catalog", classes::RELATIONS),
        ("pg_catalog", indexes::RELATIONS),
        ("pg_catalog", lineage::RELATIONS),
        ("pg_catalog", user_types::RELATIONS),
        ("pg_catalog", constraints::RELATIONS),
        ("pg_catalog", dependencies::RELATIONS),
        ("pg_catalog", builtins::RELATIONS),
        ("pg_catalog", extensions::RELATIONS),
        ("pg_catalog", globals::RELATIONS),
        ("pg_catalog", views::RELATIONS),
        ("information_schema", information_schema::RELATIONS),
        ("information_schema", standard_types::RELATIONS),
        ("cortex", placement::RELATIONS),
        ("cortex", descriptions::RELATIONS),
    ];
    for (schema, list) in lists {
        for (name, fill) in list {
            contents.insert((schema, *name), Content::Catalog(*fill));
        }
    }
    for (name, fill) in sessions::RELATIONS {
        contents.insert(("pg_catalog", *name), Content::Session(*fill));
    }
    for (name, fill) in placement::LIVE_RELATIONS {
        contents.insert(("cortex", *name), Content::Session(*fill));
    }
    for (name, fill) in privileges::SESSION_RELATIONS.iter().chain(routines::STANDARD_RELATIONS) {
        contents.insert(("information_schema", *name), Content::Session(*fill));
    }
    for view in live::VIEWS {
        contents.insert((view.schema, view.name), Content::Live(view));
    }
    contents
});

/// The system relations over one version of the catalog, as one session sees them.
#[derive(Debug)]
pub struct SystemCatalog {
    catalog: Arc<Catalog>,
    session: Arc<dyn SessionInfo>,
    made: Arc<MadeRows>,
}

/// A relation is cached for this many search paths. Each tenant may have a path of its own.
const CACHED_PATHS_MAX: usize = 4;

/// Cache of the batches built from one catalog version.
#[derive(Debug, Default)]
pub struct MadeRows(Mutex<HashMap<CacheKey, RecordBatch>>);

/// The relation, whether the batch has only `Part::Shared`, whether it is for version 18, and the
/// search path.
type CacheKey = ((Oid, bool, bool), Vec<String>);

/// The rows that scans have built or taken from the cache, without those of `Part::Shared`.
pub(crate) static N_ROWS_READ: AtomicU64 = AtomicU64::new(0);

fn internal(error: arrow::error::ArrowError) -> ValueError {
    ValueError::new(ValueErrorKind::Internal, error.to_string())
}

impl SystemCatalog {
    /// Creates the view of one session. Sessions with the same catalog version (the same `Arc`) may
    /// share `made`.
    pub fn new(
        catalog: Arc<Catalog>,
        session: Arc<dyn SessionInfo>,
        made: Arc<MadeRows>,
    ) -> SystemCatalog {
        SystemCatalog { catalog, session, made }
    }
}

impl SystemRelations for SystemCatalog {
    fn is_administration(&self, schema: &str, name: &str) -> bool {
        administration::by_name(schema, name).is_some()
    }

    fn keys(&self, relation: &SystemRelation) -> Vec<Vec<&'static str>> {
        facts::relation(relation.schema, relation.name).map_or_else(Vec::new, RelationFacts::keys)
    }

    fn relation(&self, schema: &str, name: &str) -> Option<Arc<SystemRelation>> {
        let facts = facts::relation(schema, name)?;
        let mut columns = Vec::from_iter(facts.columns.iter().map(|it| (it.name, it.ty)));
        let mut shown = schema_of(facts);
        if version_18::is_reported(&*self.session) {
            shown = version_18::extend(facts, &mut columns, &shown);
        }
        Some(Arc::new(SystemRelation {
            oid: facts.oid,
            schema: facts.schema,
            name: facts.name,
            columns,
            always_empty: !CONTENTS.contains_key(&(facts.schema, facts.name)),
            provider: Arc::new(SystemTable {
                facts,
                schema: schema_of(facts),
                shown,
                catalog: self.catalog.clone(),
                session: self.session.clone(),
                made: self.made.clone(),
                narrowed: OnceLock::new(),
            }),
        }))
    }
}

/// Returns a relation's Arrow schema. It is cached, because catalog queries name many relations.
fn schema_of(facts: &RelationFacts) -> SchemaRef {
    static SCHEMAS: LazyLock<Mutex<HashMap<Oid, SchemaRef>>> = LazyLock::new(Mutex::default);
    let mut schemas = SCHEMAS.lock();
    let schema = schemas.entry(facts.oid).or_insert_with(|| {
        // All columns are nullable, because outer joins and views can make any column NULL.
        let columns = facts.columns.iter();
        let fields = columns.map(|column| plan_field(column.name, column.ty, true));
        Arc::new(Schema::new(fields.collect::<Vec<_>>()))
    });
    schema.clone()
}

/// One system relation for a plan.
#[derive(Clone, Debug)]
struct SystemTable {
    facts: &'static RelationFacts,
    schema: SchemaRef,
    /// `schema` with the columns of version 18, if the session reports that.
    shown: SchemaRef,
    catalog: Arc<Catalog>,
    session: Arc<dyn SessionInfo>,
    made: Arc<MadeRows>,
    /// The visible rows that one scan of one execution needs, if `narrowing` has found them.
    narrowed: OnceLock<RecordBatch>,
}

impl SystemTable {
    fn content(&self) -> Content {
        CONTENTS.get(&(self.facts.schema, self.facts.name)).copied().unwrap_or(Content::Empty)
    }

    fn source<'a>(&'a self, part: Part<'a>) -> Source<'a> {
        Source { catalog: &self.catalog, session: &*self.session, part }
    }

    /// Returns the visible rows. A live view leaves out the tables that the filters exclude.
    async fn batch(&self, filters: &[Expr]) -> std::result::Result<RecordBatch, ValueError> {
        if let Some(batch) = self.narrowed.get() {
            return Ok(batch.clone());
        }
        let Content::Live(view) = self.content() else { return self.visible(self.all_rows()?) };
        let mut rows = Rows::new(self.facts, &self.catalog);
        view.fill(&self.source(Part::All), filters, &mut rows).await?;
        self.visible(rows.finish(self.schema.clone())?)
    }

    fn visible(&self, batch: RecordBatch) -> std::result::Result<RecordBatch, ValueError> {
        let authority = self.catalog.authority(self.session.current_role());
        visibility::visible_rows(batch, self.facts, &authority).map_err(internal)
    }

    fn all_rows(&self) -> std::result::Result<RecordBatch, ValueError> {
        self.build(Part::All)
    }

    fn parts(
        &self,
        relations: &BTreeSet<Oid>,
        has_shared: bool,
    ) -> std::result::Result<Vec<RecordBatch>, ValueError> {
        let parts = [Part::Of(relations)].into_iter().chain(has_shared.then_some(Part::Shared));
        parts.map(|part| self.build(part)).collect()
    }

    /// Builds the rows of a relation that is not live, or takes them from the cache.
    fn build(&self, part: Part<'_>) -> std::result::Result<RecordBatch, ValueError> {
        let (source, is_shared) = (self.source(part), matches!(part, Part::Shared));
        let key = (
            (
                self.facts.oid,
                is_shared,
                self.facts.name == "pg_constraint" && version_18::is_reported(&*self.session),
            ),
            views::printing_path(self.facts.name, &source),
        );
        let is_cached = matches!(self.content(), Content::Catalog(_)) && source.has_shared();
        let cached = self.made.0.lock().get(&key).filter(|_| is_cached).cloned();
        let batch = match cached {
            Some(batch) => batch,
            None => {
                let mut rows = Rows::new(self.facts, &self.catalog);
                if let Content::Catalog(fill) | Content::Session(fill) = self.content() {
                    with_search_path(key.1.clone(), || fill(&source, &mut rows))?;
                }
                let batch = rows.finish(self.schema.clone())?;
                if is_cached {
                    self.made.insert(key, batch.clone());
                }
                batch
            }
        };
        N_ROWS_READ
            .fetch_add(if is_shared { 0 } else { batch.num_rows() as u64 }, Ordering::Relaxed);
        Ok(batch)
    }
}

impl MadeRows {
    fn insert(&self, key: CacheKey, batch: RecordBatch) {
        let mut made = self.0.lock();
        if made.keys().filter(|it| it.0 == key.0).count() >= CACHED_PATHS_MAX {
            made.retain(|it, _| it.0 != key.0);
        }
        made.insert(key, batch);
    }
}

#[async_impl]
impl TableProvider for SystemTable {
    fn schema(&self) -> SchemaRef {
        self.shown.clone()
    }

    fn table_type(&self) -> TableType {
        TableType::Base
    }

    /// `table_oid = ...` avoids requests for other tables. The plan still applies the filter.
    fn supports_filters_pushdown(
        &self,
        filters: &[&Expr],
    ) -> Result<Vec<TableProviderFilterPushDown>> {
        let content = CONTENTS.get(&(self.facts.schema, self.facts.name));
        let support = |filter: &&Expr| match content {
            Some(Content::Live(view)) if view.uses_filter(filter) => {
                TableProviderFilterPushDown::Inexact
            }
            _ => TableProviderFilterPushDown::Unsupported,
        };
        Ok(filters.iter().map(support).collect())
    }

    async fn scan(
        &self,
        _state: &dyn Session,
        projection: Option<&Vec<usize>>,
        filters: &[Expr],
        _limit: Option<usize>,
    ) -> Result<Arc<dyn ExecutionPlan>> {
        let mut batch = self
            .batch(filters)
            .await
            .map_err(|error| DataFusionError::External(Box::new(error)))?;
        let is_size =
            |at: &usize| class_sizes::COLUMNS.contains(&self.shown.field(*at).name().as_str());
        if self.facts.name == "pg_class" && projection.is_none_or(|it| it.iter().any(is_size)) {
            batch = class_sizes::with_sizes(batch, &self.catalog, self.session.store()).await?;
        }
        let exec = MemorySourceConfig::try_new_exec(
            &[vec![
                version_18::complete(self.facts, batch, &self.shown)
                    .map_err(|error| DataFusionError::External(Box::new(error)))?,
            ]],
            self.shown.clone(),
            projection.cloned(),
        )?;
        Ok(exec as Arc<dyn ExecutionPlan>)
    }
}
