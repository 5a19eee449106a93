//! Estimates the cost of access paths.

use cortex_shard_api::descriptor::SLOTS;

use super::{Candidate, Key, Lookup, Method, SKIPPED_ROWS, Table, count_values, is_unique};
use crate::rows::{Estimate, Extent, SMALL_TABLE_ROWS, conditions::Condition, estimate::Estimator};

/// Efforts relative to a row that is read through an index.
const KEY_ROW_WORK: f64 = 0.6;
const CACHED_ROW_WORK: f64 = 0.1;
const REQUEST_WORK: f64 = 3.0;

/// There are no statistics of terms, so a GIN search is assumed to find few rows.
const TERMS_SHARE: f64 = 0.005;
const TERMS_ROWS_MAX: f64 = 100.0;

impl Candidate {
    /// True if each lookup names one row of a unique key, so that statistics cannot improve it.
    pub fn is_unique(&self) -> bool {
        let mut paths = self.paths.iter();
        paths.all(|(key, lookups)| lookups.iter().all(|it| is_unique(key, &it.prefix)))
    }
}

impl Table<'_> {
    /// Estimates one scan. `share` is the share of the table's rows that the step yields.
    pub fn estimate(&self, estimator: &Estimator, candidate: &Candidate, share: f64) -> Estimate {
        let n_rows = estimator.table_rows(self.table);
        if candidate.extent == Extent::Whole {
            let (setup, work) = (n_rows * KEY_ROW_WORK, n_rows * CACHED_ROW_WORK);
            let is_too_large = n_rows > SMALL_TABLE_ROWS as f64;
            return Estimate { rows: n_rows * share, work, setup, width: 0.0, is_too_large };
        }
        let (mut n_read, mut work) = (0.0, 0.0);
        for (key, lookups) in &candidate.paths {
            for lookup in lookups {
                let rows = self.rows_of(estimator, &candidate.method, key, lookup, n_rows);
                n_read += rows;
                work += self.seek_work(&candidate.method, key, lookup);
                work += rows * if key.index.is_some() { 1.0 } else { KEY_ROW_WORK };
            }
        }
        Estimate { rows: n_read.min(n_rows * share), work, ..Estimate::default() }
    }

    fn rows_of(
        &self,
        estimator: &Estimator,
        method: &Method,
        key: &Key,
        lookup: &Lookup,
        n_rows: f64,
    ) -> f64 {
        let n_prefixes = || lookup.prefix.iter().filter_map(|it| count_values(&it.test)).product();
        if is_unique(key, &lookup.prefix) {
            return n_prefixes();
        }
        let mut conditions: Vec<&Condition> = lookup.prefix.iter().chain(&lookup.bounds).collect();
        // The conditions that imply the predicate of a partial index stand for that predicate.
        let common = key.partial.as_ref().map(|_| self.finder.common(self.terms));
        conditions.extend(common.iter().flatten().filter(|it| self.is_in_predicate(key, it)));
        let mut share = estimator.share(&conditions, n_rows);
        if key.has_slot {
            share = share.min(self.table.written_shards().len() as f64 / f64::from(SLOTS));
        }
        if matches!(method, Method::Terms(..)) {
            (n_rows * share * TERMS_SHARE).min(TERMS_ROWS_MAX)
        } else {
            n_rows * share
        }
    }

    fn seek_work(&self, method: &Method, key: &Key, lookup: &Lookup) -> f64 {
        let n_shards = match lookup.shard_key {
            Some(_) => 1,
            None => self.table.written_shards().len(),
        };
        let n_seeks = match method {
            Method::AcrossSlots => f64::from(SLOTS),
            _ if key.n_skipped > 0 => SKIPPED_ROWS,
            _ => 0.0,
        };
        n_shards as f64 * REQUEST_WORK + n_seeks
    }
}
