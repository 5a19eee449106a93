//! System views whose rows are requested from the shards or the meta process at each scan.
//!
//! A row of `VIEWS` registers a view. Its columns are in `facts/relations.tsv`.

use std::sync::Arc;

use cortex_cluster::catalog::CatalogStore;
use cortex_planner::catalog::{Catalog, Table};
use cortex_shard_api::{Oid, ValueError};
use datafusion::{
    common::ScalarValue,
    logical_expr::{BinaryExpr, Expr, Operator},
};
use futures::{FutureExt, future::BoxFuture};

use self::Filters::{TableName, TableOid, Unused};
use super::{
    Source, activity, cluster, collections, column_statistics, columns, dropped_tables, locks,
    placement, progress, replicas, rows::Rows, statistics, ttl,
};

pub(super) const VIEWS: &[LiveView] = &[
    view("cortex", "shards", Unused, |it, rows| {
        cluster::shards(it.catalog(), it.store(), rows).boxed()
    }),
    view("cortex", "placements", TableOid, |it, rows| {
        cluster::placements(&it.tables, it.store(), rows).boxed()
    }),
    view("cortex", "keyspaces", TableOid, |it, rows| {
        collections::keyspaces(&it.tables, it.source, rows).boxed()
    }),
    view("cortex", "collections", TableOid, |it, rows| {
        collections::collections(&it.tables, it.source, rows).boxed()
    }),
    view("cortex", "indexes", TableOid, |it, rows| {
        collections::indexes(&it.tables, it.source, rows).boxed()
    }),
    view("cortex", "tenants", Unused, |it, rows| {
        super::tenants::tenants(it.source, rows).map(Ok).boxed()
    }),
    view("cortex", "gateways", Unused, |it, rows| cluster::gateways(it.store(), rows).boxed()),
    view("cortex", "nodes", Unused, |it, rows| cluster::nodes(it.store(), rows).boxed()),
    view("cortex", "ttl", Unused, |it, rows| ttl::ttl(it.catalog(), it.store(), rows).boxed()),
    view("cortex", "dropped_tables", Unused, |it, rows| {
        dropped_tables::dropped_tables(it.source, rows).map(Ok).boxed()
    }),
    view("cortex", "column_copies", Unused, |it, rows| {
        columns::column_copies(it.catalog(), it.store(), rows).boxed()
    }),
    view("cortex", "snapshots", Unused, |it, rows| cluster::snapshots(it.store(), rows).boxed()),
    view("cortex", "replicas", Unused, |it, rows| replicas::replicas(it.store(), rows).boxed()),
    view("pg_catalog", "pg_stat_replication", Unused, |it, rows| {
        replicas::pg_stat_replication(it.source.session, rows).boxed()
    }),
    view("pg_catalog", "pg_replication_slots", Unused, |it, rows| {
        super::slots::pg_replication_slots(it.source, rows).boxed()
    }),
    view("pg_catalog", "pg_stat_user_tables", Unused, |it, rows| {
        statistics::pg_stat_user_tables(it.source, rows).map(Ok).boxed()
    }),
    view("pg_catalog", "pg_stat_all_tables", Unused, |it, rows| {
        statistics::pg_stat_user_tables(it.source, rows).map(Ok).boxed()
    }),
    view("pg_catalog", "pg_stat_user_indexes", Unused, |it, rows| {
        statistics::pg_stat_user_indexes(it.source, rows).map(Ok).boxed()
    }),
    view("pg_catalog", "pg_stat_all_indexes", Unused, |it, rows| {
        statistics::pg_stat_user_indexes(it.source, rows).map(Ok).boxed()
    }),
    view("pg_catalog", "pg_stat_database", Unused, |it, rows| {
        statistics::pg_stat_database(it.source, rows).map(Ok).boxed()
    }),
    view("pg_catalog", "pg_stat_activity", Unused, |it, rows| {
        activity::pg_stat_activity(it.source, rows).map(Ok).boxed()
    }),
    view("cortex", "activity", Unused, |it, rows| {
        activity::activity(it.source, rows).map(Ok).boxed()
    }),
    view("cortex", "lock_waits", Unused, |it, rows| {
        activity::lock_waits(it.source, rows).map(Ok).boxed()
    }),
    view("cortex", "partial_commits", Unused, |it, rows| {
        super::partial_commits::partial_commits(it.source, rows).boxed()
    }),
    view("cortex", "problems", Unused, |it, rows| statistics::problems(it.source, rows).boxed()),
    view("cortex", "metrics", Unused, |it, rows| statistics::metrics(it.source, rows).boxed()),
    view("cortex", "load_history", Unused, |it, rows| {
        statistics::load_history(it.source, rows).boxed()
    }),
    view("pg_catalog", "pg_stats", TableName, |it, rows| {
        column_statistics::pg_stats(it.source, it.filters, rows).map(Ok).boxed()
    }),
    view("pg_catalog", "pg_subscription", Unused, |it, rows| {
        super::subscriptions::pg_subscription(it.source, rows).boxed()
    }),
    view("pg_catalog", "pg_subscription_rel", Unused, |it, rows| {
        super::subscriptions::pg_subscription_rel(it.source, rows).boxed()
    }),
    view("pg_catalog", "pg_stat_subscription", Unused, |it, rows| {
        super::subscriptions::pg_stat_subscription(it.source, rows).boxed()
    }),
    view("pg_catalog", "pg_stat_subscription_stats", Unused, |it, rows| {
        super::subscriptions::error_counts(it.source, rows).boxed()
    }),
    view("pg_catalog", "pg_locks", Unused, |it, rows| {
        locks::pg_locks(it.source.session, rows).boxed()
    }),
    view("pg_catalog", "pg_sequences", Unused, |it, rows| {
        placement::sequences(it.catalog(), it.store(), rows).boxed()
    }),
    view("pg_catalog", "pg_stat_progress_create_index", Unused, |it, rows| {
        progress::create_index(it.catalog(), it.source.session, rows).boxed()
    }),
];

pub(super) struct LiveView {
    pub schema: &'static str,
    pub name: &'static str,
    filters: Filters,
    fill: Fill,
}

/// The conditions with which a view avoids requests for other tables.
enum Filters {
    Unused,
    /// `table_oid = constant`
    TableOid,
    /// `schemaname = constant` and `tablename = constant`
    TableName,
}

type Fill = for<'a> fn(&'a Scan<'a>, &'a mut Rows) -> BoxFuture<'a, Result<(), ValueError>>;

/// The inputs of one scan of a view.
struct Scan<'a> {
    source: &'a Source<'a>,
    filters: &'a [Expr],
    /// The tables that pass the filters. Only views with `TableOid` get any.
    tables: Vec<&'a Arc<Table>>,
}

impl Scan<'_> {
    fn catalog(&self) -> &Catalog {
        self.source.catalog
    }

    fn store(&self) -> &Arc<CatalogStore> {
        self.source.session.store()
    }
}

const fn view(schema: &'static str, name: &'static str, filters: Filters, fill: Fill) -> LiveView {
    LiveView { schema, name, filters, fill }
}

impl LiveView {
    /// Returns true if `fill` can use this condition. The caller must still apply it.
    pub fn uses_filter(&self, filter: &Expr) -> bool {
        match self.filters {
            Unused => false,
            TableOid => table_oid(filter).is_some(),
            TableName => column_statistics::name_filter(filter).is_some(),
        }
    }

    pub async fn fill(
        &self,
        source: &Source<'_>,
        filters: &[Expr],
        rows: &mut Rows,
    ) -> Result<(), ValueError> {
        let tables = match (&self.filters, filters.iter().find_map(table_oid)) {
            (TableOid, Some(oid)) => source.catalog.tables.get(&oid).into_iter().collect(),
            (TableOid, None) => source.catalog.tables.values().collect(),
            (Unused | TableName, _) => Vec::new(),
        };
        (self.fill)(&Scan { source, filters, tables }, rows).await
    }
}

/// The table that a filter asks for.
fn table_oid(filter: &Expr) -> Option<Oid> {
    let Expr::BinaryExpr(BinaryExpr { left, op: Operator::Eq, right }) = filter else {
        return None;
    };
    match (&**left, &**right) {
        (Expr::Column(column), Expr::Literal(ScalarValue::UInt32(Some(oid)), _))
        | (Expr::Literal(ScalarValue::UInt32(Some(oid)), _), Expr::Column(column))
            if column.name == "table_oid" =>
        {
            Some(Oid(*oid))
        }
        _ => None,
    }
}
