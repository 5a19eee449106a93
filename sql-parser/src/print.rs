//! Turns syntax trees into SQL strings.

use sqlparser::ast::{DataType, Expr, Ident, Query, SelectItem, Statement};

/// Returns a statement as SQL.
pub fn print_statement(tree: &Statement) -> String {
    tree.to_string()
}

/// Returns a query as SQL.
pub fn print_query(tree: &Query) -> String {
    tree.to_string()
}

/// Returns an expression as SQL.
pub fn print_expr(tree: &Expr) -> String {
    tree.to_string()
}

/// Returns an item of a select list as SQL.
pub fn print_select_item(tree: &SelectItem) -> String {
    tree.to_string()
}

/// Returns a type name as SQL.
pub fn print_type(tree: &DataType) -> String {
    tree.to_string()
}

/// Returns an identifier as SQL.
pub fn print_ident(tree: &Ident) -> String {
    tree.to_string()
}
