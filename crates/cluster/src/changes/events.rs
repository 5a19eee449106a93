//! The changes of the catalog that a stream needs. They are logged on the meta shard.
//!
//! A definition travels with its rows, so only TRUNCATE needs an event. A transaction with rows
//! commits them before its catalog version. Its TRUNCATE is therefore sent at the start of its
//! pending commit, once the log shows the outcome.

use cortex_catalog::{Catalog, format::encode};
use cortex_errors::PgError;
use cortex_shard_api::{
    Oid,
    changes::{CATALOG_EVENT_KEY, Relation},
    client::MetaWrite,
};
use serde::{Deserialize, Serialize};

#[derive(Debug, Serialize, Deserialize)]
pub(super) enum CatalogEvent {
    Truncated(Vec<Relation>),
    Pending { truncated: Vec<Relation>, generations: Vec<Generations> },
    Resolved { is_committed: bool },
}

/// `Published::generation` of a table before and after a pending commit. Rows of any other
/// generation were truncated in that transaction, or belong to a discarded table.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Generations {
    pub table: Oid,
    pub old: Option<u32>,
    pub new: u32,
}

impl CatalogEvent {
    fn write(&self) -> Result<MetaWrite, PgError> {
        Ok(MetaWrite { key: CATALOG_EVENT_KEY.to_vec(), value: Some(encode(self)?) })
    }
}

fn compare(base: &Catalog, next: &Catalog) -> (Vec<Relation>, Vec<Generations>) {
    let (mut truncated, mut generations) = (Vec::new(), Vec::new());
    for (oid, old, new) in base.tables.changes(&next.tables) {
        let old = old.and_then(|it| Some(it.descriptor.published.as_ref()?.generation));
        let Some(relation) = new.and_then(|it| Relation::of(&it.descriptor)) else { continue };
        let new = relation.published.generation;
        if old != Some(new) {
            generations.push(Generations { table: *oid, old, new });
            truncated.extend(old.map(|_| relation));
        }
    }
    (truncated, generations)
}

/// Returns the event of a catalog version that is published without rows, if it needs one.
pub(crate) fn of_version(base: &Catalog, next: &Catalog) -> Result<Option<MetaWrite>, PgError> {
    let (truncated, _) = compare(base, next);
    (!truncated.is_empty()).then(|| CatalogEvent::Truncated(truncated).write()).transpose()
}

/// Returns the event of a pending commit, if it needs one. `of_outcome` must then follow.
pub(crate) fn of_pending(base: &Catalog, next: &Catalog) -> Result<Option<MetaWrite>, PgError> {
    let (truncated, generations) = compare(base, next);
    let is_needed = !generations.is_empty();
    is_needed.then(|| CatalogEvent::Pending { truncated, generations }.write()).transpose()
}

pub(crate) fn of_outcome(is_committed: bool) -> Result<MetaWrite, PgError> {
    CatalogEvent::Resolved { is_committed }.write()
}
