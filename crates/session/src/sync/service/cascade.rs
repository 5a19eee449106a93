//! Lists the rows that the foreign key actions of pushed deletes have changed, if the device has
//! not seen them.
//!
//! The search runs after the deletes and before their commit. The transaction then holds the locks
//! of all those rows, and a second session still reads their old values.

use std::collections::HashSet;

use cortex_cluster::changes::current_lsn;
use cortex_errors::PgError;
use cortex_shard_api::{descriptor::ReferentialAction, ids::Lsn};
use cortex_sync::protocol::{Conflict, ITEMS_MAX, Key, Named, PAGE_BYTES, Row, size_of_values};

use super::{
    Caller,
    offer::{Offer, Offered},
    window::Window,
};
use crate::sync::{access::parameters, connection::Connection};

/// The most child rows whose keys one transaction examines.
const EXAMINED_MAX: usize = 100_000;

/// The most child rows that one transaction lists. The ledger stores them with its intent.
const LISTED_MAX: usize = 1000;

/// A position in `Offer::tables`, and a key of that table.
type RowId = (usize, Key);

/// A row that an edit has deleted.
pub(super) struct Deleted {
    pub row: RowId,
    /// A conflict of the edit, without values.
    pub conflict: Conflict,
}

/// A foreign key with an action between two offered tables. Positions are those of a `Row`.
struct Reference {
    parent: usize,
    child: usize,
    /// The columns that the action sets, or `None` if it deletes.
    sets: Option<Vec<usize>>,
    /// Returns the keys of the children for the key of a parent.
    sql: String,
}

fn row_positions(offered: &Offered, columns: &[usize]) -> Option<Vec<usize>> {
    columns.iter().map(|column| offered.positions.iter().position(|it| it == column)).collect()
}

fn references(offer: &Offer) -> Vec<Reference> {
    let mut all = Vec::new();
    for (at, child) in offer.tables.iter().enumerate() {
        all.extend(child.table.own_foreign_keys().filter_map(|key| {
            let sets = match key.on_delete {
                ReferentialAction::NoAction | ReferentialAction::Restrict => return None,
                ReferentialAction::Cascade => None,
                _ => Some(row_positions(child, key.set_columns(true))?),
            };
            let parent = offer.find(key.parent.0)?;
            let (above, below) = (&offer.tables[parent].access, &child.access);
            let sql = format!(
                "SELECT {} FROM {} WHERE ({}) IN (SELECT {} FROM {} WHERE {}){} LIMIT {EXAMINED_MAX}",
                below.list(&below.key),
                below.relation,
                below.list(&row_positions(child, &key.columns)?),
                above.list(&row_positions(&offer.tables[parent], &key.parent_columns)?),
                above.relation,
                above.key_condition(),
                below.filter,
            );
            Some(Reference { parent, child: at, sets, sql })
        }));
    }
    all
}

/// The changes that a device had not pulled when it made its edits.
pub(super) struct Unseen<'u> {
    pub window: &'u Window,
    pub since: Lsn,
}

impl Unseen<'_> {
    /// Returns the changed rows of some tables, or `None` if the window lacks a part of them.
    async fn rows(
        &self,
        caller: &Caller,
        offer: &Offer,
        tables: &HashSet<usize>,
    ) -> Option<HashSet<RowId>> {
        self.window.wait_for(current_lsn(&caller.gateway.store).await.ok()?).await.ok()?;
        let is_wanted = |leaf| offer.by_leaf.get(&leaf).is_some_and(|it| tables.contains(it));
        let (mut rows, mut cursor) = (HashSet::new(), self.since);
        while let Some(page) = self.window.page(cursor, ITEMS_MAX, is_wanted) {
            for entry in page.entries {
                rows.extend(entry.keys.into_iter().map(|key| (offer.by_leaf[&entry.leaf], key)));
            }
            if !page.has_more {
                return Some(rows);
            }
            cursor = page.next;
        }
        None
    }
}

/// Returns a conflict for each unseen row. Without `unseen`, every row counts as unseen.
pub(super) async fn conflicts(
    caller: &Caller,
    offer: &Offer,
    role: &mut Connection,
    unseen: Option<Unseen<'_>>,
    deleted: &[Deleted],
) -> Result<Vec<Conflict>, PgError> {
    let references = references(offer);
    let has_children = |it: &&Deleted| references.iter().any(|key| key.parent == it.row.0);
    let parents = Vec::from_iter(deleted.iter().filter(has_children));
    if parents.is_empty() {
        return Ok(Vec::new());
    }
    let tables = references.iter().map(|it| it.child).collect();
    let changed = match unseen {
        Some(unseen) => unseen.rows(caller, offer, &tables).await,
        None => None,
    };
    // The edits of the device's own deletes list their unseen values.
    let visited = HashSet::from_iter(deleted.iter().map(|it| it.row.clone()));
    if changed.as_ref().is_some_and(|it| it.is_subset(&visited)) {
        return Ok(Vec::new());
    }
    let before = Connection::reader(&caller.gateway, caller.database, caller.role).await?;
    let mut search =
        Search { offer, before, after: role, changed, visited, found: Vec::new(), n_bytes: 0 };
    let searched = search.run(&references, &parents).await;
    search.before.close().await;
    searched.map(|()| search.found)
}

struct Search<'s> {
    offer: &'s Offer,
    /// Sees the rows without the edits.
    before: Connection,
    after: &'s mut Connection,
    changed: Option<HashSet<RowId>>,
    visited: HashSet<RowId>,
    found: Vec<Conflict>,
    n_bytes: usize,
}

impl Search<'_> {
    async fn run(&mut self, references: &[Reference], parents: &[&Deleted]) -> Result<(), PgError> {
        for deleted in parents {
            if !self.descend(references, deleted).await? {
                let message =
                    "the delete may have changed further unseen rows, which are not listed";
                self.found.push(Conflict {
                    message: Some(message.to_owned()),
                    ..deleted.conflict.clone()
                });
            }
        }
        Ok(())
    }

    /// Lists the unseen descendants of a row. Returns false if a limit has ended the search.
    async fn descend(
        &mut self,
        references: &[Reference],
        deleted: &Deleted,
    ) -> Result<bool, PgError> {
        let mut pending = vec![deleted.row.clone()];
        while let Some((table, key)) = pending.pop() {
            for reference in references.iter().filter(|it| it.parent == table) {
                let children = self.before.query(&reference.sql, &parameters(&key)).await?;
                let n_children = children.len();
                for child in children {
                    let child: RowId = (reference.child, child.into_iter().flatten().collect());
                    if self.visited.contains(&child) {
                        continue;
                    }
                    let is_unseen = self.changed.as_ref().is_none_or(|it| it.contains(&child));
                    let is_full = self.found.len() >= LISTED_MAX || self.n_bytes >= PAGE_BYTES;
                    if is_unseen && is_full || self.visited.len() >= EXAMINED_MAX {
                        return Ok(false);
                    } else if is_unseen {
                        self.list(reference, &child.1, &deleted.conflict).await?;
                    }
                    if reference.sets.is_none() {
                        self.visited.insert(child.clone());
                        pending.push(child);
                    }
                }
                if n_children == EXAMINED_MAX {
                    return Ok(false);
                }
            }
        }
        Ok(true)
    }

    /// Adds a conflict, unless an earlier edit has taken the row away from the deleted parent.
    async fn list(
        &mut self,
        reference: &Reference,
        key: &Key,
        of_edit: &Conflict,
    ) -> Result<(), PgError> {
        let (access, keys) =
            (&self.offer.tables[reference.child].access, std::slice::from_ref(key));
        let Some(old) = access.rows(&mut self.before, keys).await?.pop() else { return Ok(()) };
        let new = access.rows(self.after, keys).await?.pop();
        let table = &self.offer.schema.tables[reference.child];
        let named = |row: &Row, positions: &[usize]| {
            let all = table.stored().zip(row).enumerate().filter(|it| positions.contains(&it.0));
            Named::from_iter(all.map(|(_, (column, value))| (column.name.clone(), value.clone())))
        };
        let (lost, kept) = match (&reference.sets, new) {
            (None, None) => (named(&old, &Vec::from_iter(0..old.len())), None),
            (None, Some(_)) => return Ok(()),
            (Some(sets), new) => (named(&old, sets), new.map(|it| named(&it, sets))),
        };
        if kept.as_ref() == Some(&lost) {
            return Ok(());
        }
        self.n_bytes += size_of_values(lost.values());
        self.found.push(Conflict {
            table: format!("{}.{}", table.schema, table.name),
            key: named(&old, &access.key),
            lost,
            kept,
            ..of_edit.clone()
        });
        Ok(())
    }
}
