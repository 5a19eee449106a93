//! Arithmetic, casts and `cash_words` of the type `money`. A value is a number of cents.

use cortex_shard_api::{Datum, SqlType, ValueError, value::Numeric};

use super::{
    call::Result,
    table::{Entry, scalar},
    values::{float, int, make_text, unexpected},
};

pub(super) const FUNCTIONS: &[Entry] = &[
    scalar(&["cash_pl"], |_, args| add(cents(&args[0])?, cents(&args[1])?)),
    scalar(&["cash_mi"], |_, args| checked(cents(&args[0])?.checked_sub(cents(&args[1])?))),
    scalar(&["cash_div_cash"], |_, args| match cents(&args[1])? {
        0 => Err(ValueError::division_by_zero()),
        divisor => Ok(Datum::Float8(cents(&args[0])? as f64 / divisor as f64)),
    }),
    scalar(&["money"], |_, args| of_number(&args[0])),
    scalar(&["cash_words"], |_, args| Ok(make_text(in_words(cents(&args[0])?)))),
    scalar(
        &["cash_mul_flt4", "cash_mul_flt8", "cash_mul_int2", "cash_mul_int4", "cash_mul_int8"],
        |_, args| multiply(cents(&args[0])?, &args[1]),
    ),
    scalar(
        &["flt4_mul_cash", "flt8_mul_cash", "int2_mul_cash", "int4_mul_cash", "int8_mul_cash"],
        |_, args| multiply(cents(&args[1])?, &args[0]),
    ),
    scalar(
        &["cash_div_flt4", "cash_div_flt8", "cash_div_int2", "cash_div_int4", "cash_div_int8"],
        |_, args| divide(cents(&args[0])?, &args[1]),
    ),
];

/// Casts to and from money. Returns `None` for other casts.
pub(crate) fn cast(value: &Datum, to: SqlType) -> Option<Result<Datum>> {
    match (value, to) {
        (Datum::Money(cents), SqlType::Numeric) => {
            Some(Ok(Datum::Numeric(Numeric::from_i128((*cents).into(), 2))))
        }
        (_, SqlType::Money) => Some(of_number(value)),
        _ => None,
    }
}

fn of_number(value: &Datum) -> Result<Datum> {
    let number = match value {
        Datum::Numeric(number) => number.clone(),
        whole => Numeric::from_i64(int(whole)?),
    };
    number.mul(&Numeric::from_i64(100))?.to_i64().map(Datum::Money)
}

pub fn add(left: i64, right: i64) -> Result<Datum> {
    checked(left.checked_add(right))
}

fn cents(value: &Datum) -> Result<i64> {
    match value {
        Datum::Money(cents) => Ok(*cents),
        other => Err(unexpected("money", other)),
    }
}

fn checked(cents: Option<i64>) -> Result<Datum> {
    cents.map(Datum::Money).ok_or_else(|| ValueError::out_of_range("money"))
}

fn rounded(cents: f64) -> Result<Datum> {
    let cents = cents.round_ties_even();
    checked((i64::MIN as f64..i64::MAX as f64).contains(&cents).then_some(cents as i64))
}

fn multiply(cents: i64, factor: &Datum) -> Result<Datum> {
    match factor {
        Datum::Float4(_) | Datum::Float8(_) => rounded(cents as f64 * float(factor)?),
        _ => checked(cents.checked_mul(int(factor)?)),
    }
}

/// Division by a float rounds; division by an integer truncates.
fn divide(cents: i64, divisor: &Datum) -> Result<Datum> {
    match divisor {
        Datum::Float4(_) | Datum::Float8(_) if float(divisor)? == 0.0 => {
            Err(ValueError::division_by_zero())
        }
        Datum::Float4(_) | Datum::Float8(_) => rounded(cents as f64 / float(divisor)?),
        _ if int(divisor)? == 0 => Err(ValueError::division_by_zero()),
        _ => checked(cents.checked_div(int(divisor)?)),
    }
}

/// Returns `One hundred twenty three dollars and five cents`.
fn in_words(amount: i64) -> String {
    const GROUPS: [&str; 5] = ["thousand", "million", "billion", "trillion", "quadrillion"];
    let (dollars, cents) = (amount.unsigned_abs() / 100, amount.unsigned_abs() % 100);
    let mut out = String::from(if amount < 0 { "minus " } else { "" });
    for (at, name) in GROUPS.iter().enumerate().rev() {
        let group = dollars / 1000u64.pow(at as u32 + 1) % 1000;
        if group > 0 {
            out += &format!("{} {name} ", below_thousand(group));
        }
    }
    if !dollars.is_multiple_of(1000) || dollars == 0 {
        out += &below_thousand(dollars % 1000);
    }
    out += if dollars == 1 { " dollar and " } else { " dollars and " };
    out += &below_thousand(cents);
    out += if cents == 1 { " cent" } else { " cents" };
    out[..1].make_ascii_uppercase();
    out
}

fn below_thousand(number: u64) -> String {
    const SMALL: [&str; 20] = [
        "zero",
        "one",
        "two",
        "three",
        "four",
        "five",
        "six",
        "seven",
        "eight",
        "nine",
        "ten",
        "eleven",
        "twelve",
        "thirteen",
        "fourteen",
        "fifteen",
        "sixteen",
        "seventeen",
        "eighteen",
        "nineteen",
    ];
    const TENS: [&str; 8] =
        ["twenty", "thirty", "forty", "fifty", "sixty", "seventy", "eighty", "ninety"];
    let (hundreds, rest) = (number as usize / 100, number % 100);
    match number as usize {
        small @ 0..20 => SMALL[small].to_owned(),
        round @ 20..100 if round.is_multiple_of(10) => TENS[round / 10 - 2].to_owned(),
        other @ 20..100 => format!("{} {}", TENS[other / 10 - 2], SMALL[other % 10]),
        _ if rest == 0 => format!("{} hundred", SMALL[hundreds]),
        _ if rest < 20 => format!("{} hundred and {}", SMALL[hundreds], below_thousand(rest)),
        _ => format!("{} hundred {}", SMALL[hundreds], below_thousand(rest)),
    }
}
