//! Looks up time zones by name, abbreviation or offset, and computes their UTC offsets.
//!
//! This is the only module that queries the time zone database. Offsets are seconds east of UTC.
//! The session's setting is `ValueSettings::time_zone`.

use std::{collections::HashMap, sync::LazyLock};

use chrono::{DateTime, Offset, TimeZone};
use chrono_tz::{TZ_VARIANTS, Tz};

use super::calendar::{
    JULIAN_EPOCH, MICROS_PER_DAY, MICROS_PER_SECOND, civil_from_days, days_from_civil, is_leap,
    weekday,
};
use crate::error::{ValueError, ValueErrorKind};

mod posix;

pub use posix::PosixZone;

/// A zone of the time zone database, a fixed offset in seconds east of UTC, or POSIX rules.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Zone {
    Named(Tz),
    Fixed(i32),
    Posix(PosixZone),
    /// The abbreviation MSK: Moscow's standard time, also while the city observed another time.
    MoscowStandard,
}

/// The last year that is looked up. Later years map to an equivalent year among the preceding 28.
const RULE_YEAR_MAX: i64 = 2065;
const RULE_YEARS: i64 = 28;

static NAMES: LazyLock<HashMap<String, Tz>> =
    LazyLock::new(|| TZ_VARIANTS.iter().map(|tz| (tz.name().to_ascii_lowercase(), *tz)).collect());

/// Abbreviations that PostgreSQL reads by default, with minutes east of UTC.
const ABBREVIATIONS: &[(&str, i32)] = &[
    ("acdt", 630),
    ("acsst", 630),
    ("acst", 570),
    ("act", -300),
    ("acwst", 525),
    ("adt", -180),
    ("aedt", 660),
    ("aesst", 660),
    ("aest", 600),
    ("aft", 270),
    ("akdt", -480),
    ("akst", -540),
    ("almst", 420),
    ("almt", 360),
    ("amst", 240),
    ("amt", -240),
    ("anast", 720),
    ("anat", 720),
    ("arst", -180),
    ("art", -180),
    ("ast", -240),
    ("awsst", 540),
    ("awst", 480),
    ("azost", 0),
    ("azot", -60),
    ("azst", 240),
    ("azt", 240),
    ("bdst", 120),
    ("bdt", 360),
    ("bnt", 480),
    ("bort", 480),
    ("bot", -240),
    ("bra", -180),
    ("brst", -120),
    ("brt", -180),
    ("bst", 60),
    ("btt", 360),
    ("cadt", 630),
    ("cast", 570),
    ("cct", 480),
    ("cdt", -300),
    ("cest", 120),
    ("cet", 60),
    ("cetdst", 120),
    ("chadt", 825),
    ("chast", 765),
    ("chut", 600),
    ("ckt", -600),
    ("clst", -180),
    ("clt", -180),
    ("cot", -300),
    ("cst", -360),
    ("cxt", 420),
    ("davt", 420),
    ("ddut", 600),
    ("easst", -300),
    ("east", -300),
    ("eat", 180),
    ("edt", -240),
    ("eest", 180),
    ("eet", 120),
    ("eetdst", 180),
    ("egst", 0),
    ("egt", -60),
    ("est", -300),
    ("fet", 180),
    ("fjst", 780),
    ("fjt", 720),
    ("fkst", -180),
    ("fkt", -180),
    ("fnst", -60),
    ("fnt", -120),
    ("galt", -360),
    ("gamt", -540),
    ("gest", 240),
    ("get", 240),
    ("gft", -180),
    ("gilt", 720),
    ("gmt", 0),
    ("gyt", -240),
    ("hkt", 480),
    ("hst", -600),
    ("ict", 420),
    ("idt", 180),
    ("iot", 360),
    ("irkst", 480),
    ("irkt", 480),
    ("irt", 210),
    ("ist", 120),
    ("jayt", 540),
    ("jst", 540),
    ("kdt", 600),
    ("kgst", 360),
    ("kgt", 360),
    ("kost", 660),
    ("krast", 420),
    ("krat", 420),
    ("kst", 540),
    ("lhdt", 660),
    ("lhst", 630),
    ("ligt", 600),
    ("lint", 840),
    ("lkt", 330),
    ("magst", 660),
    ("magt", 660),
    ("mart", -570),
    ("mawt", 300),
    ("mdt", -360),
    ("mest", 120),
    ("mesz", 120),
    ("met", 60),
    ("metdst", 120),
    ("mez", 60),
    ("mht", 720),
    ("mmt", 390),
    ("mpt", 600),
    ("msd", 240),
    ("msk", 180),
    ("mst", -420),
    ("must", 300),
    ("mut", 240),
    ("mvt", 300),
    ("myt", 480),
    ("ndt", -150),
    ("nft", -210),
    ("novst", 420),
    ("novt", 420),
    ("npt", 345),
    ("nst", -210),
    ("nut", -660),
    ("nzdt", 780),
    ("nzst", 720),
    ("nzt", 720),
    ("omsst", 360),
    ("omst", 360),
    ("pdt", -420),
    ("pet", -300),
    ("petst", 720),
    ("pett", 720),
    ("pgt", 600),
    ("pht", 480),
    ("pkst", 360),
    ("pkt", 300),
    ("pmdt", -120),
    ("pmst", -180),
    ("pont", 660),
    ("pst", -480),
    ("pwt", 540),
    ("pyst", -180),
    ("pyt", -180),
    ("ret", 240),
    ("sadt", 630),
    ("sast", 120),
    ("sct", 240),
    ("sgt", 480),
    ("taht", -600),
    ("tft", 300),
    ("tjt", 300),
    ("tkt", 780),
    ("tmt", 300),
    ("tot", 780),
    ("trut", 600),
    ("tvt", 720),
    ("uct", 0),
    ("ulast", 540),
    ("ulat", 480),
    ("ut", 0),
    ("utc", 0),
    ("uyst", -120),
    ("uyt", -180),
    ("uzst", 360),
    ("uzt", 300),
    ("vet", -240),
    ("vlast", 600),
    ("vlat", 600),
    ("volt", 180),
    ("vut", 660),
    ("wadt", 480),
    ("wakt", 720),
    ("wast", 420),
    ("wat", 60),
    ("wdt", 540),
    ("wet", 0),
    ("wetdst", 60),
    ("wft", 720),
    ("wgst", -120),
    ("wgt", -180),
    ("xjt", 360),
    ("yakst", 540),
    ("yakt", 540),
    ("yapt", 600),
    ("yekst", 360),
    ("yekt", 300),
    ("z", 0),
    ("zulu", 0),
];

/// Abbreviations whose offset has changed. Each follows the history of a zone.
const HISTORIC: &[(&str, Tz)] = &[
    ("amst", Tz::Asia__Yerevan),
    ("anast", Tz::Asia__Anadyr),
    ("anat", Tz::Asia__Anadyr),
    ("arst", Tz::America__Argentina__Buenos_Aires),
    ("art", Tz::America__Argentina__Buenos_Aires),
    ("azst", Tz::Asia__Baku),
    ("azt", Tz::Asia__Baku),
    ("ckt", Tz::Pacific__Rarotonga),
    ("clt", Tz::America__Santiago),
    ("davt", Tz::Antarctica__Davis),
    ("easst", Tz::Pacific__Easter),
    ("east", Tz::Pacific__Easter),
    ("fkst", Tz::Atlantic__Stanley),
    ("fkt", Tz::Atlantic__Stanley),
    ("gest", Tz::Asia__Tbilisi),
    ("get", Tz::Asia__Tbilisi),
    ("gyt", Tz::America__Guyana),
    ("iot", Tz::Indian__Chagos),
    ("irkst", Tz::Asia__Irkutsk),
    ("irkt", Tz::Asia__Irkutsk),
    ("kgt", Tz::Asia__Bishkek),
    ("kost", Tz::Pacific__Kosrae),
    ("krast", Tz::Asia__Krasnoyarsk),
    ("krat", Tz::Asia__Krasnoyarsk),
    ("lhdt", Tz::Australia__Lord_Howe),
    ("lint", Tz::Pacific__Kiritimati),
    ("lkt", Tz::Asia__Colombo),
    ("magst", Tz::Asia__Magadan),
    ("magt", Tz::Asia__Magadan),
    ("mawt", Tz::Antarctica__Mawson),
    ("novst", Tz::Asia__Novosibirsk),
    ("novt", Tz::Asia__Novosibirsk),
    ("nut", Tz::Pacific__Niue),
    ("omsst", Tz::Asia__Omsk),
    ("omst", Tz::Asia__Omsk),
    ("petst", Tz::Asia__Kamchatka),
    ("pett", Tz::Asia__Kamchatka),
    ("pyt", Tz::America__Asuncion),
    ("sgt", Tz::Asia__Singapore),
    ("tkt", Tz::Pacific__Fakaofo),
    ("tmt", Tz::Asia__Ashgabat),
    ("ulat", Tz::Asia__Ulaanbaatar),
    ("vet", Tz::America__Caracas),
    ("vlast", Tz::Asia__Vladivostok),
    ("vlat", Tz::Asia__Vladivostok),
    ("volt", Tz::Europe__Volgograd),
    ("yakst", Tz::Asia__Yakutsk),
    ("yakt", Tz::Asia__Yakutsk),
    ("yekt", Tz::Asia__Yekaterinburg),
];

/// A zone by its name in any case (`europe/berlin`), or by its rules (`UTC+3` is west, `<+03>-3`).
pub fn by_name(name: &str) -> Option<Zone> {
    by_full_name(name).map(|(zone, _)| zone)
}

/// Like `by_name`, and also returns the zone's display name.
pub fn by_full_name(name: &str) -> Option<(Zone, String)> {
    let lower = name.to_ascii_lowercase();
    // Zones without leap seconds, which all are.
    let (prefix, plain) = match lower.strip_prefix("posix/") {
        Some(plain) => ("posix/", plain),
        None => ("", lower.as_str()),
    };
    if let Some(tz) = NAMES.get(plain) {
        return Some((Zone::Named(*tz), format!("{prefix}{}", tz.name())));
    }
    PosixZone::parse(name).map(|zone| (Zone::Posix(zone), name.to_ascii_uppercase()))
}

/// Returns the zone name for an offset in seconds east of UTC, such as `<+05:30>-05:30`.
pub fn name_of_offset(east: i32) -> String {
    let seconds = east.unsigned_abs();
    let mut shown = format!("{:02}", seconds / 3600);
    if !seconds.is_multiple_of(3600) {
        shown += &format!(":{:02}", seconds / 60 % 60);
    }
    if !seconds.is_multiple_of(60) {
        shown += &format!(":{:02}", seconds % 60);
    }
    if east < 0 { format!("<-{shown}>+{shown}") } else { format!("<+{shown}>-{shown}") }
}

/// Looks up a zone by abbreviation first, then by name, as AT TIME ZONE does.
pub fn by_any_name(name: &str) -> Option<Zone> {
    by_abbreviation(&name.to_ascii_lowercase()).or_else(|| by_name(name))
}

/// Returns the zone of an abbreviation in lower case.
pub fn by_abbreviation(name: &str) -> Option<Zone> {
    match HISTORIC.binary_search_by_key(&name, |(name, _)| name) {
        Ok(at) => Some(Zone::Named(HISTORIC[at].1)),
        Err(_) if name == "msk" => Some(Zone::MoscowStandard),
        Err(_) => abbreviation(name).map(|minutes| Zone::Fixed(minutes * 60)),
    }
}

/// Returns the error 22009, for an offset from UTC that is out of range.
pub fn displacement_error(message: String) -> ValueError {
    let kind = ValueErrorKind::InvalidZoneDisplacement;
    ValueError::new(kind.or_before(11, ValueErrorKind::DatetimeOverflow), message)
}

/// Returns the current minutes east of UTC of an abbreviation in lower case.
pub fn abbreviation(name: &str) -> Option<i32> {
    let at = ABBREVIATIONS.binary_search_by_key(&name, |(name, _)| name).ok()?;
    Some(ABBREVIATIONS[at].1)
}

impl Zone {
    /// True if the zone has had only one offset.
    pub fn is_fixed(self) -> bool {
        match self {
            Zone::Fixed(_) => true,
            Zone::Posix(zone) => zone.is_fixed(),
            // Every place began with its local mean time. The other two instants are in 1970's
            // winter and summer.
            Zone::Named(_) => {
                let first = self.offset_at(i64::MIN);
                [0, 180 * MICROS_PER_DAY].iter().all(|at| self.offset_at(*at) == first)
            }
            Zone::MoscowStandard => false,
        }
    }

    /// The offset at a moment in microseconds since 1970 UTC.
    pub fn offset_at(self, utc_micros: i64) -> i32 {
        match self {
            Zone::Fixed(offset) => offset,
            Zone::Posix(zone) => zone.at(utc_micros).0,
            Zone::MoscowStandard => {
                let moscow = Zone::Named(Tz::Europe__Moscow);
                let is_observed = moscow.abbreviation_at(utc_micros) == "MSK";
                if is_observed { moscow.offset_at(utc_micros) } else { 3 * 3600 }
            }
            Zone::Named(Tz::UTC | Tz::Etc__UTC) => 0,
            Zone::Named(tz) => {
                let seconds = like_second(utc_micros.div_euclid(MICROS_PER_SECOND));
                match DateTime::from_timestamp(seconds, 0) {
                    Some(moment) => {
                        tz.offset_from_utc_datetime(&moment.naive_utc()).fix().local_minus_utc()
                    }
                    None => 0,
                }
            }
        }
    }

    /// Returns the zone's abbreviation at an instant, such as `CET`, `EDT` or `-03`. Empty if it
    /// has none.
    pub fn abbreviation_at(self, utc_micros: i64) -> String {
        match self {
            Zone::Fixed(_) => String::new(),
            Zone::MoscowStandard => "MSK".to_owned(),
            Zone::Posix(zone) => zone.at(utc_micros).1.to_owned(),
            Zone::Named(tz) => {
                let seconds = like_second(utc_micros.div_euclid(MICROS_PER_SECOND));
                let moment = DateTime::from_timestamp(seconds, 0).unwrap_or_default();
                moment.with_timezone(&tz).format("%Z").to_string()
            }
        }
    }

    /// Converts an instant to local time. Infinities are unchanged.
    pub fn to_local(self, utc_micros: i64) -> i64 {
        utc_micros.saturating_add(i64::from(self.offset_at(utc_micros)) * MICROS_PER_SECOND)
    }

    /// Converts a local time to an instant.
    pub fn to_utc(self, local_micros: i64) -> i64 {
        local_micros
            .saturating_sub(i64::from(self.offset_of_local(local_micros)) * MICROS_PER_SECOND)
    }

    /// Returns the offset of a local time. A time that a forward transition skips uses the offset
    /// before it. A time that a backward transition repeats uses the offset after it.
    pub fn offset_of_local(self, local_micros: i64) -> i32 {
        match self {
            Zone::Fixed(offset) => return offset,
            Zone::Posix(zone) if zone.is_fixed() => return zone.at(0).0,
            // A skipped time takes the meaning that the abbreviation had after the jump.
            Zone::MoscowStandard => {
                return self.offset_at(Zone::Named(Tz::Europe__Moscow).to_utc(local_micros));
            }
            Zone::Named(_) | Zone::Posix(_) => {}
        }
        let day = |shift: i64| {
            self.offset_at(local_micros.saturating_add(shift.saturating_mul(MICROS_PER_DAY)))
        };
        // The moment is less than a day from the local time read as UTC, so the offsets a day before and a day
        // after are those on both sides of a change, if there is one.
        let (before, after) = (day(-1), day(1));
        if before == after {
            return before;
        }
        let at = |offset: i32| local_micros.saturating_sub(i64::from(offset) * MICROS_PER_SECOND);
        let holds = |offset: i32| self.offset_at(at(offset)) == offset;
        match (holds(before), holds(after)) {
            (true, false) => before,
            (false, true) => after,
            (true, true) => after,
            (false, false) => before,
        }
    }
}

/// Maps a second to the same position in an equivalent year with known rules. The database ends,
/// but PostgreSQL applies the last rules indefinitely.
fn like_second(seconds: i64) -> i64 {
    const SECONDS_PER_DAY: i64 = 86_400;
    let days = seconds.div_euclid(SECONDS_PER_DAY);
    // Before 1800 the database has only the initial local mean time.
    if days < -JULIAN_EPOCH / 20 {
        return -JULIAN_EPOCH / 20 * SECONDS_PER_DAY;
    }
    let (year, ..) = civil_from_days(days);
    if year <= RULE_YEAR_MAX {
        return seconds;
    }
    let start = days_from_civil(year, 1, 1);
    let like = (RULE_YEAR_MAX - RULE_YEARS + 1..=RULE_YEAR_MAX)
        .find(|like| {
            is_leap(*like) == is_leap(year)
                && weekday(days_from_civil(*like, 1, 1)) == weekday(start)
        })
        .unwrap_or(RULE_YEAR_MAX);
    seconds - (start - days_from_civil(like, 1, 1)) * SECONDS_PER_DAY
}
