//! String functions of the extension citext, which search without regard to case.

use cortex_shard_api::Datum;

use super::letters;
use crate::kernels::{Call, Kernel, Result, int4, make_text, regex, text};

pub(super) fn find(name: &str) -> Option<Kernel> {
    Some(match name {
        "strpos" => |call, args| {
            let lower = |value: &Datum| text(value).map(|it| make_text(letters::lower(it)));
            super::position(call, &[lower(&args[0])?, lower(&args[1])?])
        },
        "replace" => |call, args| {
            let flags = make_text("g");
            regex::replace(call, &[args[0].clone(), literal(&args[1])?, args[2].clone(), flags])
        },
        "split_part" => split_part,
        "translate" => |call, args| {
            [letters::lower, letters::upper].iter().try_fold(args[0].clone(), |value, case| {
                super::translate(call, &[value, make_text(case(text(&args[1])?)), args[2].clone()])
            })
        },
        _ => return None,
    })
}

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
