//! Binds the stored query of a view, to find the objects that it uses or to follow a rename.

use cortex_shard_api::value::ValueSettings;

use super::{Catalog, Namespace, View, deparse::parse_view, dependencies::Object};
use crate::{
    PlanError,
    bind::spelled_out::{Change, SpelledOut},
};

/// Resolves the query of a view in `before`, and rewrites it for `after`.
pub(crate) fn spelled_out(
    view: &View,
    before: &Namespace,
    settings: &ValueSettings,
    after: &Catalog,
) -> Result<SpelledOut, PlanError> {
    let settings = &ValueSettings { enums: before.catalog.enums.clone(), ..settings.clone() };
    // Earlier releases left some names to the reader's search path.
    let mut before = before.clone();
    before.search_path.extend(before.catalog.schemas.get(&view.schema).map(|it| it.name.clone()));
    before.search_path.push("public".to_owned());
    Change { before: &before, settings, after, is_stored: true }.query(*parse_view(&view.sql)?)
}

/// Returns the objects that a view uses. The query of an earlier release is bound for this.
pub fn used_objects(view: &View, namespace: &Namespace, settings: &ValueSettings) -> Vec<Object> {
    if let Some(uses) = &view.uses {
        return uses.clone();
    }
    match spelled_out(view, namespace, settings, &namespace.catalog) {
        Ok(spelled_out) => spelled_out.uses,
        // A view that cannot be read any more must not prevent a DROP ... CASCADE.
        Err(_) => view.depends_on.iter().copied().map(Object::Relation).collect(),
    }
}
