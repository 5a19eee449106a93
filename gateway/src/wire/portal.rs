//! Rows that go out as the client asks for them.
//!
//! A portal keeps the `RowSource` itself. Nothing is collected: a row limit leaves the rest unread,
//! and closing the portal drops it. Not here: the portals and their names (`crate::names`), going
//! back (`crate::cursor`).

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

/// How a run of a cursor ended.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Progress {
    /// No more rows; how many were sent in this run.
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

    /// Encodes rows that are here, until the buffer is full or `left` are written. `None`: there are none.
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
                // Let go before the next one is waited for.
                self.batch = None;
            }
        } else if self.kept.is_none()
            && let RowSource::Rows(source) = &mut self.source
        {
            // One at least, as of a batch: answers to a pipeline may have filled the buffer before.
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
