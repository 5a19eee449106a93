//! First revisions of number and time functions, which stored expressions go on using.
//!
//! An index holds the results of these functions, including the wrong ones. See
//! `cortex_shard_api::revision`.

use cortex_shard_api::{
    Datum, SqlType,
    value::{Interval, Numeric, zone},
};

use super::{
    calendar::midnight,
    call::{Call, Result},
    datetime, math,
    table::{Entry, scalar},
    values::{float, int, int4, make_int, numeric, text},
};

pub(super) const FIRST_REVISIONS: &[Entry] = &[
    scalar(&["round"], |_, args| Ok(Datum::Numeric(numeric(&args[0])?.round(scale(&args[1])?)))),
    scalar(&["trunc"], |_, args| Ok(Datum::Numeric(numeric(&args[0])?.trunc(scale(&args[1])?)))),
    scalar(&["div"], |_, args| {
        let (left, right) = (numeric(&args[0])?, numeric(&args[1])?);
        Ok(Datum::Numeric(left.sub(&left.rem(right)?)?.div(right)?.round(0)))
    }),
    scalar(&["width_bucket"], width_bucket),
    scalar(&["timezone"], timezone),
    scalar(&["date_part"], date_part),
];

fn scale(value: &Datum) -> Result<i32> {
    Ok(int4(value)?.clamp(-2000, 2000))
}

/// Every abbreviation had a fixed offset.
fn timezone(call: &Call<'_>, args: &[Datum]) -> Result<Datum> {
    let Some(minutes) = zone::abbreviation(&text(&args[0])?.to_ascii_lowercase()) else {
        return datetime::timezone(call, args);
    };
    let offset = Interval { months: 0, days: 0, micros: i64::from(minutes) * 60_000_000 };
    datetime::timezone(call, &[Datum::Interval(offset), args[1].clone()])
}

/// The Julian day was computed from the digits of its numeric value.
fn date_part(call: &Call<'_>, args: &[Datum]) -> Result<Datum> {
    if !text(&args[0])?.trim().eq_ignore_ascii_case("julian") {
        return datetime::date_part(call, args);
    }
    let local = match &args[1] {
        Datum::Date(days) => Datum::Timestamp(midnight(*days)?),
        other => other.clone(),
    };
    let day = datetime::extract(call, &[args[0].clone(), local])?;
    let day = numeric(&day)?;
    Ok(Datum::Float8(match day.unscaled_i128() {
        Some(digits) => digits as f64 / 10f64.powi(day.scale().into()),
        None => day.to_f64(),
    }))
}

/// The quotient was rounded before it was truncated, and numerics could be NaN or infinite.
fn width_bucket(call: &Call<'_>, args: &[Datum]) -> Result<Datum> {
    let count = int(&args[3])?;
    let bucket = match args {
        [Datum::Numeric(value), Datum::Numeric(low), Datum::Numeric(high), _]
            if count > 0 && low != high =>
        {
            let direction = low.cmp(high);
            if value.cmp(low) == direction {
                0
            } else if value.cmp(high) != direction {
                count + 1
            } else {
                let scaled = value.sub(low)?.mul(&Numeric::from_i64(count))?;
                scaled.div(&high.sub(low)?)?.trunc(0).to_i64()? + 1
            }
        }
        _ => match int(&math::width_bucket(call, args)?)? {
            outside if outside == 0 || outside > count => outside,
            _ => {
                let (value, low, high) = (float(&args[0])?, float(&args[1])?, float(&args[2])?);
                ((count as f64 * ((value - low) / (high - low))) as i64).saturating_add(1)
            }
        },
    };
    make_int(bucket, SqlType::Int4)
}
