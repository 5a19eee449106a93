//! Whole-row references: `t` or `t.*` where a value is expected.
//!
//! The row is NULL where an outer join found no match, which differs from a row of NULL fields.

use std::{collections::HashSet, ops::ControlFlow, sync::Arc};

use cortex_shard_api::{Datum, SqlType};
use cortex_sql_parser::walk;
use datafusion::{
    common::Column,
    logical_expr::{Expr as PlanExpr, lit},
};
use sqlparser::ast::{
    DataType, Expr, FunctionArg, FunctionArgExpr, FunctionArguments, JoinOperator, ObjectName,
    TableFactor, TableWithJoins,
};

use super::{
    Binder,
    names::{Clause, NullableRelation, Scope, ScopeRelation, fold_ident},
    records::Constructor,
    typed::{ColumnRef, Kind, TypedExpr},
    write::split_name,
};
use crate::{
    PlanError, PlanErrorKind,
    query::{from::FromItem, project},
};

/// The separator that PostgreSQL writes after the comma between rows or arrays in `json_agg`.
const BETWEEN_ROWS: &str = "\n ";

fn is_not_null(value: &TypedExpr) -> TypedExpr {
    TypedExpr::boolean(Kind::IsNull(Box::new(value.clone()))).negate()
}

impl ScopeRelation {
    /// Returns a column that is declared NOT NULL.
    fn not_null_column(&self) -> Option<&TypedExpr> {
        let columns = self.table.as_ref()?.descriptor.live_columns();
        let found = columns.zip(&self.columns).find(|((_, column), _)| column.not_null);
        found.map(|(_, column)| &column.expr)
    }

    /// Returns the names of the row's fields. Column aliases do not rename the fields of a table
    /// or view, whose row type is fixed.
    fn field_names(&self) -> Vec<String> {
        let names = self.columns.iter().map(|column| match &column.expr.kind {
            Kind::Column { column: own, .. } if self.table_name.is_some() => own.name.clone(),
            _ => column.name.clone(),
        });
        names.collect()
    }
}

impl Scope {
    /// Returns the row of the relation with this name.
    pub(super) fn whole_row(&self, name: &str) -> Result<Option<TypedExpr>, PlanError> {
        let Some(relation) = self.relations.iter().find(|relation| relation.name == name) else {
            return Ok(None);
        };
        let fields: Vec<TypedExpr> = relation.columns.iter().map(|it| it.expr.clone()).collect();
        if let ([only], true) = (fields.as_slice(), relation.scalar) {
            return Ok(Some(only.clone()));
        }
        let exists = self.nullable.iter().find(|it| it.name == name).map(|nullable| match relation
            .not_null_column()
            .or(nullable.marker.as_ref())
        {
            Some(marker) => is_not_null(marker),
            None => TypedExpr::or(fields.iter().map(is_not_null).collect()),
        });
        let table = relation.table.as_ref().map(|it| {
            cortex_shard_api::value::row_type::RowTypeId::Relation(it.descriptor.oid).value_type()
        });
        Constructor { names: relation.field_names(), fields, exists }
            .into_record(
                table
                    .filter(|_| {
                        relation.field_names().iter().eq(relation
                            .table
                            .iter()
                            .flat_map(|it| it.descriptor.live_columns())
                            .map(|it| &it.1.name))
                    })
                    .map_or(-1, |it| it.typmod),
            )
            .map(Some)
    }

    fn is_nullable(&self, relation: &ScopeRelation) -> bool {
        self.nullable.iter().any(|nullable| nullable.name == relation.name)
    }

    /// Marks the relations from index `first` on as the nullable side of an outer join.
    pub(crate) fn set_nullable(&mut self, first: usize, marker: Option<&TypedExpr>) {
        let relations = self.relations.iter().skip(first).filter(|it| !self.is_nullable(it));
        let added =
            relations.map(|it| NullableRelation { name: it.name.clone(), marker: marker.cloned() });
        let added: Vec<NullableRelation> = added.collect();
        self.nullable.extend(added);
    }
}

impl Binder<'_> {
    /// Binds `t.*` as one value.
    pub(super) fn bind_whole_row(
        &mut self,
        name: &ObjectName,
        scope: &Scope,
    ) -> Result<TypedExpr, PlanError> {
        let ident = name.0.last().and_then(|part| part.as_ident());
        let position = ident.and_then(|ident| self.position(ident.span));
        let name = ident.map(fold_ident).unwrap_or_default();
        ident.into_iter().for_each(|ident| self.note_whole_row(ident, scope));
        if let Some(row) = scope.whole_row(&name)? {
            self.note_read(&row);
            return Ok(row.at(position));
        }
        for level in 1..=self.outer.len() {
            if let Some(row) = self.outer[self.outer.len() - level].whole_row(&name)? {
                self.note_read(&row);
                return Ok(self.outer_reference(row.at(position), level));
            }
        }
        if let Some(row) = self.bind_variable(std::slice::from_ref(&name)) {
            ident.and_then(|it| self.note_parameter(std::slice::from_ref(it), &[name]));
            return row;
        }
        let message = format!("missing FROM-clause entry for table \"{name}\"");
        Err(PlanError::new(PlanErrorKind::UndefinedTable, message).at(position))
    }

    /// Returns the innermost relation with this name.
    pub(super) fn relation_in_sight<'s>(
        &'s self,
        name: &str,
        scope: &'s Scope,
    ) -> Option<&'s ScopeRelation> {
        let scopes = std::iter::once(scope).chain(self.outer.iter().rev().map(|it| &**it));
        scopes.flat_map(|scope| &scope.relations).find(|relation| relation.name == name)
    }

    /// Binds `t.*::t`, the cast of a whole row to the row type of its own table or view. Dumps
    /// write whole rows this way. Returns `None` for any other cast.
    pub(super) fn bind_cast_row(
        &mut self,
        arg: &Expr,
        ty: &DataType,
        scope: &Scope,
        clause: Clause,
    ) -> Result<Option<TypedExpr>, PlanError> {
        let mut inner = arg;
        while let Expr::Nested(next) = inner {
            inner = next;
        }
        let written = match inner {
            Expr::Identifier(name) => Some(name),
            Expr::QualifiedWildcard(name, _) => name.0.last().and_then(|part| part.as_ident()),
            _ => None,
        };
        let (Some(written), DataType::Custom(ty, _)) = (written, ty) else { return Ok(None) };
        let (schema, name) = split_name(ty)?;
        let relation = self.relation_in_sight(&fold_ident(written), scope);
        let own_name = relation.and_then(|it| {
            it.table_name.as_ref().or_else(|| it.schema.is_some().then_some(&it.name))
        });
        if own_name != Some(&name) || self.namespace.relation(schema.as_deref(), &name).is_none() {
            return Ok(None);
        }
        let row = self.bind_expr(arg, scope, clause)?;
        self.note_cast_row(arg);
        Ok(Some(row).filter(|row| row.ty.ty == SqlType::Record))
    }

    /// Records the names in `clauses` that may be whole-row references, if `from` has outer joins.
    pub(crate) fn note_whole_rows(&mut self, from: &[TableWithJoins], clauses: &impl walk::Tree) {
        if from.iter().any(has_outer_join) {
            self.whole_rows.extend(lone_names(clauses));
        }
    }

    /// True if the statement may read the whole row of a relation whose columns can all be NULL.
    /// On the nullable side of an outer join, only a marker column shows that such a row exists.
    pub(crate) fn needs_marker(&self, relation: &ScopeRelation) -> bool {
        self.whole_rows.contains(&relation.name)
            && !relation.scalar
            && relation.not_null_column().is_none()
    }

    /// Prepares the nullable side of an outer join. Adds a marker column if the query may read
    /// the whole row of a relation that has no NOT NULL column.
    pub(crate) fn nullable_side(&mut self, item: FromItem) -> Result<FromItem, PlanError> {
        let FromItem { mut plan, mut scope } = item;
        let needs_marker =
            |relation: &ScopeRelation| self.needs_marker(relation) && !scope.is_nullable(relation);
        let mut marker = None;
        if let Some(relation) = scope.relations.iter().find(|relation| needs_marker(relation)) {
            let name = self.fresh("matched");
            let columns = plan.schema().columns().into_iter().map(PlanExpr::Column);
            let columns: Vec<PlanExpr> = columns.chain([lit(true).alias(&name)]).collect();
            plan = project(plan, columns)?;
            let column = Arc::new(ColumnRef {
                instance: self.next_instance(),
                position: 0,
                relation: relation.name.clone(),
                name: "*".to_owned(),
                column: Column::from_name(name),
                table: None,
                system: None,
            });
            marker = Some(TypedExpr::new(Kind::Column { column, level: 0 }, SqlType::Bool));
        }
        scope.set_nullable(0, marker.as_ref());
        Ok(FromItem { plan, scope })
    }

    /// Converts an argument of a JSON function to JSON where that saves building a record, or
    /// where `json_agg` needs a line break before it.
    pub(super) fn json_argument(
        &mut self,
        function: &str,
        arg: TypedExpr,
    ) -> Result<TypedExpr, PlanError> {
        let position = arg.position;
        let is_element = matches!(function, "json_agg" | "json_agg_strict");
        let Some(row) = Constructor::of(&arg).filter(|_| makes_json(function)) else {
            return match arg.ty.ty {
                SqlType::Record | SqlType::Array(_) if is_element => {
                    self.call("cortex_json_element", vec![arg], position, Clause::Select)
                }
                _ => Ok(arg),
            };
        };
        let text = |text: &str| TypedExpr::literal(Datum::Text(text.into()), SqlType::Text);
        let mut args = vec![text(if is_element { BETWEEN_ROWS } else { "" })];
        for (name, field) in row.names.iter().zip(row.fields) {
            args.extend([text(name), field]);
        }
        let json = self.call("cortex_json_row", args, position, Clause::Select)?;
        let Some(exists) = row.exists else { return Ok(json) };
        let kind = Kind::Case { branches: vec![(exists, json)], otherwise: None };
        Ok(TypedExpr::new(kind, SqlType::Json).at(position))
    }
}

fn makes_json(function: &str) -> bool {
    matches!(
        function,
        "to_json"
            | "to_jsonb"
            | "json_agg"
            | "jsonb_agg"
            | "json_object_agg"
            | "jsonb_object_agg"
            | "json_build_object"
            | "jsonb_build_object"
            | "json_build_array"
            | "jsonb_build_array"
    )
}

fn has_outer_join(from: &TableWithJoins) -> bool {
    let is_nested_outer = |factor: &TableFactor| match factor {
        TableFactor::NestedJoin { table_with_joins, .. } => has_outer_join(table_with_joins),
        _ => false,
    };
    is_nested_outer(&from.relation)
        || from.joins.iter().any(|join| {
            use JoinOperator::{CrossJoin, Inner, Join};
            !matches!(join.join_operator, Join(_) | Inner(_) | CrossJoin(_))
                || is_nested_outer(&join.relation)
        })
}

/// Returns the names that stand alone or before `.*` in the expressions of `clauses`.
pub(super) fn lone_names(clauses: &impl walk::Tree) -> HashSet<String> {
    let mut names = HashSet::new();
    let last = |name: &ObjectName| name.0.last().and_then(|part| part.as_ident()).map(fold_ident);
    let _: ControlFlow<()> = walk::expressions(clauses, |expr| {
        match expr {
            Expr::Identifier(ident) => names.extend([fold_ident(ident)]),
            Expr::QualifiedWildcard(name, _) => names.extend(last(name)),
            Expr::Function(function) if let FunctionArguments::List(list) = &function.args => {
                names.extend(list.args.iter().filter_map(|arg| match arg {
                    FunctionArg::Unnamed(FunctionArgExpr::QualifiedWildcard(name)) => last(name),
                    _ => None,
                }));
            }
            _ => {}
        }
        ControlFlow::Continue(())
    });
    names
}
