//! The modes of the current transaction and the defaults for the next one.
//!
//! `transaction_isolation`, `transaction_read_only` and `transaction_deferrable` work with SHOW and
//! SET, but last only as long as their transaction. Outside a transaction they show the modes that
//! the next one would have.

use cortex_errors::{PgError, SqlState};
use cortex_session_api::parse::{IsolationLevel, TransactionModes};

use super::{Definition, Settings};

/// A transaction mode.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    Isolation,
    ReadOnly,
    Deferrable,
}

/// The modes of a transaction.
#[derive(Clone, Copy, Debug, Default)]
pub struct Modes {
    pub isolation: IsolationLevel,
    pub read_only: bool,
    /// Whether SERIALIZABLE READ ONLY may wait for a safe snapshot. In CortexDB every snapshot is
    /// safe.
    pub deferrable: bool,
}

impl Modes {
    /// Returns the session's default modes.
    pub(super) fn defaults(settings: &Settings) -> Modes {
        let isolation = settings.get("default_transaction_isolation").unwrap_or_default();
        Modes {
            isolation: IsolationLevel::by_name(&isolation).unwrap_or_default(),
            read_only: settings.is_on("default_transaction_read_only"),
            deferrable: settings.is_on("default_transaction_deferrable"),
        }
    }

    pub(super) fn shown(self, mode: Mode) -> String {
        let on = |is_on: bool| if is_on { "on" } else { "off" };
        match mode {
            Mode::Isolation => self.isolation.name(),
            Mode::ReadOnly => on(self.read_only),
            Mode::Deferrable => on(self.deferrable),
        }
        .to_owned()
    }

    /// Whether all statements of the transaction share one snapshot.
    pub fn keeps_snapshot(self) -> bool {
        matches!(self.isolation, IsolationLevel::RepeatableRead | IsolationLevel::Serializable)
    }

    /// Applies the modes that a statement specifies.
    pub fn change(&mut self, named: TransactionModes) {
        self.isolation = named.isolation.unwrap_or(self.isolation);
        self.read_only = named.read_only.unwrap_or(self.read_only);
        self.deferrable = named.deferrable.unwrap_or(self.deferrable);
    }
}

impl Settings {
    /// The modes of the open transaction, or of the next one.
    pub fn modes(&self) -> Modes {
        let modes = self.chosen_modes();
        let read_only = modes.read_only || self.is_standby;
        Modes { read_only, ..modes }
    }

    /// The modes as the client chose them: `read_only` is not implied by a standby.
    pub(crate) fn chosen_modes(&self) -> Modes {
        self.running.unwrap_or(self.cached.modes)
    }

    /// Changes the open transaction's modes; outside of one there is nothing to change.
    pub fn change_modes(&mut self, named: TransactionModes) {
        if let Some(modes) = &mut self.running {
            modes.change(named);
        }
    }

    /// Carries the modes over to the next transaction, for AND CHAIN.
    pub fn continue_modes(&mut self, modes: Modes) {
        self.running = Some(modes);
    }

    /// Sets one mode, as in `SET transaction_read_only`. `None` restores the default.
    pub(super) fn set_mode(&mut self, mode: Mode, accepted: Option<&str>) {
        let defaults = self.cached.modes;
        let Some(modes) = &mut self.running else { return };
        let is_on = |default: bool| accepted.map_or(default, |value| value == "on");
        match mode {
            Mode::Isolation => {
                let named = accepted.and_then(IsolationLevel::by_name);
                modes.isolation = named.unwrap_or(defaults.isolation);
            }
            Mode::ReadOnly => modes.read_only = is_on(defaults.read_only),
            Mode::Deferrable => modes.deferrable = is_on(defaults.deferrable),
        }
    }
}

/// Returns the name of a level. READ UNCOMMITTED is READ COMMITTED, as in PostgreSQL, and keeps its
/// name.
pub(super) fn isolation(definition: &Definition, value: &str) -> Result<String, PgError> {
    let level = IsolationLevel::by_name(&value.to_ascii_lowercase()).ok_or_else(|| {
        PgError::new(
            SqlState::INVALID_PARAMETER_VALUE,
            format!("invalid value for parameter \"{}\": \"{value}\"", definition.name),
        )
        .with_hint(
            "Available values: serializable, repeatable read, read committed, read uncommitted.",
        )
    })?;
    Ok(level.name().to_owned())
}
