//! Items that only the callers of earlier releases use. Their released paths re-export them.

use cortex_errors::PgError;
use cortex_planner::bind::ddl::DdlCommand;
use cortex_session_api::parse::IsolationLevel;

use crate::{catalog::temporary::TemporaryObjects, settings::Settings};

/// Always succeeds, because every isolation level is supported.
pub fn check_isolation(_level: Option<IsolationLevel>) -> Result<(), PgError> {
    Ok(())
}

impl Settings {
    /// Always succeeds, because every isolation level supports writes.
    pub fn check_writes(&self) -> Result<(), PgError> {
        Ok(())
    }
}

impl TemporaryObjects {
    /// Returns `owns` with the signature of earlier releases. It never fails.
    pub fn concerns(&self, command: &DdlCommand) -> Result<bool, PgError> {
        Ok(self.owns(command))
    }
}
