//! The options of a publication.

use cortex_catalog::publications::Publication;
use cortex_query_planner::{PlanError, PlanErrorKind};
use cortex_shard_api::published::Actions;

fn syntax(message: impl Into<String>) -> PlanError {
    PlanError::new(PlanErrorKind::Syntax, message)
}

pub(super) fn set_options(
    publication: &mut Publication,
    options: &[(String, String)],
) -> Result<(), PlanError> {
    for (place, (name, value)) in options.iter().enumerate() {
        if options[..place].iter().any(|(earlier, _)| earlier == name) {
            return Err(syntax("conflicting or redundant options"));
        }
        match (name.as_str(), value.to_ascii_lowercase().as_str()) {
            ("publish", _) => publication.actions = actions(value)?,
            ("publish_via_partition_root", "true" | "on" | "1") => publication.is_via_root = true,
            ("publish_via_partition_root", "false" | "off" | "0") => {
                publication.is_via_root = false
            }
            ("publish_via_partition_root", _) => {
                return Err(syntax(format!("{name} requires a Boolean value")));
            }
            _ => return Err(syntax(format!("unrecognized publication parameter: \"{name}\""))),
        }
    }
    Ok(())
}

/// Parses the value of `publish`, a list of identifiers that may be empty.
fn actions(list: &str) -> Result<Actions, PlanError> {
    let mut actions = Actions::default();
    for item in list.split(',').map(str::trim).filter(|_| !list.trim().is_empty()) {
        let word = match item.strip_prefix('"').and_then(|it| it.strip_suffix('"')) {
            Some(quoted) => quoted.to_owned(),
            None if item.is_empty() || item.contains(char::is_whitespace) => {
                return Err(syntax("invalid list syntax in parameter \"publish\""));
            }
            None => item.to_ascii_lowercase(),
        };
        match word.as_str() {
            "insert" => actions.insert = true,
            "update" => actions.update = true,
            "delete" => actions.delete = true,
            "truncate" => actions.truncate = true,
            _ => {
                return Err(syntax(format!(
                    "unrecognized value for publication option \"publish\": \"{word}\""
                )));
            }
        }
    }
    Ok(actions)
}
