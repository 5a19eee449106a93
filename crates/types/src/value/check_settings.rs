//! The session settings that a shard needs to evaluate CHECK constraints.

use serde::{Deserialize, Serialize};

use super::{
    ValueSettings,
    text::datetime::{DateStyle, IntervalStyle},
    zone::PosixZone,
};
use crate::{ValueError, ValueErrorKind};

/// Time zone, DateStyle and IntervalStyle of a session. The fields are those of `ValueSettings`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CheckSettings {
    time_zone: String,
    zone_rules: Option<PosixZone>,
    day_first: bool,
    year_first: bool,
    date_style: DateStyle,
    interval_style: IntervalStyle,
}

impl CheckSettings {
    /// Returns `None` for the default settings, so that most requests carry nothing.
    pub fn of(settings: &ValueSettings) -> Option<Box<CheckSettings>> {
        let is_default = settings.time_zone == chrono_tz::Tz::UTC
            && settings.zone_rules.is_none()
            && !(settings.day_first || settings.year_first)
            && settings.date_style == DateStyle::Iso
            && settings.interval_style == IntervalStyle::Postgres;
        (!is_default).then(|| {
            Box::new(CheckSettings {
                time_zone: settings.time_zone.name().to_owned(),
                zone_rules: settings.zone_rules,
                day_first: settings.day_first,
                year_first: settings.year_first,
                date_style: settings.date_style,
                interval_style: settings.interval_style,
            })
        })
    }

    /// Returns `base` with these settings.
    ///
    /// # Errors
    /// If the time zone database of this process lacks the zone.
    pub fn apply_to(&self, base: &ValueSettings) -> Result<ValueSettings, ValueError> {
        let time_zone = self.time_zone.parse().map_err(|_| {
            let message = format!("time zone \"{}\" not recognized", self.time_zone);
            ValueError::new(ValueErrorKind::InvalidParameter, message)
        })?;
        Ok(ValueSettings {
            time_zone,
            zone_rules: self.zone_rules,
            day_first: self.day_first,
            year_first: self.year_first,
            date_style: self.date_style,
            interval_style: self.interval_style,
            ..base.clone()
        })
    }
}
