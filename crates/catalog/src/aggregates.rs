//! Aggregates that users define. Each is a routine without a body.

use cortex_shard_api::Oid;
use serde::{Deserialize, Serialize};

use crate::{
    dependencies::{Object, type_object},
    routines::DeclaredType,
};

/// A function that an aggregate calls.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Support {
    pub oid: Oid,
    /// The name of a built-in function; `None` for a user's routine.
    pub built_in: Option<String>,
}

/// The computation of a result from rows.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Fold {
    pub transition: Support,
    pub state: DeclaredType,
    /// The text of the first state.
    pub initial: Option<String>,
    pub finish: Option<Support>,
    /// True if `finish` also gets a NULL for each argument.
    pub has_extra: bool,
    /// The letter of `pg_aggregate.aggfinalmodify`.
    pub modify: char,
    pub space: i32,
}

/// Only `plain` runs. The other fields speed up PostgreSQL, and are kept for dumps.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Aggregate {
    pub plain: Fold,
    /// The fold for moving frames, with its inverse transition.
    pub moving: Option<(Fold, Support)>,
    pub combine: Option<Support>,
    pub sort_operator: Option<Oid>,
}

impl Aggregate {
    /// Returns the users' routines and types that the definition names.
    pub fn uses(&self) -> Vec<Object> {
        let folds = [&self.plain].into_iter().chain(self.moving.iter().map(|it| &it.0));
        let functions =
            (folds.clone().flat_map(|it| [&it.transition].into_iter().chain(&it.finish)))
                .chain(self.moving.iter().map(|it| &it.1))
                .chain(&self.combine);
        let types = folds.filter_map(|it| match it.state {
            DeclaredType::Value(ty, domain) => type_object(ty, domain),
            DeclaredType::Pseudo(_) => None,
        });
        let routines = functions.filter(|it| it.built_in.is_none());
        routines.map(|it| Object::Routine(it.oid)).chain(types).collect()
    }
}
