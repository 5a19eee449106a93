//! Reads the options of CREATE and ALTER SUBSCRIPTION.

use std::collections::BTreeMap;

use cortex_cluster::subscriptions::Definition;
use cortex_errors::{PgError, SqlState};
use cortex_sql_parser::subscription::SubscriptionOptions;

use crate::session::notices::Notices;

/// The longest name of a replication slot.
const SLOT_NAME_BYTES_MAX: usize = 63;

pub(super) fn syntax_error(message: impl Into<String>) -> PgError {
    PgError::new(SqlState::SYNTAX_ERROR, message)
}

/// The options that the statement has not read yet.
pub(super) struct Options(BTreeMap<String, Option<String>>);

impl Options {
    pub fn new(given: &SubscriptionOptions) -> Result<Options, PgError> {
        let options = BTreeMap::from_iter(given.iter().cloned());
        match options.len() == given.len() {
            true => Ok(Options(options)),
            false => Err(syntax_error("conflicting or redundant options")),
        }
    }

    pub fn flag(&mut self, name: &str) -> Result<Option<bool>, PgError> {
        let Some(value) = self.0.remove(name) else { return Ok(None) };
        match value.map(|it| it.to_ascii_lowercase()).as_deref() {
            None | Some("true" | "on" | "1") => Ok(Some(true)),
            Some("false" | "off" | "0") => Ok(Some(false)),
            Some(_) => Err(syntax_error(format!("{name} requires a Boolean value"))),
        }
    }

    pub fn text(&mut self, name: &str) -> Result<Option<String>, PgError> {
        let missing = || syntax_error(format!("{name} requires a parameter"));
        self.0.remove(name).map(|value| value.ok_or_else(missing)).transpose()
    }

    pub fn refuse(&mut self, name: &str) -> Result<(), PgError> {
        match self.flag(name)? {
            Some(true) => Err(PgError::unsupported(
                format!("subscriptions with {name} = true are not supported"),
                "Omit the option. The same rows are replicated without it.",
            )),
            _ => Ok(()),
        }
    }

    /// Reads the options that CREATE and ALTER ... SET share.
    pub fn set(&mut self, to: &mut Definition, notices: &mut Notices) -> Result<(), PgError> {
        self.refuse("binary")?;
        if let Some(name) = self.text("slot_name")? {
            to.slot = (name != "none").then_some(name);
            to.slot.as_deref().map(check_slot_name).transpose()?;
        }
        if let Some(level) = self.text("synchronous_commit")? {
            let levels = ["local", "remote_write", "remote_apply", "on", "off", "true", "false"];
            if !levels.contains(&level.to_ascii_lowercase().as_str()) {
                let message =
                    format!("invalid value for parameter \"synchronous_commit\": \"{level}\"");
                return Err(PgError::new(SqlState::INVALID_PARAMETER_VALUE, message)
                    .with_hint("Available values: local, remote_write, remote_apply, on, off."));
            }
            to.synchronous_commit = level.replace("true", "on").replace("false", "off");
        }
        let streaming = self.flag("streaming")?;
        if streaming == Some(true) {
            let detail = "The publisher sends each transaction after its commit.";
            notices.notice("streaming = on has no effect".to_owned(), detail, None);
        }
        to.is_streaming = streaming.unwrap_or(to.is_streaming);
        to.disables_on_error = self.flag("disable_on_error")?.unwrap_or(to.disables_on_error);
        Ok(())
    }

    /// Fails if an option is left.
    pub fn finish(self) -> Result<(), PgError> {
        match self.0.into_keys().next() {
            Some(name) => {
                Err(syntax_error(format!("unrecognized subscription parameter: \"{name}\"")))
            }
            None => Ok(()),
        }
    }
}

pub(super) fn check_slot_name(name: &str) -> Result<(), PgError> {
    let invalid = |problem: &str| {
        PgError::new(SqlState::INVALID_NAME, format!("replication slot name \"{name}\" {problem}"))
    };
    match name.len() {
        0 => Err(invalid("is too short")),
        length if length > SLOT_NAME_BYTES_MAX => Err(invalid("is too long")),
        _ if name.bytes().all(|it| matches!(it, b'a'..=b'z' | b'0'..=b'9' | b'_')) => Ok(()),
        _ => Err(invalid("contains invalid character").with_hint(
            "Replication slot names may only contain lower case letters, numbers, and the \
             underscore character.",
        )),
    }
}
