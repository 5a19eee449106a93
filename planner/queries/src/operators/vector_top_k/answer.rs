//! Finds the nearest rows for a batch of queries.

use std::sync::Arc;

use cortex_functions::{scalar, session::EvalContext};
use cortex_shard_api::{
    Datum, ScalarExpr, ShardError, ShardId, SqlType, ValueError,
    key::row_key_header,
    row::apart::{self, SkippedColumns},
    value::arrow::{RowBatchBuilder, array_from_datums, datum_at},
    vector::{NearestRequest, NearestSearch, Neighbor, VectorEngine},
};
use datafusion::{
    arrow::{
        array::{ArrayRef, UInt32Array},
        compute::take,
        datatypes::SchemaRef,
        record_batch::{RecordBatch, RecordBatchOptions},
    },
    common::internal_datafusion_err,
    error::{DataFusionError, Result},
    physical_expr::PhysicalExpr,
};
use futures::future::try_join_all;

use super::{
    Output, SearchShape,
    exec::{Asked, Planned},
};
use crate::{
    operators::{
        StatementContext,
        nearest::{self, Found, Nearest, Wanted},
        scatter::external,
    },
    route,
};

/// The state of one execution of the operator.
pub struct SearchExecution {
    pub planned: Arc<Planned>,
    pub schema: SchemaRef,
    pub statement: Arc<StatementContext>,
    pub eval: Arc<EvalContext>,
}

/// The result of a batch of queries.
pub struct Answer {
    pub rows: RecordBatch,
    /// The query columns that are passed on to the result rows.
    pub carried: Vec<ArrayRef>,
    /// Queries that the index could not answer.
    pub unknown: Vec<usize>,
}

/// A row found, with its query.
struct Hit {
    query: usize,
    row: Neighbor,
}

impl SearchExecution {
    pub async fn answer(
        &self,
        queries: &RecordBatch,
        asked: &mut Vec<nearest::Asked>,
    ) -> Result<Answer> {
        let column =
            |expr: &Arc<dyn PhysicalExpr>| expr.evaluate(queries)?.into_array(queries.num_rows());
        let carried = self.planned.asked.carried.iter().map(column).collect::<Result<Vec<_>>>()?;
        let parameters = parameters(&self.planned.asked, &self.planned.shape, queries)?;
        let (limit, offset) =
            (column(&self.planned.asked.limit)?, column(&self.planned.asked.offset)?);
        let vector = column(&self.planned.asked.vector)?;
        let (mut wanted, mut places, mut unknown) = (Vec::new(), Vec::new(), Vec::new());
        for (query, parameters) in parameters.iter().enumerate() {
            let value = |array: &ArrayRef, ty| datum_at(array, query, ty).map_err(value_error);
            let (limit, offset) = (value(&limit, SqlType::Int8)?, value(&offset, SqlType::Int8)?);
            let rows = nearest::rows_wanted(&limit, &offset);
            let vector = value(&vector, self.planned.shape.vector_type)?;
            match self.wanted(&vector, rows, parameters.clone())? {
                Some(one) => {
                    wanted.push(one);
                    places.push(query);
                }
                None => unknown.push(query),
            }
        }
        let mut found = self.find(&wanted, asked).await?;
        if !self.planned.shape.parents.is_empty() {
            let queries = wanted.iter().zip(std::mem::take(&mut found));
            let checks: Vec<_> =
                queries.map(|(wanted, rows)| self.replace_orphans(wanted, rows)).collect();
            for (rows, further) in try_join_all(checks).await? {
                found.push(rows);
                asked.extend(further);
            }
        }
        let mut hits = Vec::new();
        for (query, found) in places.into_iter().zip(found) {
            let rows = match found {
                Found::Rows(rows) => rows,
                Found::CutShort { rows, wanted } => {
                    self.statement.note_cut_short(rows.len(), wanted);
                    rows
                }
                Found::Unknown => {
                    unknown.push(query);
                    continue;
                }
            };
            for row in rows {
                if self.is_inside(&row, &parameters[query])? {
                    hits.push(Hit { query, row });
                }
            }
        }
        let table = &self.planned.shape.table.descriptor;
        if let Some(report) = self.statement.on_sort.as_ref().filter(|_| !unknown.is_empty())
            && table.indexes[self.planned.shape.index].vector().is_some()
        {
            report(table.oid);
        }
        Ok(Answer { rows: self.batch(&hits, &carried, &parameters)?, carried, unknown })
    }

    /// Returns the search arguments of a query, or `None` if the index cannot answer it.
    fn wanted(
        &self,
        vector: &Datum,
        rows: Option<usize>,
        parameters: Arc<[Datum]>,
    ) -> Result<Option<Wanted>> {
        let table = &self.planned.shape.table.descriptor;
        let vector = table
            .indexes
            .get(self.planned.shape.index)
            .and_then(|index| nearest::target_in(vector, index));
        let limit = nearest::distance_limit(
            self.planned.shape.distance_max.as_ref(),
            &parameters,
            &self.eval,
        );
        let (Some(rows), Some(vector), Ok(distance_max)) = (rows, vector, limit) else {
            return Ok(None);
        };
        let filter = self.planned.shape.filter.as_ref();
        let mut route = route::for_scalar(table, filter, &parameters, &self.eval);
        let is_left_out = |shard: ShardId| self.statement.is_left_out(shard);
        route.use_other_copy(is_left_out);
        let shards = route.scans.iter().map(|scan| scan.shard);
        let shards = shards.filter(|shard| !is_left_out(*shard)).collect();
        Ok(Some(Wanted { vector, rows, parameters, distance_max, shards }))
    }

    pub(super) async fn find(
        &self,
        wanted: &[Wanted],
        asked: &mut Vec<nearest::Asked>,
    ) -> Result<Vec<Found>> {
        let shape = &self.planned.shape;
        let nearest = Nearest {
            index: shape.index,
            filter: shape.filter.as_ref(),
            with_ties: shape.with_ties,
            may_lack_vector: shape.may_lack_vector,
            key_header: row_key_header(&shape.table.descriptor),
        };
        let ask = |shard: ShardId, search: NearestSearch| async move {
            let mut context = self.statement.context(shard).await?;
            context.skipped_columns = self.skipped_columns();
            let table = shape.table.descriptor.clone();
            let request = NearestRequest { context, table, search };
            self.statement.client(shard)?.nearest(request).await
        };
        let engine = VectorEngine::of(&shape.table.descriptor, shape.index);
        let effort = |shards: usize| self.statement.search_effort(engine, shards);
        let ranker = self.statement.ranker.as_deref().map(|it| (it, &*shape.table.descriptor));
        let found =
            nearest::find_ranked::<ShardError, _>(nearest, wanted, ranker, &effort, ask, asked)
                .await;
        found.map_err(external)
    }

    fn skipped_columns(&self) -> SkippedColumns {
        let exprs = self.planned.outputs.iter().filter_map(|output| match output {
            Output::Row(expr, _) => Some(expr),
            Output::Query(_) | Output::Key | Output::Version => None,
        });
        let joined = self.planned.shape.parents.iter().flat_map(|it| parameters_of(&it.condition));
        SkippedColumns::ALL.except_inputs(exprs).except(joined)
    }

    /// Whether a row found is near enough.
    fn is_inside(&self, row: &Neighbor, parameters: &[Datum]) -> Result<bool> {
        nearest::is_inside(self.planned.shape.radius.as_ref(), row.distance, parameters, &self.eval)
            .map_err(value_error)
    }

    /// The rows found as the node's columns.
    fn batch(
        &self,
        hits: &[Hit],
        carried: &[ArrayRef],
        parameters: &[Arc<[Datum]>],
    ) -> Result<RecordBatch> {
        let table = &self.planned.shape.table.descriptor;
        let stored: Vec<usize> = self.planned.outputs.iter().filter_map(stored_column).collect();
        let is_identity = |output: &Output| matches!(output, Output::Key | Output::Version);
        let with_identity = self.planned.outputs.iter().any(is_identity);
        let mut builder = RowBatchBuilder::new(table, &stored, with_identity, hits.len());
        for Hit { row, .. } in hits {
            builder.push(&row.row.key, row.row.version, &row.row.value).map_err(value_error)?;
        }
        let rows = builder.finish().map_err(value_error)?;
        let (own, identity) = rows.columns().split_at(stored.len());
        let mut stored = own.iter();
        let lost = || internal_datafusion_err!("a search result row lacks a column");
        let owners: UInt32Array = hits.iter().map(|hit| hit.query as u32).collect();
        let columns = self.planned.outputs.iter().map(|output| match output {
            Output::Query(place) => Ok(take(&carried[*place], &owners, None)?),
            Output::Row(expr, ty) if stored_column(output).is_none() => {
                let values = hits.iter().map(|hit| {
                    let row = apart::decode(table, &hit.row.row.value, SkippedColumns::NONE)?;
                    scalar::evaluate(expr, &row, &parameters[hit.query], &self.eval)
                });
                let values = values.collect::<Result<Vec<Datum>, ValueError>>();
                let values = values.map_err(value_error)?;
                array_from_datums(*ty, &values).map_err(value_error)
            }
            Output::Row(..) => stored.next().cloned().ok_or_else(lost),
            Output::Key => identity.first().cloned().ok_or_else(lost),
            Output::Version => identity.last().cloned().ok_or_else(lost),
        });
        let columns = columns.collect::<Result<Vec<_>>>()?;
        let options = RecordBatchOptions::new().with_row_count(Some(hits.len()));
        Ok(RecordBatch::try_new_with_options(self.schema.clone(), columns, &options)?)
    }
}

/// Evaluates the search parameters for each query.
pub fn parameters(
    asked: &Asked,
    shape: &SearchShape,
    queries: &RecordBatch,
) -> Result<Vec<Arc<[Datum]>>> {
    let n = queries.num_rows();
    let columns = asked.parameters.iter().map(|expr| expr.evaluate(queries)?.into_array(n));
    let columns = columns.collect::<Result<Vec<_>>>()?;
    let row = |query: usize| {
        let values = columns.iter().zip(&shape.parameter_types);
        let values = values.map(|(array, ty)| datum_at(array, query, *ty));
        values.collect::<Result<Arc<[Datum]>, ValueError>>().map_err(value_error)
    };
    (0..n).map(row).collect()
}

/// The column of the table that an output is, if it is one.
fn stored_column(output: &Output) -> Option<usize> {
    match output {
        Output::Row(ScalarExpr::Column { position, .. }, _) => Some(*position),
        Output::Row(..) | Output::Query(_) | Output::Key | Output::Version => None,
    }
}

fn value_error(error: ValueError) -> DataFusionError {
    DataFusionError::External(Box::new(error))
}

fn parameters_of(expr: &ScalarExpr) -> Vec<usize> {
    match expr {
        ScalarExpr::Parameter { index, .. } => vec![*index],
        _ => scalar::children(expr).into_iter().flat_map(parameters_of).collect(),
    }
}
