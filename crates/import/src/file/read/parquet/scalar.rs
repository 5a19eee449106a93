//! The SQL types and the text of primitive Parquet values.

use anyhow::{Context, Result, bail, ensure};
use chrono::{DateTime, Datelike};
use num_bigint::BigInt;
use parquet::{
    basic::{ConvertedType, LogicalType, TimeUnit, Type as PhysicalType},
    data_type::{ByteArray, Int96},
    schema::types::Type,
};

use crate::file::{
    read::{Cell, Kind},
    values::datetime::{Moment, Time},
};

pub const NANOS_PER_SECOND: i128 = 1_000_000_000;
const NANOS_PER_DAY: i128 = 86_400 * NANOS_PER_SECOND;

/// The Julian day of 1970-01-01.
const JULIAN_EPOCH: i128 = 2_440_588;

/// The most digits of a `numeric` column with a declared precision.
const PRECISION_MAX: i32 = 1000;

/// A value as it is stored.
pub enum Physical {
    Bool(bool),
    Int32(i32),
    Int64(i64),
    Int96(Int96),
    Float(f32),
    Double(f64),
    Bytes(ByteArray),
}

/// The meaning of a stored value. A `tick` is the unit of a time in nanoseconds.
#[derive(Clone, Copy)]
pub enum Scalar {
    /// A boolean, number or byte string without annotation, with its SQL type.
    Plain(&'static str),
    Unsigned(&'static str),
    Half,
    Decimal {
        precision: i32,
        scale: i32,
    },
    Text,
    Json,
    Uuid,
    Date,
    Time {
        tick: i128,
        is_utc: bool,
    },
    Timestamp {
        tick: i128,
        is_utc: bool,
    },
    Interval,
    Duration {
        tick: i128,
    },
    /// Years, quarters or months since 1970.
    Period {
        per_year: i128,
    },
    /// A period of pandas that cannot be read, such as a week or a fiscal quarter.
    OtherPeriod,
}

impl Scalar {
    pub fn of(field: &Type) -> Result<Scalar> {
        let (info, physical) = (field.get_basic_info(), field.get_physical_type());
        let tick = |unit: &TimeUnit| match unit {
            TimeUnit::MILLIS => 1_000_000,
            TimeUnit::MICROS => 1000,
            TimeUnit::NANOS => 1,
        };
        use ConvertedType as C;
        Ok(match (info.logical_type_ref(), info.converted_type()) {
            (Some(LogicalType::Timestamp(it)), _) => {
                Scalar::Timestamp { tick: tick(&it.unit), is_utc: it.is_adjusted_to_u_t_c }
            }
            (Some(LogicalType::Time(it)), _) => {
                Scalar::Time { tick: tick(&it.unit), is_utc: it.is_adjusted_to_u_t_c }
            }
            (Some(LogicalType::Uuid), _) => Scalar::Uuid,
            (Some(LogicalType::Float16), _) => Scalar::Half,
            (Some(LogicalType::Unknown), _) | (_, C::UTF8 | C::ENUM) => Scalar::Text,
            (_, C::JSON) => Scalar::Json,
            (_, C::DATE) => Scalar::Date,
            (_, C::INTERVAL) => Scalar::Interval,
            (_, C::TIME_MILLIS) => Scalar::Time { tick: 1_000_000, is_utc: true },
            (_, C::TIME_MICROS) => Scalar::Time { tick: 1000, is_utc: true },
            (_, C::TIMESTAMP_MILLIS) => Scalar::Timestamp { tick: 1_000_000, is_utc: true },
            (_, C::TIMESTAMP_MICROS) => Scalar::Timestamp { tick: 1000, is_utc: true },
            (_, C::UINT_32) => Scalar::Unsigned("bigint"),
            (_, C::UINT_64) => Scalar::Unsigned("numeric(20,0)"),
            (_, C::DECIMAL) => {
                let (precision, scale) = (field.get_precision(), field.get_scale());
                ensure!(precision <= PRECISION_MAX, "it has more than {PRECISION_MAX} digits");
                Scalar::Decimal { precision, scale }
            }
            _ => match physical {
                PhysicalType::BOOLEAN => Scalar::Plain("boolean"),
                PhysicalType::INT32 => Scalar::Plain("integer"),
                PhysicalType::INT64 => Scalar::Plain("bigint"),
                PhysicalType::INT96 => Scalar::Timestamp { tick: 1, is_utc: false },
                PhysicalType::FLOAT => Scalar::Plain("real"),
                PhysicalType::DOUBLE => Scalar::Plain("double precision"),
                _ => Scalar::Plain("bytea"),
            },
        })
    }

    pub fn sql_type(self) -> String {
        match self {
            Scalar::Decimal { precision, scale } => return format!("numeric({precision},{scale})"),
            Scalar::Plain(name) | Scalar::Unsigned(name) => name,
            Scalar::Half => "real",
            Scalar::Text | Scalar::Period { .. } | Scalar::OtherPeriod => "text",
            Scalar::Json => "jsonb",
            Scalar::Uuid => "uuid",
            Scalar::Date => "date",
            Scalar::Time { is_utc: true, .. } => "timetz",
            Scalar::Time { .. } => "time",
            Scalar::Timestamp { is_utc: true, .. } => "timestamptz",
            Scalar::Timestamp { .. } => "timestamp",
            Scalar::Interval | Scalar::Duration { .. } => "interval",
        }
        .to_owned()
    }

    pub fn cell(self, value: Physical) -> Result<Cell> {
        let (kind, text) = match (self, value) {
            (_, Physical::Bool(value)) => (Kind::Bool, value.to_string()),
            (_, Physical::Float(value)) => (Kind::Number, format!("{value:?}")),
            (_, Physical::Double(value)) => (Kind::Number, format!("{value:?}")),
            (Scalar::Unsigned(_), Physical::Int32(n)) => self.integer(n.cast_unsigned().into())?,
            (Scalar::Unsigned(_), Physical::Int64(n)) => self.integer(n.cast_unsigned().into())?,
            (_, Physical::Int32(n)) => self.integer(n.into())?,
            (_, Physical::Int64(n)) => self.integer(n.into())?,
            (_, Physical::Int96(value)) => {
                let [low, high, day] = [0, 1, 2].map(|at| i128::from(value.data()[at]));
                self.integer((day - JULIAN_EPOCH) * NANOS_PER_DAY + (high << 32) + low)?
            }
            (_, Physical::Bytes(bytes)) => self.bytes(bytes.data())?,
        };
        Ok(Cell { kind, text })
    }

    fn integer(self, n: i128) -> Result<(Kind, String)> {
        let infinity = || Ok((Kind::String, if n < 0 { "-infinity" } else { "infinity" }.into()));
        let (nanos, is_utc) = match self {
            Scalar::Decimal { scale, .. } => return Ok((Kind::Number, decimal(n.into(), scale))),
            Scalar::Duration { tick } => return Ok((Kind::String, duration(n * tick))),
            Scalar::Period { per_year } => return Ok((Kind::String, period(n, per_year))),
            // DuckDB writes infinity as the largest integer. In nanoseconds, that is a valid time.
            Scalar::Date if n.abs() == i128::from(i32::MAX) => return infinity(),
            Scalar::Timestamp { tick: 2.., .. } if n.abs() == i128::from(i64::MAX) => {
                return infinity();
            }
            Scalar::Time { tick, is_utc: false } if n * tick == NANOS_PER_DAY => {
                return Ok((Kind::String, "24:00:00".into()));
            }
            Scalar::Date => (n * NANOS_PER_DAY, false),
            Scalar::Time { tick, is_utc } | Scalar::Timestamp { tick, is_utc } => {
                (n * tick, is_utc)
            }
            _ => return Ok((Kind::Number, n.to_string())),
        };
        let seconds = i64::try_from(nanos.div_euclid(NANOS_PER_SECOND)).ok();
        let date = seconds.and_then(|it| DateTime::from_timestamp(it, 0)).map(|it| it.date_naive());
        let date = date.filter(|it| it.year_ce().1 <= 9999).context("the year is after 9999")?;
        let fraction = format!("{:09}", nanos.rem_euclid(NANOS_PER_SECOND));
        let time = Time {
            seconds: (nanos.rem_euclid(NANOS_PER_DAY) / NANOS_PER_SECOND) as u32,
            fraction: fraction.trim_end_matches('0'),
            offset: is_utc.then_some(0),
        };
        let text = match self {
            Scalar::Time { .. } => {
                ensure!((0..NANOS_PER_DAY).contains(&nanos), "the time is not within a day");
                time.to_string()
            }
            Scalar::Date => Moment { date, time: None, has_short_year: false }.to_string(),
            _ => Moment { date, time: Some(time), has_short_year: false }.to_string(),
        };
        Ok((Kind::String, text))
    }

    fn bytes(self, bytes: &[u8]) -> Result<(Kind, String)> {
        let text = || str::from_utf8(bytes).map(str::to_owned).context("the text is not UTF-8");
        Ok(match self {
            Scalar::Text => (Kind::String, text()?),
            Scalar::Json => (Kind::Json, text()?),
            Scalar::Uuid => (Kind::String, uuid::Uuid::from_slice(bytes)?.to_string()),
            Scalar::Half => {
                let value = half::f16::from_le_bytes(bytes.try_into()?).to_f32();
                (Kind::Number, format!("{value:?}"))
            }
            Scalar::Decimal { scale, .. } => {
                ensure!(bytes.len() <= PRECISION_MAX as usize, "the decimal is too long");
                (Kind::Number, decimal(BigInt::from_signed_bytes_be(bytes), scale))
            }
            Scalar::Interval => {
                let (&[months, days, millis], []) = bytes.as_chunks() else {
                    bail!("the interval does not have 12 bytes");
                };
                let [months, days, millis] = [months, days, millis].map(u32::from_le_bytes);
                (Kind::String, format!("{months} months {days} days {millis} milliseconds"))
            }
            _ => {
                let digit = |it: u8| char::from(b"0123456789abcdef"[usize::from(it)]);
                let digits = bytes.iter().flat_map(|it| [digit(it >> 4), digit(it & 15)]);
                (Kind::String, "\\x".chars().chain(digits).collect())
            }
        })
    }
}

fn duration(nanos: i128) -> String {
    let (sign, seconds) = (if nanos < 0 { "-" } else { "" }, nanos.abs() / NANOS_PER_SECOND);
    let fraction = format!(".{:09}", nanos.abs() % NANOS_PER_SECOND);
    let fraction = fraction.trim_end_matches(['0', '.']);
    format!("{sign}{:02}:{:02}:{:02}{fraction}", seconds / 3600, seconds / 60 % 60, seconds % 60)
}

/// Returns a period as pandas prints it.
fn period(n: i128, per_year: i128) -> String {
    let (year, part) = (1970 + n.div_euclid(per_year), 1 + n.rem_euclid(per_year));
    match per_year {
        1 => year.to_string(),
        4 => format!("{year}Q{part}"),
        _ => format!("{year}-{part:02}"),
    }
}

fn decimal(unscaled: BigInt, scale: i32) -> String {
    let scale = scale.unsigned_abs() as usize;
    let sign = if unscaled < BigInt::ZERO { "-" } else { "" };
    let digits = format!("{:0>width$}", unscaled.magnitude().to_string(), width = scale + 1);
    let (whole, fraction) = digits.split_at(digits.len() - scale);
    format!("{sign}{whole}{}{fraction}", if scale > 0 { "." } else { "" })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_keep_every_digit() -> Result<()> {
        let text = |scalar: Scalar, value| scalar.cell(value).map(|it| it.text);
        let cents = Scalar::Decimal { precision: 9, scale: 2 };
        assert_eq!(text(cents, Physical::Bytes(vec![0xff, 0xfb].into()))?, "-0.05");
        assert_eq!(text(Scalar::Unsigned(""), Physical::Int64(-1))?, "18446744073709551615");
        let nanos = Scalar::Timestamp { tick: 1, is_utc: true };
        assert_eq!(text(nanos, Physical::Int64(-1))?, "1969-12-31 23:59:59.999999999+00:00");
        let legacy = Physical::Int96(vec![1000, 0, 2_440_589].into());
        assert_eq!(text(nanos, legacy)?, "1970-01-02 00:00:00.000001+00:00");
        assert!(text(Scalar::Date, Physical::Int32(i32::MAX - 1)).is_err());
        assert_eq!(text(Scalar::Date, Physical::Int32(-i32::MAX))?, "-infinity");
        Ok(())
    }
}
