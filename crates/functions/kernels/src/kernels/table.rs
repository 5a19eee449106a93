//! The rows of the function tables. Each family of kernels has one table.
//!
//! An entry implements the signatures in `registry::facts` that have one of its names.

use std::collections::HashMap;

use cortex_shard_api::{SqlType, version::VERSION_UNSAID};

use super::call::{Implementation, Kernel, SetKernel};

/// The parts of a signature that select its kernel.
pub(crate) struct Signature<'a> {
    pub name: &'a str,
    /// `None` for a polymorphic argument.
    pub args: &'a [Option<SqlType>],
    pub returns_set: bool,
    /// The symbol of the function's operator, and true if it is a prefix operator.
    pub operator: Option<(&'a str, bool)>,
}

/// Whether a function can fail on an individual row, as division or parsing a number can.
///
/// Only conditions built from total functions may be evaluated on rows that the statement excludes
/// (below a join, or before another condition). A missing flag costs some speed. A wrong flag
/// causes spurious errors.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Totality {
    MayFail,
    Total,
    /// Total if only the argument at this position varies by row. An invalid pattern or field name
    /// then fails for all rows alike.
    TotalIn(usize),
}

#[derive(Clone, Copy, Debug)]
enum Notation {
    Function,
    Operator { is_prefix: bool },
}

/// A kernel with its names and properties.
#[derive(Clone, Copy, Debug)]
pub struct Entry {
    pub names: &'static [&'static str],
    notation: Notation,
    accepts: fn(&[Option<SqlType>]) -> bool,
    pub implementation: Implementation,
    pub totality: Totality,
    /// The first protocol version whose processes have the function.
    pub since: u32,
}

/// Registers a scalar function.
pub(super) const fn scalar(names: &'static [&'static str], kernel: Kernel) -> Entry {
    Entry { names, ..Entry::of(Implementation::Scalar(kernel)) }
}

/// Registers a set-returning function.
pub(super) const fn set(names: &'static [&'static str], kernel: SetKernel) -> Entry {
    Entry { names, ..Entry::of(Implementation::Set(kernel)) }
}

/// Registers the functions of a binary operator, whatever their names.
pub(super) const fn operator(symbols: &'static [&'static str], kernel: Kernel) -> Entry {
    Entry { notation: Notation::Operator { is_prefix: false }, ..scalar(symbols, kernel) }
}

/// Registers the functions of a prefix operator, whatever their names.
pub(super) const fn prefix_operator(symbols: &'static [&'static str], kernel: Kernel) -> Entry {
    Entry { notation: Notation::Operator { is_prefix: true }, ..scalar(symbols, kernel) }
}

impl Entry {
    /// Returns an entry without names, for an implementation that is in no table.
    pub(crate) const fn of(implementation: Implementation) -> Entry {
        Entry {
            names: &[],
            notation: Notation::Function,
            accepts: |_| true,
            implementation,
            totality: Totality::MayFail,
            since: VERSION_UNSAID,
        }
    }

    /// Restricts the entry to the signatures with certain argument types.
    pub(super) const fn when(self, accepts: fn(&[Option<SqlType>]) -> bool) -> Entry {
        Entry { accepts, ..self }
    }

    pub(super) const fn total(self) -> Entry {
        Entry { totality: Totality::Total, ..self }
    }

    pub(super) const fn total_in(self, position: usize) -> Entry {
        Entry { totality: Totality::TotalIn(position), ..self }
    }

    /// Keeps the function from use until every process speaks this protocol version.
    pub(crate) const fn since(self, version: u32) -> Entry {
        Entry { since: version, ..self }
    }

    pub(super) fn implements(&self, signature: &Signature<'_>) -> bool {
        let is_named = match self.notation {
            Notation::Function => self.names.contains(&signature.name),
            Notation::Operator { is_prefix } => {
                signature.operator.is_some_and(|it| it.1 == is_prefix && self.names.contains(&it.0))
            }
        };
        is_named && (self.accepts)(signature.args)
    }
}

/// The entries of several tables by name, in the order of the tables.
pub(super) struct Index(HashMap<&'static str, Vec<&'static Entry>>);

impl Index {
    pub(super) fn new(tables: &[&'static [Entry]]) -> Index {
        let mut by_name: HashMap<_, Vec<_>> = HashMap::new();
        for entry in tables.iter().copied().flatten() {
            entry.names.iter().for_each(|name| by_name.entry(*name).or_default().push(entry));
        }
        Index(by_name)
    }

    pub(super) fn find(&self, signature: &Signature<'_>) -> Option<Entry> {
        let mut named = self.0.get(signature.name)?.iter().copied();
        named.find(|entry| entry.implements(signature)).copied()
    }
}
