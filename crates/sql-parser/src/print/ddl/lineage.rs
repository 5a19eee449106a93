//! Prints the clauses of partitioning and inheritance.

use super::Printer;
use crate::ddl::{
    QualifiedName, SourceExpr,
    lineage::{BoundClause, DetachMode, Limit, LineageChange, LineageClauses},
};

impl Printer {
    pub(super) fn relation_or_only(&mut self, name: &QualifiedName, is_only: bool) -> &mut Self {
        self.text_if(is_only, "ONLY ").qualified(name)
    }

    /// Appends the clauses that follow the columns of a new table.
    pub(super) fn lineage_clauses(&mut self, clauses: &LineageClauses) -> &mut Self {
        let LineageClauses { parents, bound, key } = clauses;
        if bound.is_none() && !parents.is_empty() {
            self.text(" INHERITS (").list(parents, Self::qualified).text(")");
        }
        self.optional(" ", bound, Self::bound);
        self.optional(" PARTITION BY ", key, |it, (strategy, parts)| {
            it.text(&strategy.word().to_uppercase());
            it.text(" (").list(parts, Self::index_column).text(")")
        })
    }

    fn bound(&mut self, bound: &BoundClause<SourceExpr>) -> &mut Self {
        match bound {
            BoundClause::Default => self.text("DEFAULT"),
            BoundClause::Hash { modulus, remainder } => {
                self.text("FOR VALUES WITH (MODULUS ").display(modulus);
                self.text(", REMAINDER ").display(remainder).text(")")
            }
            BoundClause::List(values) => {
                self.text("FOR VALUES IN (").list(values, Self::source).text(")")
            }
            BoundClause::Range { from, to } => {
                self.text("FOR VALUES FROM (").list(from, Self::range_limit);
                self.text(") TO (").list(to, Self::range_limit).text(")")
            }
        }
    }

    fn range_limit(&mut self, limit: &Limit<SourceExpr>) -> &mut Self {
        match limit {
            Limit::Min => self.text("MINVALUE"),
            Limit::Value(value) => self.source(value),
            Limit::Max => self.text("MAXVALUE"),
        }
    }

    pub(super) fn lineage_change(&mut self, change: &LineageChange) -> &mut Self {
        match change {
            LineageChange::Attach(name, bound) => {
                self.text("ATTACH PARTITION ").qualified(name).optional(" ", bound, Self::bound)
            }
            LineageChange::Detach(name, mode) => {
                self.text("DETACH PARTITION ").qualified(name).text(match mode {
                    DetachMode::Plain => "",
                    DetachMode::Concurrently => " CONCURRENTLY",
                    DetachMode::Finalize => " FINALIZE",
                })
            }
            LineageChange::Inherit(name) => self.text("INHERIT ").qualified(name),
            LineageChange::NoInherit(name) => self.text("NO INHERIT ").qualified(name),
        }
    }
}
