//! The modes of a transaction: what it began with or has chosen since, and the defaults of the next
//! one.
//!
//! `transaction_isolation` and its like are settings to SHOW and SET, but live no longer than their
//! transaction: outside of one they tell how the next one would begin.

use super::{Definition, Settings};
use crate::{
    error::{PgError, SqlState},
    parse::{IsolationLevel, TransactionModes},
};

/// One of the modes.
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
    /// Whether SERIALIZABLE READ ONLY may wait for a snapshot that nothing can disturb: here all
    /// are.
    pub deferrable: bool,
}

impl Modes {
    /// What the session's defaults say.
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

    /// All its statements see the same, which is for those that only read.
    pub fn keeps_snapshot(self) -> bool {
        matches!(self.isolation, IsolationLevel::RepeatableRead | IsolationLevel::Serializable)
    }

    /// Those that a statement names.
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
        let read_only = modes.read_only || self.is_standby || modes.keeps_snapshot();
        Modes { read_only, ..modes }
    }

    /// The modes as the client chose them: `read_only` is not implied by the isolation level.
    pub(crate) fn chosen_modes(&self) -> Modes {
        self.running.unwrap_or(self.cached.modes)
    }

    /// Refuses what the open transaction cannot do for its isolation level alone.
    pub fn check_writes(&self) -> Result<(), PgError> {
        let modes = self.chosen_modes();
        match modes.read_only || self.is_standby {
            true => Ok(()),
            false => check_isolation(Some(modes.isolation)),
        }
    }

    /// Changes the open transaction's modes; outside of one there is nothing to change.
    pub fn change_modes(&mut self, named: TransactionModes) {
        if let Some(modes) = &mut self.running {
            modes.change(named);
        }
    }

    /// AND CHAIN.
    pub fn continue_modes(&mut self, modes: Modes) {
        self.running = Some(modes);
    }

    /// SET transaction_read_only and its like; `None`: back to the default.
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

/// Returns the name of a level. READ UNCOMMITTED is READ COMMITTED, as in Postgres, and keeps its
/// name. Levels above READ COMMITTED are accepted here; `check_writes` rejects writes under them.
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

/// 0A000 for the levels that only transactions without writes have.
pub fn check_isolation(level: Option<IsolationLevel>) -> Result<(), PgError> {
    let name = match level {
        None | Some(IsolationLevel::ReadUncommitted | IsolationLevel::ReadCommitted) => {
            return Ok(());
        }
        Some(IsolationLevel::RepeatableRead) => "REPEATABLE READ",
        Some(IsolationLevel::Serializable) => "SERIALIZABLE",
    };
    Err(PgError::unsupported(
        format!("isolation level {name} is not supported for transactions that write"),
        "Transactions that only read have it. Others run at READ COMMITTED; lock what must not \
         change with SELECT ... FOR UPDATE.",
    ))
}
