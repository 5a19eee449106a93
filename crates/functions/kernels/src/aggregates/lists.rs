//! States that are lists: array_agg, string_agg and the JSON aggregates.

use cortex_shard_api::{Datum, SqlType, ValueError, ValueErrorKind};

use super::{
    Spec,
    list_results::ListKind,
    saved::{State, heap_size, put_datum, put_u64, take_datum, take_u64},
};
use crate::kernels::call::STRING_BYTES_MAX;

pub(super) fn state(spec: &Spec) -> Option<Box<dyn State>> {
    Some(Box::new(List {
        kind: ListKind::of(&spec.name)?,
        args: spec.args.clone(),
        returns: spec.returns,
        rows: Vec::new(),
        bytes: 0,
    }))
}

#[derive(Debug)]
struct List {
    kind: ListKind,
    args: Vec<SqlType>,
    returns: SqlType,
    rows: Vec<Vec<Datum>>,
    bytes: usize,
}

impl List {
    fn push(&mut self, row: Vec<Datum>) -> Result<(), ValueError> {
        if !self.kind.accepts(&row)? {
            return Ok(());
        }
        self.bytes += row.iter().map(|value| size_of::<Datum>() + heap_size(value)).sum::<usize>();
        if self.bytes > STRING_BYTES_MAX {
            return Err(ValueError::new(
                ValueErrorKind::InvalidParameter,
                "the result of an aggregate exceeds 1 GB",
            ));
        }
        self.rows.push(row);
        Ok(())
    }
}

impl State for List {
    fn update(&mut self, args: &[Datum]) -> Result<(), ValueError> {
        self.push(args[..self.args.len()].to_vec())
    }

    fn save(&self, out: &mut Vec<u8>) {
        put_u64(out, self.rows.len() as u64);
        for row in &self.rows {
            for (value, ty) in row.iter().zip(&self.args) {
                put_datum(out, value, *ty);
            }
        }
    }

    fn merge(&mut self, saved: &mut &[u8]) -> Result<(), ValueError> {
        for _ in 0..take_u64(saved)? {
            let row =
                self.args.iter().map(|ty| take_datum(saved, *ty)).collect::<Result<Vec<_>, _>>()?;
            self.push(row)?;
        }
        Ok(())
    }

    fn finish(&self) -> Result<Datum, ValueError> {
        self.kind.finish(&self.rows, self.args[0], self.returns)
    }

    fn size(&self) -> usize {
        self.bytes
    }
}
