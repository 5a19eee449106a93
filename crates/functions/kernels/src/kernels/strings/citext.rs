//! String functions of the extension citext, which search without regard to case.

use cortex_shard_api::{Datum, SqlType};

use super::letters;
use crate::kernels::{
    call::{Call, Result},
    regex,
    table::{Entry, scalar},
    values::{int4, make_text, text},
};

pub(in crate::kernels) const FUNCTIONS: &[Entry] = &[
    scalar(&["strpos"], |call, args| {
        let lower = |value: &Datum| text(value).map(|it| make_text(letters::lower(it)));
        super::position(call, &[lower(&args[0])?, lower(&args[1])?])
    })
    .when(is_of_citext)
    .total(),
    scalar(&["replace"], |call, args| {
        let flags = make_text("g");
        regex::replace(call, &[args[0].clone(), literal(&args[1])?, args[2].clone(), flags])
    })
    .when(is_of_citext)
    .total(),
    scalar(&["split_part"], split_part).when(is_of_citext).total_in(0),
    scalar(&["translate"], |call, args| {
        [letters::lower, letters::upper].iter().try_fold(args[0].clone(), |value, case| {
            super::translate(call, &[value, make_text(case(text(&args[1])?)), args[2].clone()])
        })
    })
    .when(is_of_citext)
    .total(),
];

/// Returns a regular expression that matches the string itself.
fn literal(value: &Datum) -> Result<Datum> {
    Ok(make_text(format!("***={}", text(value)?)))
}

/// Unlike the function for text, this one returns NULL for a part that does not exist.
fn split_part(call: &Call<'_>, args: &[Datum]) -> Result<Datum> {
    let parts = regex::split_to_rows(call, &[args[0].clone(), literal(&args[1])?])?;
    let index = usize::try_from(int4(&args[2])?).ok().and_then(|number| number.checked_sub(1));
    Ok(index.and_then(|index| parts.into_iter().nth(index)).unwrap_or_default())
}

fn is_of_citext(args: &[Option<SqlType>]) -> bool {
    args.first() == Some(&Some(SqlType::Citext))
}
