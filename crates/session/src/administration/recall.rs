//! Implements `measure_recall`, which compares the results and latency of a vector index with exact
//! search.

use std::{collections::BTreeSet, sync::Arc, time::Instant};

use cortex_errors::{PgError, SqlState};
use cortex_planner::{
    bind::{Binder, ddl::plan::columns_of},
    catalog::{
        Table,
        deparse::{Deparser, column_names, quote},
    },
    operators::nearest::{self, Found, Nearest, Target, Wanted},
};
use cortex_shard_api::{
    Datum, TableDescriptor,
    client::Row,
    descriptor::IndexDescriptor,
    key::row_key_header,
    row::apart::SkippedColumns,
    vector::{SearchEffort, VectorEngine},
};
use futures::StreamExt;

use super::Arguments;
use crate::{
    ddl::parsed_query,
    plans::plan::QueryPlan,
    read::{
        fast_search::find_nearest,
        query::{physical_plan, query_run},
        rows::BatchRows,
    },
    session::{environment::Environment, reads::Reads},
};

/// Maximum `k`. Indexes are not tuned for larger results.
const K_MAX: usize = 1_000;

/// Maximum number of searches. Each one is repeated as an exact search over all rows.
const SAMPLE_MAX: usize = 10_000;

/// Returns one row for each vector index on the column.
pub(super) async fn measure_recall(
    env: &Environment<'_>,
    arguments: &Arguments,
) -> Result<Vec<Row>, PgError> {
    let (table, column) = (arguments.oid(0)?, arguments.text(1)?);
    let k = arguments.count(2, K_MAX)?;
    let sample = arguments.count(3, SAMPLE_MAX)?;
    let catalog = env.catalog();
    let Some(table) = catalog.tables.get(&table) else {
        return Err(PgError::new(SqlState::WRONG_OBJECT_TYPE, "measure_recall() requires a table"));
    };
    if table.is_partitioned() {
        let message = "measure_recall() cannot measure a partitioned table";
        return Err(PgError::new(SqlState::WRONG_OBJECT_TYPE, message)
            .with_hint("Pass one of its partitions, each of which has its own index."));
    }
    let Some(position) = table.descriptor.column(column) else {
        let name = &table.descriptor.name;
        return Err(PgError::new(
            SqlState::UNDEFINED_COLUMN,
            format!("column \"{column}\" of relation \"{name}\" does not exist"),
        ));
    };
    if !catalog.authority(env.settings.current_role()).sees_all(table, Some(position)) {
        let message = format!("permission denied for table {}", table.descriptor.name);
        return Err(PgError::new(SqlState::INSUFFICIENT_PRIVILEGE, message)
            .with_hint("measure_recall() needs SELECT on the column in all rows."));
    }
    let mut rows = Vec::new();
    for (index, descriptor) in table.descriptor.indexes.iter().enumerate() {
        let mut used = BTreeSet::new();
        if let Some(spec) = descriptor.vector() {
            columns_of(&spec.vector, &mut used);
        }
        if used.contains(&position) {
            let vectors = match arguments.values.get(4) {
                Some(Datum::Array(queries)) => given_vectors(&queries.elements, descriptor)?,
                _ => sample_vectors(env, table, index, sample).await?,
            };
            let measured = measure(&env.reads, &table.descriptor, index, k, &vectors).await?;
            rows.push(measured.row(&descriptor.name));
        }
    }
    if rows.is_empty() {
        return Err(PgError::new(
            SqlState::UNDEFINED_OBJECT,
            format!("there is no vector index over column \"{column}\""),
        )
        .with_hint("Create one with CREATE INDEX ... USING hnsw."));
    }
    Ok(rows)
}

fn given_vectors(queries: &[Datum], index: &IndexDescriptor) -> Result<Vec<Target>, PgError> {
    let targets: Option<Vec<_>> = queries.iter().map(|it| nearest::target_in(it, index)).collect();
    targets.filter(|it| it.len() <= SAMPLE_MAX).ok_or_else(|| {
        PgError::new(
            SqlState::INVALID_PARAMETER_VALUE,
            format!("the queries do not fit index \"{}\"", index.name),
        )
        .with_hint(format!(
            "Pass at most {SAMPLE_MAX} vectors with the dimensions of a dense index, and no NULL."
        ))
    })
}

/// Returns the vectors of a random sample of indexed rows.
async fn sample_vectors(
    env: &Environment<'_>,
    table: &Table,
    index: usize,
    n: usize,
) -> Result<Vec<Target>, PgError> {
    let descriptor = &table.descriptor;
    let Some(spec) = descriptor.indexes.get(index).and_then(|index| index.vector()) else {
        return Ok(Vec::new());
    };
    let namespace = env.namespace();
    let columns = column_names(table);
    let deparser = Deparser { catalog: &namespace.catalog, columns: &columns, pretty: false };
    let vector = deparser.top(&spec.vector);
    let predicate = spec.predicate.as_ref().map_or("true".to_owned(), |it| deparser.top(it));
    let sql = format!(
        "SELECT {vector} FROM {}.{} WHERE ({vector}) IS NOT NULL AND {predicate} ORDER BY random() LIMIT {n}",
        quote(&descriptor.schema),
        quote(&descriptor.name),
    );
    let query = parsed_query(&sql)?;
    let eval = env.eval_context();
    let mut binder = Binder::for_principal(
        cortex_planner::bind::security::Principal::SERVER,
        &namespace,
        &eval.settings,
        sql.into(),
        Vec::new(),
    );
    let plan = QueryPlan::new(binder.bind_query(&query)?);
    let run = query_run(env, env.reads.read_base())?;
    let mut batches = run.stream(physical_plan(&run, &plan, &[], &[]).await?);
    let types = [spec.vector.ty().ty];
    let mut vectors = Vec::new();
    while let Some(batch) = batches.next().await {
        let batch = batch?;
        let rows = BatchRows::new(&batch, &types);
        for row in 0..batch.num_rows() {
            vectors.extend(rows.row(row)?.iter().filter_map(|it| nearest::target(it, spec)));
        }
    }
    Ok(vectors)
}

async fn measure(
    reads: &Reads<'_>,
    table: &Arc<TableDescriptor>,
    index: usize,
    k: usize,
    vectors: &[Target],
) -> Result<RecallTotals, PgError> {
    let shards = table.written_shards();
    let engine = VectorEngine::of(table, index);
    let effort = reads.settings.search_effort(engine, shards.len());
    let effort = SearchEffort { exact: false, ..effort };
    let all = SearchEffort { exact: true, tuples_max: None, ..effort };
    let mut measured = RecallTotals::default();
    for vector in vectors {
        let wanted = Wanted {
            vector: vector.clone(),
            rows: k,
            parameters: Arc::from([]),
            distance_max: None,
            shards: shards.clone(),
        };
        let began = Instant::now();
        let found = distances(reads, table, index, &wanted, effort).await?;
        let searched = Instant::now();
        let exact = distances(reads, table, index, &wanted, all).await?;
        measured.seconds += (searched - began).as_secs_f64();
        measured.seconds_exact += searched.elapsed().as_secs_f64();
        measured.add(&found, &exact);
    }
    Ok(measured)
}

/// Distances of the nearest rows, ascending.
async fn distances(
    reads: &Reads<'_>,
    table: &Arc<TableDescriptor>,
    index: usize,
    wanted: &Wanted,
    effort: SearchEffort,
) -> Result<Vec<f64>, PgError> {
    let nearest = Nearest {
        index,
        filter: None,
        with_ties: false,
        may_lack_vector: false,
        key_header: row_key_header(table),
    };
    let effort = move |_: usize| effort;
    let found = find_nearest(
        reads,
        (table, SkippedColumns::ALL),
        nearest,
        wanted,
        &effort,
        &mut Vec::new(),
    )
    .await?;
    let rows = found.into_iter().flat_map(|found| match found {
        Found::Rows(rows) | Found::CutShort { rows, .. } => rows,
        // Only where ties matter, or rows without a vector.
        Found::Unknown => Vec::new(),
    });
    Ok(rows.map(|row| row.distance).collect())
}

/// Sums over all searches.
#[derive(Debug, Default)]
struct RecallTotals {
    searches: usize,
    /// Number of rows in the exact results, and how many of them the index found.
    rows: usize,
    found: usize,
    seconds: f64,
    seconds_exact: f64,
}

impl RecallTotals {
    /// Compares distances instead of keys, because a row that ties with the last exact result is
    /// equally good.
    fn add(&mut self, found: &[f64], exact: &[f64]) {
        self.searches += 1;
        self.rows += exact.len();
        if let Some(last) = exact.last() {
            self.found += found.iter().filter(|distance| distance.total_cmp(last).is_le()).count();
        }
    }

    fn row(&self, index: &str) -> Row {
        let per_search = |seconds: f64| match self.searches {
            0 => Datum::Null,
            n => Datum::Float8(seconds * 1000.0 / n as f64),
        };
        let recall = match self.rows {
            0 => Datum::Null,
            rows => Datum::Float8(self.found as f64 / rows as f64),
        };
        vec![
            Datum::Text(index.into()),
            recall,
            per_search(self.seconds),
            per_search(self.seconds_exact),
            Datum::Int4(self.searches as i32),
        ]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rows_at_equal_distances_are_equally_good() {
        let mut measured = RecallTotals::default();
        measured.add(&[0.0, 1.0, 1.0], &[0.0, 1.0, 1.0]);
        measured.add(&[0.0, 2.0, 3.0], &[0.0, 1.0, 1.0]);
        assert_eq!((measured.searches, measured.rows, measured.found), (2, 6, 4));
        assert!(matches!(measured.row("i")[1], Datum::Float8(recall) if recall == 4.0 / 6.0));
        assert!(matches!(RecallTotals::default().row("i")[1], Datum::Null));
    }
}
