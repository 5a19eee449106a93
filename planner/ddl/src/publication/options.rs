//! The options of a publication.

use cortex_catalog::publications::Publication;
use cortex_query_planner::{PlanError, PlanErrorKind};
use cortex_shard_api::published::Actions;
use cortex_sql_parser::options::{Options, identifier_list};

fn syntax(message: impl Into<String>) -> PlanError {
    PlanError::new(PlanErrorKind::Syntax, message)
}

pub(super) fn set_options(
    publication: &mut Publication,
    options: &[(String, String)],
) -> Result<(), PlanError> {
    let given = options.iter().map(|(name, value)| (name.clone(), Some(value.clone())));
    let mut options = Options::new(&Vec::from_iter(given))?;
    if let Some(list) = options.text("publish")? {
        publication.actions = actions(&list)?;
    }
    if let Some(is_via_root) = options.flag("publish_via_partition_root")? {
        publication.is_via_root = is_via_root;
    }
    publication.is_sync = options.flag("sync")?.unwrap_or(publication.is_sync);
    let Actions { insert, update, delete, truncate } = publication.actions;
    if publication.is_sync && !(insert && update && delete && truncate) {
        let message = "a publication with sync = true must publish all operations";
        return Err(PlanError::new(PlanErrorKind::InvalidParameterValue, message)
            .with_hint("Omit the option publish. Privileges limit what devices may change."));
    }
    Ok(options.finish("publication")?)
}

/// Parses the value of `publish`, a list of identifiers that may be empty.
fn actions(list: &str) -> Result<Actions, PlanError> {
    let mut actions = Actions::default();
    let invalid = || syntax("invalid list syntax in parameter \"publish\"");
    for word in identifier_list(list).ok_or_else(invalid)? {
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
