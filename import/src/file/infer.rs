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

    /// Returns the reading of a column. Without evidence of its own, it follows the other columns.
    fn reading(&self, column: usize, of: fn(&Profile) -> &Readings) -> Option<usize> {
        let own = of(&self.survey.profiles[column]);
        if own.ambiguous.is_none() {
            // No value is misread: those of the other reading are rejected.
            return Some(usize::from(own.only[1] > own.only[0]));
        }
        if own.only != [0, 0] {
            return supported(own.only);
        }
        let others = self.survey.profiles.iter().map(of).filter(|it| it.best().count == 0);
        supported(others.fold([0, 0], |sum, it| [sum[0] + it.only[0], sum[1] + it.only[1]]))
    }

    fn decimal_reading(&mut self, column: usize) -> Result<usize> {
        let profile = &self.survey.profiles[column];
        let is_standard = self.is_comma_separated && !profile.has_comma_in_number;
        let reading = self.reading(column, |it| &it.numbers).or(is_standard.then_some(0));
        let (ambiguous, index) = (&profile.numbers.ambiguous, reading.unwrap_or(0));
        if let (None, Some(example)) = (reading, ambiguous) {
            bail!(
                "{}, whose separator can mark decimals or thousands: use --decimal point or \
                 --decimal comma",
                self.cite(column, example)
            );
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

    pub fn decimal(&mut self, column: usize) -> Result<Decimal> {
        Ok(self.survey.candidates.decimals[self.decimal_reading(column)?])
    }

    pub fn date_order(&mut self, column: usize) -> Result<DateOrder> {
        let profile = &self.survey.profiles[column];
        if let (None, Some(example)) = (self.flags.date_order, &profile.short_year) {
            bail!(
                "{}, a date without a full year: use --date-order dmy, mdy or ymd",
                self.cite(column, example)
            );
        }
        let reading = self.reading(column, |it| &it.dates);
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
        Ok(order)
    }

    /// Returns a type that stores every value of the column.
    pub fn sql_type(&mut self, column: usize) -> Result<String> {
        let profile = &self.survey.profiles[column];
        let fits = |misfits: &Misfits| misfits.count == 0;
        let declared = self.survey.headers[column].declared.as_deref();
        let is_time = declared.map_or(fits(profile.dates.best()), |it| it.starts_with("time"));
        if let Some(example) = profile.too_precise.as_ref().filter(|_| is_time && !self.flags.round)
        {
            self.note(column, example, "so its type is text; --round stores microseconds instead");
            return Ok("text".into());
        }
        let name = match declared {
            Some("timestamp") if self.flags.time_zone.is_some() => "timestamptz",
            Some(declared) => declared,
            None if profile.n_values == 0 => "text",
            None if fits(&profile.booleans) => "boolean",
            None if fits(profile.numbers.best()) && profile.has_finite_number => {
                if profile.exceeds_bigint[self.decimal_reading(column)?] {
                    "numeric"
                } else {
                    "bigint"
                }
            }
            None if is_time => self.temporal_type(column)?,
            None if fits(&profile.uuids) => "uuid",
            None if fits(&profile.vectors) && profile.has_float_list => {
                return Ok(format!("vector({})", profile.dimensions.unwrap_or(1)));
            }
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
            (&profile.booleans, true, "boolean"),
            (&profile.vectors, profile.has_float_list, "a vector"),
        ];
        let is_near = |it: &&(&Misfits, bool, _)| it.1 && it.0.count * 2 <= profile.n_values;
        if let Some((Misfits { first: Some(example), .. }, _, what)) = narrower.iter().find(is_near)
        {
            let consequence = format!("so its type is {name}, not {what}; --type overrides this");
            self.note(column, example, &consequence);
        }
        name
    }
}
