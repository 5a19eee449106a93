//! Writes a result as an Arrow IPC stream.
//!
//! Types without an exact Arrow form, such as numeric, are strings. The metadata `postgres_type`
//! of a field names its SQL type.

use std::sync::Arc;

use arrow::{
    array::{
        ArrayRef, BinaryArray, BooleanArray, Date32Array, Float32Array, Float64Array, Int16Array,
        Int32Array, Int64Array, ListArray, RecordBatch, RecordBatchOptions, StringArray,
        TimestampMicrosecondArray,
    },
    datatypes::{Field, Float32Type, Schema, SchemaRef},
    error::ArrowError,
    ipc::writer::StreamWriter,
};
use cortex_errors::PgError;
use cortex_shard_api::SqlType;

use super::sink::{Column, Output};
use crate::reply::Failure;

/// A batch ends at this many bytes of values, each counted with its bookkeeping.
const BATCH_BYTES: usize = 1 << 20;

/// PostgreSQL counts from 2000, and Arrow from 1970.
const EPOCH_DAYS: i32 = 10_957;
const EPOCH_MICROS: i64 = EPOCH_DAYS as i64 * 86_400_000_000;

type Values = Vec<Option<Vec<u8>>>;

#[derive(Default)]
pub(super) struct Arrow {
    columns: Vec<(Option<SqlType>, Values)>,
    n_rows: usize,
    n_bytes: usize,
    writer: Option<(SchemaRef, StreamWriter<Vec<u8>>)>,
}

fn fixed<const N: usize, T>(
    values: &Values,
    decode: impl Fn([u8; N]) -> T,
) -> impl Iterator<Item = Option<T>> {
    values.iter().map(move |it| it.as_deref()?.try_into().ok().map(&decode))
}

/// Converts values in binary format. Returns `None` for a type that is sent as text.
fn native_array(ty: SqlType, values: &Values) -> Option<ArrayRef> {
    // Infinity is the largest or smallest number in both formats.
    let days = |bytes| {
        Some(i32::from_be_bytes(bytes))
            .filter(|it| *it != i32::MIN)
            .map_or(i32::MIN, |it| it.saturating_add(EPOCH_DAYS))
    };
    let micros = |bytes| {
        Some(i64::from_be_bytes(bytes))
            .filter(|it| *it != i64::MIN)
            .map_or(i64::MIN, |it| it.saturating_add(EPOCH_MICROS))
    };
    Some(match ty {
        SqlType::Bool => Arc::new(fixed(values, |[byte]| byte != 0).collect::<BooleanArray>()),
        SqlType::Int2 => Arc::new(Int16Array::from_iter(fixed(values, i16::from_be_bytes))),
        SqlType::Int4 => Arc::new(Int32Array::from_iter(fixed(values, i32::from_be_bytes))),
        SqlType::Int8 => Arc::new(Int64Array::from_iter(fixed(values, i64::from_be_bytes))),
        SqlType::Float4 => Arc::new(Float32Array::from_iter(fixed(values, f32::from_be_bytes))),
        SqlType::Float8 => Arc::new(Float64Array::from_iter(fixed(values, f64::from_be_bytes))),
        SqlType::Date => Arc::new(Date32Array::from_iter(fixed(values, days))),
        SqlType::Timestamp => Arc::new(TimestampMicrosecondArray::from_iter(fixed(values, micros))),
        SqlType::Timestamptz => Arc::new(
            TimestampMicrosecondArray::from_iter(fixed(values, micros)).with_timezone("UTC"),
        ),
        SqlType::Bytea => Arc::new(values.iter().map(Option::as_deref).collect::<BinaryArray>()),
        SqlType::Vector => {
            // The first four bytes hold the number of dimensions.
            let vectors = values.iter().map(|it| {
                it.as_ref().map(|bytes| {
                    bytes.as_chunks::<4>().0.iter().skip(1).map(|it| Some(f32::from_be_bytes(*it)))
                })
            });
            Arc::new(ListArray::from_iter_primitive::<Float32Type, _, _>(vectors))
        }
        _ => return None,
    })
}

fn array(ty: Option<SqlType>, values: &Values) -> ArrayRef {
    let texts = || {
        values.iter().map(|it| it.as_deref().map(String::from_utf8_lossy)).collect::<StringArray>()
    };
    ty.and_then(|ty| native_array(ty, values)).unwrap_or_else(|| Arc::new(texts()))
}

fn failed(error: ArrowError) -> Failure {
    PgError::internal(format!("could not write Arrow: {error}")).into()
}

impl Arrow {
    fn write_batch(&mut self, out: &mut Vec<u8>) -> Result<(), ArrowError> {
        let Some((schema, writer)) = self.writer.as_mut().filter(|_| self.n_rows > 0) else {
            return Ok(());
        };
        let arrays = self
            .columns
            .iter_mut()
            .map(|(ty, values)| array(*ty, &std::mem::take(values)))
            .collect();
        let options = RecordBatchOptions::new().with_row_count(Some(self.n_rows));
        writer.write(&RecordBatch::try_new_with_options(schema.clone(), arrays, &options)?)?;
        out.append(writer.get_mut());
        (self.n_rows, self.n_bytes) = (0, 0);
        Ok(())
    }
}

impl Output for Arrow {
    fn wants_binary(&self, column: &Column) -> bool {
        column.ty.is_some_and(|ty| native_array(ty, &Vec::new()).is_some())
    }

    fn begin_rows(&mut self, _: &mut Vec<u8>, columns: Vec<Column>) -> Result<(), Failure> {
        let field = |column: &Column| {
            let metadata =
                column.type_name().map(|name| ("postgres_type".to_owned(), name.to_owned()));
            Field::new(&column.name, array(column.ty, &Vec::new()).data_type().clone(), true)
                .with_metadata(metadata.into_iter().collect())
        };
        let schema = Arc::new(Schema::new(columns.iter().map(field).collect::<Vec<_>>()));
        self.writer =
            Some((schema.clone(), StreamWriter::try_new(Vec::new(), &schema).map_err(failed)?));
        self.columns = columns.iter().map(|it| (it.ty, Vec::new())).collect();
        Ok(())
    }

    fn row(&mut self, out: &mut Vec<u8>, values: &[Option<&[u8]>]) -> Result<(), Failure> {
        for ((_, column), value) in self.columns.iter_mut().zip(values) {
            self.n_bytes += size_of::<Vec<u8>>() + value.map_or(0, <[u8]>::len);
            column.push(value.map(<[u8]>::to_vec));
        }
        self.n_rows += 1;
        if self.n_bytes >= BATCH_BYTES { self.write_batch(out).map_err(failed) } else { Ok(()) }
    }

    fn finish(&mut self, out: &mut Vec<u8>) -> Result<(), Failure> {
        if self.writer.is_none() {
            self.begin_rows(out, Vec::new())?;
        }
        self.write_batch(out).map_err(failed)?;
        if let Some((_, writer)) = self.writer.take() {
            out.append(&mut writer.into_inner().map_err(failed)?);
        }
        Ok(())
    }
}
