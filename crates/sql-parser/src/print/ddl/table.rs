//! Prints CREATE TABLE, columns and constraints.

use cortex_shard_api::{SqlType, descriptor::ReferentialAction};

use super::Printer;
use crate::{
    ddl::{
        AsQuery, ColumnDefinition, ConstraintDefinition, ConstraintKind, CreateTable, Deferral,
        KeyColumns, LikeClause, OnCommit,
    },
    marks,
};

/// One item in the parentheses of CREATE TABLE.
enum Element<'t> {
    Like(&'t LikeClause),
    Column(&'t ColumnDefinition),
    Constraint(&'t ConstraintDefinition),
}

/// Returns the elements of a table, with each LIKE at its position among the columns.
fn elements(table: &CreateTable) -> Vec<Element<'_>> {
    let mut elements = Vec::new();
    for position in 0..=table.columns.len() {
        let likes = table.likes.iter().filter(|like| like.columns_before == position);
        elements.extend(likes.map(Element::Like));
        elements.extend(table.columns.get(position).map(Element::Column));
    }
    elements.extend(table.constraints.iter().map(Element::Constraint));
    elements
}

impl Printer {
    pub(super) fn create_table(&mut self, table: &CreateTable) -> &mut Self {
        self.text("CREATE ").text_if(table.unlogged, "UNLOGGED ");
        self.text(if table.materialized { "MATERIALIZED VIEW " } else { "TABLE " });
        self.if_not_exists(table.if_not_exists).qualified(&table.name);
        let elements = elements(table);
        match &table.as_query {
            Some(as_query) if elements.is_empty() => self.labels_clause(" ", &as_query.names),
            _ if table.lineage.bound.is_some() => {
                self.text(" PARTITION OF ").list(&table.lineage.parents, Self::qualified);
                self.list_clause(" (", &elements, |it, element| match element {
                    Element::Column(column) => it.label(&column.name).column_options(column),
                    _ => it.element(element),
                });
                self.text_if(!elements.is_empty(), ")")
            }
            _ => self.text(" (").list(&elements, Self::element).text(")"),
        };
        self.lineage_clauses(&table.lineage);
        self.options(" WITH ", &table.options).text(match table.on_commit {
            None => "",
            Some(OnCommit::DeleteRows) => " ON COMMIT DELETE ROWS",
            Some(OnCommit::Drop) => " ON COMMIT DROP",
        });
        self.tablespace(" TABLESPACE ", &table.tablespace);
        self.optional(" AS ", &table.as_query, Self::filling_query)
    }

    fn filling_query(&mut self, as_query: &AsQuery) -> &mut Self {
        match marks::executed(&as_query.query) {
            Some((name, arguments)) => self.execute(&name, &arguments),
            None => self.query(&as_query.query),
        };
        self.text_if(!as_query.with_data, " WITH NO DATA")
    }

    fn element(&mut self, element: &Element<'_>) -> &mut Self {
        match element {
            Element::Like(like) => self.like(like),
            Element::Column(column) => self.column(column),
            Element::Constraint(constraint) => self.table_constraint(constraint),
        }
    }

    fn like(&mut self, like: &LikeClause) -> &mut Self {
        let parts = [
            (like.defaults, " INCLUDING DEFAULTS"),
            (like.constraints, " INCLUDING CONSTRAINTS"),
            (like.identity, " INCLUDING IDENTITY"),
            (like.generated, " INCLUDING GENERATED"),
            (like.indexes, " INCLUDING INDEXES"),
            (like.comments, " INCLUDING COMMENTS"),
            (like.statistics, " INCLUDING STATISTICS"),
            (like.hints[0], " INCLUDING STORAGE"),
            (like.hints[1], " INCLUDING COMPRESSION"),
        ];
        self.text("LIKE ").qualified(&like.source);
        self.separated(&parts, "", |it, (is_included, words)| it.text_if(*is_included, words))
    }

    pub(super) fn column(&mut self, column: &ColumnDefinition) -> &mut Self {
        self.label(&column.name).text(" ");
        match (column.serial, column.ty.ty) {
            (true, SqlType::Int2) => self.text("smallserial"),
            (true, SqlType::Int8) => self.text("bigserial"),
            (true, _) => self.text("serial"),
            (false, _) => self.column_type(column.ty, column.named_type.as_ref()),
        };
        self.column_options(column)
    }

    fn column_options(&mut self, column: &ColumnDefinition) -> &mut Self {
        self.separated(&column.hints, "", |it, (name, value)| {
            it.text(" ").text(name).text(" ").label(value)
        });
        // After DEFAULT, COLLATE would be part of the expression.
        self.collation(column.collation, &column.named_collation);
        self.optional(" ", &column.not_null, |it, not_null| {
            it.text_if(*not_null, "NOT ").text("NULL")
        });
        self.optional(" DEFAULT ", &column.default, Self::source);
        self.optional(" ", &column.identity, |it, (when, options)| it.identity(*when, options));
        self.optional(" GENERATED ALWAYS AS (", &column.generated, |it, expr| {
            it.source(expr).text(if column.is_virtual { ") VIRTUAL" } else { ") STORED" })
        });
        self.separated(&column.constraints, "", |it, own| it.text(" ").constraint(own, true))
    }

    pub(super) fn table_constraint(&mut self, constraint: &ConstraintDefinition) -> &mut Self {
        self.constraint(constraint, false)
    }

    /// `is_of_column`: the constraint follows its column, so it has no column list.
    fn constraint(&mut self, constraint: &ConstraintDefinition, is_of_column: bool) -> &mut Self {
        self.constraint_name(&constraint.name);
        match &constraint.kind {
            ConstraintKind::PrimaryKey(key) => self.text("PRIMARY KEY").key(key, is_of_column),
            ConstraintKind::Unique { key, deferral } => {
                self.text("UNIQUE").key(key, is_of_column).deferral(*deferral)
            }
            ConstraintKind::Exclude { index, operators, deferral } => {
                self.text("EXCLUDE")
                    .optional(" USING ", &index.instead_of, |it, method| it.label(method));
                let keys = Vec::from_iter(index.columns.iter().zip(operators));
                self.text(" (")
                    .list(&keys, |it, (key, operator)| {
                        it.index_column(key).text(" WITH ").text(operator)
                    })
                    .text(")");
                self.labels_clause(" INCLUDE ", &index.included).options(" WITH ", &index.options);
                self.tablespace(" USING INDEX TABLESPACE ", &index.tablespace);
                self.optional(" WHERE (", &index.predicate, |it, predicate| {
                    it.source(predicate).text(")")
                })
                .deferral(*deferral)
            }
            ConstraintKind::NotEnforced(kind) => {
                let unnamed =
                    ConstraintDefinition { name: None, kind: (**kind).clone(), position: None };
                self.constraint(&unnamed, is_of_column).text(" NOT ENFORCED")
            }
            ConstraintKind::UsingIndex { index, primary, deferral } => {
                self.text(if *primary { "PRIMARY KEY" } else { "UNIQUE" });
                self.text(" USING INDEX ").label(index).deferral(*deferral)
            }
            ConstraintKind::Check { expr, no_inherit } => {
                self.text("CHECK (").source(expr).text(")").text_if(*no_inherit, " NO INHERIT")
            }
            ConstraintKind::ForeignKey {
                columns,
                parent,
                parent_columns,
                on_delete,
                on_update,
                match_full,
                delete_sets,
                deferral,
            } => {
                if !is_of_column {
                    self.labels_clause("FOREIGN KEY ", columns).text(" ");
                }
                self.text("REFERENCES ").qualified(parent).labels_clause(" ", parent_columns);
                self.text_if(*match_full, " MATCH FULL").action(" ON UPDATE ", *on_update);
                self.action(" ON DELETE ", *on_delete).labels_clause(" ", delete_sets);
                self.deferral(*deferral)
            }
        }
    }

    /// Appends `CONSTRAINT name` and a space, if there is a name.
    pub(super) fn constraint_name(&mut self, name: &Option<String>) -> &mut Self {
        self.optional("CONSTRAINT ", name, |it, name| it.label(name).text(" "))
    }

    fn key(&mut self, key: &KeyColumns, is_of_column: bool) -> &mut Self {
        let KeyColumns { columns, included, nulls_not_distinct, parameters, tablespace } = key;
        self.text_if(*nulls_not_distinct, " NULLS NOT DISTINCT");
        if !is_of_column {
            self.labels_clause(" ", columns).labels_clause(" INCLUDE ", included);
        }
        self.options(" WITH ", parameters).tablespace(" USING INDEX TABLESPACE ", tablespace)
    }

    fn action(&mut self, event: &str, action: ReferentialAction) -> &mut Self {
        let words = match action {
            ReferentialAction::NoAction => return self,
            ReferentialAction::Restrict => "RESTRICT",
            ReferentialAction::Cascade => "CASCADE",
            ReferentialAction::SetNull => "SET NULL",
            ReferentialAction::SetDefault => "SET DEFAULT",
        };
        self.text(event).text(words)
    }

    pub(super) fn deferral(&mut self, deferral: Option<Deferral>) -> &mut Self {
        self.text(match deferral {
            None => "",
            Some(Deferral::InitiallyImmediate) => " DEFERRABLE",
            Some(Deferral::InitiallyDeferred) => " DEFERRABLE INITIALLY DEFERRED",
        })
    }
}
