//! Answers a pull. Every row is read now, by a query of the device's role, so policies apply.

use std::collections::{BTreeMap, BTreeSet, HashSet};

use cortex_cluster::changes::current_lsn;
use cortex_errors::PgError;
use cortex_functions::{scalar, session::EvalContext};
use cortex_shard_api::{Datum, value::text};
use cortex_sync::{
    protocol::{
        Changes, ITEMS_MAX, Key, PAGE_BYTES, PullRequest, PullResponse, TableRows, Want, key_of,
        size_of_values,
    },
    sketch::Sketch,
};

use super::{
    Caller, invalid,
    ledger::note_contact,
    offer::{Offer, Offered},
    window::{Page, Window},
};
use crate::sync::connection::{Connection, text_settings};

/// Keys in one query. The size of a response is checked after each.
const KEYS_PER_QUERY: usize = 128;

pub(super) async fn answer(
    caller: &Caller,
    request: &PullRequest,
) -> Result<PullResponse, PgError> {
    let is_known = |offer: &Offer| request.schema.as_ref() == Some(&offer.schema.version);
    let mut offer = Offer::of(caller, &request.publications);
    // A device must not go back to an older schema than another gateway has sent it.
    if matches!(request.wants, Want::Changes { waits: true, .. })
        || !offer.as_ref().is_ok_and(|it| is_known(it))
    {
        caller.gateway.store.refresh().await?;
        offer = Offer::of(caller, &request.publications);
    }
    let offer = offer?;
    if request.reports {
        note_contact(caller, &request.device).await?;
    }
    if !is_known(&offer) {
        return Ok(PullResponse::Schema(offer.schema.clone()));
    }
    let mut reader = Reader { caller, offer: &offer, connection: None };
    let response = reader.answer(&request.wants).await;
    if let Some(connection) = reader.connection {
        connection.close().await;
    }
    response
}

struct Reader<'r> {
    caller: &'r Caller,
    offer: &'r Offer,
    /// Most pulls find no change, and need none.
    connection: Option<Connection>,
}

impl Reader<'_> {
    async fn connection(&mut self) -> Result<&mut Connection, PgError> {
        let connection = match self.connection.take() {
            Some(connection) => connection,
            None => {
                let Caller { gateway, database, role } = self.caller;
                Connection::reader(gateway, *database, *role).await?
            }
        };
        Ok(self.connection.insert(connection))
    }

    async fn context(&mut self) -> Result<EvalContext, PgError> {
        let context = self.connection().await?.session.eval_context();
        Ok(EvalContext { settings: text_settings(&self.offer.catalog), ..context })
    }

    async fn answer(&mut self, wants: &Want) -> Result<PullResponse, PgError> {
        let offer = self.offer;
        let find = |id: &u32| {
            let at = offer.find(*id).ok_or_else(|| invalid(format_args!("there is no table {id}")));
            at.map(|at| &offer.tables[at])
        };
        match wants {
            Want::Changes { cursor, waits } => self.changes(cursor.as_deref(), *waits).await,
            Want::Rows { keys, .. } if keys.len() > ITEMS_MAX => {
                Err(invalid(format_args!("it has more than {ITEMS_MAX} keys")))
            }
            Want::Rows { table, keys } => {
                let (mut found, mut n_keys, mut n_bytes) = (TableRows::default(), 0, 0);
                let (offered, context) = (find(table)?, self.context().await?);
                if keys.iter().any(|it| it.len() != offered.access.key.len()) {
                    return Err(invalid("a key has the wrong number of values"));
                }
                for keys in keys.chunks(KEYS_PER_QUERY) {
                    // A device stores an enum as text, so its rejected rows can have any key.
                    let (valid, others): (Vec<_>, Vec<_>) =
                        keys.iter().cloned().partition(|it| may_be_offered(offered, it, &context));
                    found.deleted.extend(others);
                    n_bytes += self.read(offered, &valid, &mut found).await?;
                    n_keys += keys.len();
                    if n_bytes >= PAGE_BYTES {
                        break;
                    }
                }
                Ok(PullResponse::Rows { found: TableRows { table: *table, ..found }, n_keys })
            }
            Want::Copy { table, after } => self.copy(find(table)?, after.clone()).await,
            Want::Compare { table, keys_only, sketch } => {
                let sketch =
                    Sketch::from_text(sketch).ok_or_else(|| invalid("it has no sketch"))?;
                self.compare(find(table)?, *keys_only, sketch).await
            }
        }
    }

    /// Adds the rows of these keys, and lists the others as deleted. Returns the added bytes.
    async fn read(
        &mut self,
        offered: &Offered,
        keys: &[Key],
        to: &mut TableRows,
    ) -> Result<usize, PgError> {
        let (access, mut present) = (&offered.access, HashSet::new());
        let mut rows = access.rows(self.connection().await?, keys).await?;
        rows.retain(|row| present.insert(key_of(row, &access.key)));
        let n_bytes = size_of_values(rows.iter().flatten());
        to.deleted.extend(keys.iter().filter(|it| !present.contains(*it)).cloned());
        to.rows.extend(rows);
        Ok(n_bytes + keys.iter().flatten().map(String::len).sum::<usize>())
    }

    async fn changes(
        &mut self,
        cursor: Option<&str>,
        waits: bool,
    ) -> Result<PullResponse, PgError> {
        let (offer, window) = (self.offer, Window::of(self.caller).await?);
        if waits {
            window.wait_for(current_lsn(&self.caller.gateway.store).await?).await?;
        }
        let (cursor, text) = (cursor.and_then(|it| offer.lsn(it)), |lsn| offer.cursor(lsn));
        let is_offered = |leaf| offer.by_leaf.contains_key(&leaf);
        let changes = match cursor.and_then(|it| window.page(it, ITEMS_MAX, is_offered)) {
            Some(mut page) => {
                let (tables, unsure) = self.changed_rows(&mut page).await?;
                let (cursor, has_more) = (text(page.next), page.has_more);
                Changes { cursor, is_reset: false, has_more, tables, unsure }
            }
            None => Changes { cursor: text(window.newest()), is_reset: true, ..Changes::default() },
        };
        Ok(PullResponse::Changes(changes))
    }

    /// Reads the rows of a page, and shortens the page if they are too large.
    async fn changed_rows(
        &mut self,
        page: &mut Page,
    ) -> Result<(Vec<TableRows>, Vec<u32>), PgError> {
        let (offer, mut seen, mut n_bytes) = (self.offer, HashSet::new(), 0);
        let mut found = BTreeMap::<usize, TableRows>::new();
        for entries in page.entries.chunks(KEYS_PER_QUERY) {
            if n_bytes >= PAGE_BYTES {
                (page.next, page.has_more) = (entries[0].lsn, true);
                break;
            }
            let mut wanted = BTreeMap::<usize, Vec<Key>>::new();
            let context = self.context().await?;
            for entry in entries {
                let at = offer.by_leaf[&entry.leaf];
                let keys = entry.keys.iter().filter(|key| seen.insert((at, *key)));
                let keys = keys.filter(|key| may_be_offered(&offer.tables[at], key, &context));
                wanted.entry(at).or_default().extend(keys.cloned());
            }
            for (at, keys) in wanted.into_iter().filter(|it| !it.1.is_empty()) {
                n_bytes +=
                    self.read(&offer.tables[at], &keys, found.entry(at).or_default()).await?;
            }
        }
        let mut unsure = BTreeSet::new();
        for (at, rows) in &mut found {
            let table = &offer.schema.tables[*at];
            rows.table = table.id;
            if table.is_restricted && !std::mem::take(&mut rows.deleted).is_empty() {
                unsure.insert(table.id);
            }
        }
        let has_rows = |it: &TableRows| !(it.rows.is_empty() && it.deleted.is_empty());
        Ok((found.into_values().filter(has_rows).collect(), Vec::from_iter(unsure)))
    }

    async fn copy(
        &mut self,
        offered: &Offered,
        mut after: Option<Key>,
    ) -> Result<PullResponse, PgError> {
        let (access, connection) = (&offered.access, self.connection().await?);
        if after.as_ref().is_some_and(|it| it.len() != access.key.len()) {
            return Err(invalid("a key has the wrong number of values"));
        }
        // The first rows show how many fit.
        let (columns, mut rows, mut n_bytes, mut limit) =
            (access.columns.join(", "), Vec::new(), 0, 16);
        loop {
            let page = access.page(connection, &columns, after.as_ref(), limit).await?;
            let has_more = page.len() == limit;
            n_bytes += size_of_values(page.iter().flatten());
            after = page.last().map(|row| key_of(row, &access.key));
            rows.extend(page);
            let n_fitting = ITEMS_MAX.min(PAGE_BYTES * rows.len() / n_bytes.max(1));
            match n_fitting.saturating_sub(rows.len()) {
                n_free if has_more && n_free > n_fitting / 4 => limit = 1 << n_free.ilog2(),
                _ => return Ok(PullResponse::Copy { rows, has_more }),
            }
        }
    }

    async fn compare(
        &mut self,
        offered: &Offered,
        keys_only: bool,
        mut sketch: Sketch,
    ) -> Result<PullResponse, PgError> {
        let _turn = self.caller.gateway.sync.comparisons.acquire().await;
        let (access, connection, mut n_rows) = (&offered.access, self.connection().await?, 0);
        let add = |hash| {
            sketch.toggle(hash);
            n_rows += 1;
            false
        };
        access.scan(connection, keys_only, add).await?;
        let Some(mut hashes) = sketch.decode() else {
            return Ok(PullResponse::Undecided { n_rows });
        };
        // A row that changes between the two scans is in the window.
        let keys = match hashes.is_empty() {
            true => Vec::new(),
            false => access.scan(connection, keys_only, |hash| hashes.remove(&hash)).await?,
        };
        let unmatched = hashes.into_iter().map(|it| format!("{it:x}")).collect();
        Ok(PullResponse::Differences { keys, unmatched })
    }
}

/// Returns false for a key that the row filters reject, or that is no value of the key's types.
fn may_be_offered(offered: &Offered, key: &Key, context: &EvalContext) -> bool {
    let table = &offered.table.descriptor;
    let mut row = vec![Datum::Null; table.columns.len()];
    for (value, at) in key.iter().zip(&table.primary_key) {
        match text::parse_with_typmod(table.columns[*at].ty, value, &context.settings) {
            Ok(value) => row[*at] = value,
            Err(_) => return false,
        }
    }
    let passes = |filter| scalar::holds(filter, &row, &[], context).unwrap_or(true);
    key.len() == table.primary_key.len()
        && offered.key_filters.as_ref().is_none_or(|it| it.iter().any(passes))
}
