//! System relations: pg_catalog, information_schema and cortex, computed from one version of the catalog.
//!
//! `facts` says which there are and what columns they have; each has a function here that makes its rows, or none and is
//! empty. Rows are made when a scan begins; those that depend on the catalog alone are kept with its version.

use std::{
    collections::HashMap,
    sync::{Arc, LazyLock},
};

use arrow::{
    datatypes::{Schema, SchemaRef},
    record_batch::RecordBatch,
};
use async_trait::async_trait;
use cortex_planner::catalog::{Catalog, SystemRelation, SystemRelations};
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

/// Which relations there are.
pub mod facts;

/// Making rows.
mod rows;

/// pg_class, pg_attribute and their like.
mod classes;

/// Row counts in pg_class.
mod class_sizes;

/// pg_stats.
mod column_statistics;

/// pg_index, access methods and operator classes.
mod indexes;

/// pg_type, pg_enum.
mod user_types;

/// pg_type: row types of tables and views.
mod row_types;

/// pg_constraint.
mod constraints;

/// pg_depend, pg_description.
mod dependencies;

/// Types, functions, operators and other objects that do not change.
mod builtins;

/// pg_extension, and what belongs to extensions.
mod extensions;

/// Schemas, roles, the database.
mod globals;

/// pg_tables, pg_views, pg_indexes, pg_rewrite, and statistics by table and index.
pub(crate) mod views;

/// pg_settings, pg_stat_activity.
mod sessions;

/// pg_locks.
mod locks;

/// information_schema.
mod information_schema;

/// What it says of types.
mod standard_types;

/// cortex: which shard holds what, as the catalog says.
mod placement;

/// What tables hold on their shards.
mod held;

/// cortex: members and what they hold.
mod cluster;

/// cortex.replicas, pg_stat_replication.
pub(crate) mod replicas;

/// cortex: keyspaces, collections and indexes with what they hold.
mod collections;

/// cortex: relations as DESCRIBE shows them.
mod descriptions;

/// pg_stat_progress_create_index.
mod progress;

/// cortex.column_copies.
mod columns;

/// cortex.ttl.
mod ttl;

/// The table of views that query the cluster.
mod live;

/// What they are made from.
mod source;

pub use self::{
    builtins::{named_arguments, support_functions},
    source::Source,
};

/// How a relation's rows are made.
#[derive(Clone, Copy)]
enum Content {
    /// From the catalog version alone: kept with it.
    Catalog(Fill),
    /// From the session, or from what changes without a new version.
    Session(Fill),
    /// Requested from the shards or the meta process.
    Live(&'static live::LiveView),
    /// Nothing of the kind exists here.
    Empty,
}

static CONTENTS: LazyLock<HashMap<(&'static str, &'static str), Content>> = LazyLock::new(|| {
    let mut contents = HashMap::new();
    let lists: [(&str, &[(&str, Fill)]); 13] = [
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

/// Batches made of a catalog version, by relation.
#[derive(Debug, Default)]
pub struct MadeRows(Mutex<HashMap<(&'static str, &'static str), RecordBatch>>);

impl SystemCatalog {
    /// `made` may be shared by everyone who has the same version (the same `Arc`).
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

/// Made once for each relation: catalog queries name many.
fn schema_of(facts: &RelationFacts) -> SchemaRef {
    static SCHEMAS: LazyLock<Mutex<HashMap<Oid, SchemaRef>>> = LazyLock::new(Mutex::default);
    let mut schemas = SCHEMAS.lock();
    let schema = schemas.entry(facts.oid).or_insert_with(|| {
        // Outer joins and views make NULLs of anything, so no column promises not to be NULL.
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
        match content {
            Content::Empty => {}
            Content::Live(view) => view.fill(&source, filters, &mut rows).await?,
            Content::Session(fill) => fill(&source, &mut rows)?,
            Content::Catalog(fill) if views::depends_on_search_path(self.facts.name, &source) => {
                fill(&source, &mut rows)?;
            }
            Content::Catalog(fill) => {
                if let Some(batch) = self.made.0.lock().get(&key) {
                    return Ok(batch.clone());
                }
                fill(&source, &mut rows)?;
                let batch = rows.finish(self.schema.clone())?;
                self.made.0.lock().insert(key, batch.clone());
                return Ok(batch);
            }
        }
        rows.finish(self.schema.clone())
    }
}

#[async_trait]
impl TableProvider for SystemTable {
    fn schema(&self) -> SchemaRef {
        self.schema.clone()
    }

    fn table_type(&self) -> TableType {
        TableType::Base
    }

    /// `table_oid = ...` saves asking for all other tables; it is applied again above.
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
            |at: &usize| class_sizes::COLUMNS.contains(&self.schema.field(*at).name().as_str());
        if self.facts.name == "pg_class" && projection.is_none_or(|it| it.iter().any(is_size)) {
            batch = class_sizes::with_sizes(batch, &self.catalog, self.session.store()).await?;
        }
        let exec = MemorySourceConfig::try_new_exec(
            &[vec![batch]],
            self.schema.clone(),
            projection.cloned(),
        )?;
        Ok(exec)
    }
}
