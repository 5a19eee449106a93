//! Decodes only the columns of a row that given expressions read.

use std::sync::Arc;

use cortex_functions::scalar;
use cortex_shard_api::{
    Datum, ScalarExpr, ShardError, TableDescriptor,
    client::Row,
    row::{self, RowLayout},
};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

pub(super) struct Needed {
    pub table: Arc<TableDescriptor>,
    /// Layout of the table's current version, which most rows have.
    layout: RowLayout,
    /// Positions of columns, ascending.
    columns: Vec<usize>,
}

impl Needed {
    pub(super) fn by<'a>(
        table: Arc<TableDescriptor>,
        exprs: impl IntoIterator<Item = &'a ScalarExpr>,
    ) -> Needed {
        let mut columns: Vec<usize> = exprs.into_iter().flat_map(scalar::columns_of).collect();
        columns.sort_unstable();
        columns.dedup();
        Needed { layout: RowLayout::new(&table, table.version), table, columns }
    }

    /// Returns a hash of the needed values, for which large values need not be attached.
    pub(super) fn hash(&self, stored: &[u8]) -> Result<u64, ShardError> {
        let version = row::version_of(stored)?;
        let older = (version != self.layout.version).then(|| RowLayout::new(&self.table, version));
        let layout = older.as_ref().unwrap_or(&self.layout);
        let (opened, mut hash) = (layout.open(stored)?, 0);
        for &at in &self.columns {
            let own = match row::apart::references(stored).find(|it| usize::from(it.column) == at) {
                Some(reference) => reference.hash,
                // The row is older than the column, and has its first default.
                None if at >= layout.n_columns() => 1,
                None => layout.column(&opened, at)?.map_or(0, xxh3_64),
            };
            hash = xxh3_64_with_seed(&own.to_le_bytes(), hash);
        }
        Ok(hash)
    }

    /// Decodes a row with the needed columns at their positions.
    pub(super) fn read(&self, stored: &[u8]) -> Result<Row, ShardError> {
        let (table, columns) = (&*self.table, &self.columns);
        let values = if row::version_of(stored)? == self.layout.version {
            row::decode_laid_out(table, &self.layout, stored, columns)?
        } else {
            row::decode_columns(table, stored, columns)?
        };
        let mut row = vec![Datum::Null; columns.last().map_or(0, |last| last + 1)];
        for (position, value) in columns.iter().zip(values) {
            row[*position] = value;
        }
        Ok(row)
    }
}
