//! Parses COPY data on a separate task while earlier rows are written.
//!
//! The task receives bytes and sends rows, and an error is its last message.
//! Both channels are bounded, so a slow shard applies backpressure to the parser and the socket.
//! Dropping the handle ends the task.

use std::{borrow::Cow, sync::Arc};

use bytes::Bytes;
use cortex_errors::PgError;
use cortex_session_api::copy::{format::CopyReader, input::CopyInput};
use cortex_shard_api::{Datum, client::Row, value::ValueSettings};
use tokio::{sync::mpsc, task::JoinHandle};

use crate::session::functions::SessionHandle;

/// Maximum number of queued data chunks, each of about 64 KiB.
const PIECES_AHEAD: usize = 4;

/// Maximum number of queued row batches. Each batch comes from one chunk.
const BATCHES_AHEAD: usize = 4;

/// Which columns of the table the data has, and how its values are read.
pub(super) struct Layout {
    /// The number of columns in a row.
    pub width: usize,
    /// Positions of the data's columns in the table.
    pub positions: Vec<usize>,
    pub settings: ValueSettings,
    /// Resolves the names of objects.
    pub session: Option<Arc<SessionHandle>>,
}

/// The session's end of the reading task.
pub(super) struct RowReader {
    /// `None` once the data has ended.
    pieces: Option<mpsc::Sender<Bytes>>,
    rows: mpsc::Receiver<Result<Vec<Row>, PgError>>,
    task: JoinHandle<()>,
}

impl RowReader {
    /// Starts the task. `input` decodes text, and is `None` for binary data.
    pub fn spawn(reader: CopyReader, input: Option<CopyInput>, layout: Layout) -> RowReader {
        let (pieces, from_session) = mpsc::channel(PIECES_AHEAD);
        let (to_session, rows) = mpsc::channel(BATCHES_AHEAD);
        let task = tokio::spawn(read(reader, input, layout, from_session, to_session));
        RowReader { pieces: Some(pieces), rows, task }
    }

    /// Sends a chunk to the task. `Some` means that the task is blocked and the chunk was not sent:
    /// the caller must write the returned rows first.
    pub async fn push(&mut self, piece: &Bytes) -> Result<Option<Vec<Row>>, PgError> {
        let Some(pieces) = &self.pieces else {
            return Err(PgError::internal("COPY data after its end"));
        };
        let rows = tokio::select! {
            biased;
            rows = self.rows.recv() => rows,
            sent = pieces.send(piece.clone()) => match sent {
                Ok(()) => return Ok(None),
                // The task has ended. Its error is in the row channel.
                Err(_) => self.rows.recv().await,
            },
        };
        rows.unwrap_or_else(|| Err(gone())).map(Some)
    }

    /// Marks the end of the data.
    pub fn end(&mut self) {
        self.pieces = None;
    }

    /// Returns the next rows, or `None` after the last rows once `end` was called.
    pub async fn next(&mut self) -> Result<Option<Vec<Row>>, PgError> {
        match self.rows.recv().await {
            Some(rows) => rows.map(Some),
            None => (&mut self.task).await.map(|()| None).map_err(|_| gone()),
        }
    }
}

/// Returns the error for a panic in the task, which must not look like the end of the data.
fn gone() -> PgError {
    PgError::internal("the COPY reader task ended unexpectedly")
}

async fn read(
    mut reader: CopyReader,
    mut input: Option<CopyInput>,
    layout: Layout,
    mut pieces: mpsc::Receiver<Bytes>,
    rows: mpsc::Sender<Result<Vec<Row>, PgError>>,
) {
    loop {
        let piece = pieces.recv().await;
        let is_last = piece.is_none();
        let (text, wrong) = match (&piece, &mut input) {
            (Some(piece), Some(input)) => input.push(piece),
            (Some(piece), None) => (Cow::Borrowed(&piece[..]), None),
            (None, Some(input)) => input.finish(),
            (None, None) => (Cow::Borrowed(&[][..]), None),
        };
        let taken = if text.is_empty() { Ok(()) } else { reader.push(&text) };
        if is_last && wrong.is_none() {
            reader.finish();
        }
        // The encoding error follows the decoded text, so an error in an earlier row takes
        // precedence.
        let batch = taken.and_then(|()| layout.rows(&mut reader));
        let batch = batch.and_then(|rows| wrong.map_or(Ok(rows), Err));
        let is_over = is_last || batch.is_err();
        if batch.as_ref().is_ok_and(Vec::is_empty) && !is_over {
            continue;
        }
        if rows.send(batch).await.is_err() || is_over {
            return;
        }
    }
}

impl Layout {
    /// Returns all complete rows.
    fn rows(&self, reader: &mut CopyReader) -> Result<Vec<Row>, PgError> {
        let mut rows = Vec::new();
        while let Some(row) = reader.next_row()? {
            let mut values: Row = std::iter::repeat_with(|| Datum::Null).take(self.width).collect();
            for (column, position) in self.positions.iter().enumerate() {
                values[*position] = match row.datum(column, &self.settings) {
                    Ok(value) => value,
                    Err(error) => row
                        .object_name(column)
                        .and_then(|(ty, name)| self.session.as_ref()?.object_oid(ty, name).ok())
                        .map(Datum::Oid)
                        .ok_or(error)?,
                };
            }
            rows.push(values);
        }
        Ok(rows)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use cortex_session_api::copy::{CopyColumn, CopyFormat, CopyOptions, CopyTarget};
    use cortex_shard_api::{SqlType, TypeMod};

    use super::*;

    fn spawn(positions: Vec<usize>) -> RowReader {
        let column = CopyColumn { name: "a".to_owned(), ty: TypeMod::plain(SqlType::Int4) };
        let target = CopyTarget { table: "t".to_owned(), columns: vec![column] };
        let reader = CopyReader::new(CopyFormat::Csv, Arc::new(target), CopyOptions::csv());
        let layout =
            Layout { width: 1, positions, settings: ValueSettings::default(), session: None };
        RowReader::spawn(reader, None, layout)
    }

    #[tokio::test]
    async fn rows_end_with_the_data_and_not_with_a_panic() {
        let mut reader = spawn(vec![0]);
        reader.push(&Bytes::from_static(b"1\n2")).await.expect("taken");
        reader.end();
        let mut rows = Vec::new();
        while let Some(batch) = reader.next().await.expect("rows") {
            rows.extend(batch);
        }
        assert!(
            matches!(&rows[0][..], [Datum::Int4(1)]) && matches!(&rows[1][..], [Datum::Int4(2)])
        );
        assert_eq!(rows.len(), 2);
        // A position that no row has: the task panics at the first row.
        let mut reader = spawn(vec![7]);
        reader.push(&Bytes::from_static(b"1\n")).await.expect("taken");
        reader.end();
        assert!(reader.next().await.is_err());
    }
}
