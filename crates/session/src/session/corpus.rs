//! Weights the BM25 queries of a statement by the statistics of all shards (docs/adr/0027).

use std::{collections::HashMap, fmt, sync::Arc};

use cortex_cluster::Shards;
use cortex_errors::PgError;
use cortex_functions::{
    session::{EvalContext, SessionFunctions, Stop},
    terms::bm25::{self, Query},
};
use cortex_planner::{catalog::Catalog, route};
use cortex_shard_api::{
    Datum, Oid, ValueError, ValueErrorKind,
    bm25::CorpusCounts,
    client::Arbiter,
    client::RequestContext,
    vector::{NearestQuery, NearestRequest, NearestSearch, SearchEffort, SearchedPartition},
};
use cortex_system_catalog::functions::wait_for;
use futures::future::try_join_all;
use parking_lot::Mutex;

use super::functions::SessionHandle;

/// The session functions of one execution that uses `<@>`.
pub(super) struct Corpus {
    session: Arc<SessionHandle>,
    catalog: Arc<Catalog>,
    shards: Shards,
    context: RequestContext,
    /// By index and search text. All rows of the execution must get the same weights.
    weighted: Mutex<HashMap<(Oid, String), Datum>>,
}

impl Corpus {
    pub fn new(
        session: Arc<SessionHandle>,
        catalog: Arc<Catalog>,
        shards: Shards,
        context: RequestContext,
    ) -> Corpus {
        Corpus { session, catalog, shards, context, weighted: Mutex::default() }
    }

    fn weigh(
        &self,
        text: &str,
        (table, index): (Oid, Oid),
        stop: &Stop,
    ) -> Result<Query, ValueError> {
        let found = self.catalog.tables.get(&table).map(|it| &it.descriptor).and_then(|table| {
            let position =
                table.indexes.iter().position(|it| it.oid == index && !it.is_internal())?;
            Some((table.clone(), position, table.indexes[position].bm25()?))
        });
        let (table, index, spec) = found.ok_or_else(|| {
            ValueError::new(ValueErrorKind::UndefinedObject, "the BM25 index no longer exists")
        })?;
        let query = Query::new(bm25::config(spec)?, text)?;
        let other = Datum::Text(query.to_string().into());
        let queries = vec![NearestQuery {
            vector: [].into(),
            k: 0,
            parameters: [].into(),
            distance_max: None,
            other,
            ranked: None,
        }];
        // The documents of all partitions form one corpus.
        let whole = self.catalog.with_partitions(self.catalog.tables[&table.oid].clone())?;
        let partitions = whole.family.iter().flat_map(|it| it.leaves()).filter_map(|member| {
            let Arbiter::Index(index) = member.own_index(&whole, Arbiter::Index(index))? else {
                return None;
            };
            let table = member.table.descriptor.clone();
            Some(SearchedPartition { table, index, filter: None, ranked: None })
        });
        let (partitions, effort) = (partitions.collect(), SearchEffort::default());
        let search = NearestSearch { index, filter: None, queries, effort, partitions };
        let request = NearestRequest { context: self.context.clone(), table, search };
        let counts = wait_for(count(self.shards.clone(), request), None, stop)
            .ok_or_else(|| {
                ValueError::new(ValueErrorKind::QueryCanceled, "the statement has ended")
            })?
            .map_err(|error| {
                ValueError::new(
                    ValueErrorKind::Internal,
                    self.session.shard_error.lock().insert(error).message.clone(),
                )
            })?;
        Ok(query.weighted(
            spec.parameters(),
            counts.n_documents,
            counts.n_words,
            &counts.n_with_term,
        ))
    }
}

/// Sums the statistics of all shards of the table, even if the statement reads only one.
async fn count(shards: Shards, request: NearestRequest) -> Result<CorpusCounts, PgError> {
    let (shards, request) = (&shards, &request);
    let all = route::shards_for_scalar(&request.table, None, &[], &EvalContext::default());
    let asked = Vec::from_iter(all.into_iter().map(|shard| async move {
        Ok::<_, PgError>(shards.get(shard)?.nearest(request.clone()).await?)
    }));
    let (answers, mut sum) = (try_join_all(asked).await?, CorpusCounts::default());
    answers.iter().flatten().flat_map(|it| &it.statistics.corpus).for_each(|it| sum.add(it));
    Ok(sum)
}

impl SessionFunctions for Corpus {
    fn call(&self, signature: &str, args: &[Datum]) -> Result<Datum, ValueError> {
        self.call_until(signature, args, &Stop::default())
    }

    fn call_until(
        &self,
        signature: &str,
        args: &[Datum],
        stop: &Stop,
    ) -> Result<Datum, ValueError> {
        let (true, [Datum::Text(text), Datum::Oid(table), Datum::Oid(index)]) =
            (signature.starts_with(bm25::QUERY), args)
        else {
            return self.session.call_until(signature, args, stop);
        };
        let key = (Oid(*index), text.to_string());
        if let Some(known) = self.weighted.lock().get(&key) {
            return Ok(known.clone());
        }
        let query = self.weigh(text, (Oid(*table), key.0), stop)?;
        Ok(self.weighted.lock().entry(key).or_insert(Datum::Text(query.to_string().into())).clone())
    }
}

impl fmt::Debug for Corpus {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Corpus").field("context", &self.context).finish_non_exhaustive()
    }
}
