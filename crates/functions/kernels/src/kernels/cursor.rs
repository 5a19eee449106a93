//! CortexQL CURSOR tokens, which record where a scan of a keyspace resumes.
//!
//! A token holds the entire state, so it outlives sessions, gateways and upgrades. Its format must
//! not change. It consists of hexadecimal digits:
//!
//! | digits | content |
//! |---|---|
//! | 8 | checksum: a prefix of the MD5 of the rest |
//! | 16 | pipeline: a prefix of the planner's fingerprint |
//! | the rest | the key of the row after which the next page begins |

use cortex_shard_api::{Datum, ValueError, ValueErrorKind};
use md5::{Digest, Md5};

use super::{
    call::{Call, Result},
    strings::{decode_hex, hex},
    table::{Entry, scalar},
    values::{make_text, text},
};

/// The function whose value the planner needs before it plans: it decides where the scan begins.
pub const CURSOR_KEY: &str = "cortex_cursor_key";

const CHECKSUM_DIGITS: usize = 8;
const PIPELINE_DIGITS: usize = 16;

pub(super) const FUNCTIONS: &[Entry] =
    &[scalar(&["cortex_cursor_token"], cursor_token), scalar(&[CURSOR_KEY], cursor_key)];

/// (key, fingerprint of the pipeline) → token
fn cursor_token(_call: &Call<'_>, args: &[Datum]) -> Result<Datum> {
    let (key, pipeline) = (text(&args[0])?, text(&args[1])?);
    let rest = format!("{}{}", short(pipeline), hex(key.as_bytes()));
    Ok(make_text(checksum(&rest) + &rest))
}

/// (token, fingerprint of the pipeline) → key. Fails with 22023 unless the token belongs to this
/// pipeline.
fn cursor_key(_call: &Call<'_>, args: &[Datum]) -> Result<Datum> {
    let (token, pipeline) = (text(&args[0])?, text(&args[1])?);
    let refused = |message: &str, hint: &str| {
        ValueError::new(ValueErrorKind::InvalidParameter, message).with_hint(hint)
    };
    let damaged = || {
        refused(
            "invalid cursor token",
            "Pass the last row's cursor column unchanged, or omit the token to start at \
             the first row.",
        )
    };
    let (sum, rest) = token.split_at_checked(CHECKSUM_DIGITS).ok_or_else(damaged)?;
    let (of, key) = rest.split_at_checked(PIPELINE_DIGITS).ok_or_else(damaged)?;
    if checksum(rest) != sum {
        return Err(damaged());
    }
    if of != short(pipeline) {
        return Err(refused(
            "the cursor token belongs to another pipeline",
            "Repeat the pipeline that returned it, over the same keyspace and with the same parameters; only LIMIT may differ.",
        ));
    }
    let key = String::from_utf8(decode_hex(key)?).map_err(|_| damaged())?;
    Ok(make_text(key))
}

fn checksum(rest: &str) -> String {
    hex(&Md5::digest(rest.as_bytes())[..CHECKSUM_DIGITS / 2])
}

fn short(pipeline: &str) -> &str {
    pipeline.get(..PIPELINE_DIGITS).unwrap_or(pipeline)
}

#[cfg(test)]
mod tests {
    use cortex_shard_api::SqlType;

    use super::*;
    use crate::{kernels::call::Kernel, session::EvalContext};

    const PIPELINE: &str = "0123456789abcdef0123456789abcdef";

    fn call(kernel: Kernel, args: [&str; 2]) -> Result<String> {
        let context = EvalContext::default();
        let types = [SqlType::Text, SqlType::Text];
        let call = Call { context: &context, args: &types, returns: SqlType::Text, signature: "" };
        Ok(text(&kernel(&call, &args.map(make_text))?)?.to_owned())
    }

    fn token(key: &str) -> String {
        call(cursor_token, [key, PIPELINE]).expect("every key has a token")
    }

    #[test]
    fn a_token_gives_its_key_back() {
        for key in ["", "user:1", "é\u{10ffff}", "\\x00ff", &"k".repeat(10_000)] {
            assert_eq!(call(cursor_key, [&token(key), PIPELINE]), Ok(key.to_owned()), "{key}");
        }
        // Tokens that clients hold must be good after an upgrade.
        assert_eq!(token("user:1"), "9b8addc10123456789abcdef757365723a31");
    }

    #[test]
    fn modified_token_is_detected() {
        let good = token("user:1");
        let refused = |token: &str, pipeline| {
            let error = call(cursor_key, [token, pipeline]).expect_err(token);
            assert_eq!(error.kind, ValueErrorKind::InvalidParameter);
            error.message
        };
        for end in 0..good.len() {
            assert_eq!(refused(&good[..end], PIPELINE), "invalid cursor token");
        }
        for place in 0..good.len() {
            let mut changed = good.clone().into_bytes();
            changed[place] = if changed[place] == b'7' { b'8' } else { b'7' };
            let changed = String::from_utf8(changed).expect("digits");
            assert_eq!(refused(&changed, PIPELINE), "invalid cursor token");
        }
        for other in ["", "é", "ééééééééééééééééééééé", &format!("{good}\n"), &good.to_uppercase()]
        {
            assert_eq!(refused(other, PIPELINE), "invalid cursor token");
        }
        let other = "1123456789abcdef0123456789abcdef";
        assert_eq!(refused(&good, other), "the cursor token belongs to another pipeline");
    }
}
