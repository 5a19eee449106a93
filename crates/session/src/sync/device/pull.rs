//! Brings the local rows up to date: by the changes, by a copy, by a comparison, and by key.
//!
//! Every pulled row is the cluster's current one. The steps therefore need no common snapshot, and
//! each may be repeated.

use std::collections::{HashMap, HashSet};

use cortex_errors::PgError;
use cortex_shard_api::SqlType;
use cortex_sync::{
    merge::{Cell, array_text, merge, units},
    protocol::{Edit, Key, PullResponse, Row, Table, TableRows, Want, key_of},
    sketch::{CELLS_MAX, Sketch},
};

use super::{
    queue::keys_of,
    round::{Round, Work, restart, unexpected},
    tables::{LOCK_WRITERS, local_table},
};
use crate::sync::{access::Access, connection::value, from_json, hash_of, to_json};

/// The first sketch for rows decodes about 60 changed ones in 3 kB. Keys are compared more often.
const ROW_CELLS: usize = 192;
const KEY_CELLS: usize = 32;

/// A pull reads the whole queue for each page. With more edits, the round pushes first.
const PENDING_MAX: usize = 20_000;

/// The queued edits, by table and key.
type Pending = HashMap<(u32, Key), Vec<Edit>>;

impl Round<'_> {
    pub async fn pull(&mut self, waits: bool, checks: bool) -> Result<(), PgError> {
        self.check_tables().await?;
        self.pull_changes(waits).await?;
        for table in self.schema.tables.clone() {
            if self.progress.held.contains_key(&table.id) {
                continue;
            }
            if checks && table.is_restricted {
                self.progress.work.entry(table.id).or_default().compares_keys = true;
            }
            while let Some(work) = self.progress.work.get(&table.id).cloned() {
                self.step(&table, work).await?;
            }
        }
        self.pull_stale().await?;
        self.note_seen().await
    }

    /// Stores the cursor that all further edits have seen.
    async fn note_seen(&mut self) -> Result<(), PgError> {
        if self.progress.seen == self.progress.cursor || !self.progress.work.is_empty() {
            return Ok(());
        }
        let sql = "SELECT 1 FROM cortex_sync.queue WHERE subscription = $1 LIMIT 1";
        // An uncommitted edit has seen the pulled rows too, because `store` waits for writers.
        if !self.own.query(sql, std::slice::from_ref(&self.subscription)).await?.is_empty() {
            return Ok(());
        }
        self.progress.seen.clone_from(&self.progress.cursor);
        self.save_progress().await
    }

    async fn pull_changes(&mut self, mut waits: bool) -> Result<(), PgError> {
        loop {
            let (cursor, waits) = (self.progress.cursor.clone(), std::mem::take(&mut waits));
            let PullResponse::Changes(mut changes) =
                self.ask(Want::Changes { cursor, waits }).await?
            else {
                return Err(unexpected());
            };
            if !self.progress.held.is_empty() {
                // A new table with the name of a held one is not in the schema either.
                let is_pulled = |id: &u32| {
                    !self.progress.held.contains_key(id)
                        && self.schema.tables.iter().any(|it| it.id == *id)
                };
                changes.tables.retain(|it| is_pulled(&it.table));
                changes.unsure.retain(is_pulled);
            }
            for table in self.schema.tables.iter().filter(|_| changes.is_reset) {
                self.progress.work.entry(table.id).or_default().distrust();
            }
            for table in &changes.unsure {
                self.progress.work.entry(*table).or_default().compares_keys = true;
            }
            if self.progress.cursor.as_ref() != Some(&changes.cursor) || changes.is_reset {
                self.progress.cursor = Some(changes.cursor);
                self.store(changes.tables, &[]).await?;
            }
            if !changes.has_more {
                return Ok(());
            }
        }
    }

    /// Runs the next step of a table's work, and stores the rest.
    async fn step(&mut self, table: &Table, mut work: Work) -> Result<(), PgError> {
        let (access, mut rows) = (Access::new(table), Vec::new());
        if work.marks {
            let (columns, mut after) = (access.list(&access.key), None);
            while let page = access.page(self.own, &columns, after.as_ref(), 4096).await?
                && !page.is_empty()
            {
                let mut keys =
                    Vec::from_iter(page.into_iter().map(|it| it.into_iter().flatten().collect()));
                self.mark_stale(table.id, &keys).await?;
                after = keys.pop();
            }
            work.marks = false;
        } else if work.copies {
            let wants = Want::Copy { table: table.id, after: work.copied.clone() };
            let PullResponse::Copy { rows: page, has_more } = self.ask(wants).await? else {
                return Err(unexpected());
            };
            work.copied = page.last().map(|row| key_of(row, &access.key)).filter(|_| has_more);
            (work.copies, rows) = (work.copied.is_some(), page);
        } else {
            let copies = !self.compare(table, &access, !work.compares).await?;
            work = Work { marks: copies, copies, ..Work::default() };
        }
        match work.copies || work.compares || work.compares_keys {
            true => self.progress.work.insert(table.id, work),
            false => self.progress.work.remove(&table.id),
        };
        let found = TableRows { table: table.id, deleted: Vec::new(), rows };
        self.store(Vec::from_iter((!found.rows.is_empty()).then_some(found)), &[]).await
    }

    /// Marks the rows that differ as stale. Returns false if a copy is cheaper.
    async fn compare(
        &mut self,
        table: &Table,
        access: &Access,
        keys_only: bool,
    ) -> Result<bool, PgError> {
        let mut n_cells = if keys_only { KEY_CELLS } else { ROW_CELLS };
        loop {
            let (mut sketch, mut n_own) = (Sketch::new(n_cells), 0_u64);
            let add = |hash| {
                sketch.toggle(hash);
                n_own += 1;
                false
            };
            access.scan(self.own, keys_only, add).await?;
            let wants = Want::Compare { table: table.id, keys_only, sketch: sketch.to_text() };
            match self.ask(wants).await? {
                PullResponse::Differences { mut keys, unmatched } => {
                    let hashes = unmatched.iter().filter_map(|it| u64::from_str_radix(it, 16).ok());
                    let hashes = HashSet::<u64>::from_iter(hashes);
                    // A row that was edited since the first scan becomes stale with its push.
                    if !hashes.is_empty() {
                        keys.extend(
                            access.scan(self.own, keys_only, |it| hashes.contains(&it)).await?,
                        );
                    }
                    return self.mark_stale(table.id, &keys).await.map(|()| true);
                }
                PullResponse::Undecided { n_rows } => {
                    n_cells = (n_cells * 8).max(n_rows.abs_diff(n_own) as usize * 2);
                    if n_cells > CELLS_MAX || n_cells as u64 > n_rows * 2 {
                        return Ok(false);
                    }
                }
                _ => return Err(unexpected()),
            }
        }
    }

    pub async fn mark_stale(&mut self, table: u32, keys: &[Key]) -> Result<(), PgError> {
        let row = |key| {
            Ok(vec![
                self.subscription.clone(),
                value(table),
                value(hash_of(key)?),
                Some(to_json(key)?),
            ])
        };
        let rows = keys.iter().map(row).collect::<Result<Vec<_>, PgError>>()?;
        self.own.insert("INSERT INTO cortex_sync.stale_keys", &rows, "ON CONFLICT DO NOTHING").await
    }

    async fn pull_stale(&mut self) -> Result<(), PgError> {
        let sql = "SELECT table_id, key FROM cortex_sync.stale_keys WHERE subscription = $1 \
                   AND table_id > $2 ORDER BY table_id, hash LIMIT 1000";
        let mut skipped = 0;
        loop {
            let rows = self.own.query(sql, &[self.subscription.clone(), value(skipped)]).await?;
            let Some(rows) = rows.chunk_by(|a, b| a[0] == b[0]).next() else { return Ok(()) };
            let table: u32 = from_json(rows[0][0].as_deref())?;
            if self.progress.held.contains_key(&table) {
                skipped = table;
                continue;
            }
            let keys: Vec<Key> =
                rows.iter().map(|it| from_json(it[1].as_deref())).collect::<Result<_, _>>()?;
            let wants = Want::Rows { table, keys: keys.clone() };
            match self.ask(wants).await? {
                PullResponse::Rows { found, n_keys } if (1..=keys.len()).contains(&n_keys) => {
                    self.store(vec![found], &keys[..n_keys]).await?;
                }
                _ => return Err(unexpected()),
            }
        }
    }

    /// Writes rows together with the progress. They and the `asked` keys are no longer stale.
    async fn store(&mut self, tables: Vec<TableRows>, asked: &[Key]) -> Result<(), PgError> {
        if tables.is_empty() {
            return self.save_progress().await;
        }
        self.own.command("BEGIN").await?;
        let stored = async {
            self.own.command(&format!("SELECT {LOCK_WRITERS}")).await?;
            let pending = self.pending().await?;
            for found in tables {
                self.write(found, asked, &pending).await?;
            }
            self.save_progress().await
        };
        let stored = stored.await;
        self.own.end(stored).await
    }

    /// Reads the edits that the cluster does not have yet.
    async fn pending(&mut self) -> Result<Pending, PgError> {
        let (mut pending, mut after, mut n_edits) = (Pending::new(), 0, 0);
        while let queued = self.queued(after).await?
            && let Some(last) = queued.last()
        {
            (after, n_edits) = (last.edit.id, n_edits + queued.len());
            if n_edits > PENDING_MAX {
                return Err(restart("The device is edited faster than it can push."));
            }
            for it in queued {
                let layout = &self.layouts[&it.layout];
                for key in self
                    .current_table(layout)
                    .map(|_| keys_of(layout, &it.edit))
                    .unwrap_or_default()
                {
                    pending.entry((layout.table, key)).or_default().push(it.edit.clone());
                }
            }
        }
        Ok(pending)
    }

    async fn write(
        &mut self,
        found: TableRows,
        asked: &[Key],
        pending: &Pending,
    ) -> Result<(), PgError> {
        let TableRows { table: id, mut deleted, rows } = found;
        let table = self.schema.tables.iter().find(|it| it.id == id).ok_or_else(unexpected)?;
        let (access, catalog) = (Access::new(table), self.own.session.catalog());
        if rows.iter().any(|it| it.len() != access.columns.len()) {
            return Err(unexpected());
        }
        let local = local_table(&catalog, table).map(|it| &it.descriptor);
        let type_of = |name: &str| local.and_then(|it| Some(it.columns[it.column(name)?].ty.ty));
        let types =
            Vec::from_iter(table.stored().map(|it| type_of(&it.name).unwrap_or(SqlType::Text)));
        let (mut fresh, mut written) =
            (HashSet::<Key>::from_iter(asked.iter().cloned()), Vec::new());
        fresh.extend(deleted.iter().cloned());
        // Equal keys with different texts have found the same row.
        let mut seen = HashSet::new();
        for row in rows.into_iter().rev() {
            let key = key_of(&row, &access.key);
            if seen.insert(key.clone()) {
                let edits = pending.get(&(id, key.clone())).into_iter().flatten();
                written.extend(
                    edits.into_iter().try_fold(row, |row, it| rebase(table, &types, row, it)),
                );
                fresh.insert(key);
            }
        }
        written.reverse();
        deleted.retain(|key| !pending.contains_key(&(id, key.clone())));
        let head = format!("DELETE FROM {}", access.relation);
        let n_deleted = access.with_keys(self.own, [&head, " RETURNING 1"], &deleted).await?.len();
        let others =
            Vec::from_iter((0..access.columns.len()).filter(|at| !access.key.contains(at)));
        let set = others.iter().map(|at| format!("{0} = excluded.{0}", access.columns[*at]));
        let action = match others.is_empty() {
            true => "NOTHING".to_owned(),
            false => format!("UPDATE SET {}", Vec::from_iter(set).join(", ")),
        };
        let head = format!("INSERT INTO {} ({})", access.name, access.columns.join(", "));
        let tail = format!("ON CONFLICT ({}) DO {action}", access.list(&access.key));
        self.own.insert(&head, &written, &tail).await?;
        self.outcome.n_pulled += (n_deleted + written.len()) as u64;
        self.unmark(id, fresh).await
    }

    async fn unmark(&mut self, table: u32, keys: HashSet<Key>) -> Result<(), PgError> {
        let marks = "FROM cortex_sync.stale_keys WHERE subscription = $1 AND table_id = $2";
        let mut values = vec![self.subscription.clone(), value(table)];
        if self.own.query(&format!("SELECT 1 {marks} LIMIT 1"), &values).await?.is_empty() {
            return Ok(());
        }
        let hashes = keys.iter().map(|key| Ok(Some(hash_of(key)?.to_string().into())));
        values.push(Some(array_text(hashes.collect::<Result<Vec<_>, PgError>>()?)));
        self.own.execute(&format!("DELETE {marks} AND hash = ANY ($3)"), &values).await.map(drop)
    }
}

/// Applies a queued update to the cluster's row, so that the local edit stays visible. Returns
/// `None` for other edits: the local row then stays until they are pushed.
fn rebase(table: &Table, types: &[SqlType], mut row: Row, edit: &Edit) -> Option<Row> {
    let (old, new) = edit.old.as_ref().zip(edit.new.as_ref())?;
    if table.key.iter().any(|it| new.contains_key(it)) {
        return None;
    }
    let cells = table.stored().enumerate().filter_map(|(at, column)| {
        Some(Cell {
            at,
            rule: edit.rule_for(column),
            ty: types[at],
            group: column.group.as_deref(),
            base: old.get(&column.number)?,
            current: &row[at],
            edited: new.get(&column.number)?,
        })
    });
    let mut merged = Vec::new();
    for unit in units(cells.collect()) {
        merged.extend(unit.iter().map(|it| it.at).zip(merge(&unit, true).values));
    }
    merged.into_iter().for_each(|(at, value)| row[at] = value);
    Some(row)
}
