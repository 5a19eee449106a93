//! The clauses of partitioning and inheritance.

use cortex_shard_api::partition::Strategy;
use serde::{Deserialize, Serialize};

use super::{IndexColumnDefinition, QualifiedName, SourceExpr};

/// PARTITION OF, INHERITS and PARTITION BY in CREATE TABLE.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct LineageClauses {
    pub parents: Vec<QualifiedName>,
    /// Set for PARTITION OF, which has one parent. Columns then have no types.
    pub bound: Option<BoundClause<SourceExpr>>,
    pub key: Option<(Strategy, Vec<IndexColumnDefinition>)>,
}

/// DEFAULT or FOR VALUES.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum BoundClause<V> {
    Default,
    Hash { modulus: u32, remainder: u32 },
    List(Vec<V>),
    Range { from: Vec<Limit<V>>, to: Vec<Limit<V>> },
}

/// One column of a range's end.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Limit<V> {
    Min,
    Value(V),
    Max,
}

impl<V> BoundClause<V> {
    pub fn is_default(&self) -> bool {
        matches!(self, BoundClause::Default)
    }

    pub fn values_mut(&mut self) -> Vec<&mut V> {
        match self {
            BoundClause::Default | BoundClause::Hash { .. } => Vec::new(),
            BoundClause::List(values) => values.iter_mut().collect(),
            BoundClause::Range { from, to } => (from.iter_mut().chain(to))
                .filter_map(|it| if let Limit::Value(value) = it { Some(value) } else { None })
                .collect(),
        }
    }
}

/// An action of ALTER TABLE or ALTER INDEX that links two relations or separates them.
#[derive(Clone, Debug, PartialEq)]
pub enum LineageChange {
    /// ATTACH PARTITION. An index has no bound.
    Attach(QualifiedName, Option<BoundClause<SourceExpr>>),
    Detach(QualifiedName, DetachMode),
    Inherit(QualifiedName),
    NoInherit(QualifiedName),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DetachMode {
    Plain,
    Concurrently,
    Finalize,
}
