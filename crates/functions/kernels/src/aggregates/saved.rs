//! Serializes aggregate states as a sequence of fields. Values use their length-prefixed binary
//! wire format.

use cortex_shard_api::{
    Datum, SqlType, ValueError, ValueErrorKind, row,
    value::{binary, record},
};

type Result<T> = std::result::Result<T, ValueError>;

/// The state of an aggregate for one group.
pub trait State: std::fmt::Debug + Send + Sync {
    fn update(&mut self, args: &[Datum]) -> Result<()>;
    fn save(&self, out: &mut Vec<u8>);
    fn merge(&mut self, saved: &mut &[u8]) -> Result<()>;
    fn finish(&self) -> Result<Datum>;
    /// Bytes on the heap, roughly.
    fn size(&self) -> usize;
}

fn corrupt() -> ValueError {
    ValueError::new(ValueErrorKind::Internal, "malformed aggregate state")
}

pub(super) fn take<'a>(saved: &mut &'a [u8], n: usize) -> Result<&'a [u8]> {
    if n > saved.len() {
        return Err(corrupt());
    }
    let (head, rest) = saved.split_at(n);
    *saved = rest;
    Ok(head)
}

pub(super) fn put_u64(out: &mut Vec<u8>, value: u64) {
    out.extend_from_slice(&value.to_be_bytes());
}

pub(super) fn take_u64(saved: &mut &[u8]) -> Result<u64> {
    let bytes = take(saved, 8)?;
    Ok(u64::from_be_bytes(bytes.try_into().map_err(|_| corrupt())?))
}

pub(super) fn put_f64(out: &mut Vec<u8>, value: f64) {
    put_u64(out, value.to_bits());
}

pub(super) fn take_f64(saved: &mut &[u8]) -> Result<f64> {
    take_u64(saved).map(f64::from_bits)
}

pub(super) fn put_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    put_u64(out, bytes.len() as u64);
    out.extend_from_slice(bytes);
}

pub(super) fn take_bytes<'a>(saved: &mut &'a [u8]) -> Result<&'a [u8]> {
    let n = usize::try_from(take_u64(saved)?).map_err(|_| corrupt())?;
    take(saved, n)
}

/// A value and whether there is one; the type is known to the state.
pub fn put_datum(out: &mut Vec<u8>, value: &Datum, ty: SqlType) {
    match value {
        Datum::Null => out.push(0),
        value => {
            out.push(1);
            let mut bytes = Vec::new();
            match has_places(ty) {
                None if has_row_keys(ty) => row::write_value(&mut bytes, value),
                Some(ty) => binary::encode(&places_as_text(value), ty, &mut bytes),
                None => binary::encode(value, ty, &mut bytes),
            }
            put_bytes(out, &bytes);
        }
    }
}

pub fn take_datum(saved: &mut &[u8], ty: SqlType) -> Result<Datum> {
    match take(saved, 1)? {
        [0] => Ok(Datum::Null),
        _ => match has_places(ty) {
            Some(saved_as) => {
                let value = binary::decode(saved_as, take_bytes(saved)?)?;
                Ok(if record::is_in(ty) { as_records(value) } else { text_as_places(value) })
            }
            None if has_row_keys(ty) => row::read_value(take_bytes(saved)?, ty),
            None => binary::decode(ty, take_bytes(saved)?),
        },
    }
}

/// Returns the type as which enum values and records are saved. Their wire form cannot be read
/// back without a catalog.
fn has_places(ty: SqlType) -> Option<SqlType> {
    match ty {
        SqlType::Enum(_) | SqlType::Record => Some(SqlType::Text),
        SqlType::Array(SqlType::Enum(_) | SqlType::Record) => Some(SqlType::Array(&SqlType::Text)),
        _ => None,
    }
}

/// The wire form of a `tid` is valid in one session only.
fn has_row_keys(ty: SqlType) -> bool {
    ty.element().unwrap_or(ty) == SqlType::Tid
}

fn places_as_text(value: &Datum) -> Datum {
    match value {
        Datum::Enum(value) => Datum::Text(value.clone()),
        Datum::Array(array) => {
            let mut array = array.clone();
            array.element = SqlType::Text;
            array.elements = array.elements.iter().map(places_as_text).collect();
            Datum::Array(array)
        }
        value => value.clone(),
    }
}

fn as_records(mut value: Datum) -> Datum {
    if let Datum::Array(array) = &mut value {
        array.element = SqlType::Record;
    }
    value
}

fn text_as_places(value: Datum) -> Datum {
    match value {
        Datum::Text(value) => Datum::Enum(value),
        Datum::Array(mut array) => {
            array.elements = array.elements.into_iter().map(text_as_places).collect();
            Datum::Array(array)
        }
        value => value,
    }
}

/// Bytes a value has on the heap, roughly.
pub(super) fn heap_size(value: &Datum) -> usize {
    match value {
        Datum::Text(text) | Datum::Enum(text) | Datum::Json(text) | Datum::Jsonb(text) => {
            text.len()
        }
        Datum::Bytea(bytes) => bytes.len(),
        Datum::Vector(values) => size_of_val(&values[..]),
        Datum::Halfvec(values) => size_of_val(&values[..]),
        Datum::Sparsevec(vector) => vector.values().len() * 8,
        Datum::Bit(bits) => bits.bytes().len(),
        Datum::Range(range) => size_of_val(&range.spans[..]),
        Datum::Array(array) => {
            array.elements.iter().map(|e| size_of::<Datum>() + heap_size(e)).sum()
        }
        _ => 0,
    }
}
