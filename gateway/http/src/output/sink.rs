//! The interface of an output format.

use cortex_shard_api::SqlType;

use crate::reply::{Failure, Message};

/// A column of a result.
pub(crate) struct Column {
    pub name: String,
    pub oid: u32,
    /// `None` for a type that a user has created.
    pub ty: Option<SqlType>,
}

impl Column {
    pub fn type_name(&self) -> Option<&'static str> {
        self.ty.map(|it| it.catalog_name())
    }
}

/// Writes the results of a request. Each method appends to `out`.
pub(crate) trait Output: Send {
    /// Returns false if the format holds only one table, which is then the last result.
    fn holds_many_results(&self) -> bool {
        false
    }

    /// Returns true to receive a column in PostgreSQL's binary format.
    fn wants_binary(&self, _column: &Column) -> bool {
        false
    }

    fn begin_rows(&mut self, out: &mut Vec<u8>, columns: Vec<Column>) -> Result<(), Failure>;

    fn row(&mut self, out: &mut Vec<u8>, values: &[Option<&[u8]>]) -> Result<(), Failure>;

    /// Ends a statement with its command tag.
    fn complete(&mut self, _out: &mut Vec<u8>, _tag: &str) {}

    fn notice(&mut self, _out: &mut Vec<u8>, _notice: Message) {}

    fn finish(&mut self, _out: &mut Vec<u8>) -> Result<(), Failure> {
        Ok(())
    }

    /// Ends the output with an error. Returns false if the format has no place for it.
    fn fail(&mut self, _out: &mut Vec<u8>, _failure: &Failure) -> bool {
        false
    }
}
