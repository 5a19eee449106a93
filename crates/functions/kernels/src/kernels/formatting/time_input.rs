//! `to_date` and `to_timestamp`: reads the fields of a text by a template.

use cortex_shard_api::{ValueError, ValueErrorKind};

use super::{
    is_space, skip_chars,
    time_parts::{Calendar, Parsed, Parts},
    times::{DAYS, Field, MONTHS, Piece, is_numeric, is_separator, pieces},
};
use crate::kernels::call::{Result, error};

/// Roman months from December, so that a numeral comes before the numerals that begin it.
const ROMAN_MONTHS: [&str; 12] =
    ["xii", "xi", "x", "ix", "viii", "vii", "vi", "v", "iv", "iii", "ii", "i"];

struct Reader<'a> {
    input: &'a str,
    rest: &'a str,
    /// FX: separators match exactly one character, and whitespace is not skipped.
    is_exact: bool,
    /// Characters skipped since the last field, less the separators of the template.
    skipped: isize,
    /// True if the current field is followed by a number and therefore has a fixed width.
    is_fixed_width: bool,
    parts: Parts,
}

pub(super) fn parse(input: &str, template: &str) -> Result<Parsed> {
    let pieces = pieces(template);
    let parts = Parts::default();
    let mut reader =
        Reader { input, rest: input, is_exact: false, skipped: 0, is_fixed_width: false, parts };
    for (at, piece) in pieces.iter().enumerate() {
        if reader.rest.is_empty() {
            break;
        }
        match *piece {
            Piece::Field(Field { name: "FX", .. }) => reader.is_exact = true,
            Piece::Field(field) => {
                let precedes_number = match pieces.get(at + 1) {
                    Some(Piece::Field(next)) => is_numeric(next.name),
                    Some(Piece::Literal(next)) => next.is_ascii_digit(),
                    Some(Piece::Separator(_)) | None => false,
                };
                reader.is_fixed_width = precedes_number && field.fill && field.ordinal.is_none();
                reader.skip_spaces();
                reader.read_field(field)?;
                reader.skipped = 0;
                reader.skip_spaces();
            }
            Piece::Separator(_) | Piece::Literal(_) => {
                if at == 0 {
                    reader.skip_spaces();
                }
                reader.skip_literal(matches!(piece, Piece::Separator(_)));
            }
        }
    }
    reader.parts.resolve(input)
}

fn invalid(message: String) -> ValueError {
    ValueError::new(ValueErrorKind::InvalidDatetime, message)
}

fn invalid_value(text: &str, field: Field<'_>) -> ValueError {
    invalid(format!("invalid value \"{text}\" for \"{}\"", field.written))
}

/// Returns the length of the optionally signed integer at the start of a text.
fn integer_len(text: &str) -> usize {
    let sign = usize::from(text.starts_with(['-', '+']));
    match text[sign..].bytes().take_while(u8::is_ascii_digit).count() {
        0 => 0,
        digits => sign + digits,
    }
}

/// Stores a value. Zero stands for a field that was not given.
fn store(slot: &mut i64, value: i64, field: Field<'_>) -> Result<()> {
    if *slot != 0 && *slot != value {
        let name = field.written;
        return Err(invalid(format!(
            "conflicting values for \"{name}\" field in formatting string"
        ))
        .with_detail("This value contradicts a previous setting for the same field type."));
    }
    *slot = value;
    Ok(())
}

impl Reader<'_> {
    fn skip_spaces(&mut self) {
        if !self.is_exact {
            let rest = self.rest.trim_start_matches(is_space);
            self.skipped += (self.rest.len() - rest.len()) as isize;
            self.rest = rest;
        }
    }

    /// A separator matches one separator or nothing. Other text matches any character.
    fn skip_literal(&mut self, is_separator_piece: bool) {
        let consumes = match is_separator_piece {
            true => self.rest.starts_with(is_separator),
            false => self.skipped <= 0,
        };
        if consumes || self.is_exact {
            self.rest = skip_chars(self.rest, 1);
        } else {
            self.skipped -= 1;
        }
    }

    /// Reads an integer, and returns it with the number of characters that it took.
    fn number(&mut self, field: Field<'_>, width: usize) -> Result<(i64, usize)> {
        const HINT: &str =
            "If your source string is not fixed-width, try using the \"FM\" modifier.";
        let name = field.written;
        let text = self.rest.trim_start_matches(is_space);
        let head = &text[..text.len() - skip_chars(text, width).len()];
        let length = integer_len(if self.is_fixed_width { head } else { text });
        if self.is_fixed_width && text.len() < width {
            let left = text.len();
            return Err(invalid(format!(
                "source string too short for \"{name}\" formatting field"
            ))
            .with_detail(format!("Field requires {width} characters, but only {left} remain."))
            .with_hint(HINT));
        }
        if length == 0 {
            return Err(invalid_value(head, field).with_detail("Value must be an integer."));
        }
        if self.is_fixed_width && length < width {
            let detail =
                format!("Field requires {width} characters, but only {length} could be parsed.");
            return Err(invalid_value(head, field).with_detail(detail).with_hint(HINT));
        }
        let value: i32 = text[..length].parse().map_err(|_| {
            let message = format!("value for \"{name}\" in source string is out of range");
            ValueError::new(ValueErrorKind::DatetimeOverflow, message).with_detail(format!(
                "Value must be in the range {} to {}.",
                i32::MIN,
                i32::MAX
            ))
        })?;
        let taken = self.rest.len() - text.len() + length;
        self.rest = &text[length..];
        Ok((value.into(), taken))
    }

    /// Reads one of some words, cut to `length` bytes, and returns its index.
    fn word(&mut self, field: Field<'_>, words: &[&str], length: usize) -> Result<i64> {
        for (index, word) in words.iter().enumerate() {
            let word = word.get(..length).unwrap_or(word);
            if self.rest.get(..word.len()).is_some_and(|head| head.eq_ignore_ascii_case(word)) {
                self.rest = &self.rest[word.len()..];
                return Ok(index as i64);
            }
        }
        Err(invalid_value(self.rest.split(is_space).next().unwrap_or_default(), field)
            .with_detail("The given value did not match any of the allowed values for this field."))
    }

    fn read_field(&mut self, field: Field<'_>) -> Result<()> {
        const WHOLE: usize = usize::MAX;
        self.set_calendar(field.name)?;
        let name = field.name;
        let value = match name {
            "AM" | "PM" => self.word(field, &["am", "pm"], WHOLE)?,
            "A.M." | "P.M." => self.word(field, &["a.m.", "p.m."], WHOLE)?,
            "AD" | "BC" => self.word(field, &["ad", "bc"], WHOLE)?,
            "A.D." | "B.C." => self.word(field, &["a.d.", "b.c."], WHOLE)?,
            "MONTH" => self.word(field, &MONTHS, WHOLE)? + 1,
            "MON" => self.word(field, &MONTHS, 3)? + 1,
            "RM" => 12 - self.word(field, &ROMAN_MONTHS, WHOLE)?,
            "DAY" => self.word(field, &DAYS, WHOLE)? + 1,
            "DY" => self.word(field, &DAYS, 3)? + 1,
            "TZH" | "OF" => self.zone_hours(field)?,
            "TZ" => {
                let message =
                    format!("formatting field \"{}\" is only supported in to_char", field.written);
                return error(ValueErrorKind::Unsupported, message);
            }
            "Y,YYY" => self.year_with_comma(field)?,
            "YYYY" | "YYY" | "YY" | "Y" | "IYYY" | "IYY" | "IY" | "I" => self.year(field)?,
            "MS" | "US" | "FF1" | "FF2" | "FF3" | "FF4" | "FF5" | "FF6" => self.fraction(field)?,
            "HH12" | "HH24" | "TZM" => self.number(field, 2)?.0,
            "IDDD" => self.number(field, 3)?.0,
            // Counts from Monday, and is stored as counted from Sunday.
            "ID" => Some(self.number(field, 1)?.0 + 1).filter(|day| *day <= 7).unwrap_or(1),
            _ => self.number(field, name.len())?.0,
        };
        if field.ordinal.is_some() && is_numeric(name) {
            self.rest = skip_chars(self.rest, 2);
        }
        let parts = &mut self.parts;
        parts.is_twelve_hour |= matches!(name, "HH" | "HH12" | "AM" | "PM" | "A.M." | "P.M.");
        if name == "TZM" {
            parts.zone_sign.get_or_insert(1);
        }
        let slot = match name {
            "AM" | "PM" | "A.M." | "P.M." => &mut parts.afternoon,
            "AD" | "BC" | "A.D." | "B.C." => &mut parts.before_christ,
            "MONTH" | "MON" | "RM" | "MM" => &mut parts.month,
            "DAY" | "DY" | "D" | "ID" => &mut parts.weekday,
            "DD" => &mut parts.day,
            "DDD" | "IDDD" => &mut parts.day_of_year,
            "WW" | "IW" => &mut parts.week,
            "W" => &mut parts.week_of_month,
            "CC" => &mut parts.century,
            "J" => &mut parts.julian,
            "HH" | "HH12" | "HH24" => &mut parts.hour,
            "MI" => &mut parts.minute,
            "SS" => &mut parts.second,
            "SSSS" | "SSSSS" => &mut parts.seconds_of_day,
            "MS" => &mut parts.millis,
            "US" | "FF1" | "FF2" | "FF3" | "FF4" | "FF5" | "FF6" => &mut parts.micros,
            "TZH" | "OF" => &mut parts.zone_hour,
            "TZM" => &mut parts.zone_minute,
            // A quarter does not determine a month.
            "Q" => return Ok(()),
            _ => &mut parts.year,
        };
        store(slot, value, field)
    }

    fn set_calendar(&mut self, name: &str) -> Result<()> {
        let calendar = match name {
            "DDD" | "DD" | "D" | "MM" | "MONTH" | "MON" | "RM" | "WW" | "W" => Calendar::Gregorian,
            _ if name.starts_with('Y') => Calendar::Gregorian,
            _ if name.starts_with('I') => Calendar::IsoWeek,
            _ => return Ok(()),
        };
        if *self.parts.calendar.get_or_insert(calendar) != calendar {
            return Err(invalid("invalid combination of date conventions".to_owned()).with_hint(
                "Do not mix Gregorian and ISO week date conventions in a formatting template.",
            ));
        }
        Ok(())
    }

    /// Reads a year. Under a short pattern, a short year becomes the one nearest to 2020.
    fn year(&mut self, field: Field<'_>) -> Result<i64> {
        let width = field.name.len();
        let (year, taken) = self.number(field, width)?;
        self.parts.year_width = width;
        Ok(match year {
            _ if width == 4 || taken >= 4 => year,
            ..70 | 100..520 => year + 2000,
            70..100 => year + 1900,
            _ => year + 1000,
        })
    }

    fn year_with_comma(&mut self, field: Field<'_>) -> Result<i64> {
        let text = self.rest.trim_start_matches(is_space);
        let (thousands, rest) = text.split_at(integer_len(text));
        let parsed = rest.strip_prefix(',').and_then(|rest| {
            let (units, rest) = rest.split_at(integer_len(rest).min(3));
            let number = |digits: &str| digits.parse::<i32>().ok().map(i64::from);
            Some((number(thousands)? * 1000 + number(units)?, rest))
        });
        let Some((year, rest)) = parsed else {
            return Err(invalid(format!("invalid input string for \"{}\"", field.name)));
        };
        self.rest = rest;
        self.parts.year_width = 4;
        Ok(year)
    }

    /// Reads decimals of a second, in which `.5` is 500 milliseconds.
    fn fraction(&mut self, field: Field<'_>) -> Result<i64> {
        let unit_digits: usize = if field.name == "MS" { 3 } else { 6 };
        let precision = field.name.strip_prefix("FF").and_then(|digit| digit.parse().ok());
        self.parts.precision = precision.or(self.parts.precision);
        let (value, taken) = self.number(field, precision.map_or(unit_digits, usize::from))?;
        Ok(value * 10i64.pow(unit_digits.saturating_sub(taken) as u32))
    }

    /// Reads the sign and hours of an offset, and for OF its optional minutes.
    fn zone_hours(&mut self, field: Field<'_>) -> Result<i64> {
        // A separator of the template may have consumed the sign.
        let read = &self.input[..self.input.len() - self.rest.len()];
        let mut is_west = self.skipped > 0 && read.ends_with('-');
        if let Some(rest) = self.rest.strip_prefix(['+', '-', ' ']) {
            is_west = self.rest.starts_with('-');
            self.rest = rest;
        }
        self.parts.zone_sign = Some(if is_west { -1 } else { 1 });
        let hours = self.number(field, 2)?.0;
        if let ("OF", Some(rest)) = (field.name, self.rest.strip_prefix(':')) {
            self.rest = rest;
            self.parts.zone_minute = self.number(field, 2)?.0;
        }
        Ok(hours)
    }
}
