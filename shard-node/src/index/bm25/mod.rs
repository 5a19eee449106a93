//! BM25 searches (docs/adr/0027). The result is exact: the first rows by score and primary key.

mod cache;
mod documents;
mod postings;
mod rank;
mod reader;
mod stored;

use std::{sync::Arc, time::Instant};

use bytes::Bytes;
use cortex_functions::{scalar, session::EvalContext, terms::bm25};
use cortex_shard_api::{
    ScalarExpr, ShardError, TableDescriptor,
    bm25::{CorpusCounts, EVERY_DOCUMENT},
    client::{Access, RequestContext, ScanSpec, StoredRow},
    key::{row_key_header, storage_ranges},
    vector::{NearestQuery, NearestRows, NearestSearch, SearchStatistics},
};

pub(crate) use self::cache::PostingCaches;
use self::{postings::Postings, reader::Reader};
use super::{
    StopOnDrop,
    best::{Best, Budget},
    needed::Needed,
};
use crate::{scan, shard::Shard, txn::snapshot::ReadView, write::eval_context};

/// Answers `nearest` for a BM25 index.
pub(super) async fn nearest(
    shard: &Shard,
    (context, view): (&RequestContext, ReadView),
    table: Arc<TableDescriptor>,
    asked: NearestSearch,
) -> Result<Vec<NearestRows>, ShardError> {
    let inputs = table.indexes.get(asked.index).into_iter().flat_map(|it| it.input_columns());
    let view = view.skipping(context.skipped_columns.except_inputs(&asked.filter).except(inputs));
    let (core, eval) = (shard.core.clone(), eval_context(context));
    let _stop = StopOnDrop(eval.stop.clone());
    let answers = crate::blocking(move || {
        let reader = Reader::new(&core, &view, (&table, asked.index), &eval.stop)?;
        let search = Search {
            reader,
            filter: asked.filter.as_ref().map(|it| (it, Needed::by(table.clone(), [it]))),
            eval: &eval,
        };
        let mut budget = Budget::default();
        let answers = asked.queries.iter().map(|it| search.answer(it, &mut budget)).collect();
        core.postings.evict();
        answers
    });
    answers.await.map_err(|_| shard.stopped())?
}

/// The state that the queries of one request share.
struct Search<'a> {
    reader: Reader<'a>,
    filter: Option<(&'a ScalarExpr, Needed)>,
    eval: &'a EvalContext,
}

impl Search<'_> {
    fn answer(&self, asked: &NearestQuery, budget: &mut Budget) -> Result<NearestRows, ShardError> {
        let (started, query) = (Instant::now(), bm25::query(&asked.other)?);
        let Reader { core, view, table, index, cache, .. } = &self.reader;
        let lists = self.reader.lists(query.terms())?;
        // The first list has all rows whose text is not NULL.
        let cached = lists.as_ref().and_then(|lists| lists.split_first());
        let mut statistics = SearchStatistics {
            strategy: if cached.is_some() { "block-max" } else { "merge" }.to_owned(),
            is_complete: true,
            ..SearchStatistics::default()
        };
        if asked.k == 0 {
            statistics.corpus = Some(match cached {
                Some((documents, lists)) => CorpusCounts {
                    n_documents: documents.n_documents,
                    n_words: documents.n_words,
                    n_with_term: lists.iter().map(|it| it.n_documents).collect(),
                },
                None => stored::counts(&self.reader, &query)?,
            });
            return Ok(NearestRows { rows: Vec::new(), statistics });
        }
        let mut best = Best::new(asked.k, asked.distance_max, row_key_header(table));
        let mut offer = |key: &[u8], distance| {
            self.reader.check_stop()?;
            if best.wants_row(distance, key)
                && let Some(row) =
                    scan::indexed_row(view, table, index, &Bytes::copy_from_slice(key), core.id)?
                && self.passes(&row, asked, &mut statistics)?
            {
                best.offer(&row, distance, budget)?;
            }
            Ok::<_, ShardError>(best.limit().map_or(0.0, |distance| -distance))
        };
        match cached {
            Some((_, lists)) => rank::rank(&query, lists, |document, distance| {
                let key = cache.documents.read().key(document).to_vec();
                offer(&key, distance)
            })?,
            None => {
                stored::rank(&self.reader, &query, |key, distance| offer(key, distance).map(drop))?
            }
        }
        // Rows without any of the terms follow with the score 0, as they do in a scan.
        for row in
            best.wants(0.0).then(|| self.rows_by_primary_key()).transpose()?.into_iter().flatten()
        {
            let row = row?;
            self.reader.check_stop()?;
            if !best.wants_row(0.0, &row.key) {
                break;
            }
            let document = cache.documents.read().find(&row.key);
            let is_in = |list: &Arc<Postings>| document.is_some_and(|it| list.contains(it));
            let (is_ranked, has_text) = match cached {
                Some((documents, lists)) => (lists.iter().any(is_in), is_in(documents)),
                None => (
                    stored::has_any(&self.reader, query.terms(), &row.key)?,
                    stored::has_any(&self.reader, [EVERY_DOCUMENT], &row.key)?,
                ),
            };
            if is_ranked || !self.passes(&row, asked, &mut statistics)? {
                continue;
            }
            match has_text {
                true => best.offer(&row, 0.0, budget)?,
                false => statistics.is_complete = false,
            }
        }
        statistics.nanos = started.elapsed().as_nanos() as u64;
        Ok(NearestRows { rows: best.finish(), statistics })
    }

    fn passes(
        &self,
        row: &StoredRow,
        asked: &NearestQuery,
        statistics: &mut SearchStatistics,
    ) -> Result<bool, ShardError> {
        let passes = match &self.filter {
            Some((filter, needed)) => {
                scalar::holds(filter, &needed.read(&row.value)?, &asked.parameters, self.eval)?
            }
            None => true,
        };
        statistics.candidates += 1;
        statistics.passed += u64::from(passes);
        Ok(passes)
    }

    fn rows_by_primary_key(&self) -> Result<scan::Rows, ShardError> {
        let Reader { core, view, table, .. } = self.reader;
        let access = match table.key_order_index() {
            Some((index, found)) => {
                Access::IndexRanges { index, ranges: storage_ranges(found.storage) }
            }
            None if table.has_slot() => Access::AcrossSlots(storage_ranges(table.storage)),
            None => Access::Full,
        };
        let spec = ScanSpec {
            table: table.clone(),
            columns: Vec::new(),
            with_identity: false,
            access,
            limit: None,
            batch_rows: 0,
        };
        scan::rows(view, &spec, false, core.id, &core.fences, &core.dropped)
    }
}
