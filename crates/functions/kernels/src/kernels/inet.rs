//! Functions and operators of inet and cidr. Values are defined in `cortex_types::value::inet`.

use std::cmp::Ordering;

use cortex_shard_api::{
    Datum, SqlType, ValueError, ValueErrorKind,
    value::inet::{Family, Inet},
};

use super::{
    call::{Call, Result, invalid_parameter},
    table::{Entry, scalar},
    values::{int, make_text, text},
};

/// Offsets added to an address, and differences of two addresses, are bigints.
type Distance = i64;

pub(super) const FUNCTIONS: &[Entry] = &[
    scalar(&["host"], |_, args| Ok(make_text(inet(&args[0])?.address_text()))).total(),
    scalar(&["text"], |_, args| whole_text(text(&args[0])?).map(make_text)),
    scalar(&["abbrev"], |call, args| match call.args[0] {
        SqlType::Cidr => Ok(make_text(abbreviated(inet(&args[0])?))),
        _ => Ok(args[0].clone()),
    })
    .total(),
    scalar(&["family"], |_, args| {
        Ok(Datum::Int4(match inet(&args[0])?.family {
            Family::V4 => 4,
            Family::V6 => 6,
        }))
    })
    .total(),
    scalar(&["masklen"], |_, args| Ok(Datum::Int4(inet(&args[0])?.bits.into()))).total(),
    scalar(&["set_masklen"], set_masklen),
    scalar(&["netmask"], |_, args| {
        let it = inet(&args[0])?;
        Ok(host(it, it.family.last() & !it.host_mask()))
    })
    .total(),
    scalar(&["hostmask"], |_, args| {
        let it = inet(&args[0])?;
        Ok(host(it, it.host_mask()))
    })
    .total(),
    scalar(&["network"], |_, args| inet(&args[0]).map(network)).total(),
    scalar(&["cidr"], |_, args| inet(&args[0]).map(network)),
    scalar(&["broadcast"], |_, args| {
        let it = inet(&args[0])?;
        Ok(Inet { address: it.address | it.host_mask(), ..it }.datum(SqlType::Inet))
    })
    .total(),
    scalar(&["inet_same_family"], |_, args| {
        let (a, b) = both(args)?;
        Ok(Datum::Bool(a.family == b.family))
    })
    .total(),
    scalar(&["inet_merge"], merge),
    // Whether one is inside of the other.
    scalar(&["network_sub"], |_, args| inside(args, |a, b| a.bits > b.bits)).total(),
    scalar(&["network_subeq"], |_, args| inside(args, |a, b| a.bits >= b.bits)).total(),
    scalar(&["network_sup"], |_, args| inside(args, |a, b| a.bits < b.bits)).total(),
    scalar(&["network_supeq"], |_, args| inside(args, |a, b| a.bits <= b.bits)).total(),
    scalar(&["network_overlap"], |_, args| inside(args, |_, _| true)).total(),
    scalar(&["inetnot"], |_, args| {
        let it = inet(&args[0])?;
        Ok(Inet { address: !it.address & it.family.last(), ..it }.datum(SqlType::Inet))
    }),
    scalar(&["inetand"], |_, args| combine(args, "AND", |a, b| a & b)),
    scalar(&["inetor"], |_, args| combine(args, "OR", |a, b| a | b)),
    scalar(&["inetpl"], |_, args| moved(inet(&args[0])?, int(&args[1])?)),
    scalar(&["int8pl_inet"], |_, args| moved(inet(&args[1])?, int(&args[0])?)),
    scalar(&["inetmi_int8"], |_, args| moved(inet(&args[0])?, int(&args[1])?.wrapping_neg())),
    scalar(&["inetmi"], distance),
];

/// Casts between the two types; `None` for others.
pub(crate) fn cast(value: &Datum, from: SqlType, to: SqlType) -> Option<Result<Datum>> {
    match (from, to) {
        (SqlType::Inet, SqlType::Cidr) => Some(inet(value).map(network)),
        (SqlType::Cidr, SqlType::Inet) => Some(inet(value).map(|it| it.datum(to))),
        _ => None,
    }
}

/// The cast to text always includes the prefix length, even if the value's output omits it.
pub(crate) fn whole_text(value: &str) -> Result<String> {
    match value.contains('/') {
        true => Ok(value.to_owned()),
        false => Ok(format!("{value}/{}", Inet::of(value)?.bits)),
    }
}

/// Orders two values as PostgreSQL's btree class does.
pub(crate) fn compare(left: &str, right: &str) -> Ordering {
    match (Inet::of(left), Inet::of(right)) {
        (Ok(left), Ok(right)) => left.cmp(&right),
        // An invalid value sorts below all valid ones, as in keys.
        (left, right) => left.is_ok().cmp(&right.is_ok()),
    }
}

fn inet(value: &Datum) -> Result<Inet> {
    Inet::of(text(value)?)
}

fn both(args: &[Datum]) -> Result<(Inet, Inet)> {
    Ok((inet(&args[0])?, inet(&args[1])?))
}

/// Returns a host address of the same family.
fn host(like: Inet, address: u128) -> Datum {
    Inet { bits: like.family.width(), address, ..like }.datum(SqlType::Inet)
}

fn network(it: Inet) -> Datum {
    Inet { address: it.network(), ..it }.datum(SqlType::Cidr)
}

fn set_masklen(call: &Call<'_>, args: &[Datum]) -> Result<Datum> {
    let it = inet(&args[0])?;
    let bits = match int(&args[1])? {
        -1 => Some(it.family.width()),
        bits => u8::try_from(bits).ok().filter(|bits| *bits <= it.family.width()),
    };
    let Some(bits) = bits else {
        return invalid_parameter(format!("invalid mask length: {}", int(&args[1])?));
    };
    let it = Inet { bits, ..it };
    if call.returns == SqlType::Cidr { Ok(network(it)) } else { Ok(it.datum(SqlType::Inet)) }
}

fn inside(args: &[Datum], lengths_fit: fn(Inet, Inet) -> bool) -> Result<Datum> {
    let (a, b) = both(args)?;
    Ok(Datum::Bool(lengths_fit(a, b) && a.shares(a.bits.min(b.bits), b)))
}

/// The smallest network with both in it.
fn merge(_: &Call<'_>, args: &[Datum]) -> Result<Datum> {
    let (a, b) = both(args)?;
    if a.family != b.family {
        return invalid_parameter("cannot merge addresses from different families");
    }
    let unused = u128::BITS - u32::from(a.family.width());
    let shared = ((a.address ^ b.address).leading_zeros() - unused) as u8;
    Ok(network(Inet { bits: shared.min(a.bits).min(b.bits), ..a }))
}

fn combine(args: &[Datum], verb: &str, bits: fn(u128, u128) -> u128) -> Result<Datum> {
    let (a, b) = both(args)?;
    if a.family != b.family {
        return invalid_parameter(format!("cannot {verb} inet values of different sizes"));
    }
    let address = bits(a.address, b.address);
    Ok(Inet { address, bits: a.bits.max(b.bits), ..a }.datum(SqlType::Inet))
}

fn out_of_range() -> ValueError {
    ValueError::new(ValueErrorKind::OutOfRange, "result is out of range")
}

fn moved(it: Inet, by: Distance) -> Result<Datum> {
    let address = it.address.checked_add_signed(by.into());
    let address = address.filter(|address| *address <= it.family.last());
    let address = address.ok_or_else(out_of_range)?;
    Ok(Inet { address, ..it }.datum(SqlType::Inet))
}

fn distance(_: &Call<'_>, args: &[Datum]) -> Result<Datum> {
    let (a, b) = both(args)?;
    if a.family != b.family {
        return invalid_parameter("cannot subtract inet values of different sizes");
    }
    // The difference of two IPv6 addresses can exceed a signed integer. All such differences are
    // out of range.
    let distance = a.address.wrapping_sub(b.address) as i128;
    Distance::try_from(distance).map(Datum::Int8).map_err(|_| out_of_range())
}

/// A network without the bytes that do not matter: `10.1/16`.
fn abbreviated(it: Inet) -> String {
    match it.family {
        Family::V4 => {
            let octets = (it.address as u32).to_be_bytes();
            let kept = usize::from(it.bits.div_ceil(8)).max(1);
            let octets = octets[..kept].iter().map(u8::to_string).collect::<Vec<_>>();
            format!("{}/{}", octets.join("."), it.bits)
        }
        Family::V6 => abbreviated_v6(it),
    }
}

/// Abbreviates like PostgreSQL. The omitted run of zero groups is not always the longest, and the
/// prefix length alone decides whether the last byte of an IPv4 tail is dropped.
fn abbreviated_v6(it: Inet) -> String {
    let bytes = it.address.to_be_bytes();
    let group = |at: usize| u16::from_be_bytes([bytes[2 * at], bytes[2 * at + 1]]);
    let n_groups = usize::from(it.bits.div_ceil(16)).max(2);
    if it.bits == 0 {
        return "::/0".to_owned();
    }
    let (zeros, n_zeros) = zeros_left_out((0..n_groups).map(|at| group(at) == 0));
    let has_v4 = n_zeros != n_groups
        && zeros == 0
        && match n_zeros {
            6 => true,
            5 => group(5) == 0xffff,
            7 => bytes[14] != 0 && bytes[15] != 1,
            _ => false,
        };
    let mut out = String::new();
    for at in 0..n_groups {
        if (zeros..zeros + n_zeros).contains(&at) {
            out.push_str(if at == zeros { ":" } else { "" });
            out.push_str(if at == n_groups - 1 { ":" } else { "" });
        } else if has_v4 && at > 5 {
            let [first, second] = group(at).to_be_bytes();
            out.push_str(&format!("{}{first}", if at == 6 { ':' } else { '.' }));
            if at != 7 || it.bits > 120 {
                out.push_str(&format!(".{second}"));
            }
        } else {
            let colon = if out.is_empty() { "" } else { ":" };
            out.push_str(&format!("{colon}{:x}", group(at)));
        }
    }
    format!("{out}/{}", it.bits)
}

/// Where zeros are left out, and how many. A run that is no longer than one before it is counted on in the next.
fn zeros_left_out(groups: impl Iterator<Item = bool>) -> (usize, usize) {
    let (mut longest, mut run) = ((0, 0), (0, 0));
    for (at, is_zero) in groups.enumerate() {
        if is_zero {
            run = if run.1 == 0 { (at, 1) } else { (run.0, run.1 + 1) };
        } else if run.1 > longest.1 {
            longest = run;
            run.1 = 0;
        }
    }
    if run.1 > longest.1 { run } else { longest }
}
