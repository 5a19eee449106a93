//! The first pass over a file: records which types fit the values of each column.
//!
//! It reads the whole file, so that a late value cannot contradict the chosen type.

use anyhow::Result;

use super::{
    read::{Cell, Header, Kind, Reader},
    values::{container, datetime, number, vector},
};
use crate::{
    options::{DateOrder, Decimal, FileFlags},
    sql::shown,
};

/// Digits of a second that the server stores.
pub const FRACTION_DIGITS: usize = 6;

/// Levels of arrays and rows that are surveyed. Each level doubles the escapes of the next.
const CONTAINER_DEPTH_MAX: usize = 8;

/// With this many characters, an integer with a plus sign is a telephone number.
const TELEPHONE_LENGTH_MIN: usize = 9;

/// A value for a message.
#[derive(Clone, Debug)]
pub struct Example {
    pub line: u64,
    pub shown: String,
}

fn remember(example: &mut Option<Example>, line: u64, text: &str) {
    example.get_or_insert_with(|| Example { line, shown: shown(text) });
}

/// The values that do not fit a type.
#[derive(Debug, Default)]
pub struct Misfits {
    pub count: u64,
    pub first: Option<Example>,
}

impl Misfits {
    fn observe(&mut self, fits: bool, line: u64, text: &str) {
        if !fits {
            self.count += 1;
            remember(&mut self.first, line, text);
        }
    }
}

/// Evidence for two competing readings, such as day first and month first.
#[derive(Debug, Default)]
pub struct Readings {
    pub misfits: [Misfits; 2],
    /// The number of values that only this reading accepts.
    pub only: [u64; 2],
    /// A value that both readings accept, with different results.
    pub ambiguous: Option<Example>,
}

impl Readings {
    fn vote<T: PartialEq>(&mut self, results: [Option<T>; 2], line: u64, text: &str) {
        match results {
            [Some(_), None] => self.only[0] += 1,
            [None, Some(_)] => self.only[1] += 1,
            [a, b] if a != b => remember(&mut self.ambiguous, line, text),
            _ => {}
        }
    }

    /// Returns the misfits of the better reading.
    pub fn best(&self) -> &Misfits {
        &self.misfits[usize::from(self.misfits[1].count < self.misfits[0].count)]
    }
}

/// The two readings of numbers and of dates. A flag makes both the same.
#[derive(Clone, Copy)]
pub struct Candidates {
    pub decimals: [Decimal; 2],
    pub orders: [DateOrder; 2],
}

#[derive(Debug, Default)]
pub struct Profile {
    /// The number of values that are not blank.
    pub n_values: u64,
    pub booleans: Misfits,
    pub uuids: Misfits,
    /// The values that are not strings. Only JSON and Parquet have such values.
    pub strings: Misfits,

    pub numbers: Readings,
    pub has_finite_number: bool,
    pub exceeds_bigint: [bool; 2],
    /// A number with a decimal comma or digit groups, and its plain form, for each reading.
    pub respelled: [Option<(Example, String)>; 2],
    pub has_comma_in_number: bool,
    /// A number that needs a decimal point, and one that needs a decimal comma.
    pub separators: [Option<Example>; 2],
    /// A number such as 1.250, whose point could also mark thousands.
    pub ambiguous_point: Option<Example>,
    /// A number such as +1 or 12E3, which is an identifier unless the column has a quantity.
    pub possible_code: Option<Example>,
    /// True if a number is negative or has a fraction.
    pub has_quantity: bool,
    /// A number that `real` rounds, and one that `double precision` rounds.
    pub exceeds_float: [Option<Example>; 2],

    pub dates: Readings,
    pub has_time: bool,
    pub with_offset: Option<Example>,
    pub without_offset: Option<Example>,
    pub short_year: Option<Example>,
    pub too_precise: Option<Example>,
    /// A date such as 2024.10.12, which could be a version.
    pub possible_version: Option<Example>,

    pub times: Misfits,
    /// A time such as 10:30, which could be minutes and seconds.
    pub short_time: Option<Example>,

    pub vectors: Misfits,
    pub dimensions: Option<usize>,
    pub has_float_list: bool,
    pub is_vector_rounded: bool,

    /// The profile of the values inside lists, arrays and rows.
    elements: Option<Box<Profile>>,
}

impl Profile {
    pub fn elements(&self) -> &Profile {
        self.elements.as_deref().unwrap_or(self)
    }

    fn observe_elements(&mut self, text: &str, line: u64, candidates: Candidates, depth: usize) {
        for cell in container::elements(text).iter().filter(|it| !it.is_blank()) {
            let elements = self.elements.get_or_insert_default();
            elements.observe_number(cell, line, candidates.decimals);
            if matches!(cell.kind, Kind::Field | Kind::String) {
                elements.observe_date(&cell.text, line, candidates.orders);
                if depth < CONTAINER_DEPTH_MAX {
                    self.observe_elements(&cell.text, line, candidates, depth + 1);
                }
            }
        }
    }

    fn observe(&mut self, cell: &Cell, line: u64, candidates: Candidates) {
        let (kind, text) = (cell.kind, cell.text.as_str());
        let is_text = matches!(kind, Kind::Field | Kind::String);
        self.n_values += 1;
        let is_word = ["true", "false"].iter().any(|it| text.trim().eq_ignore_ascii_case(it));
        self.booleans.observe(is_word && kind != Kind::String, line, text);
        self.uuids.observe(text.len() == 36 && uuid::Uuid::try_parse(text).is_ok(), line, text);
        self.strings.observe(is_text, line, text);
        self.observe_number(cell, line, candidates.decimals);
        self.observe_date(if is_text { text } else { "" }, line, candidates.orders);
        self.observe_time(text, line);
        let list = vector::parse(text).filter(|_| kind != Kind::String);
        let list = list.filter(|it| *self.dimensions.get_or_insert(it.dimensions) == it.dimensions);
        self.vectors.observe(list.is_some(), line, text);
        if let Some(list) = list {
            self.has_float_list |= list.has_floats;
            self.is_vector_rounded = self.is_vector_rounded || vector::is_rounded(text);
        } else {
            self.observe_elements(text, line, candidates, 1);
        }
    }

    fn observe_time(&mut self, text: &str, line: u64) {
        // With an offset, 09:00-12:00 would be a time. 3:16 is as often a score or a duration.
        let is_time = datetime::parse_time(text).is_some_and(|it| it.offset.is_none());
        self.times.observe(is_time && text.trim().len() > "3:16".len(), line, text);
        if is_time && text.trim().len() <= "10:30".len() {
            remember(&mut self.short_time, line, text);
        }
    }

    fn observe_digits(&mut self, plain: &str, line: u64, text: &str) {
        self.has_quantity |= plain.contains(['-', '.']);
        if plain.len() > f32::DIGITS as usize {
            let tests = [number::exceeds_real, number::exceeds_double];
            for (example, exceeds) in self.exceeds_float.iter_mut().zip(tests) {
                if example.is_none() && exceeds(plain) {
                    remember(example, line, text);
                }
            }
        }
    }

    fn observe_number(&mut self, cell: &Cell, line: u64, decimals: [Decimal; 2]) {
        let text = cell.text.as_str();
        if cell.kind == Kind::Number {
            self.has_finite_number = true;
            self.observe_digits(text, line, text);
            if text.parse::<i64>().is_err() {
                self.exceeds_bigint = [true; 2];
            }
            return;
        }
        // An amount is text unless its column is `money`, which needs the decimal separator too.
        let amount = number::without_symbol(text);
        let results = decimals.map(|decimal| number::parse(&amount, decimal));
        match &results {
            [Some(_), None] => remember(&mut self.separators[0], line, text),
            [None, Some(_)] => remember(&mut self.separators[1], line, text),
            [Some(a), Some(b)] if a.text != b.text && text.contains('.') => {
                remember(&mut self.ambiguous_point, line, text);
            }
            _ => {}
        }
        for (index, result) in results.iter().enumerate() {
            let is_number =
                result.as_ref().is_some_and(|it| !it.is_code || may_be_quantity(text.trim()));
            let fits = cell.kind == Kind::Field && is_number && amount.len() == text.len();
            self.numbers.misfits[index].observe(fits, line, text);
            let Some(number) = result else { continue };
            if number.is_code {
                remember(&mut self.possible_code, line, text);
            }
            self.observe_digits(&number.text, line, text);
            self.has_finite_number |= number::is_finite(&number.text);
            self.exceeds_bigint[index] |= number.text.parse::<i64>().is_err();
            self.has_comma_in_number |= text.contains(',');
            if self.respelled[index].is_none() && !number.text.eq_ignore_ascii_case(text.trim()) {
                let example = Example { line, shown: shown(text) };
                self.respelled[index] = Some((example, number.text.to_string()));
            }
        }
        self.numbers.vote(results.map(|it| it.map(|it| it.text)), line, text);
    }

    fn observe_date(&mut self, text: &str, line: u64, orders: [DateOrder; 2]) {
        let results = orders.map(|order| datetime::parse(text, order));
        let mut is_version = false;
        // The user's order declares that such values are dates.
        if orders[0] != orders[1] && results.iter().any(Option::is_some) && text.contains('.') {
            match text.trim().split('.').map(str::len).collect::<Vec<_>>()[..] {
                [4, month @ ..=2, day @ ..=2] if !text.contains(". ") => {
                    remember(&mut self.possible_version, line, text);
                    is_version = month == 1 || day == 1;
                }
                // 1.2.10 is more likely a version than a date.
                _ => is_version = text.len() < 8,
            }
        }
        for (misfits, result) in self.dates.misfits.iter_mut().zip(&results) {
            misfits.observe(result.is_some() && !is_version, line, text);
        }
        if let Some(moment) = results.iter().flatten().next() {
            let time = moment.time.as_ref();
            self.has_time |= time.is_some();
            match time.and_then(|it| it.offset) {
                Some(_) => remember(&mut self.with_offset, line, text),
                None => remember(&mut self.without_offset, line, text),
            }
            if moment.has_short_year {
                remember(&mut self.short_year, line, text);
            }
            if time.is_some_and(|it| it.fraction.len() > FRACTION_DIGITS) {
                remember(&mut self.too_precise, line, text);
            }
        } else if text.contains(':') && datetime::interval_digits(text) > FRACTION_DIGITS {
            remember(&mut self.too_precise, line, text);
        }
        self.dates.vote(results, line, text);
    }
}

/// True for the spellings of identifiers that quantities also have: +1 and 1e5, but not 007.
fn may_be_quantity(code: &str) -> bool {
    let is_padded =
        matches!(code.trim_start_matches(['+', '-', '−']).as_bytes(), [b'0', b'0'..=b'9', ..]);
    let is_signed = code.starts_with('+') && code.len() < TELEPHONE_LENGTH_MIN;
    !is_padded && (is_signed || code.contains(['e', 'E']))
}

pub struct Survey {
    pub headers: Vec<Header>,
    pub profiles: Vec<Profile>,
    pub candidates: Candidates,
    /// The number of records, including the malformed ones.
    pub n_records: u64,
    pub n_empty: u64,
    pub n_malformed: u64,
    /// The line of the first malformed record, and the reason.
    pub first_malformed: Option<(u64, String)>,
}

impl Survey {
    /// Reads the file. Stops early once more than `malformed_max` records are malformed.
    pub fn of(reader: &mut dyn Reader, flags: &FileFlags, malformed_max: u64) -> Result<Survey> {
        let candidates = Candidates {
            decimals: flags.decimal.map_or([Decimal::Point, Decimal::Comma], |it| [it; 2]),
            orders: flags.date_order.map_or([DateOrder::Dmy, DateOrder::Mdy], |it| [it; 2]),
        };
        let mut profiles: Vec<Profile> = Vec::new();
        let (mut n_records, mut n_malformed, mut first_malformed) = (0, 0, None);
        while n_malformed <= malformed_max
            && let Some(record) = reader.next()?
        {
            n_records += 1;
            profiles.resize_with(reader.headers().len(), Profile::default);
            match record.cells {
                Ok(cells) => {
                    let values = profiles.iter_mut().zip(&cells).filter(|it| !it.1.is_blank());
                    values
                        .for_each(|(profile, cell)| profile.observe(cell, record.line, candidates));
                }
                Err(reason) => {
                    n_malformed += 1;
                    first_malformed.get_or_insert((record.line, reason));
                }
            }
        }
        let (headers, n_empty) = (reader.headers().to_vec(), reader.n_empty());
        profiles.resize_with(headers.len(), Profile::default);
        Ok(Survey {
            headers,
            profiles,
            candidates,
            n_records,
            n_empty,
            n_malformed,
            first_malformed,
        })
    }
}
