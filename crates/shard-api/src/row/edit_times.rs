//! The times at which the columns of a row were last edited, for offline sync (docs/adr/0064).
//!
//! They follow the writer's token in the rows of synced tables. Other rows have none.

use std::collections::BTreeMap;

use bytes::{Buf, BufMut};

use super::{RowLayout, version_of, writer};
use crate::{TableDescriptor, ValueError};

const CREATED_LEN: usize = 8;
const COLUMN_LEN: usize = 10;

/// Microseconds since 1970. The default is older than every edit.
#[derive(Debug, Default, PartialEq)]
pub struct EditTimes {
    created: i64,
    /// Only the columns that were edited later.
    columns: BTreeMap<u16, i64>,
}

/// True if so many bytes can be a token with edit times.
pub(super) fn is_tail_len(len: usize) -> bool {
    len.checked_sub(writer::LEN + CREATED_LEN).is_some_and(|it| it.is_multiple_of(COLUMN_LEN))
}

impl EditTimes {
    pub fn created_at(micros: i64) -> EditTimes {
        EditTimes { created: micros, columns: BTreeMap::new() }
    }

    pub fn of(table: &TableDescriptor, row: &[u8]) -> Result<EditTimes, ValueError> {
        let layout = RowLayout::new(table, version_of(row)?);
        let Some(tail) = layout.tail(&layout.open(row)?).filter(|it| is_tail_len(it.len())) else {
            return Ok(EditTimes::default());
        };
        let mut tail = &tail[writer::LEN..];
        let created = tail.get_i64_le();
        let columns = tail.chunks(COLUMN_LEN).map(|mut it| (it.get_u16_le(), it.get_i64_le()));
        Ok(EditTimes { created, columns: columns.collect() })
    }

    pub fn of_column(&self, position: usize) -> i64 {
        self.columns.get(&(position as u16)).copied().unwrap_or(self.created)
    }

    /// A column's time never decreases, because the edit has seen or merged the earlier value.
    pub fn edit(&mut self, position: usize, micros: i64) {
        if micros > self.of_column(position) {
            self.columns.insert(position as u16, micros);
        }
    }

    /// Appends the times to a row that has its writer's token.
    pub fn append(&self, row: &mut Vec<u8>) {
        row.put_i64_le(self.created);
        for (position, micros) in &self.columns {
            row.put_u16_le(*position);
            row.put_i64_le(*micros);
        }
    }
}
