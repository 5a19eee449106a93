//! Functions of the extension pgcrypto: digests and password hashing.

use base64::{
    Engine,
    alphabet::BCRYPT,
    engine::{GeneralPurpose, general_purpose::NO_PAD},
};
use blowfish::Blowfish;
use cortex_shard_api::{Datum, SqlType, ValueError, ValueErrorKind};
use hmac::{Hmac, KeyInit, Mac};
use sha2::Digest;

use super::{
    call::{Call, Result, error, invalid_parameter},
    table::{Entry, scalar},
    values::{int, text},
};

/// Bytes of `gen_random_bytes` at most, as in PostgreSQL.
const RANDOM_BYTES_MAX: i64 = 1024;

/// Rounds of bcrypt: two to the power of this.
const COST_DEFAULT: i64 = 6;
/// A higher cost would occupy a core for minutes, and a client could repeat the call.
const COST_MAX: i64 = 16;
const COST_MIN: i64 = 4;

/// Maximum password bytes that bcrypt uses.
const KEY_BYTES_MAX: usize = 72;

const SALT_BYTES: usize = 16;
/// In base 64.
const SALT_CHARACTERS: usize = 22;

pub(super) const FUNCTIONS: &[Entry] = &[
    scalar(&["digest"], digest).when(is_of_bytes),
    scalar(&["hmac"], hmac).when(is_of_bytes),
    scalar(&["gen_random_bytes"], random_bytes),
    scalar(&["gen_salt"], gen_salt),
    scalar(&["crypt"], crypt),
];

/// Other types may have functions named `digest` and `hmac`.
fn is_of_bytes(args: &[Option<SqlType>]) -> bool {
    matches!(args.first(), Some(Some(SqlType::Text | SqlType::Bytea)))
}

fn bytes(value: &Datum) -> Result<&[u8]> {
    match value {
        Datum::Bytea(bytes) => Ok(bytes),
        other => Ok(text(other)?.as_bytes()),
    }
}

fn no_such_algorithm<T>(name: &str) -> Result<T> {
    invalid_parameter(format!("Cannot use \"{name}\": No such hash algorithm"))
}

fn digest(_call: &Call<'_>, args: &[Datum]) -> Result<Datum> {
    let (data, algorithm) = (bytes(&args[0])?, text(&args[1])?);
    let digest = match algorithm.to_ascii_lowercase().as_str() {
        "md5" => md5::Md5::digest(data).to_vec(),
        "sha1" => sha1::Sha1::digest(data).to_vec(),
        "sha224" => sha2::Sha224::digest(data).to_vec(),
        "sha256" => sha2::Sha256::digest(data).to_vec(),
        "sha384" => sha2::Sha384::digest(data).to_vec(),
        "sha512" => sha2::Sha512::digest(data).to_vec(),
        _ => return no_such_algorithm(algorithm),
    };
    Ok(Datum::Bytea(digest.into()))
}

fn hmac(_call: &Call<'_>, args: &[Datum]) -> Result<Datum> {
    let (data, key, algorithm) = (bytes(&args[0])?, bytes(&args[1])?, text(&args[2])?);
    macro_rules! code {
        ($hash:ty) => {{
            // Keys of any length are taken.
            let Ok(mut mac) = Hmac::<$hash>::new_from_slice(key) else {
                return invalid_parameter("invalid HMAC key");
            };
            mac.update(data);
            mac.finalize().into_bytes().to_vec()
        }};
    }
    let code = match algorithm.to_ascii_lowercase().as_str() {
        "md5" => code!(md5::Md5),
        "sha1" => code!(sha1::Sha1),
        "sha224" => code!(sha2::Sha224),
        "sha256" => code!(sha2::Sha256),
        "sha384" => code!(sha2::Sha384),
        "sha512" => code!(sha2::Sha512),
        _ => return no_such_algorithm(algorithm),
    };
    Ok(Datum::Bytea(code.into()))
}

fn random_bytes(_call: &Call<'_>, args: &[Datum]) -> Result<Datum> {
    let count = int(&args[0])?;
    if !(1..=RANDOM_BYTES_MAX).contains(&count) {
        return invalid_parameter("Length not in range");
    }
    let bytes: Vec<u8> = (0..count).map(|_| rand::random()).collect();
    Ok(Datum::Bytea(bytes.into()))
}

fn in_base_64() -> GeneralPurpose {
    GeneralPurpose::new(&BCRYPT, NO_PAD)
}

/// `$2a$06$` and 22 characters.
fn gen_salt(_call: &Call<'_>, args: &[Datum]) -> Result<Datum> {
    let kind = text(&args[0])?;
    if kind != "bf" && !["des", "xdes", "md5"].contains(&kind) {
        return invalid_parameter("gen_salt: Unknown salt algorithm");
    }
    if kind != "bf" {
        return error(
            ValueErrorKind::Unsupported,
            format!("gen_salt: \"{kind}\" is not supported; use \"bf\", which is safer"),
        );
    }
    let cost = args.get(1).map_or(Ok(COST_DEFAULT), int)?;
    if !(COST_MIN..=COST_MAX).contains(&cost) {
        return invalid_parameter(format!(
            "gen_salt: rounds must be between {COST_MIN} and {COST_MAX}"
        ));
    }
    let salt: [u8; SALT_BYTES] = rand::random();
    Ok(Datum::Text(format!("$2a${cost:02}${}", in_base_64().encode(salt)).into()))
}

/// The hash of a password by a salt, or by a hash that was made with it.
fn crypt(_call: &Call<'_>, args: &[Datum]) -> Result<Datum> {
    let (password, salt) = (text(&args[0])?, text(&args[1])?);
    // An MD5 hash begins with `$1$`, an extended DES hash with `_`, and a DES hash with its salt.
    let is_des_digit = |c: u8| c.is_ascii_alphanumeric() || c == b'.' || c == b'/';
    let is_des = salt.len() >= 2 && salt.bytes().take(2).all(is_des_digit);
    if salt.starts_with("$1$") || salt.starts_with('_') || is_des {
        let message = "crypt does not support MD5 and DES hashes, because they are weak";
        return Err(ValueError::new(ValueErrorKind::Unsupported, message).with_hint(
            "Check such passwords in the application, and store them again with gen_salt('bf').",
        ));
    }
    let parts = parse_salt(salt);
    let Some((version, cost, salt)) = parts else { return invalid_parameter("invalid salt") };
    if i64::from(cost) > COST_MAX {
        return invalid_parameter(format!("crypt: rounds must be at most {COST_MAX}"));
    }
    // As in C, the key includes the terminating zero byte, unless the password is too long.
    let mut key = [password.as_bytes(), &[0]].concat();
    key.truncate(KEY_BYTES_MAX);
    let hash = bcrypt(cost, &salt, &key);
    let base_64 = in_base_64();
    // The last byte has never been part of it.
    let (salt, hash) = (base_64.encode(salt), base_64.encode(&hash[..23]));
    Ok(Datum::Text(format!("${version}${cost:02}${salt}{hash}").into()))
}

/// Computes bcrypt over the cipher, so that a cancel can end it between rounds.
fn bcrypt(cost: u32, salt: &[u8], key: &[u8]) -> Vec<u8> {
    let mut state = Blowfish::bc_init_state();
    state.salted_expand_key(salt, key);
    for _ in 0..1_u64 << cost {
        cortex_limits::poll();
        state.bc_expand_key(key);
        state.bc_expand_key(salt);
    }
    let (words, _) = b"OrpheanBeholderScryDoubt".as_chunks::<4>();
    let blocks = words.chunks(2).map(|pair| [pair[0], pair[1]].map(u32::from_be_bytes));
    let encrypted = blocks.flat_map(|block| (0..64).fold(block, |it, _| state.bc_encrypt(it)));
    encrypted.flat_map(u32::to_be_bytes).collect()
}

fn parse_salt(text: &str) -> Option<(&str, u32, [u8; SALT_BYTES])> {
    let mut parts = text.strip_prefix('$')?.split('$');
    let (version, cost, rest) = (parts.next()?, parts.next()?, parts.next()?);
    if !matches!(version, "2a" | "2b" | "2y") {
        return None;
    }
    let cost: u32 = cost.parse().ok().filter(|cost| (4..=31).contains(cost))?;
    // The last character has bits that do not count.
    let lenient = GeneralPurpose::new(&BCRYPT, NO_PAD.with_decode_allow_trailing_bits(true));
    let salt = lenient.decode(rest.get(..SALT_CHARACTERS)?).ok()?;
    Some((version, cost, salt.try_into().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{kernels::call::Kernel, session::EvalContext};

    fn call(kernel: Kernel, args: &[&str]) -> String {
        let args: Vec<Datum> = args.iter().map(|arg| Datum::Text((*arg).into())).collect();
        let context = EvalContext::default();
        let call = Call { context: &context, args: &[], returns: SqlType::Text, signature: "" };
        match kernel(&call, &args).expect("a value") {
            Datum::Bytea(bytes) => bytes.iter().map(|byte| format!("{byte:02x}")).collect(),
            other => text(&other).expect("text").to_owned(),
        }
    }

    #[test]
    fn hashes_are_those_of_pgcrypto() {
        assert_eq!(call(digest, &["abc", "sha1"]), "a9993e364706816aba3e25717850c26c9cd0d89d");
        assert_eq!(call(hmac, &["abc", "key", "md5"]), "d2fe98063f876b03193afb49b4979591");
        let known = "$2a$06$RQiOJ.3ELirrXwxIZY8q0OlGbBEpDmx7IRZlNYvGJ1SHXwNi2cEKK";
        assert_eq!(call(crypt, &["", known]), known);
        let hash = call(crypt, &["secret", &call(gen_salt, &["bf"])]);
        assert_eq!(call(crypt, &["secret", &hash]), hash);
        assert_ne!(call(crypt, &["Secret", &hash]), hash);
    }
}
