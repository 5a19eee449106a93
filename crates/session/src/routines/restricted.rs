//! Runs the code that an object's owner has chosen with that owner's privileges.

use cortex_shard_api::Oid;

use crate::{session::Session, settings::Mark};

/// The state before `Session::act_as_owner`.
#[must_use]
pub(crate) struct Outer {
    settings: Mark,
    was_restricted: bool,
}

impl Session {
    /// Starts a security-restricted operation. A rollback also restores the role.
    pub(crate) fn act_as_owner(&mut self, owner: Oid) -> Outer {
        self.ensure_transaction();
        let (settings, catalog) = (self.settings.mark(), self.catalog());
        self.settings.confine_to(&catalog, owner);
        let was_restricted = std::mem::replace(&mut self.routines.is_restricted, true);
        self.sync_settings();
        Outer { settings, was_restricted }
    }

    /// Restores the role, and discards the settings that the owner's code has changed.
    pub(crate) fn stop_acting(&mut self, outer: Outer) {
        self.functions.take_changes();
        self.settings.return_to(outer.settings);
        self.routines.is_restricted = outer.was_restricted;
        self.sync_settings();
    }
}
