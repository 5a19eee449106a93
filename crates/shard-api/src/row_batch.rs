//! Decodes stored rows directly into Arrow columns, without `Datum`s. This is the hot loop of a scan.

use std::sync::Arc;

use arrow::{
    array::UInt64Array,
    datatypes::{DataType, Field, Schema, SchemaRef},
    record_batch::{RecordBatch, RecordBatchOptions},
};
use cortex_types::value::arrow::{
    column::{ColumnBuilder, corrupt},
    field,
};

use crate::{
    Datum, LogIndex, SqlType, TableDescriptor, ValueError,
    row::{self, RowLayout, writer},
};

/// Bytes of variable-width columns at which a batch should be finished. Offsets have 32 bits, and
/// dozens of batches are held at once. A process with little memory finishes batches earlier.
pub const BATCH_BYTES_MAX: usize = 64 << 20;

/// A projected column: its position, and its value in rows that predate it.
#[derive(Debug)]
struct Projected {
    position: usize,
    dropped: bool,
    /// Stored bytes of `missing`; `None` is NULL.
    missing: Option<Vec<u8>>,
    builder: ColumnBuilder,
}

/// Identity columns of a scan that feeds a write.
#[derive(Debug)]
struct Identity {
    keys: ColumnBuilder,
    versions: Vec<u64>,
}

/// Decodes stored rows straight into columns, for scans.
#[derive(Debug)]
pub struct RowBatchBuilder {
    table: TableDescriptor,
    schema: SchemaRef,
    /// Layout of the last row's version. Rows of other versions are rare.
    layout: RowLayout,
    columns: Vec<Projected>,
    identity: Option<Identity>,
    len: usize,
    bytes_max: usize,
}

impl RowBatchBuilder {
    /// `columns` are positions in the table; with identity two columns follow: `cortex_key` Binary, `cortex_version`
    /// UInt64.
    pub fn new(
        table: &TableDescriptor,
        columns: &[usize],
        with_identity: bool,
        capacity: usize,
    ) -> Self {
        let mut fields = Vec::with_capacity(columns.len() + 2);
        let mut projected = Vec::with_capacity(columns.len());
        for position in columns {
            if *position == writer::POSITION {
                fields.push(field("xmin", SqlType::Xid.into(), false));
                let builder = ColumnBuilder::new(SqlType::Xid, capacity);
                projected.push(Projected {
                    position: *position,
                    dropped: false,
                    missing: None,
                    builder,
                });
                continue;
            }
            let Some(column) = table.columns.get(*position) else {
                debug_assert!(false, "column {position} does not exist");
                continue;
            };
            fields.push(field(&column.name, column.ty, !column.not_null || column.dropped));
            let missing = (!matches!(column.missing, Datum::Null)).then(|| {
                let mut stored = Vec::new();
                row::write_value(&mut stored, &column.missing);
                stored
            });
            projected.push(Projected {
                position: *position,
                dropped: column.dropped,
                missing,
                builder: ColumnBuilder::new(column.ty.ty, capacity),
            });
        }
        let identity = with_identity.then(|| {
            fields.push(Field::new("cortex_key", DataType::Binary, false));
            fields.push(Field::new("cortex_version", DataType::UInt64, false));
            Identity {
                keys: ColumnBuilder::new(SqlType::Bytea, capacity),
                versions: Vec::with_capacity(capacity),
            }
        });
        RowBatchBuilder {
            schema: Arc::new(Schema::new(fields)),
            layout: RowLayout::new(table, table.version),
            table: table.clone(),
            columns: projected,
            identity,
            len: 0,
            bytes_max: cortex_limits::process::batch_bytes().min(BATCH_BYTES_MAX),
        }
    }

    pub fn schema(&self) -> SchemaRef {
        self.schema.clone()
    }

    /// Appends a stored row. After an error the builder must be dropped.
    pub fn push(&mut self, key: &[u8], version: LogIndex, value: &[u8]) -> Result<(), ValueError> {
        let row_version = row::version_of(value)?;
        if row_version != self.layout.version {
            self.layout = RowLayout::new(&self.table, row_version);
        }
        let row = self.layout.open(value)?;
        for column in &mut self.columns {
            let stored = if column.dropped {
                None
            } else if column.position < self.layout.n_columns() {
                self.layout.column(&row, column.position)?
            } else if column.position == writer::POSITION {
                column.builder.push(&self.layout.writer(&row).to_le_bytes())?;
                continue;
            } else {
                column.missing.as_deref()
            };
            match stored {
                Some(bytes) => column.builder.push(bytes)?,
                None => column.builder.push_null(),
            }
        }
        if let Some(identity) = &mut self.identity {
            identity.keys.push(key)?;
            identity.versions.push(version.0);
        }
        self.len += 1;
        Ok(())
    }

    pub fn len(&self) -> usize {
        self.len
    }

    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Whether the batch should be finished before its row limit: wide rows.
    pub fn is_full(&self) -> bool {
        self.columns.iter().map(|column| column.builder.variable_bytes()).sum::<usize>()
            >= self.bytes_max
    }

    /// Returns the rows pushed so far and resets the builder. Fails if a row contains invalid text.
    pub fn finish(&mut self) -> Result<RecordBatch, ValueError> {
        let mut arrays = Vec::with_capacity(self.columns.len() + 2);
        for column in &mut self.columns {
            arrays.push(column.builder.finish()?);
        }
        if let Some(identity) = &mut self.identity {
            arrays.push(identity.keys.finish()?);
            arrays.push(Arc::new(UInt64Array::from(std::mem::replace(
                &mut identity.versions,
                Vec::with_capacity(self.len),
            ))));
        }
        let options = RecordBatchOptions::new().with_row_count(Some(std::mem::take(&mut self.len)));
        RecordBatch::try_new_with_options(self.schema.clone(), arrays, &options).map_err(corrupt)
    }
}
