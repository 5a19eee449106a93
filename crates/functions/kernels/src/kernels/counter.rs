//! Functions and operators of pg_lsn and xid8. Values are defined in
//! `cortex_types::value::counter`.

use std::cmp::Ordering;

use cortex_shard_api::{
    Datum, SqlType, ValueErrorKind,
    value::{
        Numeric,
        counter::{lsn, number, parse_lsn},
    },
};

use super::{
    call::{Result, error, invalid_parameter},
    compare::{order, pick},
    table::{Entry, scalar},
    values::text,
};

/// The protocol version that added both types.
const SINCE: u32 = 14;

pub(super) const FUNCTIONS: &[Entry] = &[
    // The `xmin` of the rows that a transaction writes.
    scalar(&["cortex_writer"], |_, args| {
        let txn = cortex_shard_api::TxnId(super::values::int(&args[0])?.cast_unsigned());
        Ok(Datum::Oid(cortex_shard_api::row::writer::of_transaction(txn)))
    })
    .total()
    .since(14),
    scalar(&["pg_lsn_cmp", "xid8cmp"], order).since(SINCE),
    scalar(&["pg_lsn_larger", "xid8_larger"], |call, args| pick(call, args, Ordering::Greater))
        .since(SINCE),
    scalar(&["pg_lsn_smaller", "xid8_smaller"], |call, args| pick(call, args, Ordering::Less))
        .since(SINCE),
    // Earlier releases have `pg_wal_lsn_diff` for text, so the arguments are parsed.
    scalar(&["pg_lsn_mi", "pg_wal_lsn_diff"], |_, args| {
        Ok(Datum::Numeric(numeric(&args[0])?.sub(&numeric(&args[1])?)?))
    }),
    scalar(&["pg_lsn_pli"], |_, args| add(&args[0], &args[1])).since(SINCE),
    scalar(&["numeric_pl_pg_lsn"], |_, args| add(&args[1], &args[0])).since(SINCE),
    scalar(&["pg_lsn_mii"], |_, args| {
        let bytes = bytes(&args[1], "cannot subtract NaN from pg_lsn")?;
        of_numeric(&numeric(&args[0])?.sub(bytes)?)
    })
    .since(SINCE),
    scalar(&["pg_lsn"], |_, args| match &args[0] {
        Datum::Text(text) => parse_lsn(text).map(lsn),
        other => of_numeric(bytes(other, "cannot convert NaN to pg_lsn")?),
    }),
    scalar(&["xid"], |_, args| to_xid(&args[0])).since(SINCE),
];

/// Casts xid8 to xid; `None` for other types.
pub(crate) fn cast(value: &Datum, from: SqlType, to: SqlType) -> Option<Result<Datum>> {
    ((from, to) == (SqlType::Xid8, SqlType::Xid)).then(|| to_xid(value))
}

fn to_xid(value: &Datum) -> Result<Datum> {
    Ok(Datum::Oid(number(text(value)?) as u32))
}

fn numeric(position: &Datum) -> Result<Numeric> {
    Ok(Numeric::from_i128(parse_lsn(text(position)?)?.into(), 0))
}

/// Returns a numeric argument. Fails with `if_nan` for NaN.
fn bytes<'a>(value: &'a Datum, if_nan: &str) -> Result<&'a Numeric> {
    match value {
        Datum::Numeric(bytes) if bytes.is_nan() => error(ValueErrorKind::Unsupported, if_nan),
        Datum::Numeric(bytes) => Ok(bytes),
        _ => error(ValueErrorKind::Internal, "the argument must be a numeric"),
    }
}

fn add(position: &Datum, n_bytes: &Datum) -> Result<Datum> {
    of_numeric(&numeric(position)?.add(bytes(n_bytes, "cannot add NaN to pg_lsn")?)?)
}

fn of_numeric(value: &Numeric) -> Result<Datum> {
    if value.is_infinite() {
        return error(ValueErrorKind::Unsupported, "cannot convert infinity to pg_lsn");
    }
    value.to_integer("pg_lsn").map(lsn).or_else(|_| invalid_parameter("pg_lsn out of range"))
}
