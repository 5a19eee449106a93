//! Reads the queue of local edits, and pushes it.

use std::collections::BTreeSet;

use cortex_cluster::clock::now_micros;
use cortex_errors::{PgError, SqlState};
use cortex_planner::catalog::edit::SUPERUSER;
use cortex_sync::protocol::{
    Conflict, Edit, ITEMS_MAX, Key, Layout, PAGE_BYTES, PushRequest, PushResponse, Row, Values,
    key_of, kind,
};

use super::round::{REQUEST_TIMEOUT, Round};
use crate::sync::{
    connection::{number, value},
    from_json,
    storage::{Origin, insert_conflicts},
    to_json,
};

/// Rows in one read of the queue.
const READ_ROWS: usize = 128;

/// An edit must fit into a request of 16 MB, after a page of others.
const EDIT_BYTES_MAX: usize = 11 << 20;

pub(super) struct Queued {
    stream: i64,
    /// The key in `Round::layouts`.
    pub layout: i64,
    pub edit: Edit,
}

/// Returns the keys of an edit's row. They differ if it has changed the key.
pub(super) fn keys_of(layout: &Layout, edit: &Edit) -> BTreeSet<Key> {
    let new = layout.key.iter().zip(&edit.key).map(|(number, old)| {
        edit.new.as_ref().and_then(|it| it.get(number)?.clone()).unwrap_or_else(|| old.clone())
    });
    BTreeSet::from([new.collect(), edit.key.clone()])
}

/// Returns the key and the values to send of two whole rows.
fn sent_values(layout: &Layout, [old, new]: [Option<Row>; 2]) -> (Key, [Option<Values>; 2]) {
    let columns = &layout.columns;
    let positions =
        layout.key.iter().filter_map(|key| columns.iter().position(|it| it.number == *key));
    let key =
        key_of(old.as_ref().or(new.as_ref()).map_or(&[], |it| it), &Vec::from_iter(positions));
    let differs =
        |at: usize| old.as_ref().zip(new.as_ref()).is_none_or(|it| it.0.get(at) != it.1.get(at));
    let changed = Vec::from_iter((0..columns.len()).map(differs));
    let groups =
        columns.iter().zip(&changed).filter(|it| *it.1).filter_map(|it| it.0.group.as_ref());
    let groups = BTreeSet::from_iter(groups);
    let sent = |row: Row| {
        let all = columns.iter().zip(&changed).zip(row);
        let sent = all.filter(|((it, changed), _)| {
            **changed || it.group.iter().any(|it| groups.contains(it))
        });
        sent.map(|((column, _), value)| (column.number, value)).collect()
    };
    (key, [old.map(sent), new.map(sent)])
}

impl Round<'_> {
    /// Returns the next queued edits after an ID.
    pub async fn queued(&mut self, after: i64) -> Result<Vec<Queued>, PgError> {
        let sql = format!(
            "SELECT id, stream, transaction, edited_micros, layout, is_increment, old_row, new_row \
             FROM cortex_sync.queue WHERE subscription = $1 AND id > $2 ORDER BY id LIMIT {READ_ROWS}"
        );
        let mut queued = Vec::new();
        for row in self.own.query(&sql, &[self.subscription.clone(), value(after)]).await? {
            let layout = number(&row[4]);
            if !self.layouts.contains_key(&layout) {
                let sql = "SELECT definition FROM cortex_sync.layouts WHERE layout = $1";
                let found = self.own.query(sql, &row[4..5]).await?.concat().pop().flatten();
                self.layouts.insert(layout, from_json(found.as_deref())?);
            }
            let rows = [from_json(row[6].as_deref())?, from_json(row[7].as_deref())?];
            let (key, [mut old, new]) = sent_values(&self.layouts[&layout], rows);
            // The old values of a delete only serve to list the changes of other writers.
            if new.is_none() && row[6].as_ref().is_some_and(|it| it.len() > EDIT_BYTES_MAX / 2) {
                old = Some(Values::new());
            }
            let edit = Edit {
                id: number(&row[0]),
                transaction: number(&row[2]),
                edited_micros: number(&row[3]),
                layout: 0,
                key,
                old,
                new,
                is_increment: row[5].as_deref() == Some("t"),
            };
            queued.push(Queued { stream: number(&row[1]), layout, edit });
        }
        Ok(queued)
    }

    /// Returns the edits of the next request: whole transactions, or a part of one that is too
    /// large. The flag marks a single edit that no request can hold.
    async fn next_batch(&mut self, mut after: i64) -> Result<(Vec<Queued>, bool), PgError> {
        let (mut batch, mut n_bytes, mut n_whole) = (Vec::<Queued>::new(), 0, 0);
        loop {
            let page = self.queued(after).await?;
            let is_last = page.len() < READ_ROWS;
            for queued in page {
                let last = batch.last().map(|it| (it.stream, it.edit.transaction));
                if last != Some((queued.stream, queued.edit.transaction)) {
                    n_whole = batch.len();
                }
                let size = to_json(&queued.edit)?.len();
                let is_full = batch.len() == ITEMS_MAX || n_bytes >= PAGE_BYTES;
                if last.is_some_and(|it| is_full || it.0 != queued.stream || size > EDIT_BYTES_MAX)
                {
                    batch.truncate(if n_whole > 0 { n_whole } else { batch.len() });
                    return Ok((batch, false));
                } else if size > EDIT_BYTES_MAX {
                    return Ok((vec![queued], true));
                }
                (after, n_bytes) = (queued.edit.id, n_bytes + size);
                batch.push(queued);
            }
            if is_last {
                return Ok((batch, false));
            }
        }
    }

    /// Pushes the edits that are queued now.
    pub async fn push(&mut self) -> Result<(), PgError> {
        let sql =
            "SELECT id FROM cortex_sync.queue WHERE subscription = $1 ORDER BY id DESC LIMIT 1";
        let newest = self.own.query(sql, std::slice::from_ref(&self.subscription)).await?.concat();
        let (newest, mut after) = (newest.first().map_or(0, number), 0);
        while after < newest {
            let (batch, is_too_large) = self.next_batch(after).await?;
            let Some(last) = batch.last() else { break };
            after = last.edit.id;
            let conflicts = match is_too_large {
                true => vec![Conflict {
                    sqlstate: value(SqlState::PROGRAM_LIMIT_EXCEEDED.0),
                    message: value(format_args!(
                        "the edit has more than {} MB",
                        EDIT_BYTES_MAX >> 20
                    )),
                    ..self.layouts[&last.layout].conflict(&last.edit, kind::UNSENT)
                }],
                false => self.send(&batch).await?,
            };
            self.own.command("BEGIN").await?;
            let finished = async {
                self.mark_edited(&batch).await?;
                self.dequeue(&batch, &conflicts).await
            };
            let finished = finished.await;
            self.own.end(finished).await?;
        }
        Ok(())
    }

    async fn send(&mut self, batch: &[Queued]) -> Result<Vec<Conflict>, PgError> {
        let used = Vec::from_iter(BTreeSet::from_iter(batch.iter().map(|it| it.layout)));
        let edit = |it: &Queued| Edit {
            layout: used.partition_point(|own| *own < it.layout),
            ..it.edit.clone()
        };
        let (database, publications) = self.source()?;
        let request = PushRequest {
            database,
            device: self.device.clone(),
            publications,
            stream: batch.first().map_or(0, |it| it.stream),
            seen: self.progress.seen.clone(),
            layouts: used.iter().map(|it| self.layouts[it].clone()).collect(),
            edits: batch.iter().map(edit).collect(),
            sent_micros: now_micros(),
        };
        let response: PushResponse = self.post("push", &request, REQUEST_TIMEOUT).await?;
        self.outcome.n_pushed += batch.len() as u64;
        Ok(response.conflicts)
    }

    /// Marks the edited rows as stale, because the cluster may have merged or rejected the edits.
    async fn mark_edited(&mut self, batch: &[Queued]) -> Result<(), PgError> {
        for layout in BTreeSet::from_iter(batch.iter().map(|it| it.layout)) {
            let edits = batch.iter().filter(|it| it.layout == layout);
            let layout = &self.layouts[&layout];
            if self.current_table(layout).is_some() {
                let keys = BTreeSet::from_iter(edits.flat_map(|it| keys_of(layout, &it.edit)));
                self.mark_stale(layout.table, &Vec::from_iter(keys)).await?;
            } else {
                for table in &self.schema.tables {
                    self.progress.work.entry(table.id).or_default().distrust();
                }
                self.save_progress().await?;
            }
        }
        Ok(())
    }

    async fn dequeue(&mut self, batch: &[Queued], conflicts: &[Conflict]) -> Result<(), PgError> {
        let (Some(first), Some(last)) = (batch.first(), batch.last()) else { return Ok(()) };
        let origin = Origin { device: &self.device, role: SUPERUSER, stream: first.stream };
        insert_conflicts(self.own, origin, 0, conflicts).await?;
        self.outcome.n_conflicts += conflicts.len() as u64;
        let sql = "DELETE FROM cortex_sync.queue WHERE subscription = $1 AND id BETWEEN $2 AND $3";
        let values = [self.subscription.clone(), value(first.edit.id), value(last.edit.id)];
        self.own.execute(sql, &values).await.map(drop)
    }

    /// Moves the queued edits to the conflicts.
    pub async fn abandon_queue(&mut self) -> Result<(), PgError> {
        let mut after = 0;
        while let (batch, _) = self.next_batch(after).await?
            && let Some(last) = batch.last()
        {
            let unsent = |it: &Queued| self.layouts[&it.layout].conflict(&it.edit, kind::UNSENT);
            let conflicts = Vec::from_iter(batch.iter().map(unsent));
            self.dequeue(&batch, &conflicts).await?;
            after = last.edit.id;
        }
        Ok(())
    }
}
