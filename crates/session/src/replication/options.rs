//! Validates the options of CREATE_REPLICATION_SLOT and of pgoutput.

use cortex_errors::{PgError, SqlState};

use super::parse::{CommandOption, identifiers};

/// The newest protocol of pgoutput. The messages that versions above 1 add are optional: they
/// stream open transactions, and prepared ones.
const VERSION_MAX: u32 = 4;

/// The use of a new slot's snapshot.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum SnapshotAction {
    Export,
    Use,
    Nothing,
}

pub(super) fn snapshot_action(options: &[CommandOption]) -> Result<SnapshotAction, PgError> {
    check_distinct(options)?;
    let mut action = SnapshotAction::Export;
    for option in options {
        match option.0.as_str() {
            "snapshot" => {
                action = match text(option)? {
                    "export" => SnapshotAction::Export,
                    "use" => SnapshotAction::Use,
                    "nothing" => SnapshotAction::Nothing,
                    other => {
                        return Err(invalid(format!(
                            "unrecognized value for CREATE_REPLICATION_SLOT option \"snapshot\": \
                             \"{other}\""
                        )));
                    }
                }
            }
            "two_phase" => refuse_two_phase(boolean(option)?)?,
            // Every slot survives a failover.
            "failover" => _ = boolean(option)?,
            other => return Err(invalid(format!("unrecognized option: {other}"))),
        }
    }
    Ok(action)
}

/// The options of pgoutput that affect its messages.
pub(super) struct OutputOptions {
    pub publications: Vec<String>,
    pub is_binary: bool,
}

impl OutputOptions {
    pub fn new(options: &[CommandOption]) -> Result<OutputOptions, PgError> {
        check_distinct(options)?;
        let (mut version, mut streams) = (0, false);
        let mut output = OutputOptions { publications: Vec::new(), is_binary: false };
        for option in options {
            match option.0.as_str() {
                "proto_version" => {
                    version =
                        text(option)?.parse().map_err(|_| invalid("invalid proto_version"))?;
                }
                "publication_names" => {
                    output.publications = identifiers(text(option)?).ok_or_else(|| {
                        PgError::new(SqlState::INVALID_NAME, "invalid publication_names syntax")
                    })?;
                }
                "binary" => output.is_binary = boolean(option)?,
                // There is no `pg_logical_emit_message`, and so there are no messages to send.
                "messages" => _ = boolean(option)?,
                "streaming" => {
                    streams = option.1.as_deref() == Some("parallel") || boolean(option)?
                }
                "two_phase" => refuse_two_phase(boolean(option)?)?,
                "origin" => check_origin(text(option)?)?,
                other => return Err(invalid(format!("unrecognized pgoutput option: {other}"))),
            }
        }
        let problem = match version {
            0 => "client sent proto_version=0 but we only support protocol 1 or higher".to_owned(),
            1 if streams => {
                "requested proto_version=1 does not support streaming, need 2 or higher".to_owned()
            }
            1..=VERSION_MAX if output.publications.is_empty() => {
                return Err(invalid("publication_names parameter missing"));
            }
            1..=VERSION_MAX => return Ok(output),
            _ => format!(
                "client sent proto_version={version} but we only support protocol {VERSION_MAX} \
                 or lower"
            ),
        };
        Err(PgError::unsupported(problem, "Set the option proto_version to 2."))
    }
}

pub(super) fn refuse_two_phase(is_wanted: bool) -> Result<(), PgError> {
    if !is_wanted {
        return Ok(());
    }
    Err(PgError::unsupported(
        "two-phase decoding is not supported",
        "Turn two_phase off: there are no prepared transactions.",
    ))
}

fn check_origin(origin: &str) -> Result<(), PgError> {
    match origin.to_ascii_lowercase().as_str() {
        "any" => Ok(()),
        // Ignoring it would let changes circle between two databases.
        "none" => Err(PgError::unsupported(
            "origin \"none\" is not supported",
            "Use origin 'any', and do not publish tables that a subscription writes.",
        )),
        _ => Err(invalid(format!("unrecognized origin value: \"{origin}\""))),
    }
}

fn check_distinct(options: &[CommandOption]) -> Result<(), PgError> {
    let mut names = std::collections::BTreeSet::new();
    match options.iter().all(|it| names.insert(&it.0)) {
        true => Ok(()),
        false => Err(PgError::new(SqlState::SYNTAX_ERROR, "conflicting or redundant options")),
    }
}

fn text((name, value): &CommandOption) -> Result<&str, PgError> {
    let missing = || PgError::new(SqlState::SYNTAX_ERROR, format!("{name} requires a parameter"));
    value.as_deref().ok_or_else(missing)
}

fn boolean((name, value): &CommandOption) -> Result<bool, PgError> {
    match value.as_deref().map(str::to_ascii_lowercase).as_deref() {
        None | Some("true" | "on" | "1") => Ok(true),
        Some("false" | "off" | "0") => Ok(false),
        Some(_) => {
            Err(PgError::new(SqlState::SYNTAX_ERROR, format!("{name} requires a Boolean value")))
        }
    }
}

pub(super) fn invalid(message: impl Into<String>) -> PgError {
    PgError::new(SqlState::INVALID_PARAMETER_VALUE, message)
}
