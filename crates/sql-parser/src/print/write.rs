//! Prints INSERT, UPDATE, DELETE and MERGE.

use sqlparser::ast::{
    Assignment, AssignmentTarget, ConflictTarget, Delete, Expr, FromTable, Insert, Merge,
    MergeAction, MergeClause, MergeClauseKind, MergeInsertKind, MergeUpdateExpr, MergeUpdateKind,
    OnConflict, OnConflictAction, OnInsert, SelectItem, Statement, TableObject, Update,
    UpdateTableFromKind,
};

use super::Printer;
use crate::{
    marks::{self, IndexTarget},
    overriding::Overriding,
};

impl Printer {
    pub(super) fn statement(&mut self, statement: &Statement) -> &mut Self {
        match statement {
            Statement::Query(query) => self.query(query),
            Statement::Insert(insert) => self.insert(insert),
            Statement::Update(update) => self.update(update),
            Statement::Delete(delete) => self.delete(delete),
            Statement::Merge(merge) => self.merge(merge),
            _ => self.display(statement),
        }
    }

    fn insert(&mut self, insert: &Insert) -> &mut Self {
        self.text("INSERT INTO ");
        match &insert.table {
            TableObject::TableName(name) => self.name(name),
            other => self.display(other),
        };
        if let Some(alias) = &insert.table_alias {
            self.text(" AS ").ident(&alias.alias);
        }
        for (index, column) in insert.columns.iter().enumerate() {
            let subscripts = marks::target_subscripts(insert, index).unwrap_or_default();
            self.text(if index == 0 { " (" } else { ", " }).name(column);
            self.separated(subscripts, "", Self::access);
        }
        self.text_if(!insert.columns.is_empty(), ")").overriding(Overriding::of(insert));
        match &insert.source {
            Some(source) => self.query(source),
            None => self.text("DEFAULT VALUES"),
        };
        match &insert.on {
            None => &mut *self,
            Some(OnInsert::OnConflict(conflict)) => {
                self.conflict(conflict, IndexTarget::of(insert))
            }
            Some(OnInsert::DuplicateKeyUpdate(assignments)) => {
                self.text(" ON DUPLICATE KEY UPDATE ").list(assignments, Self::assignment)
            }
            Some(other) => self.display(other),
        };
        self.returning(insert.returning.as_deref())
    }

    fn conflict(&mut self, conflict: &OnConflict, index: Option<IndexTarget>) -> &mut Self {
        self.text(" ON CONFLICT");
        match (&conflict.conflict_target, index) {
            (_, Some(index)) => {
                self.text(" ").expr(&index.keys).clause(" WHERE ", index.predicate.as_ref())
            }
            (Some(ConflictTarget::Columns { columns, .. }), None) => {
                self.text("(").list(columns, Self::ident).text(")")
            }
            (Some(ConflictTarget::OnConstraint(name)), None) => {
                self.text(" ON CONSTRAINT ").name(name)
            }
            (None, None) => self,
        };
        match &conflict.action {
            OnConflictAction::DoNothing => self.text(" DO NOTHING"),
            OnConflictAction::DoUpdate(update) => {
                self.text(" DO UPDATE SET ").list(&update.assignments, Self::assignment);
                self.clause(" WHERE ", update.selection.as_ref())
            }
        }
    }

    fn update(&mut self, update: &Update) -> &mut Self {
        self.text("UPDATE ").joined_table(&update.table);
        self.text(" SET ").list(&update.assignments, Self::assignment);
        if let Some(UpdateTableFromKind::BeforeSet(from) | UpdateTableFromKind::AfterSet(from)) =
            &update.from
        {
            self.text(" FROM ").list(from, Self::joined_table);
        }
        self.row_condition(update.selection.as_ref());
        self.order_by(" ", &update.order_by).clause(" LIMIT ", update.limit.as_ref());
        self.returning(update.returning.as_deref())
    }

    fn assignment(&mut self, assignment: &Assignment) -> &mut Self {
        if let Some((target, value)) = marks::assigned_part(&assignment.value) {
            return self.expr(target).text(" = ").expr(value);
        }
        match &assignment.target {
            AssignmentTarget::ColumnName(name) => self.name(name),
            AssignmentTarget::Tuple(names) => self.text("(").list(names, Self::name).text(")"),
        };
        self.text(" = ").expr(&assignment.value)
    }

    fn delete(&mut self, delete: &Delete) -> &mut Self {
        let (FromTable::WithFromKeyword(from) | FromTable::WithoutKeyword(from)) = &delete.from;
        self.text("DELETE FROM ").list(from, Self::joined_table);
        let using = delete.using.as_deref().unwrap_or_default();
        self.list_clause(" USING ", using, Self::joined_table);
        self.row_condition(delete.selection.as_ref());
        self.order_by(" ", &delete.order_by).clause(" LIMIT ", delete.limit.as_ref());
        self.returning(delete.returning.as_deref())
    }

    fn overriding(&mut self, clause: Option<Overriding>) -> &mut Self {
        self.text(match clause {
            None => " ",
            Some(Overriding::SystemValue) => " OVERRIDING SYSTEM VALUE ",
            Some(Overriding::UserValue) => " OVERRIDING USER VALUE ",
        })
    }

    fn row_condition(&mut self, condition: Option<&Expr>) -> &mut Self {
        match condition.and_then(marks::current_of) {
            Some(cursor) => self.text(" WHERE CURRENT OF ").ident(cursor),
            None => self.clause(" WHERE ", condition),
        }
    }

    fn merge(&mut self, merge: &Merge) -> &mut Self {
        self.text("MERGE INTO ").factor(&merge.table).text(" USING ").factor(&merge.source);
        self.text(" ON ")
            .expr(&merge.on)
            .separated(&merge.clauses, "", Self::merge_clause)
            .returning(crate::marks::merge_returning(merge))
    }

    fn merge_clause(&mut self, clause: &MergeClause) -> &mut Self {
        self.text(" WHEN ").text_if(clause.clause_kind != MergeClauseKind::Matched, "NOT ");
        self.text("MATCHED")
            .text_if(clause.clause_kind == MergeClauseKind::NotMatchedBySource, " BY SOURCE")
            .clause(" AND ", clause.predicate.as_ref())
            .text(" THEN ");
        let insert = match &clause.action {
            MergeAction::DoNothing { .. } => return self.text("DO NOTHING"),
            MergeAction::Update(MergeUpdateExpr { kind: MergeUpdateKind::Set(list), .. }) => {
                return self.text("UPDATE SET ").list(list, Self::assignment);
            }
            MergeAction::Update(_) => return self.display(&clause.action),
            MergeAction::Delete { .. } => return self.text("DELETE"),
            MergeAction::Insert(insert) => insert,
        };
        self.text("INSERT").list_clause(" (", &insert.columns, Self::name);
        self.text_if(!insert.columns.is_empty(), ")").overriding(Overriding::of_merge(insert));
        match &insert.kind {
            MergeInsertKind::Values(values) => self
                .text("VALUES ")
                .list(&values.rows, |it, row| it.text("(").exprs(&row.content).text(")")),
            MergeInsertKind::Row => self.text("DEFAULT VALUES"),
            MergeInsertKind::Wildcard => self.display(&insert.kind),
        }
    }

    fn returning(&mut self, items: Option<&[SelectItem]>) -> &mut Self {
        self.list_clause(" RETURNING ", items.unwrap_or_default(), Self::select_item)
    }
}
