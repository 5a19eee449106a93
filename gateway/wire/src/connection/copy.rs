//! Transfers COPY data between the socket and the SQL layer, in both query protocols.
//!
//! Both directions have backpressure. A sink that waits for its shards stops socket reads, and a
//! client that does not read stops the stream.

use bytes::{Bytes, BytesMut};
use cortex_errors::{PgError, SqlState};
use cortex_session_api::{
    encode,
    encode::EmptyMessage,
    message::decode_text,
    statement::{CopyShape, CopySink, CopyStream},
};
use futures::StreamExt;

use super::{
    Connection,
    framing::{Frame, Phase},
};

/// CopyData messages often hold one row each. They are merged into chunks of about this size.
const PIECE_BYTES: usize = 64 << 10;

impl Connection {
    /// Runs COPY FROM STDIN and returns the number of rows. With `autocommit`, also commits them.
    pub(super) async fn copy_in(
        &mut self,
        shape: CopyShape,
        mut sink: Box<dyn CopySink>,
        autocommit: bool,
    ) -> Result<u64, PgError> {
        encode::copy_in(&mut self.wire.out, shape);
        self.guard.flush(&mut self.wire).await?;
        // A message that was read while looking for more data.
        let mut pending = None;
        loop {
            let frame = match pending.take() {
                Some(frame) => frame,
                None => self.copy_frame().await?,
            };
            match frame.kind {
                b'd' => {
                    let (piece, next) = self.gather(frame.body)?;
                    pending = next;
                    self.guard.run(&mut self.wire, sink.data(piece)).await?;
                }
                b'c' => {
                    let rows = self.guard.run(&mut self.wire, sink.finish()).await?;
                    let rows = self.guard.run(&mut self.wire, self.sql.finish_copy(rows)).await?;
                    if autocommit {
                        self.guard.run(&mut self.wire, self.sql.sync()).await?;
                    }
                    return Ok(rows);
                }
                b'f' => {
                    let reason = decode_text(frame.body, "CopyFail")?;
                    return Err(PgError::new(
                        SqlState::QUERY_CANCELED,
                        format!("COPY from stdin failed: {}", reason.read(self.wire.encoding())?),
                    ));
                }
                // Clients that send Execute and Sync together have sent these too early.
                b'H' | b'S' => {}
                b'X' => {
                    return Err(PgError::protocol("the client ended its session during COPY"));
                }
                kind => {
                    return Err(PgError::new(
                        SqlState::PROTOCOL_VIOLATION,
                        format!("unexpected message type 0x{kind:02X} during COPY from stdin"),
                    ));
                }
            }
        }
    }

    async fn copy_frame(&mut self) -> Result<Frame, PgError> {
        loop {
            if let Some(frame) = self.wire.take_frame(Phase::Session)? {
                return Ok(frame);
            }
            self.guard.fill(&mut self.wire).await?;
        }
    }

    /// Merges this message with the CopyData already buffered. Also returns the first other
    /// message.
    fn gather(&mut self, first: Bytes) -> Result<(Bytes, Option<Frame>), PgError> {
        if first.len() >= PIECE_BYTES {
            return Ok((first, None));
        }
        let mut piece = BytesMut::new();
        loop {
            match self.wire.take_frame(Phase::Session)? {
                Some(frame) if frame.kind == b'd' => {
                    if piece.is_empty() {
                        piece.reserve(PIECE_BYTES * 2);
                        piece.extend_from_slice(&first);
                    }
                    piece.extend_from_slice(&frame.body);
                    if piece.len() >= PIECE_BYTES {
                        return Ok((piece.freeze(), None));
                    }
                }
                other => {
                    let whole = if piece.is_empty() { first } else { piece.freeze() };
                    return Ok((whole, other));
                }
            }
        }
    }

    /// COPY TO STDOUT; returns the number of rows.
    pub(super) async fn copy_out(
        &mut self,
        shape: CopyShape,
        mut data: CopyStream,
    ) -> Result<u64, PgError> {
        encode::copy_out(&mut self.wire.out, shape);
        let mut n_rows = 0;
        // The header of a binary COPY goes out in one message with what follows, as clients that read row by row expect.
        let mut header = Bytes::new();
        loop {
            let next = async { data.next().await.transpose() };
            let Some((bytes, rows)) = self.guard.run(&mut self.wire, next).await? else { break };
            if shape.binary && n_rows == 0 && rows == 0 && header.is_empty() {
                header = bytes;
                continue;
            }
            encode::rows::check_row_length(bytes.len())?;
            encode::copy_data(&mut self.wire.out, &[&std::mem::take(&mut header), &bytes]);
            n_rows += rows;
            if self.wire.should_flush() {
                self.guard.flush(&mut self.wire).await?;
            }
        }
        if !header.is_empty() {
            encode::copy_data(&mut self.wire.out, &[&header]);
        }
        encode::bare(&mut self.wire.out, EmptyMessage::CopyDone);
        Ok(n_rows)
    }
}
