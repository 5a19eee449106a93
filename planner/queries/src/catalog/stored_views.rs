//! Binds stored SQL, to find the objects that it uses or to follow a rename.

use cortex_shard_api::value::ValueSettings;

use super::{
    Catalog, Namespace, View, deparse::parse_view, dependencies::Object, routines::Routine,
};
use crate::{
    PlanError,
    bind::{
        definition::Definition,
        spelled_out::{Change, SpelledOut},
    },
};

/// Resolves the query of a view in `before`, and rewrites it for `after`.
pub fn spelled_out(
    view: &View,
    before: &Namespace,
    settings: &ValueSettings,
    after: &Catalog,
) -> Result<SpelledOut, PlanError> {
    let query = parse_view(&view.sql)?;
    following(&Definition::of_view(view), before, settings, after, |change| change.query(&query))
}

/// Resolves the defaults and the body of a routine in `before`, and rewrites them for `after`.
pub fn spelled_out_routine(
    routine: &Routine,
    before: &Namespace,
    settings: &ValueSettings,
    after: &Catalog,
) -> Result<(Routine, SpelledOut), PlanError> {
    following(&Definition::of_routine(routine), before, settings, after, |change| {
        change.routine(routine)
    })
}

/// Runs `work` with the change that takes a stored text from one catalog version to another.
pub fn following<T>(
    definition: &Definition,
    before: &Namespace,
    settings: &ValueSettings,
    after: &Catalog,
    work: impl FnOnce(&Change<'_>) -> T,
) -> T {
    let settings = &ValueSettings { enums: before.catalog.enums.clone(), ..settings.clone() };
    work(&Change {
        before: &definition.namespace(before),
        settings,
        after,
        stored: Some(definition),
    })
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
