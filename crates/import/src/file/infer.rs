//! Chooses the type of each column, and the reading of its numbers and dates.
//!
//! A choice that the values do not settle is an error or a note, never silent.

use anyhow::{Result, bail};

use super::survey::{Example, Misfits, Profile, Readings, Survey};
use crate::options::{DateOrder, Decimal, FileFlags};

pub struct Inference<'a> {
    pub survey: &'a Survey,
    pub flags: &'a FileFlags,
    /// The column names, for messages.
    pub names: &'a [String],
    pub is_comma_separated: bool,
    /// "line" or "row".
    pub unit: &'static str,
    pub notes: &'a mut Vec<String>,
    /// Columns that are ignored or loaded as text. Their values are no evidence for other columns.
    pub unparsed: Vec<usize>,
}

/// Returns the reading that the values support, unless they support none or both.
fn supported(only: [u64; 2]) -> Option<usize> {
    match only.map(|n| n > 0) {
        [true, false] => Some(0),
        [false, true] => Some(1),
        _ => None,
    }
}

impl Inference<'_> {
    fn cite(&self, column: usize, example: &Example) -> String {
        let Example { line, shown } = example;
        format!("column \"{}\" has {shown} on {} {line}", self.names[column], self.unit)
    }

    /// Adds a note about a value.
    pub fn note(&mut self, column: usize, example: &Example, consequence: &str) {
        let note = format!("{}, {consequence}", self.cite(column, example));
        if !self.notes.contains(&note) {
            self.notes.push(note);
        }
    }

    /// Returns the columns whose values all fit a reading.
    fn witnesses(&self, of: fn(&Profile) -> &Readings) -> impl Iterator<Item = (usize, &Profile)> {
        let columns = self.survey.profiles.iter().enumerate();
        columns.filter(move |(at, it)| of(it).best().count == 0 && !self.unparsed.contains(at))
    }

    /// Fails if a column would be read with a decimal comma in a file that has decimal points. One
    /// of the two then marks thousands, a list or a version.
    fn check_decimal_comma(&self, column: usize, profile: &Profile) -> Result<()> {
        let columns = || [(column, profile)].into_iter().chain(self.witnesses(|it| &it.numbers));
        let comma = columns().find_map(|(at, it)| Some(self.cite(at, it.separators[1].as_ref()?)));
        let point = columns().find_map(|(at, it)| {
            // The column's own values with a decimal point are rejected, not misread.
            let certain = it.separators[0].as_ref().filter(|_| at != column);
            let likely = it.ambiguous_point.as_ref().filter(|_| self.is_comma_separated);
            Some(self.cite(at, certain.or(likely)?))
        });
        if let (Some(comma), Some(point)) = (comma, point) {
            bail!("{comma}, but {point}: use --decimal point or --decimal comma");
        }
        Ok(())
    }

    /// Returns the reading of a column. Without evidence of its own, it follows the other columns.
    fn reading(&self, profile: &Profile, of: fn(&Profile) -> &Readings) -> Option<usize> {
        let own = of(profile);
        if own.ambiguous.is_none() {
            // No value is misread: those of the other reading are rejected.
            return Some(usize::from(own.only[1] > own.only[0]));
        }
        if own.only != [0, 0] {
            return supported(own.only);
        }
        let others = self.witnesses(of).map(|it| of(it.1));
        supported(others.fold([0, 0], |sum, it| [sum[0] + it.only[0], sum[1] + it.only[1]]))
    }

    fn decimal_reading(&mut self, column: usize, profile: &Profile) -> Result<usize> {
        let is_standard = self.is_comma_separated && !profile.has_comma_in_number;
        let reading = self.reading(profile, |it| &it.numbers).or(is_standard.then_some(0));
        let (ambiguous, index) = (&profile.numbers.ambiguous, reading.unwrap_or(0));
        if let (None, Some(example)) = (reading, ambiguous) {
            bail!(
                "{}, whose separator can mark decimals or thousands: use --decimal point or \
                 --decimal comma",
                self.cite(column, example)
            );
        }
        if index == 1 {
            self.check_decimal_comma(column, profile)?;
        }
        match (&profile.respelled[index], ambiguous) {
            _ if self.flags.decimal.is_some() => {}
            (Some((example, plain)), _) => {
                self.note(column, example, &format!("which is read as {plain}"));
            }
            (None, Some(example)) if profile.numbers.only == [0, 0] => {
                self.note(column, example, "which is read with a decimal point; see --decimal");
            }
            _ => {}
        }
        Ok(index)
    }

    pub fn decimal(&mut self, column: usize, profile: &Profile) -> Result<Decimal> {
        Ok(self.survey.candidates.decimals[self.decimal_reading(column, profile)?])
    }

    pub fn date_order(&mut self, column: usize, profile: &Profile) -> Result<DateOrder> {
        if let (None, Some(example)) = (self.flags.date_order, &profile.short_year) {
            bail!(
                "{}, a date without a full year: use --date-order dmy, mdy or ymd",
                self.cite(column, example)
            );
        }
        let reading = self.reading(profile, |it| &it.dates);
        let order = self.survey.candidates.orders[reading.unwrap_or(0)];
        match (reading, &profile.dates.ambiguous) {
            (None, Some(example)) => bail!(
                "{}, which can begin with the day or the month: use --date-order dmy or \
                 --date-order mdy",
                self.cite(column, example)
            ),
            (_, Some(example)) => {
                let first = if order == DateOrder::Dmy { "day" } else { "month" };
                let reason = format!("which is read with the {first} first, like other dates");
                self.note(column, example, &reason);
            }
            _ => {}
        }
        if let Some(example) = &profile.possible_version {
            self.note(column, example, "which is read as a date, not a version; see --type");
        }
        Ok(order)
    }

    /// Returns a type that stores every value of the column.
    pub fn sql_type(&mut self, column: usize) -> Result<String> {
        let profile = &self.survey.profiles[column];
        let fits = |misfits: &Misfits| misfits.count == 0;
        let declared = self.survey.headers[column].declared.as_deref();
        let brackets = if declared.is_some_and(|it| it.ends_with("[]")) { "[]" } else { "" };
        let has_seconds = match declared {
            Some(name) => name.starts_with("time") || name.starts_with("interval"),
            None => fits(profile.dates.best()) || fits(&profile.times),
        };
        if let Some(example) =
            profile.elements().too_precise.as_ref().filter(|_| has_seconds && !self.flags.round)
        {
            self.note(column, example, "so its type is text; --round stores microseconds instead");
            return Ok(format!("text{brackets}"));
        }
        let is_vector = fits(&profile.vectors) && profile.has_float_list;
        let name = match declared {
            None | Some("real[]" | "double precision[]") if is_vector => {
                return Ok(format!("vector({})", profile.dimensions.unwrap_or(1)));
            }
            Some("timestamp" | "timestamp[]") if self.flags.time_zone.is_some() => {
                return Ok(format!("timestamptz{brackets}"));
            }
            Some(declared) => declared,
            None if profile.n_values == 0 => "text",
            None if fits(&profile.booleans) => "boolean",
            None if fits(profile.numbers.best()) && profile.has_finite_number => {
                if let (Some(example), false) = (&profile.possible_code, profile.has_quantity) {
                    self.note(
                        column,
                        example,
                        "which could be an identifier, so its type is text; see --type",
                    );
                    "text"
                } else if profile.exceeds_bigint[self.decimal_reading(column, profile)?] {
                    "numeric"
                } else {
                    "bigint"
                }
            }
            None if fits(profile.dates.best()) => self.temporal_type(column)?,
            None if fits(&profile.times) => {
                if let Some(example) = &profile.short_time {
                    self.note(column, example, "which is read as hours and minutes; see --type");
                }
                "time"
            }
            None if fits(&profile.uuids) => "uuid",
            None => self.fallback(column),
        };
        Ok(name.to_owned())
    }

    fn temporal_type(&self, column: usize) -> Result<&'static str> {
        let profile = &self.survey.profiles[column];
        Ok(match (&profile.with_offset, &profile.without_offset) {
            _ if !profile.has_time => "date",
            _ if self.flags.time_zone.is_some() => "timestamptz",
            (None, _) => "timestamp",
            (Some(_), None) => "timestamptz",
            (Some(_), Some(example)) => bail!(
                "{}, without the time zone offset that other values have: use --time-zone",
                self.cite(column, example)
            ),
        })
    }

    /// Returns the type for mixed values, and names the value that prevents a narrower type.
    fn fallback(&mut self, column: usize) -> &'static str {
        let profile = &self.survey.profiles[column];
        let name = if profile.strings.count == 0 { "text" } else { "jsonb" };
        let narrower = [
            (profile.numbers.best(), profile.has_finite_number, "a number"),
            (profile.dates.best(), name == "text", "a date"),
            (&profile.times, name == "text", "a time"),
            (&profile.booleans, true, "boolean"),
            (&profile.vectors, profile.has_float_list, "a vector"),
        ];
        let is_near = |it: &&(&Misfits, bool, _)| it.1 && it.0.count * 2 <= profile.n_values;
        if let Some((Misfits { first: Some(example), .. }, _, what)) = narrower.iter().find(is_near)
        {
            let consequence = format!("so its type is {name}, not {what}; --type overrides this");
            self.note(column, example, &consequence);
        } else if let Some(example) = &profile.possible_version {
            self.note(column, example, "which is read as a version; --date-order ymd reads dates");
        }
        name
    }
}
