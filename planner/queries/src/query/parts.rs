//! Splits a statement with writes in WITH into parts that the gateway runs one after another.
//!
//! Each write is a part. So is each WITH query that is read more than once, because all readers
//! must see the same rows. The other WITH queries are planned into the one part that reads them.

use std::sync::Arc;

use cortex_shard_api::value::arrow::arrow_type;
use datafusion::{
    arrow::datatypes::{Field, Schema},
    common::TableReference,
    datasource::provider_as_source,
    logical_expr::LogicalPlanBuilder,
};
use sqlparser::ast::{Cte, OnConflictAction, OnInsert, Query, SetExpr, Statement};

use super::{
    BoundQuery, PlanColumn, Relational, engine_error,
    recursion::{count_reads, count_references},
};
use crate::{
    PlanError, PlanErrorKind,
    bind::{
        Binder, OutputColumn,
        collation::Collated,
        names::fold_ident,
        write::{BoundWrite, is_write},
    },
    operators::part_rows::PartTable,
};

/// Maximum number of parts of a statement.
const PARTS_MAX: usize = 1_000;

#[derive(Clone, Debug)]
pub enum BoundPart {
    Write(Box<BoundWrite>),
    Query(Box<BoundQuery>),
}

/// A statement in the order in which its parts run.
#[derive(Clone, Debug)]
pub struct BoundParts {
    pub parts: Vec<BoundPart>,
    /// The position of the part whose result the client receives.
    pub main: usize,
}

/// True if the statement's own WITH clause contains a write, or if the clauses of a write that
/// run as separate queries may share a WITH query.
pub fn has_writes_in_with(query: &Query) -> bool {
    let Some(all) = query.with.as_ref().map(|it| &it.cte_tables) else { return false };
    all.iter().any(|cte| is_write(&cte.query))
        || all.iter().any(|cte| is_read_after_write(&query.body, &fold_ident(&cte.alias.name)))
            && (0..all.len()).any(|index| count_reads(query, index) > 1)
}

/// True if RETURNING or ON CONFLICT reads a WITH query.
fn is_read_after_write(body: &SetExpr, name: &str) -> bool {
    let (returning, on) = match body {
        SetExpr::Insert(Statement::Insert(it)) => (&it.returning, it.on.as_ref()),
        SetExpr::Update(Statement::Update(it)) => (&it.returning, None),
        SetExpr::Delete(Statement::Delete(it)) => (&it.returning, None),
        _ => return false,
    };
    if let Some(OnInsert::OnConflict(on)) = on
        && let OnConflictAction::DoUpdate(update) = &on.action
        && update
            .assignments
            .iter()
            .map(|it| &it.value)
            .chain(&update.selection)
            .any(|it| count_references(it, name) > 0)
    {
        return true;
    }
    returning.iter().flatten().any(|it| count_references(it, name) > 0)
}

impl Binder<'_> {
    /// Binds a statement for which `has_writes_in_with` holds.
    pub fn bind_writes_in_with(&mut self, query: &Query) -> Result<BoundParts, PlanError> {
        let Some(with) = &query.with else {
            return Err(PlanError::new(PlanErrorKind::Internal, "a statement without WITH"));
        };
        if with.cte_tables.len() > PARTS_MAX {
            let message =
                format!("a statement with writes can have at most {PARTS_MAX} WITH queries");
            return Err(PlanError::new(PlanErrorKind::TooComplex, message));
        }
        let main = Query { with: None, ..query.clone() };
        let (mut parts, mut unread) = (Vec::new(), Vec::new());
        for index in self.binding_order(with)? {
            let cte = &with.cte_tables[index];
            let name = self.new_cte_name(cte, 0)?;
            let others = with.cte_tables.iter().enumerate().filter(|(other, _)| *other != index);
            let readers = others.map(|(_, other)| &*other.query).chain([&main]);
            let n_reads: usize = readers.map(|reader| count_references(reader, &name)).sum();
            let (part, rows) = if is_write(&cte.query) {
                let (write, rows) = self.bind_write_part(cte, with.recursive, parts.len())?;
                (Some(BoundPart::Write(Box::new(write))), rows)
            } else {
                // A query with several readers becomes a part, which runs it once.
                let rows = self.bind_cte(cte, with.recursive, &|| 1)?;
                if n_reads > 1 {
                    let query = self.bound_query(rows, Vec::new())?;
                    let rows = self.rows_of_part(parts.len(), &query.columns, &query.collated)?;
                    (Some(BoundPart::Query(Box::new(query))), Some(rows))
                } else {
                    (None, Some(rows))
                }
            };
            match rows {
                Some(rows) => self.add_cte(name, rows),
                None => self.add_cte_without_rows(name)?,
            }
            if n_reads == 0 { unread.extend(part) } else { parts.extend(part) }
        }
        let position = parts.len();
        parts.push(match is_write(&main) {
            true => BoundPart::Write(Box::new(self.bind_with_write(&main, false)?)),
            false => {
                let query = self.bind_query(&main)?;
                self.routines.result_collations.clone_from(&query.collated);
                BoundPart::Query(Box::new(query))
            }
        });
        // As in PostgreSQL, writes that nothing reads run after the main part, last first.
        parts.extend(unread.into_iter().rev());
        self.ctes.clear();
        Ok(BoundParts { parts, main: position })
    }

    /// Binds a write in WITH. Also returns its rows, if it has RETURNING.
    fn bind_write_part(
        &mut self,
        cte: &Cte,
        is_recursive: bool,
        part: usize,
    ) -> Result<(BoundWrite, Option<Relational>), PlanError> {
        let (name, position) = (fold_ident(&cte.alias.name), self.position(cte.alias.name.span));
        if matches!(&*cte.query.body, SetExpr::Merge(sqlparser::ast::Statement::Merge(it)) if it.output.is_none())
        {
            let hint = "Add RETURNING, or make MERGE the main statement.";
            return Err(
                PlanError::unsupported("MERGE not supported in WITH query", hint).at(position)
            );
        }
        if is_recursive && count_references(&cte.query, &name) > 0 {
            let message =
                format!("recursive query \"{name}\" must not contain data-modifying statements");
            return Err(PlanError::new(PlanErrorKind::InvalidRecursion, message).at(position));
        }
        let write = self.bind_with_write(&cte.query, false)?;
        let collated = std::mem::take(&mut self.routines.result_collations);
        let Some(columns) = write.result_columns() else { return Ok((write, None)) };
        let rows = self.rows_of_part(part, columns, &collated)?;
        let names: Vec<_> = cte.alias.columns.iter().map(|column| &column.name).collect();
        let rows = self.rename(rows, &names, &name)?;
        Ok((write, Some(rows)))
    }

    fn rows_of_part(
        &mut self,
        part: usize,
        columns: &[OutputColumn],
        collated: &[Collated],
    ) -> Result<Relational, PlanError> {
        let field = |it: &OutputColumn| Field::new(self.fresh("part"), arrow_type(it.ty.ty), true);
        let schema = Arc::new(Schema::new(columns.iter().map(field).collect::<Vec<_>>()));
        let source = provider_as_source(Arc::new(PartTable { part, schema }));
        let name = TableReference::bare(self.qualifier("part"));
        let plan = LogicalPlanBuilder::scan(name, source, None).and_then(LogicalPlanBuilder::build);
        let plan = plan.map_err(engine_error)?;
        let columns = columns.iter().zip(plan.schema().columns()).enumerate();
        let columns = columns.map(|(index, (output, column))| PlanColumn {
            name: output.name.clone(),
            ty: output.ty,
            column,
            source: output.source,
            collated: collated.get(index).copied().unwrap_or_else(|| self.collation_of(output)),
            domain: (self.namespace.catalog.source_column(output.source))
                .map_or_else(Default::default, |it| it.domain.into()),
        });
        let columns = columns.collect();
        Ok(Relational::new(plan, columns))
    }

    /// Returns the collation of a RETURNING item: that of its column, if it is a plain column.
    fn collation_of(&self, output: &OutputColumn) -> Collated {
        let (table, number) = output.source;
        let table = self.namespace.catalog.tables.get(&cortex_shard_api::Oid(table));
        let relation = table.map(|it| crate::bind::names::table_relation(it, None, 0, 0, None));
        let mut columns = relation.iter().flat_map(|it| &it.columns).map(|it| &it.expr);
        let column = columns.find(|it| super::select::source_of(it).1 == number);
        column.map_or(Collated::of_type(output.ty.ty), |it| it.collation().as_column())
    }
}
