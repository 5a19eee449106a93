//! The entries of a session's cache of repeated query texts, which `query_cache` fills.

use std::{
    collections::{BTreeSet, HashMap},
    sync::Arc,
};

use cortex_session_api::{parse::Template, statement::Prepared};
use cortex_shard_api::SqlType;

use super::{equivalence::Conversion, statement_cache::PlanCacheKey};

/// Maximum number of cached queries in a session. The cache is cleared when it is full.
const TEXTS_MAX: usize = 256;

/// Maximum number of cached plans that contain a DataFusion plan, which is large.
const LARGE_PLANS_MAX: usize = 128;

/// Literals whose value depends on the time at which they are parsed.
pub(crate) const TIMES: [&str; 4] = ["now", "today", "tomorrow", "yesterday"];

/// A session's plan cache, keyed by the SQL string without its constants.
#[derive(Debug, Default)]
pub(crate) struct RepeatedQueries {
    pub(super) plan_cache_key: PlanCacheKey,
    pub(super) texts: HashMap<Box<str>, Vec<(Types, CacheEntry)>>,
    pub(super) n_entries: usize,
    pub(super) n_large_plans: usize,
}

/// The type of each constant, and whether it has a sign. The sign can change the tokens of the
/// statement: `s||-1` contains the operator `||-`.
pub(super) type Types = Vec<(Option<SqlType>, bool)>;

#[derive(Clone, Debug)]
pub(super) enum CacheEntry {
    /// The query was seen once, with these constants, and may never be repeated.
    Once(Written),
    Plan(Arc<CachedPlan>),
    /// The query has no plan that is valid for other constants.
    Unfit,
}

/// A text's constants as they were written.
type Written = Arc<[Box<str>]>;

/// A plan with parameters in place of constants.
#[derive(Debug)]
pub(super) struct CachedPlan {
    pub(super) prepared: Prepared,
    pub(super) conversion: Conversion,
    /// `None` if all constants are parameters.
    pub(super) partial: Option<Partial>,
}

/// The constants of a plan that has parameters for only some of them.
#[derive(Debug)]
pub(super) struct Partial {
    pub(super) written: Written,
    /// Positions of the constants that are parameters; the others have to be as written.
    pub(super) open: BTreeSet<usize>,
}

pub(super) fn written(template: &Template, text: &str) -> Written {
    template.constants.iter().map(|it| it.written(text).into()).collect()
}

/// Returns the positions of the constants that have changed.
pub(super) fn changed<'t>(
    before: &'t Written,
    template: &'t Template,
    text: &'t str,
) -> impl Iterator<Item = usize> + 't {
    let both = before.iter().zip(&template.constants);
    let others = both.enumerate().filter(move |(_, (was, is))| ***was != *is.written(text));
    others.map(|(position, _)| position)
}

impl RepeatedQueries {
    /// Returns the entry of a query, and whether the query was seen before.
    pub(super) fn look_up(
        &mut self,
        template: &Template,
        types: &Types,
        text: &str,
        plan_cache_key: PlanCacheKey,
    ) -> Option<(&mut CacheEntry, bool)> {
        let is_full = self.n_entries > TEXTS_MAX || self.n_large_plans > LARGE_PLANS_MAX;
        if self.plan_cache_key != plan_cache_key || is_full {
            *self = RepeatedQueries { plan_cache_key, ..RepeatedQueries::default() };
        }
        if !self.texts.contains_key(&*template.text) {
            self.texts.insert(template.text.as_str().into(), Vec::new());
        }
        let known = self.texts.get_mut(&*template.text)?;
        let position = known.iter().position(|(of, _)| of == types);
        if position.is_none() {
            known.push((types.clone(), CacheEntry::Once(written(template, text))));
            self.n_entries += 1;
        }
        let entry = position.unwrap_or(known.len() - 1);
        Some((&mut known[entry].1, position.is_some()))
    }
}

impl CachedPlan {
    /// Whether the constants that are not parameters have the values that the plan contains.
    pub(super) fn is_for(&self, template: &Template, text: &str) -> bool {
        self.partial.as_ref().is_none_or(|Partial { written, open }| {
            changed(written, template, text).all(|position| open.contains(&position))
        })
    }
}
