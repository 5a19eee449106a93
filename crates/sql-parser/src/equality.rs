//! Equality of the nodes that record where or how they were written.
//!
//! Like sqlparser's nodes, they ignore source positions and source text. A statement therefore
//! equals the same statement with other whitespace, which `parse(print(tree)) == tree` requires.

use std::cmp::Ordering;

use crate::{
    ParsedText,
    ddl::{ColumnDefinition, ConstraintDefinition, CreateView, QualifiedName, SourceExpr},
};

/// Implements `PartialEq` over the compared fields. A field in neither list fails to compile.
macro_rules! equal_by {
    ($node:ident { $($compared:ident),+ } ignoring $ignored:ident) => {
        impl PartialEq for $node {
            fn eq(&self, other: &$node) -> bool {
                let $node { $($compared,)+ $ignored: _ } = self;
                $(*$compared == other.$compared)&&+
            }
        }
    };
}

equal_by!(QualifiedName { schema, name } ignoring position);
equal_by!(SourceExpr { expr } ignoring sql);
equal_by!(ParsedText { ast } ignoring sql);
equal_by!(ConstraintDefinition { name, kind } ignoring position);
equal_by!(CreateView { check_option, options, name, or_replace, columns, query } ignoring sql);
equal_by!(ColumnDefinition {
    name, ty, named_type, domain, collation, named_collation, serial, default, not_null, identity, generated,
    constraints, hints, is_virtual
} ignoring position);

impl Eq for QualifiedName {}

impl PartialOrd for QualifiedName {
    fn partial_cmp(&self, other: &QualifiedName) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for QualifiedName {
    fn cmp(&self, other: &QualifiedName) -> Ordering {
        (&self.schema, &self.name).cmp(&(&other.schema, &other.name))
    }
}
