//! Turns the arguments of set-returning functions into their rows.

use cortex_kernels::scalar;
use cortex_shard_api::{Datum, client::Row};
use serde::{Deserialize, Serialize};

use crate::{Halt, run::Run};

/// Functions that advance in lockstep. NULLs pad the shorter results.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Sets {
    pub calls: Vec<SetCall>,
    pub has_ordinality: bool,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct SetCall {
    /// `None` for a user's function, whose set arrives as an array in place of the arguments.
    pub signature: Option<String>,
    pub n_args: usize,
    pub n_columns: usize,
}

impl Sets {
    pub fn n_columns(&self) -> usize {
        self.calls.iter().map(|it| it.n_columns).sum::<usize>() + usize::from(self.has_ordinality)
    }
}

impl Run<'_> {
    /// `args` has the arguments of all calls.
    pub(crate) fn expand(&mut self, sets: &Sets, args: Row) -> Result<Vec<Row>, Halt> {
        let (mut args, mut results) = (args.into_iter(), Vec::new());
        for call in &sets.calls {
            let mut args = Vec::from_iter(args.by_ref().take(call.n_args));
            let rows = match &call.signature {
                Some(signature) => scalar::set_returning(signature, &args, &self.eval)?,
                None => match args.pop() {
                    Some(Datum::Array(set)) => {
                        set.elements.into_iter().map(|it| vec![it]).collect()
                    }
                    _ => return Err(Halt::Invalid),
                },
            };
            self.charge_rows(&rows)?;
            results.push(rows.into_iter());
        }
        let n_rows = results.iter().map(ExactSizeIterator::len).max().unwrap_or(0);
        let row = |number: usize| {
            let mut row = Row::with_capacity(sets.n_columns());
            for (call, rows) in sets.calls.iter().zip(&mut results) {
                let end = row.len() + call.n_columns;
                row.extend(rows.next().unwrap_or_default());
                row.resize(end, Datum::Null);
            }
            row.extend(sets.has_ordinality.then_some(Datum::Int8(number as i64)));
            row
        };
        Ok((1..=n_rows).map(row).collect())
    }
}
