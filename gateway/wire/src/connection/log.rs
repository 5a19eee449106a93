//! Logs failed statements, slow statements, connections and disconnections.
//!
//! Settings with PostgreSQL's names control this (`LogSettings`). Passwords are masked, and client
//! input cannot split a log line.

use std::{borrow::Cow, sync::Arc, time::Instant};

use bytes::Bytes;
use cortex_errors::{PgError, SqlState};
use cortex_session_api::statement::LogSettings;

use crate::login::Peer;

/// Bytes of a statement that are logged.
const STATEMENT_BYTES_MAX: usize = 8 << 10;

/// Replacement for a password.
const MASK: &str = "********";

/// The words before SUBSCRIPTION in a statement with a connection string, or the end of a comment.
const VERBS: [&str; 3] = ["create", "alter", "*/"];
const CONNECTION: &str = "connection";
const PASSWORD: &str = "password";

/// The identity of a client and its current statement.
pub(super) struct SessionLog {
    user: String,
    database: String,
    client: Peer,
    process_id: i32,
    said: RawStatement,
}

/// The running statement in raw form. It is decoded only when it is logged.
enum RawStatement {
    Nothing,
    /// Body of a Query message.
    Query(Bytes),
    /// Body of a Parse message, where the statement follows its name.
    Parse(Bytes),
    Portal(Arc<str>),
}

impl SessionLog {
    pub fn new(user: &str, database: &str, client: Peer, process_id: i32) -> SessionLog {
        let (user, database) = (user.to_owned(), database.to_owned());
        SessionLog { user, database, client, process_id, said: RawStatement::Nothing }
    }

    pub fn connected(&self, settings: LogSettings) {
        if settings.connections {
            tracing::info!(
                target: "connections", process = self.process_id, user = self.user,
                database = self.database, client = %self.client, "connected"
            );
        }
    }

    pub fn disconnected(&self, settings: LogSettings) {
        if settings.disconnections {
            tracing::info!(
                target: "connections", process = self.process_id, user = self.user,
                database = self.database, client = %self.client, "disconnected"
            );
        }
    }

    /// Records a message that contains a statement.
    pub fn hear(&mut self, kind: u8, body: &Bytes) {
        self.said = match kind {
            b'Q' => RawStatement::Query(body.clone()),
            _ => RawStatement::Parse(body.clone()),
        };
    }

    /// Records the execution of a prepared statement.
    pub fn run(&mut self, sql: &Arc<str>) {
        self.said = RawStatement::Portal(sql.clone());
    }

    /// Releases the statement after the response, so that an idle session keeps no large string.
    pub fn forget(&mut self) {
        self.said = RawStatement::Nothing;
    }

    pub fn failed(&self, settings: LogSettings, error: &PgError) {
        if settings.failures {
            let (mut statement, mut message) = (self.statement(), error.message.as_str());
            // In a mistyped statement, anything after the word may be the password.
            if error.code == SqlState::SYNTAX_ERROR
                && let Some(at) = statement.to_ascii_lowercase().find(PASSWORD)
            {
                statement.replace_range(at + PASSWORD.len().., &format!(" {MASK}"));
                message = "syntax error";
            }
            tracing::warn!(
                target: "statements", code = error.code.0, error = message,
                detail = error.detail, process = self.process_id, user = self.user,
                database = self.database, client = %self.client, statement,
                "a statement failed"
            );
        }
    }

    /// Logs a finished statement if it was slow. `begun` is its start time.
    pub fn done(&self, settings: LogSettings, begun: Option<Instant>) {
        let (Some(limit), Some(begun)) = (settings.slower_than, begun) else { return };
        let took = begun.elapsed();
        if took >= limit {
            tracing::warn!(
                target: "statements", ms = took.as_secs_f64() * 1e3, process = self.process_id,
                user = self.user, database = self.database, client = %self.client,
                statement = self.statement(), "slow statement"
            );
        }
    }

    fn statement(&self) -> String {
        let message = match &self.said {
            RawStatement::Nothing => return String::new(),
            RawStatement::Portal(sql) => return logged(sql),
            RawStatement::Query(body) => &body[..],
            RawStatement::Parse(body) => {
                let name = body.iter().position(|byte| *byte == 0).map_or(0, |end| end + 1);
                &body[name..]
            }
        };
        let end = message.iter().position(|byte| *byte == 0).unwrap_or(message.len());
        // Read past the logged length, so that a password at the cut is still recognized.
        let end = end.min(2 * STATEMENT_BYTES_MAX);
        logged(&String::from_utf8_lossy(&message[..end]))
    }
}

/// Formats a statement for the log.
fn logged(sql: &str) -> String {
    let mut sql = without_passwords(sql).into_owned();
    if sql.len() > STATEMENT_BYTES_MAX {
        let end = (0..=STATEMENT_BYTES_MAX).rev().find(|at| sql.is_char_boundary(*at));
        sql.truncate(end.unwrap_or_default());
        sql.push_str("...");
    }
    sql
}

/// Masks the value after the word "password": any kind of literal, or a word after `=` as in
/// connection strings. Masks everything after the CONNECTION of a subscription.
fn without_passwords(sql: &str) -> Cow<'_, str> {
    let lower = sql.to_ascii_lowercase();
    // A connection string has too many ways to write a password.
    let follows_verb = |at: &usize| VERBS.iter().any(|it| lower[..*at].trim_end().ends_with(it));
    let command = lower.match_indices("subscription").map(|it| it.0).find(follows_verb);
    let keyword = command.and_then(|at| Some(at + lower[at..].find(CONNECTION)?));
    if let Some(at) = keyword.filter(|at| sql[*at..].contains(['\'', '$'])) {
        let (head, _) = sql.split_at(at + CONNECTION.len());
        return format!("{} {MASK}", without_passwords(head)).into();
    }
    let mut masked = String::new();
    let mut copied = 0;
    let mut from = 0;
    while let Some(at) = lower[from..].find(PASSWORD) {
        let word_end = from + at + PASSWORD.len();
        from = word_end;
        let rest = &sql[word_end..];
        let value = rest.trim_start();
        let (value, is_assigned) = match value.strip_prefix('=') {
            Some(value) => (value.trim_start(), true),
            None => (value, false),
        };
        let start = sql.len() - value.len();
        let Some(length) = secret(value, is_assigned) else { continue };
        masked.push_str(&sql[copied..start]);
        masked.push_str(MASK);
        copied = start + length;
        from = copied;
    }
    if copied == 0 {
        return Cow::Borrowed(sql);
    }
    masked.push_str(&sql[copied..]);
    Cow::Owned(masked)
}

/// Returns the length in bytes of the secret at the start of a string.
fn secret(text: &str, is_assigned: bool) -> Option<usize> {
    let quoted = text.trim_start_matches(['e', 'E', 'u', 'U', '&']);
    let head = text.len() - quoted.len();
    if let Some(body) = quoted.strip_prefix('\'') {
        let mut end = 0;
        let bytes = body.as_bytes();
        while end < bytes.len() {
            match bytes[end] {
                b'\\' if head > 0 => end += 2,
                b'\'' if bytes.get(end + 1) == Some(&b'\'') => end += 2,
                b'\'' => return Some(head + 1 + end + 1),
                _ => end += 1,
            }
        }
        return Some(text.len());
    }
    if let Some(tag) = text.strip_prefix('$').and_then(|rest| rest.split_once('$')) {
        let delimiter = format!("${}$", tag.0);
        let body = &text[delimiter.len()..];
        let end = body.find(&delimiter).map_or(body.len(), |end| end + delimiter.len());
        return Some(delimiter.len() + end);
    }
    // Inside of a literal: its end, or the next word.
    let end = text.find(|c: char| c.is_whitespace() || c == '\'' || c == '"').unwrap_or(text.len());
    (is_assigned && end > 0).then_some(end)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn passwords_are_not_logged() {
        for (sql, expected) in [
            ("SELECT 1", "SELECT 1"),
            ("ALTER ROLE a PASSWORD 'x''y' LOGIN", "ALTER ROLE a PASSWORD ******** LOGIN"),
            ("create role a password E'x\\'y'", "create role a password ********"),
            ("CREATE ROLE a PASSWORD $q$it's$q$ LOGIN", "CREATE ROLE a PASSWORD ******** LOGIN"),
            ("ALTER ROLE a PASSWORD NULL", "ALTER ROLE a PASSWORD NULL"),
            ("ALTER ROLE a PASSWORD 'cut", "ALTER ROLE a PASSWORD ********"),
            ("SELECT 'host=h password=abc user=u'", "SELECT 'host=h password=******** user=u'"),
            (
                "ALTER SUBSCRIPTION s CONNECTION 'postgres://u:abc@h'",
                "ALTER SUBSCRIPTION s CONNECTION ********",
            ),
            ("SELECT password FROM users", "SELECT password FROM users"),
            (
                "UPDATE u SET Password = 'ß' WHERE id = 1",
                "UPDATE u SET Password = ******** WHERE id = 1",
            ),
        ] {
            assert_eq!(logged(sql), expected);
        }
    }

    #[test]
    fn long_statements_are_cut() {
        let long = format!("SELECT '{}'", "ä".repeat(STATEMENT_BYTES_MAX));
        let cut = logged(&long);
        assert!(cut.ends_with("...") && cut.len() <= STATEMENT_BYTES_MAX + 3);
    }
}
