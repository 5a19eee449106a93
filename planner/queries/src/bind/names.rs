//! Resolves column references.
//!
//! A scope holds the relations of a FROM clause and their visible columns. Lookup continues through
//! the enclosing queries. `query::from` builds the scopes.

use cortex_catalog::family::TABLE_OID;
use std::sync::Arc;

use cortex_functions::registry;
use cortex_shard_api::{Datum, Oid, SqlType, TypeMod};
use datafusion::common::{Column, JoinType};
use sqlparser::ast::Ident;

use super::{
    Binder,
    collation::Collated,
    domains::ValueDomain,
    search::{TableRows, conjuncts},
    system_columns::NAMES as SYSTEM_COLUMNS,
    typed::{ColumnRef, Kind, OuterColumn, TypedExpr},
};
use crate::{PlanError, PlanErrorKind, catalog::Table};

/// The clause that contains an expression. It determines what is allowed and is named in errors.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Clause {
    Select,
    Where,
    Having,
    GroupBy,
    OrderBy,
    DistinctOn,
    JoinOn,
    Values,
    Insert,
    Update,
    Returning,
    OnConflict,
    Default,
    Check,
    Generated,
    Limit,
    Offset,
    Filter,
    Window,
    FromFunction,
    IndexExpression,
    IndexPredicate,
}

impl Clause {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Clause::Select => "SELECT",
            Clause::Where => "WHERE",
            Clause::Having => "HAVING",
            Clause::GroupBy => "GROUP BY",
            Clause::OrderBy => "ORDER BY",
            Clause::DistinctOn => "DISTINCT ON",
            Clause::JoinOn => "JOIN conditions",
            Clause::Values | Clause::Insert => "VALUES",
            Clause::Update => "UPDATE",
            Clause::Returning => "RETURNING",
            Clause::OnConflict => "ON CONFLICT DO UPDATE",
            Clause::Default => "DEFAULT expressions",
            Clause::Check => "check constraints",
            Clause::Generated => "column generation expressions",
            Clause::Limit => "LIMIT",
            Clause::Offset => "OFFSET",
            Clause::Filter => "FILTER",
            Clause::Window => "window definitions",
            Clause::FromFunction => "functions in FROM",
            Clause::IndexExpression => "index expressions",
            Clause::IndexPredicate => "index predicates",
        }
    }

    pub(crate) fn allows_aggregates(self) -> bool {
        matches!(
            self,
            Clause::Select | Clause::Having | Clause::OrderBy | Clause::DistinctOn | Clause::Window
        )
    }

    pub(crate) fn allows_windows(self) -> bool {
        matches!(self, Clause::Select | Clause::OrderBy | Clause::DistinctOn)
    }

    pub(crate) fn allows_sets(self) -> bool {
        matches!(
            self,
            Clause::Select
                | Clause::GroupBy
                | Clause::OrderBy
                | Clause::FromFunction
                | Clause::DistinctOn
                | Clause::Insert
        )
    }

    /// Returns the clause for the VALUES lists of an INSERT. A single list is a select list, and
    /// may call set-returning functions.
    pub(crate) fn of_inserted_rows(n_rows: usize) -> Clause {
        if n_rows == 1 { Clause::Insert } else { Clause::Values }
    }
}

/// A column visible by name: a column reference, or COALESCE for a merged column of a full join.
#[derive(Clone, Debug)]
pub struct ScopeColumn {
    pub name: String,
    pub expr: TypedExpr,
}

/// One relation of a FROM clause.
#[derive(Clone, Debug)]
pub struct ScopeRelation {
    pub name: String,
    /// Schema, unless the relation has an alias.
    pub schema: Option<String>,
    /// The table name that an alias hides, for hints.
    pub table_name: Option<String>,
    pub oid: Option<Oid>,
    pub columns: Vec<ScopeColumn>,
    /// The hidden identity columns `cortex_key` and `cortex_version`, where the scan has them.
    pub identity: Option<(Column, Column)>,
    pub table: Option<Arc<Table>>,
    /// True if visible but not referenceable: the left side of a RIGHT or FULL JOIN, for LATERAL.
    pub blocked: bool,
    /// True for a single-column function in FROM, whose name denotes the value.
    pub scalar: bool,
    /// Set if its rows are rows of one table that has vector indexes.
    pub(crate) rows: Option<Arc<TableRows>>,
    /// The columns of a relation that is one row of constants.
    pub(crate) constants: Option<Arc<[TypedExpr]>>,
    /// The system columns, apart from `tableoid`.
    pub(crate) hidden: Vec<ScopeColumn>,
}

/// The relations of a FROM clause, and the columns of `*` in order.
#[derive(Clone, Debug, Default)]
pub struct Scope {
    pub relations: Vec<ScopeRelation>,
    pub visible: Vec<ScopeColumn>,
    /// Output columns that ORDER BY and GROUP BY may name; empty elsewhere.
    pub window_names: Vec<(String, sqlparser::ast::WindowSpec)>,
    /// How the relations were joined, inner joins first. Joins with LATERAL items are missing.
    pub joins: Vec<Joined>,
    /// The relations on the nullable side of an outer join.
    pub nullable: Vec<NullableRelation>,
}

/// A join of two groups of relations.
#[derive(Clone, Debug)]
pub struct Joined {
    pub kind: JoinType,
    /// Instance IDs of the relations.
    pub left: Vec<usize>,
    pub right: Vec<usize>,
    /// The terms of its condition.
    pub on: Vec<TypedExpr>,
}

impl ScopeRelation {
    /// Returns the instance ID of its columns.
    pub(crate) fn instance(&self) -> Option<usize> {
        match &self.columns.first()?.expr.kind {
            Kind::Column { column, .. } => Some(column.instance),
            _ => None,
        }
    }
}

impl Scope {
    /// Returns a scope without relations, for DEFAULT, VALUES and LIMIT.
    pub fn empty() -> Scope {
        Scope::default()
    }

    /// Returns the scope of one table's row, for CHECK, UPDATE by key and RETURNING.
    pub fn of_table(table: &Arc<Table>, alias: Option<&str>) -> Scope {
        let relation = table_relation(table, alias, 0, 0, None);
        Scope { visible: relation.columns.clone(), relations: vec![relation], ..Scope::default() }
    }

    /// Both sides of a join or a FROM list.
    pub(crate) fn join(mut self, right: Scope) -> Scope {
        self.relations.extend(right.relations);
        self.visible.extend(right.visible);
        self.joins.extend(right.joins);
        self.nullable.extend(right.nullable);
        self
    }

    /// Returns the scope without the relations of `first`.
    pub(crate) fn without(mut self, first: &Scope) -> Scope {
        self.relations.drain(..first.relations.len());
        self.visible.drain(..first.visible.len());
        self.joins.drain(..first.joins.len());
        self.nullable.drain(..first.nullable.len());
        self
    }

    /// Like `join`, but also records the join type and condition.
    pub(crate) fn joined(self, right: Scope, kind: JoinType, on: Option<&TypedExpr>) -> Scope {
        let instances = |scope: &Scope| {
            scope.relations.iter().filter_map(ScopeRelation::instance).collect::<Vec<_>>()
        };
        let on = on.cloned().map(conjuncts).unwrap_or_default();
        let joined = Joined { kind, left: instances(&self), right: instances(&right), on };
        let mut scope = self.join(right);
        scope.joins.push(joined);
        scope
    }
}

/// The relation of a table with its live columns; `qualifier` is its name in the plan.
pub fn table_relation(
    table: &Arc<Table>,
    alias: Option<&str>,
    instance: usize,
    offset: usize,
    qualifier: Option<&str>,
) -> ScopeRelation {
    let descriptor = &table.descriptor;
    let name = alias.unwrap_or(&descriptor.name).to_owned();
    let is_view = descriptor.storage.0 == 0 && descriptor.oid != Oid::INVALID;
    let columns = descriptor
        .live_columns()
        .map(|(position, column)| {
            let reference = ColumnRef {
                instance,
                position: position + offset,
                relation: name.clone(),
                name: column.name.clone(),
                column: match qualifier {
                    Some(qualifier) => plan_column(qualifier, &column.name),
                    None => Column::new_unqualified(&column.name),
                },
                table: Some(table.clone()),
                system: None,
            };
            let kind = Kind::Column { column: Arc::new(reference), level: 0 };
            let extra = table.columns.get(position);
            let declared = extra.and_then(|it| it.collation);
            let domain = match extra.and_then(|it| it.domain) {
                // The stand-in for a view has only base types; see `add_view_domains`.
                None if is_view => ValueDomain::Unknown,
                domain => domain.into(),
            };
            let expr = TypedExpr::new(kind, column.ty)
                .with_collation(Collated::of_column(column.ty.ty, declared))
                .with_domain(domain);
            ScopeColumn { name: column.name.clone(), expr }
        })
        .collect();
    ScopeRelation {
        name,
        schema: alias.is_none().then(|| descriptor.schema.clone()),
        table_name: alias.map(|_| descriptor.name.clone()),
        oid: Some(descriptor.oid),
        columns,
        identity: None,
        table: Some(table.clone()),
        blocked: false,
        scalar: false,
        rows: TableRows::of_table(table).filter(|_| table.family.is_none()).map(Arc::new),
        constants: None,
        hidden: Vec::new(),
    }
}

/// A value at a position of the row that is no column of a relation.
pub(crate) fn stand_in(position: usize, ty: TypeMod) -> TypedExpr {
    let reference = ColumnRef {
        instance: 0,
        position,
        relation: String::new(),
        name: String::new(),
        column: Column::new_unqualified(""),
        table: None,
        system: None,
    };
    TypedExpr::new(Kind::Column { column: Arc::new(reference), level: 0 }, ty)
}

/// A column of the plan, never parsed from text.
pub(crate) fn plan_column(qualifier: &str, name: &str) -> Column {
    Column::new(Some(datafusion::common::TableReference::bare(qualifier.to_owned())), name)
}

pub use cortex_sql_parser::fold_ident;

impl Binder<'_> {
    /// A column reference of one to three parts.
    pub(crate) fn bind_column(
        &mut self,
        parts: &[Ident],
        scope: &Scope,
        clause: Clause,
    ) -> Result<TypedExpr, PlanError> {
        let position = parts.first().and_then(|first| self.position(first.span));
        let names: Vec<String> = parts.iter().map(fold_ident).collect();
        self.note_column(parts, scope, clause);
        let found = self
            .column_or_variable(&names, |binder| match names.as_slice() {
                [column] => binder.find_unqualified(column, scope, position),
                [table, column] => binder.find_qualified(None, table, column, scope, position),
                [schema, table, column] => {
                    binder.find_qualified(Some(schema), table, column, scope, position)
                }
                [_, schema, table, column] => {
                    binder.find_qualified(Some(schema), table, column, scope, position)
                }
                _ => Err(PlanError::new(
                    PlanErrorKind::Syntax,
                    format!("improper qualified name (too many dotted names): {}", names.join(".")),
                )),
            })
            .map_err(|error| error.at(position))?;
        if clause == Clause::Default {
            return Err(PlanError::new(
                PlanErrorKind::Unsupported,
                "cannot use column reference in DEFAULT expression",
            )
            .at(position));
        }
        self.note_read(&found);
        Ok(found.at(position))
    }

    fn find_unqualified(
        &mut self,
        name: &str,
        scope: &Scope,
        position: Option<usize>,
    ) -> Result<TypedExpr, PlanError> {
        if let Some(found) = visible(scope, name)? {
            return Ok(found);
        }
        for level in 1..=self.outer.len() {
            let index = self.outer.len() - level;
            let outer = self.outer[index].clone();
            if let Some(found) = visible(&outer, name)? {
                return Ok(self.outer_reference(found.at(position), level));
            }
        }
        Err(undefined_column(name, None))
    }

    fn find_qualified(
        &mut self,
        schema: Option<&str>,
        table: &str,
        column: &str,
        scope: &Scope,
        position: Option<usize>,
    ) -> Result<TypedExpr, PlanError> {
        if let Some(relation) = find_relation(scope, schema, table)? {
            return relation_column(relation, column);
        }
        for level in 1..=self.outer.len() {
            let index = self.outer.len() - level;
            let outer = self.outer[index].clone();
            if let Some(relation) = find_relation(&outer, schema, table)? {
                let found = relation_column(relation, column)?;
                return Ok(self.outer_reference(found.at(position), level));
            }
        }
        let aliased =
            scope.relations.iter().find(|relation| relation.table_name.as_deref() == Some(table));
        let name = match schema {
            Some(schema) => format!("{schema}.{table}"),
            None => table.to_owned(),
        };
        Err(match aliased {
            Some(relation) => PlanError::new(
                PlanErrorKind::UndefinedTable,
                format!("invalid reference to FROM-clause entry for table \"{name}\""),
            )
            .with_hint(format!(
                "Perhaps you meant to reference the table alias \"{}\".",
                relation.name
            )),
            None => PlanError::new(
                PlanErrorKind::UndefinedTable,
                format!("missing FROM-clause entry for table \"{name}\""),
            ),
        })
    }

    /// Converts an expression of the query `level` levels up into an outer reference, and records
    /// the columns that it uses.
    pub(super) fn outer_reference(&mut self, mut found: TypedExpr, level: usize) -> TypedExpr {
        self.raise(&mut found, level);
        found
    }

    fn raise(&mut self, expr: &mut TypedExpr, levels: usize) {
        let (ty, position) = (expr.ty, expr.position);
        if let Kind::Column { column, level } = &mut expr.kind {
            *level += levels;
            let column = column.clone();
            let owner = self.outer_used.len() - levels;
            let used = &mut self.outer_used[owner];
            if !used.iter().any(|seen| seen.column.same(&column)) {
                used.push(OuterColumn { column, ty, position, aggregate: None });
            }
        }
        // A computed column of a written view can hold a subquery that reads the view's table.
        if let Kind::Subquery(subquery) = &mut expr.kind {
            let owner = self.outer_used.len() - levels;
            let used = &mut self.outer_used[owner];
            for read in std::mem::take(&mut subquery.outer) {
                if !used.iter().any(|seen| seen.column.same(&read.column)) {
                    used.push(read);
                }
            }
        }
        for child in expr.children_mut() {
            self.raise(child, levels);
        }
    }

    /// The columns of `t.*`.
    pub(crate) fn star_columns(
        &mut self,
        parts: &[Ident],
        scope: &Scope,
    ) -> Result<Vec<ScopeColumn>, PlanError> {
        let names: Vec<String> = parts.iter().map(fold_ident).collect();
        let (schema, table) = match names.as_slice() {
            [table] => (None, table),
            [.., schema, table] => (Some(schema.as_str()), table),
            [] => {
                self.note_reads(&scope.visible);
                return Ok(scope.visible.clone());
            }
        };
        let position = parts.first().and_then(|first| self.position(first.span));
        if let Some(relation) = find_relation(scope, schema, table)? {
            self.note_reads(&relation.columns);
            return Ok(relation.columns.clone());
        }
        for level in 1..=self.outer.len() {
            let outer = self.outer[self.outer.len() - level].clone();
            if let Some(relation) = find_relation(&outer, schema, table)? {
                self.note_reads(&relation.columns);
                let mut columns = relation.columns.clone();
                columns.iter_mut().for_each(|column| self.raise(&mut column.expr, level));
                return Ok(columns);
            }
        }
        if let Some(row) = self.bind_variable(&names).transpose()? {
            self.note_parameter(parts, &names);
            return Ok(self
                .all_fields(&row)?
                .into_iter()
                .map(|(name, expr)| ScopeColumn { name, expr })
                .collect());
        }
        Err(PlanError::new(
            PlanErrorKind::UndefinedTable,
            format!("missing FROM-clause entry for table \"{table}\""),
        )
        .at(position))
    }
}

fn visible(scope: &Scope, name: &str) -> Result<Option<TypedExpr>, PlanError> {
    let mut found = scope.visible.iter().filter(|column| column.name == name);
    if let Some(first) = found.next() {
        if found.next().is_some() {
            return Err(ambiguous(name));
        }
        return Ok(Some(first.expr.clone()));
    }
    system_column(&scope.relations, name)?.map_or_else(|| scope.whole_row(name), |it| Ok(Some(it)))
}

/// Returns the hidden column of a family, which follows the other columns of the relation.
fn member_oid(relation: &ScopeRelation) -> Result<TypedExpr, PlanError> {
    let hidden = || {
        let table = relation.table.as_ref()?;
        let Kind::Column { column: first, .. } = &relation.columns.first()?.expr.kind else {
            return None;
        };
        let offset = first.position - table.descriptor.live_columns().next()?.0;
        Some(ColumnRef {
            position: offset + table.table_oid_position()?,
            name: TABLE_OID.to_owned(),
            column: Column::new(first.column.relation.clone(), TABLE_OID),
            table: None,
            ..ColumnRef::clone(first)
        })
    };
    let column = Arc::new(hidden().ok_or_else(|| {
        let message = "tableoid is not supported for a parent table without columns";
        PlanError::unsupported(message, "Add a column to the table.")
    })?);
    // It reveals the partition key, and no privilege on a column covers its position.
    let mut origin = relation.columns.first().and_then(|it| it.expr.origin);
    let position = relation.table.as_ref().and_then(|it| it.table_oid_position());
    origin.iter_mut().zip(position).for_each(|(it, position)| it.column = position as u32);
    Ok(TypedExpr { origin, ..TypedExpr::new(Kind::Column { column, level: 0 }, SqlType::Oid) })
}

/// Returns a system column. System relations have only `tableoid` and `xmin`, by which tools see
/// that the catalog has changed.
fn system_column(relations: &[ScopeRelation], name: &str) -> Result<Option<TypedExpr>, PlanError> {
    let mut tables = relations.iter().filter_map(|relation| relation.oid);
    if name == "tableoid"
        && let Some(oid) = tables.next()
    {
        if tables.next().is_some() {
            return Err(ambiguous(name));
        }
        let family = relations.iter().find(|it| it.table.iter().any(|it| it.family.is_some()));
        return match family {
            Some(relation) => member_oid(relation).map(Some),
            None => Ok(Some(TypedExpr::literal(Datum::Oid(oid.0), SqlType::Oid))),
        };
    }
    if name == "xmin"
        && let [relation] = relations
        && relation.table.is_none()
        && relation.oid.is_some_and(|oid| oid < Oid::FIRST_USER)
    {
        let call = registry::resolve_function("cortex_catalog_xmin", &[])?;
        let kind = Kind::Call { call: Arc::new(call), args: Vec::new() };
        return Ok(Some(TypedExpr::new(kind, SqlType::Xid)));
    }
    if SYSTEM_COLUMNS.contains(&name) && tables.next().is_some() {
        if tables.next().is_some() {
            return Err(ambiguous(name));
        }
        let found = relations.iter().find_map(|it| it.hidden_column(name));
        return found.map(Some).ok_or_else(|| {
            PlanError::unsupported(
                format!("system column \"{name}\" is not supported here"),
                "Read it from a table in a query, or use the primary key.",
            )
        });
    }
    if let [relation] = relations.iter().filter(|it| it.name == name).collect::<Vec<_>>().as_slice()
        && relation.scalar
        && let [column] = relation.columns.as_slice()
    {
        return Ok(Some(column.expr.clone()));
    }
    Ok(None)
}

fn find_relation<'s>(
    scope: &'s Scope,
    schema: Option<&str>,
    table: &str,
) -> Result<Option<&'s ScopeRelation>, PlanError> {
    let mut found = scope.relations.iter().filter(|relation| {
        relation.name == table
            && match schema {
                Some(schema) => relation.schema.as_deref() == Some(schema),
                None => true,
            }
    });
    let first = found.next();
    if found.next().is_some() {
        return Err(PlanError::new(
            PlanErrorKind::AmbiguousAlias,
            format!("table reference \"{table}\" is ambiguous"),
        ));
    }
    match first {
        Some(relation) if relation.blocked => Err(PlanError::new(
            PlanErrorKind::InvalidColumnReference,
            format!("invalid reference to FROM-clause entry for table \"{table}\""),
        )
        .with_detail("The combining JOIN type must be INNER or LEFT for a LATERAL reference.")),
        found => Ok(found),
    }
}

fn relation_column(relation: &ScopeRelation, name: &str) -> Result<TypedExpr, PlanError> {
    let mut found = relation.columns.iter().filter(|column| column.name == name);
    if let Some(first) = found.next() {
        if found.next().is_some() {
            return Err(ambiguous(name));
        }
        return Ok(first.expr.clone());
    }
    if (name == "tableoid" || SYSTEM_COLUMNS.contains(&name)) && relation.oid.is_some() {
        let only = std::slice::from_ref(relation);
        if let Some(found) = system_column(only, name)? {
            return Ok(found);
        }
    }
    Err(undefined_column(name, Some(&relation.name)))
}

fn ambiguous(name: &str) -> PlanError {
    PlanError::new(
        PlanErrorKind::AmbiguousColumn,
        format!("column reference \"{name}\" is ambiguous"),
    )
}

fn undefined_column(name: &str, table: Option<&str>) -> PlanError {
    PlanError::new(
        PlanErrorKind::UndefinedColumn,
        match table {
            Some(table) => format!("column {table}.{name} does not exist"),
            None => format!("column \"{name}\" does not exist"),
        },
    )
}

/// A relation on the nullable side of an outer join.
#[derive(Clone, Debug)]
pub struct NullableRelation {
    pub(crate) name: String,
    /// A column that is NULL exactly where the join found no match.
    pub(super) marker: Option<TypedExpr>,
}
