//! Reads the options of CREATE and ALTER SUBSCRIPTION.

use cortex_cluster::{changes::check_slot_name, subscriptions::Definition};
use cortex_errors::{PgError, SqlState};
use cortex_sql_parser::options::Options;

use crate::session::notices::Notices;

/// Fails if a Boolean option is on.
pub(super) fn refuse(options: &mut Options, name: &str) -> Result<(), PgError> {
    match options.flag(name)? {
        Some(true) => Err(PgError::unsupported(
            format!("subscriptions with {name} = true are not supported"),
            "Omit the option. The same rows are replicated without it.",
        )),
        _ => Ok(()),
    }
}

/// Reads the options that CREATE and ALTER ... SET share.
pub(super) fn set_options(
    options: &mut Options,
    to: &mut Definition,
    notices: &mut Notices,
) -> Result<(), PgError> {
    refuse(options, "binary")?;
    if let Some(name) = options.text("slot_name")? {
        to.slot = (name != "none").then_some(name);
        to.slot.as_deref().map(check_slot_name).transpose()?;
    }
    if let Some(level) = options.text("synchronous_commit")? {
        let levels = ["local", "remote_write", "remote_apply", "on", "off", "true", "false"];
        if !levels.contains(&level.to_ascii_lowercase().as_str()) {
            let message =
                format!("invalid value for parameter \"synchronous_commit\": \"{level}\"");
            return Err(PgError::new(SqlState::INVALID_PARAMETER_VALUE, message)
                .with_hint("Available values: local, remote_write, remote_apply, on, off."));
        }
        to.synchronous_commit = level.replace("true", "on").replace("false", "off");
    }
    let streaming = options.flag("streaming")?;
    if streaming == Some(true) {
        let detail = "The publisher sends each transaction after its commit.";
        notices.notice("streaming = on has no effect".to_owned(), detail, None);
    }
    to.is_streaming = streaming.unwrap_or(to.is_streaming);
    to.disables_on_error = options.flag("disable_on_error")?.unwrap_or(to.disables_on_error);
    Ok(())
}
