//! Binds partition keys and bounds, and verifies existing rows against a new bound.

use std::collections::BTreeSet;

use cortex_functions::{
    partitions::can_hash,
    scalar::{columns_of, evaluate, is_immutable},
};
use cortex_query_planner::{
    PlanError, PlanErrorKind,
    bind::{
        collation::{Collated, not_collatable},
        names::fold_ident,
    },
    catalog::{
        Table,
        deparse::partition::{Conditions, range_end},
        lineage::{BoundClause, Limit, WrittenKey, WrittenPart, intervals, value_of},
    },
};
use cortex_shard_api::{
    Oid, ScalarExpr, SqlType, TypeMod,
    partition::{Interval, PartitionKey, Strategy},
};
use cortex_sql_parser::ddl::{IndexColumnDefinition, SourceExpr};
use sqlparser::ast::Expr;

use super::{invalid_object, invalid_table, mismatch, name};
use crate::{
    Ddl, Violation, Work,
    table::{KEY_COLUMNS_MAX, SYSTEM_COLUMNS, check_ordered, only},
};

pub(super) type Bound = BoundClause<ScalarExpr>;

/// Maximum number of values of one list. They are sent with each request to the partition.
const LIST_VALUES_MAX: usize = 10_000;

impl Ddl<'_> {
    pub(super) fn partition_key(
        &self,
        table: &Table,
        (strategy, parts): &(Strategy, Vec<IndexColumnDefinition>),
    ) -> Result<WrittenKey, PlanError> {
        if parts.len() > KEY_COLUMNS_MAX {
            let message = format!("cannot partition using more than {KEY_COLUMNS_MAX} columns");
            return Err(PlanError::new(PlanErrorKind::TooManyColumns, message));
        } else if *strategy == Strategy::List && parts.len() > 1 {
            return Err(invalid_object(
                "cannot use \"list\" partition strategy with more than one column",
            ));
        }
        let parts = parts.iter().map(|part| self.key_part(table, *strategy, part));
        Ok(WrittenKey { strategy: *strategy, parts: parts.collect::<Result<_, _>>()? })
    }

    fn key_part(
        &self,
        table: &Table,
        strategy: Strategy,
        part: &IndexColumnDefinition,
    ) -> Result<WrittenPart, PlanError> {
        let (source, namespace, binder) = (&part.key.expr, self.namespace(), self.env.binder);
        if let Expr::Identifier(column) = source
            && SYSTEM_COLUMNS.contains(&fold_ident(column).as_str())
        {
            return Err(invalid_object(format!(
                "cannot use system column \"{}\" in partition key",
                column.value
            )));
        }
        let bound = binder.expression(&namespace, table, source)?;
        let (inputs, ty) = (columns_of(&bound), bound.ty().ty);
        if matches!(ty, SqlType::Unknown | SqlType::Void | SqlType::Record) {
            return Err(invalid_table(format!(
                "partition key column has pseudo-type {}",
                ty.sql_name()
            )));
        } else if !is_immutable(&bound) {
            return Err(invalid_object(
                "functions in partition key expression must be marked IMMUTABLE",
            ));
        } else if inputs.is_empty() {
            return Err(invalid_object("cannot use constant expression as partition key"));
        } else if inputs.iter().any(|it| table.descriptor.generation(*it).is_some()) {
            return Err(invalid_object("cannot use generated column in partition key"));
        }
        check_ordered(ty)?;
        if strategy == Strategy::Hash && !can_hash(ty) {
            return Err(PlanError::unsupported(
                format!("type {} cannot be a key of PARTITION BY HASH", ty.sql_name()),
                "Partition by LIST, or by an expression of another type.",
            ));
        }
        let own = binder.collation(&namespace, table, source)?.known();
        let written = self.written_collation(part.collation, part.named_collation.as_ref())?;
        if written.is_some() && Collated::of_type(ty) == Collated::Not {
            return Err(not_collatable(ty));
        }
        let expr = match bound {
            ScalarExpr::Column { .. } => bound,
            // This form names the user's functions, which the table then depends on.
            _ => binder.generation(&namespace, table, name(table), bound.ty(), source)?,
        };
        let has_collate = written.is_some() && written != own;
        Ok(WrittenPart { expr, collation: written.or(own), has_collate })
    }

    /// Binds the bound of a new partition, and checks that it overlaps no other.
    pub(super) fn new_bound(
        &self,
        parent: &Table,
        partition: &str,
        clause: &BoundClause<SourceExpr>,
    ) -> Result<Bound, PlanError> {
        let Some(key) = parent.lineage.key.as_ref().map(|it| it.over(parent, parent)) else {
            return Err(invalid_object(format!("table \"{}\" is not partitioned", name(parent))));
        };
        let bound = self.bind_bound(parent, &key, clause)?;
        let own = Interval::joined(intervals(&key, &bound)?);
        if let (BoundClause::Range { from, to }, true) =
            (&bound, own.iter().any(|it| it.start >= it.end))
        {
            let (from, to) = (range_end(from), range_end(to));
            return Err(invalid_object(format!(
                "empty range bound specified for partition \"{partition}\""
            ))
            .with_detail(format!(
                "Specified lower bound {from} is greater than or equal to upper bound {to}."
            )));
        }
        let meets = |other: &Interval| {
            own.get(own.partition_point(|it| it.end <= other.start))
                .is_some_and(|it| it.overlaps(other))
        };
        for sibling in self.catalog.children(parent.descriptor.oid) {
            let overlaps = match (&bound, &sibling.lineage.bound) {
                (BoundClause::Default, Some(BoundClause::Default)) => {
                    return Err(invalid_object(format!(
                        "partition \"{partition}\" conflicts with existing default partition \"{}\"",
                        name(sibling)
                    )));
                }
                (
                    BoundClause::Hash { modulus, remainder },
                    Some(BoundClause::Hash { modulus: other, remainder: taken }),
                ) => {
                    let smaller = modulus.min(other);
                    if modulus.max(other) % smaller != 0 {
                        return Err(invalid_object("every hash partition modulus must be a factor of the next larger modulus")
                            .with_detail(format!("Partition \"{}\" has modulus {other}.", name(sibling))));
                    }
                    remainder % smaller == taken % smaller
                }
                (_, Some(other)) => intervals(&key, other)?.iter().any(meets),
                (_, None) => false,
            };
            if overlaps {
                return Err(invalid_object(format!(
                    "partition \"{partition}\" would overlap partition \"{}\"",
                    name(sibling)
                )));
            }
        }
        Ok(bound)
    }

    fn bind_bound(
        &self,
        parent: &Table,
        key: &PartitionKey,
        clause: &BoundClause<SourceExpr>,
    ) -> Result<Bound, PlanError> {
        match (clause, key.strategy) {
            (BoundClause::Default, Strategy::Hash) => {
                Err(invalid_table("a hash-partitioned table may not have a default partition"))
            }
            (BoundClause::Default, _) => Ok(BoundClause::Default),
            (BoundClause::Hash { modulus: 0, .. }, Strategy::Hash) => Err(invalid_table(
                "modulus for hash partition must be an integer value greater than zero",
            )),
            (&BoundClause::Hash { modulus, remainder }, Strategy::Hash) => {
                match remainder < modulus {
                    true => Ok(BoundClause::Hash { modulus, remainder }),
                    false => {
                        Err(invalid_table("remainder for hash partition must be less than modulus"))
                    }
                }
            }
            (BoundClause::List(values), Strategy::List) if values.len() > LIST_VALUES_MAX => {
                let message = format!("a partition can list at most {LIST_VALUES_MAX} values");
                Err(PlanError::new(PlanErrorKind::State("54000"), message)
                    .with_hint("Partition by RANGE or HASH."))
            }
            (BoundClause::List(values), Strategy::List) => {
                let (mut distinct, mut seen) = (Vec::new(), BTreeSet::new());
                for value in values {
                    let (value, mut encoded) =
                        (self.bound_value(parent, &key.parts[0].expr, value)?, Vec::new());
                    key.parts[0].encode(value_of(&value), &mut encoded)?;
                    distinct.extend(seen.insert(encoded).then_some(value));
                }
                Ok(BoundClause::List(distinct))
            }
            (BoundClause::Range { from, to }, Strategy::Range) => Ok(BoundClause::Range {
                from: self.range_limits(parent, key, ("FROM", from))?,
                to: self.range_limits(parent, key, ("TO", to))?,
            }),
            (_, strategy) => Err(invalid_table(format!(
                "invalid bound specification for a {} partition",
                strategy.word()
            ))),
        }
    }

    fn range_limits(
        &self,
        parent: &Table,
        key: &PartitionKey,
        (keyword, limits): (&str, &[Limit<SourceExpr>]),
    ) -> Result<Vec<Limit<ScalarExpr>>, PlanError> {
        if limits.len() != key.parts.len() {
            return Err(invalid_table(format!(
                "{keyword} must specify exactly one value per partitioning column"
            )));
        }
        if let Some([first, _]) = limits
            .array_windows()
            .find(|[first, next]| !matches!(first, Limit::Value(_)) && first != next)
        {
            let word = if *first == Limit::Min { "MINVALUE" } else { "MAXVALUE" };
            return Err(mismatch(format!("every bound following {word} must also be {word}")));
        }
        let limits = limits.iter().zip(&key.parts).map(|(limit, part)| match limit {
            Limit::Min => Ok(Limit::Min),
            Limit::Max => Ok(Limit::Max),
            Limit::Value(value) => match self.bound_value(parent, &part.expr, value)? {
                null if value_of(&null).is_null() => {
                    Err(invalid_object("cannot specify NULL in range bound"))
                }
                value => Ok(Limit::Value(value)),
            },
        });
        limits.collect()
    }

    /// Evaluates a value of a bound once, as a value of the key's type.
    fn bound_value(
        &self,
        parent: &Table,
        key: &ScalarExpr,
        value: &SourceExpr,
    ) -> Result<ScalarExpr, PlanError> {
        let (column, ty) = (self.by_names(parent, key), key.ty());
        let bound = self.env.binder.default(&self.namespace(), &column, ty, &value.expr);
        let bound = bound.map_err(|error| match error.kind {
            PlanErrorKind::DatatypeMismatch => mismatch(format!(
                "specified value cannot be cast to type {} for column \"{column}\"",
                ty.ty.sql_name()
            )),
            _ => PlanError {
                message: error
                    .message
                    .replace("DEFAULT expressions", "partition bound")
                    .replace("DEFAULT expression", "partition bound expression"),
                ..error
            },
        })?;
        Ok(ScalarExpr::Literal {
            value: evaluate(&bound, &[], &[], self.env.eval)?,
            ty: TypeMod::plain(ty.ty),
        })
    }

    /// Fails if the default partition has a row that belongs to the new bound.
    pub(super) fn verify_default_partition(&mut self, parent: &Table, bound: &Bound) {
        if let Some(default) = self.catalog.default_partition(parent.descriptor.oid) {
            let condition =
                Conditions { catalog: &self.catalog, is_rebound: true }.under(parent, bound);
            self.verify_leaves(default.descriptor.oid, condition, true);
        }
    }

    /// Fails if a table that becomes a partition has a row outside its bound.
    pub(super) fn verify_partition(&mut self, parent: &Table, table: Oid, bound: &Bound) {
        let condition =
            Conditions { catalog: &self.catalog, is_rebound: true }.under(parent, bound);
        self.verify_leaves(table, condition.map(|it| format!("NOT {it}")), false);
    }

    fn verify_leaves(&mut self, root: Oid, forbidden: Option<String>, is_default: bool) {
        let all = self.catalog.tables.get(&root).into_iter().chain(self.catalog.descendants(root));
        for table in Vec::from_iter(all.cloned()) {
            self.work.push(Work::Lock(table.descriptor.clone()));
            if let Some(forbidden) = forbidden.as_ref().filter(|_| !table.is_partitioned()) {
                let sql =
                    format!("SELECT 1 FROM {} WHERE {forbidden} LIMIT 1", only(&table.descriptor));
                self.verify(sql, Violation::Bound { table: name(&table).to_owned(), is_default });
            }
        }
    }
}
