//! Sends the rows of a portal as the client requests them.
//!
//! A portal keeps its `RowSource` and does not materialize it. A row limit leaves the remaining
//! rows unread, and closing the portal drops them. `cortex_session_api::names` stores the
//! portals, and `cortex_session_api::cursor` scrolls backward.

use cortex_errors::PgError;
use cortex_session_api::{
    cursor::Cursor, encode::text::TextContext, message::Formats, statement::SqlSession,
};

use super::{cancel::Guard, encoding::Columns, framing::Wire};

/// The outcome of one execution of a cursor.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Progress {
    /// The rows are exhausted. Holds the number of rows sent in this execution.
    Finished(u64),
    /// The row limit was reached.
    Suspended,
}

/// Sends at most `rows_max` rows (0: all), in pieces of the output buffer, at the client's pace.
pub(crate) async fn send(
    cursor: &mut Cursor,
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
            cursor.encode_some(&mut wire.out, formats, left, &mut context)
        };
        // Also after an error: the rows before it are sent, and must be in the client's
        // encoding.
        wire.translate(Some(Columns { columns: &cursor.columns, formats }))?;
        match step? {
            Some(n) => sent += n,
            None => {
                if !guard.run(wire, cursor.read_on(sql, left)).await? {
                    return Ok(Progress::Finished(sent));
                }
            }
        }
        if wire.should_flush() {
            guard.flush(wire).await?;
        }
    }
}
