//! Prints CREATE INDEX.

use sqlparser::ast::{Expr, Ident};

use super::Printer;
use crate::ddl::{
    CreateIndex, IndexColumnDefinition, IndexDefinition, OrderedIndexDefinition, SourceExpr,
    VectorIndexDefinition,
};

impl Printer {
    pub(super) fn create_index(&mut self, index: &CreateIndex) -> &mut Self {
        let CreateIndex { name, if_not_exists, unique, concurrently, table, is_only, definition } =
            index;
        self.text("CREATE ").text_if(*unique, "UNIQUE ").text("INDEX ");
        self.text_if(*concurrently, "CONCURRENTLY ").if_not_exists(*if_not_exists);
        self.optional("", name, |it, name| it.qualified(name).text(" "));
        self.text("ON ").relation_or_only(table, *is_only);
        match definition {
            IndexDefinition::Ordered(ordered) => self.ordered_index(ordered),
            IndexDefinition::Vector(vector) => self.vector_index(vector),
        }
    }

    fn ordered_index(&mut self, index: &OrderedIndexDefinition) -> &mut Self {
        let OrderedIndexDefinition {
            instead_of,
            columns,
            included,
            nulls_not_distinct,
            options,
            predicate,
            tablespace,
        } = index;
        self.optional(" USING ", instead_of, |it, method| it.label(method));
        self.text(" (").list(columns, Self::index_column).text(")");
        self.labels_clause(" INCLUDE ", included)
            .text_if(*nulls_not_distinct, " NULLS NOT DISTINCT")
            .options(" WITH ", options)
            .tablespace(" TABLESPACE ", tablespace);
        self.optional(" WHERE ", predicate, Self::source)
    }

    fn vector_index(&mut self, index: &VectorIndexDefinition) -> &mut Self {
        let VectorIndexDefinition { method, vector, class, options, predicate, tablespace } = index;
        self.text(" USING ").text(method.name()).text(" (").index_key(vector);
        self.optional(" ", class, Self::qualified).text(")").options(" WITH ", options);
        self.tablespace(" TABLESPACE ", tablespace);
        self.optional(" WHERE ", predicate, Self::source)
    }

    pub(super) fn index_column(&mut self, column: &IndexColumnDefinition) -> &mut Self {
        let IndexColumnDefinition {
            key,
            collation,
            named_collation,
            class,
            descending,
            nulls_first,
        } = column;
        match &key.expr {
            // The parser takes the outermost COLLATE in the parentheses for that of the index.
            Expr::Collate { .. } => {
                self.text("(").source(key).collation(*collation, named_collation).text(")")
            }
            _ => self.index_key(key).collation(*collation, named_collation),
        };
        self.optional(" ", class, |it, class| it.label(class));
        self.text(match (descending, nulls_first) {
            (false, false) => "",
            (false, true) => " NULLS FIRST",
            (true, true) => " DESC",
            (true, false) => " DESC NULLS LAST",
        })
    }

    pub(super) fn index_key(&mut self, key: &SourceExpr) -> &mut Self {
        match &key.expr {
            Expr::Identifier(Ident { quote_style: Some(_), value, .. }) => self.label(value),
            _ => self.text("(").source(key).text(")"),
        }
    }
}
