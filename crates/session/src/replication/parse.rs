//! Parses replication commands. They are not SQL, and have their own tokens.

use cortex_errors::{PgError, SqlState};
use cortex_shard_api::{ids::Lsn, value::counter::parse_lsn};

/// Maximum number of options in one command. No command has as many different ones.
const OPTIONS_MAX: usize = 64;

/// The name of an option, and its value if it has one.
pub(super) type CommandOption = (String, Option<String>);

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Command {
    IdentifySystem,
    CreateSlot { name: String, is_temporary: bool, plugin: String, options: Vec<CommandOption> },
    DropSlot { name: String, waits: bool },
    Start { slot: String, lsn: Lsn, options: Vec<CommandOption> },
}

/// Returns `None` for a query that does not begin with a replication command. That includes SHOW,
/// which SQL has as well.
pub(super) fn parse(text: &str) -> Result<Option<Command>, PgError> {
    let mut input = Input(text);
    let command = match input.word().to_ascii_uppercase().as_str() {
        "IDENTIFY_SYSTEM" => Command::IdentifySystem,
        "CREATE_REPLICATION_SLOT" => create_slot(&mut input)?,
        "DROP_REPLICATION_SLOT" => {
            Command::DropSlot { name: input.name()?, waits: input.keyword("WAIT") }
        }
        "START_REPLICATION" => start(&mut input)?,
        "ALTER_REPLICATION_SLOT" => {
            return Err(PgError::unsupported(
                "ALTER_REPLICATION_SLOT is not supported",
                "Every slot survives a failover, and no slot has two-phase decoding.",
            ));
        }
        name @ ("BASE_BACKUP"
        | "READ_REPLICATION_SLOT"
        | "TIMELINE_HISTORY"
        | "UPLOAD_MANIFEST") => {
            return Err(physical(name));
        }
        _ => return Ok(None),
    };
    input.symbol(';');
    if input.0.trim_ascii().is_empty() { Ok(Some(command)) } else { Err(input.error()) }
}

fn physical(what: &str) -> PgError {
    PgError::unsupported(
        format!("{what} is not supported"),
        "Use logical replication with pgoutput, or cortexdb backup.",
    )
}

fn create_slot(input: &mut Input<'_>) -> Result<Command, PgError> {
    let (name, is_temporary) = (input.name()?, input.keyword("TEMPORARY"));
    if input.keyword("PHYSICAL") {
        return Err(physical("physical replication"));
    }
    if !input.keyword("LOGICAL") {
        return Err(input.error());
    }
    let (plugin, mut options) = (input.name()?, input.options()?);
    // The syntax before PostgreSQL 15.
    const WORDS: [(&str, &str, &str); 4] = [
        ("EXPORT_SNAPSHOT", "snapshot", "export"),
        ("NOEXPORT_SNAPSHOT", "snapshot", "nothing"),
        ("USE_SNAPSHOT", "snapshot", "use"),
        ("TWO_PHASE", "two_phase", "true"),
    ];
    while options.len() < OPTIONS_MAX
        && let Some((_, name, value)) = WORDS.into_iter().find(|it| input.keyword(it.0))
    {
        options.push((name.to_owned(), Some(value.to_owned())));
    }
    Ok(Command::CreateSlot { name, is_temporary, plugin, options })
}

fn start(input: &mut Input<'_>) -> Result<Command, PgError> {
    let slot = input.keyword("SLOT").then(|| input.name()).transpose()?;
    if !input.keyword("LOGICAL") {
        return Err(physical("physical replication"));
    }
    let slot = slot.ok_or_else(|| input.error())?;
    let lsn = parse_lsn(input.take(|it| it.is_ascii_hexdigit() || it == '/'));
    let lsn = Lsn(lsn.map_err(|_| input.error())?);
    Ok(Command::Start { slot, lsn, options: input.options()? })
}

/// The rest of a command. Each method skips leading whitespace.
struct Input<'t>(&'t str);

impl<'t> Input<'t> {
    fn take(&mut self, accepts: impl Fn(char) -> bool) -> &'t str {
        let rest = self.0.trim_ascii_start();
        let (taken, rest) = rest.split_at(rest.find(|it| !accepts(it)).unwrap_or(rest.len()));
        self.0 = rest;
        taken
    }

    fn word(&mut self) -> &'t str {
        self.take(|it| it.is_ascii_alphanumeric() || matches!(it, '_' | '$') || !it.is_ascii())
    }

    fn keyword(&mut self, keyword: &str) -> bool {
        let mut ahead = Input(self.0);
        let is_next = ahead.word().eq_ignore_ascii_case(keyword);
        if is_next {
            *self = ahead;
        }
        is_next
    }

    fn symbol(&mut self, symbol: char) -> bool {
        self.0.trim_ascii_start().strip_prefix(symbol).map(|rest| self.0 = rest).is_some()
    }

    /// Reads a string in quotes, if one is next. Two quotes in it stand for one.
    fn quoted(&mut self, quote: char) -> Result<Option<String>, PgError> {
        if !self.symbol(quote) {
            return Ok(None);
        }
        let mut text = String::new();
        while let Some((part, rest)) = self.0.split_once(quote) {
            text.push_str(part);
            self.0 = rest.strip_prefix(quote).unwrap_or(rest);
            if !rest.starts_with(quote) {
                return Ok(Some(text));
            }
            text.push(quote);
        }
        Err(PgError::new(SqlState::SYNTAX_ERROR, "unterminated quoted string"))
    }

    fn name(&mut self) -> Result<String, PgError> {
        if let Some(name) = self.quoted('"')? {
            return Ok(name);
        }
        match self.word() {
            "" => Err(self.error()),
            word => Ok(word.to_ascii_lowercase()),
        }
    }

    /// Reads `(name [value], ...)`, if it is next.
    fn options(&mut self) -> Result<Vec<CommandOption>, PgError> {
        let mut options = Vec::new();
        if !self.symbol('(') {
            return Ok(options);
        }
        while options.len() < OPTIONS_MAX {
            let name = self.name()?;
            options.push((name, self.quoted('\'')?.or_else(|| self.name().ok())));
            if self.symbol(')') {
                return Ok(options);
            }
            if !self.symbol(',') {
                break;
            }
        }
        Err(self.error())
    }

    fn error(&self) -> PgError {
        let detail = match self.0.split_ascii_whitespace().next() {
            Some(word) => format!("The replication command is invalid at or near \"{word}\"."),
            None => "The replication command is incomplete.".to_owned(),
        };
        PgError::new(SqlState::SYNTAX_ERROR, "syntax error").with_detail(detail)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn command(text: &str) -> Option<Command> {
        parse(text).expect(text)
    }

    #[test]
    fn both_syntaxes_of_create_slot_are_equal() {
        let old = command("CREATE_REPLICATION_SLOT \"s\" TEMPORARY LOGICAL pgoutput USE_SNAPSHOT;");
        let new =
            command("CREATE_REPLICATION_SLOT S TEMPORARY LOGICAL \"pgoutput\" (SNAPSHOT 'use')");
        assert!(matches!(old, Some(Command::CreateSlot { is_temporary: true, .. })));
        assert_eq!(old, new);
    }

    #[test]
    fn start_has_position_and_options() {
        let options = vec![("a".to_owned(), Some("it's".to_owned())), ("B".to_owned(), None)];
        assert_eq!(
            command("START_REPLICATION SLOT s LOGICAL 1/A(a 'it''s', \"B\")"),
            Some(Command::Start { slot: "s".to_owned(), lsn: Lsn(0x1_0000_000A), options })
        );
    }

    #[test]
    fn sql_is_no_command() {
        for text in ["", "SHOW wal_level", "START TRANSACTION", "(SELECT 1)", "IDENTIFY_SYSTEMS"] {
            assert_eq!(command(text), None);
        }
    }

    #[test]
    fn malformed_command_fails_with_42601() {
        for text in [
            "IDENTIFY_SYSTEM; SELECT 1",
            "DROP_REPLICATION_SLOT",
            "DROP_REPLICATION_SLOT \"s",
            "CREATE_REPLICATION_SLOT s pgoutput",
            "START_REPLICATION LOGICAL 0/0",
            "START_REPLICATION SLOT s LOGICAL 0",
            "START_REPLICATION SLOT s LOGICAL 0/0 (a 'b'",
        ] {
            assert_eq!(parse(text).expect_err(text).code, SqlState::SYNTAX_ERROR);
        }
    }
}
