//! Computes the system relations of pg_catalog, information_schema and cortex from one catalog
//! version.
//!
//! `facts` lists the relations and their columns. A relation has a function that builds its rows,
//! or is empty. Rows are built when a scan begins. Rows that depend only on the catalog are cached
//! with its version.

use std::{
    collections::HashMap,
    sync::{Arc, LazyLock},
};

use arrow::{
    datatypes::{Schema, SchemaRef},
    record_batch::RecordBatch,
};
use cortex_async_impl::async_impl;
use cortex_planner::catalog::{
    Catalog, SystemRelation, SystemRelations, deparse::with_search_path,
};
use cortex_shard_api::{Oid, ValueError, value::arrow::plan_field};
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

mod dependencies;

mod builtins;

mod extensions;

mod globals;

pub(crate) mod views;

mod sessions;

mod activity;

mod statistics;

mod partial_commits;

pub(crate) mod privileges;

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

pub mod replicas;

mod collections;

mod descriptions;

mod progress;

mod columns;

mod text_search;
mod ttl;

mod live;

mod source;

pub use self::{
    builtins::{named_arguments, support_functions},
    source::Source,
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
    let lists: [(&str, &[(&str, Fill)]); 18] = [
        ("pg_catalog", citus::RELATIONS),
        ("pg_catalog", text_search::RELATIONS),
        ("pg_catalog", routines::RELATIONS),
        ("pg_catalog", privileges::RELATIONS),
        ("information_schema", privileges::STANDARD_RELATIONS),
        ("pg_catalog", classes::RELATIONS),
        ("pg_catalog", indexes::RELATIONS),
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

/// Cache of the batches built from one catalog version, by relation and search path.
#[derive(Debug, Default)]
pub struct MadeRows(Mutex<HashMap<(Oid, Vec<String>), RecordBatch>>);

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
        Some(Arc::new(SystemRelation {
            oid: facts.oid,
            schema: facts.schema,
            name: facts.name,
            columns: facts.columns.iter().map(|column| (column.name, column.ty)).collect(),
            always_empty: !CONTENTS.contains_key(&(facts.schema, facts.name)),
            provider: Arc::new(SystemTable {
                facts,
                schema: schema_of(facts),
                catalog: self.catalog.clone(),
                session: self.session.clone(),
                made: self.made.clone(),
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
#[derive(Debug)]
struct SystemTable {
    facts: &'static RelationFacts,
    schema: SchemaRef,
    catalog: Arc<Catalog>,
    session: Arc<dyn SessionInfo>,
    made: Arc<MadeRows>,
}

impl SystemTable {
    /// Returns the rows. A view over tables leaves out the tables that the filters exclude.
    async fn batch(&self, filters: &[Expr]) -> std::result::Result<RecordBatch, ValueError> {
        let key = (self.facts.schema, self.facts.name);
        let content = CONTENTS.get(&key).copied().unwrap_or(Content::Empty);
        let mut rows = Rows::new(self.facts, &self.catalog);
        let source = Source { catalog: &self.catalog, session: &*self.session };
        let path = views::printing_path(self.facts.name, &source);
        match content {
            Content::Empty => {}
            Content::Live(view) => view.fill(&source, filters, &mut rows).await?,
            Content::Session(fill) => with_search_path(path, || fill(&source, &mut rows))?,
            Content::Catalog(fill) => {
                let key = (self.facts.oid, path.clone());
                if let Some(batch) = self.made.0.lock().get(&key) {
                    return Ok(batch.clone());
                }
                with_search_path(path, || fill(&source, &mut rows))?;
                let batch = rows.finish(self.schema.clone())?;
                let mut made = self.made.0.lock();
                if made.keys().filter(|it| it.0 == key.0).count() >= CACHED_PATHS_MAX {
                    made.retain(|it, _| it.0 != key.0);
                }
                made.insert(key, batch.clone());
                return Ok(batch);
            }
        }
        rows.finish(self.schema.clone())
    }
}

#[async_impl]
impl TableProvider for SystemTable {
    fn schema(&self) -> SchemaRef {
        self.schema.clone()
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
        batch = visibility::visible_rows(
            batch,
            self.facts,
            &self.catalog.authority(self.session.current_role()),
        )?;
        let is_size =
            |at: &usize| class_sizes::COLUMNS.contains(&self.schema.field(*at).name().as_str());
        if self.facts.name == "pg_class" && projection.is_none_or(|it| it.iter().any(is_size)) {
            batch = class_sizes::with_sizes(batch, &self.catalog, self.session.store()).await?;
        }
        let exec = MemorySourceConfig::try_new_exec(
            &[vec![batch]],
            self.schema.clone(),
            projection.cloned(),
        )?;
        Ok(exec as Arc<dyn ExecutionPlan>)
    }
}
