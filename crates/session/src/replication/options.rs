//! Validates the options of CREATE_REPLICATION_SLOT and of pgoutput.

use cortex_errors::{PgError, SqlState};
use cortex_sql_parser::options::{Options, identifier_list};

use super::parse::CommandOption;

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
    let mut options = Options::new(options)?;
    let action = match options.text("snapshot")?.as_deref() {
        None | Some("export") => SnapshotAction::Export,
        Some("use") => SnapshotAction::Use,
        Some("nothing") => SnapshotAction::Nothing,
        Some(other) => {
            return Err(invalid(format!(
                "unrecognized value for CREATE_REPLICATION_SLOT option \"snapshot\": \"{other}\""
            )));
        }
    };
    refuse_two_phase(options.flag("two_phase")? == Some(true))?;
    // Every slot survives a failover.
    options.flag("failover")?;
    options.unread().map_or(Ok(action), |name| Err(invalid(format!("unrecognized option: {name}"))))
}

/// The options of pgoutput that affect its messages.
pub(super) struct OutputOptions {
    pub publications: Vec<String>,
    pub is_binary: bool,
}

impl OutputOptions {
    pub fn new(options: &[CommandOption]) -> Result<OutputOptions, PgError> {
        let mut options = Options::new(options)?;
        let version = options.text("proto_version")?.map_or(Ok(0), |it| it.parse());
        let version: u32 = version.map_err(|_| invalid("invalid proto_version"))?;
        let names = identifier_list(&options.text("publication_names")?.unwrap_or_default());
        let bad_list = || PgError::new(SqlState::INVALID_NAME, "invalid publication_names syntax");
        let output = OutputOptions {
            publications: names.ok_or_else(bad_list)?,
            is_binary: options.flag("binary")? == Some(true),
        };
        // There is no `pg_logical_emit_message`, and so there are no messages to send.
        options.flag("messages")?;
        let streams =
            options.take("streaming", "parallel") || options.flag("streaming")? == Some(true);
        refuse_two_phase(options.flag("two_phase")? == Some(true))?;
        options.text("origin")?.as_deref().map_or(Ok(()), check_origin)?;
        if let Some(name) = options.unread() {
            return Err(invalid(format!("unrecognized pgoutput option: {name}")));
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

pub(super) fn invalid(message: impl Into<String>) -> PgError {
    PgError::new(SqlState::INVALID_PARAMETER_VALUE, message)
}
