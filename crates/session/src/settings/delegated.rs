//! Carries a session's settings to a delegate (docs/adr/0050).

use std::collections::BTreeMap;

use cortex_session_api::parse::IsolationLevel;

use super::{Modes, Settings, is_custom};
use crate::delegation::message::SessionSettings;

/// True for the settings that no plan depends on.
fn is_only_shown(name: &str) -> bool {
    is_custom(name) || name == "application_name"
}

impl Settings {
    /// Changes with the values, and with the names of custom settings.
    pub(crate) fn version_of_all(&self) -> (u64, usize) {
        (self.version, self.custom.len())
    }

    /// Returns `None` if the settings rule delegation out.
    pub(crate) fn for_delegate(&self) -> Option<SessionSettings> {
        let reads_others =
            self.reads_replicas() || self.reads_quorum() || self.allows_partial_reads();
        if !self.is_on("cortex.delegation") || self.is_standby || reads_others {
            return None;
        }
        let planning = Vec::from_iter(self.values.iter().filter(|it| !is_only_shown(it.0)));
        let names = self.custom.iter().map(String::as_str).chain(["application_name"]);
        let custom = names.map(|name| (name.to_owned(), self.get(name).unwrap_or_default()));
        let planning = postcard::to_vec(&planning).ok()?.into();
        Some(SessionSettings { planning, custom: custom.collect() })
    }

    /// Decodes `SessionSettings::planning`.
    pub(crate) fn of_delegate(planning: &[u8]) -> Option<Settings> {
        let mut settings = Settings::new("", &[]).ok()?;
        settings.values = postcard::from_bytes::<BTreeMap<_, _>>(planning).ok()?.into();
        settings.initial.clone_from(&settings.values);
        settings.refresh();
        Some(settings)
    }

    /// Takes over the other values of the next request. Returns true if anything has changed.
    pub(crate) fn begin_delegated(
        &mut self,
        custom: &[(String, String)],
        isolation: IsolationLevel,
        read_only: bool,
    ) -> bool {
        let before = self.chosen_modes();
        self.running = Some(Modes { isolation, read_only, ..before });
        let is_same = self.custom.len() == custom.len()
            && custom.iter().all(|(name, value)| self.values.get(name) == Some(value));
        if !is_same {
            self.values.retain(|name, _| !is_only_shown(name));
            self.values.extend(custom.iter().cloned());
            *self.custom = custom.iter().map(|it| it.0.clone()).collect();
        }
        !is_same || (before.isolation, before.read_only) != (isolation, read_only)
    }
}
