//! Encodes the rows of a cursor as DataRow messages.

use cortex_errors::PgError;

use super::Cursor;
use crate::{
    encode::{FLUSH_BYTES, rows, text::TextContext},
    message::Formats,
    statement::RowSource,
};

impl Cursor {
    /// Encodes available rows until the buffer is full or `left` are written. `None` if there are
    /// none.
    pub fn encode_some(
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
