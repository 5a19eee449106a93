//! Sends the rows of a portal as the client requests them.
//!
//! A portal keeps its `RowSource` and does not materialize it. A row limit leaves the remaining
//! rows unread, and closing the portal drops them. `crate::names` stores the portals, and
//! `crate::cursor` scrolls backward.

use super::{
    cancel::Guard,
    encoding::Columns,
    framing::{FLUSH_BYTES, Wire},
    message::Formats,
};
use crate::{
    cursor::Cursor,
    encode::{rows, text::TextContext},
    error::PgError,
    statement::{RowSource, SqlSession},
};

/// The outcome of one execution of a cursor.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Progress {
    /// The rows are exhausted. Holds the number of rows sent in this execution.
    Finished(u64),
    /// The row limit was reached.
    Suspended,
}

impl Cursor {
    /// Sends at most `rows_max` rows (0: all), in pieces of the output buffer, at the client's pace.
    pub(crate) async fn send(
        &mut self,
        wire: &mut Wire,
        guard: &mut Guard,
        sql: &mut dyn SqlSession,
        formats: &Formats,
        rows_max: u64,
    ) -> Result<Progress, PgError> {
        let settings = sql.value_settings();
        let mut scratch = String::new();
        let mut sent: u64 = 0;
        loop {
            if rows_max > 0 && sent >= rows_max {
                return Ok(Progress::Suspended);
            }
            let left = if rows_max == 0 { u64::MAX } else { rows_max - sent };
            let step = {
                let session = &*sql;
                let scratch = &mut scratch;
                let object_name = |ty, oid| session.object_name(ty, oid);
                let mut context =
                    TextContext { settings: &settings, object_name: &object_name, scratch };
                self.encode_some(&mut wire.out, formats, left, &mut context)
            };
            // Also after an error: the rows before it are sent, and must be in the client's
            // encoding.
            wire.translate(Some(Columns { columns: &self.columns, formats }))?;
            match step? {
                Some(n) => sent += n,
                None => {
                    if !guard.run(wire, self.read_on()).await? {
                        return Ok(Progress::Finished(sent));
                    }
                }
            }
            if wire.should_flush() {
                guard.flush(wire).await?;
            }
        }
    }

    /// Encodes available rows until the buffer is full or `left` are written. `None` if there are
    /// none.
    fn encode_some(
        &mut self,
        out: &mut Vec<u8>,
        formats: &Formats,
        left: u64,
        context: &mut TextContext<'_>,
    ) -> Result<Option<u64>, PgError> {
        let mut n = 0;
        if let Some((batch, next)) = &mut self.batch {
            let (from, left) = (*next, usize::try_from(left).unwrap_or(usize::MAX));
            n = rows::encode_batch(out, batch, from, left, &self.columns, formats, context)? as u64;
            *next += n as usize;
            if *next >= batch.num_rows() {
                // Release the batch before waiting for the next one.
                self.batch = None;
            }
        } else if self.kept.is_none()
            && let RowSource::Rows(source) = &mut self.source
        {
            // Write at least one row, as for a batch: earlier pipeline responses may have filled
            // the buffer.
            while n < left
                && (n == 0 || out.len() < FLUSH_BYTES)
                && let Some(row) = source.next()
            {
                rows::encode_row(out, &row, &self.columns, formats, context)?;
                n += 1;
            }
        }
        self.row += n;
        Ok((n > 0).then_some(n))
    }
}
