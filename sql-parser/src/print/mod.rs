//! Turns syntax trees into SQL strings, so that `parse(print(tree)) == tree`.
//!
//! sqlparser's `Display` does not escape strings and quoted identifiers reliably and does not know
//! `marks`. It is used only for keywords and for nodes of other dialects, which the binder rejects.

/// Expressions, constants and type names.
mod expr;

/// Queries.
mod query;

/// INSERT, UPDATE and DELETE.
mod write;

use std::fmt::{Display, Write};

use sqlparser::ast::{
    DataType, Expr, Ident, ObjectName, ObjectNamePart, Query, SelectItem, Statement,
};

/// Returns a query, INSERT, UPDATE or DELETE as SQL.
pub fn print_statement(statement: &Statement) -> String {
    print(statement, Printer::statement)
}

/// Returns a query as SQL.
pub fn print_query(query: &Query) -> String {
    print(query, Printer::query)
}

/// Returns an expression as SQL.
pub fn print_expr(expr: &Expr) -> String {
    print(expr, Printer::expr)
}

/// Returns an item of a select list as SQL.
pub fn print_select_item(item: &SelectItem) -> String {
    print(item, Printer::select_item)
}

/// Returns a type name as SQL.
pub fn print_type(ty: &DataType) -> String {
    print(ty, Printer::data_type)
}

/// Returns an identifier as SQL.
pub fn print_ident(ident: &Ident) -> String {
    print(ident, Printer::ident)
}

fn print<T>(tree: &T, rule: impl for<'p> Fn(&'p mut Printer, &T) -> &'p mut Printer) -> String {
    let mut printer = Printer { sql: String::new() };
    rule(&mut printer, tree);
    printer.sql
}

/// SQL under construction. Every method appends and returns the printer.
struct Printer {
    sql: String,
}

impl Printer {
    fn text(&mut self, text: &str) -> &mut Self {
        self.sql.push_str(text);
        self
    }

    fn text_if(&mut self, condition: bool, text: &str) -> &mut Self {
        if condition { self.text(text) } else { self }
    }

    /// Appends a keyword, an operator, a number, or a node of another dialect.
    fn display(&mut self, node: impl Display) -> &mut Self {
        // Writing to a string cannot fail.
        let _ = write!(self.sql, "{node}");
        self
    }

    fn separated<T>(
        &mut self,
        items: &[T],
        separator: &str,
        rule: impl for<'p> Fn(&'p mut Self, &T) -> &'p mut Self,
    ) -> &mut Self {
        for (index, item) in items.iter().enumerate() {
            rule(self.text_if(index > 0, separator), item);
        }
        self
    }

    fn list<T>(
        &mut self,
        items: &[T],
        rule: impl for<'p> Fn(&'p mut Self, &T) -> &'p mut Self,
    ) -> &mut Self {
        self.separated(items, ", ", rule)
    }

    /// Appends the keywords and the list, unless the list is empty.
    fn list_clause<T>(
        &mut self,
        keywords: &str,
        items: &[T],
        rule: impl for<'p> Fn(&'p mut Self, &T) -> &'p mut Self,
    ) -> &mut Self {
        self.text_if(!items.is_empty(), keywords).list(items, rule)
    }

    /// Appends the keywords and the expression, if there is an expression.
    fn clause(&mut self, keywords: &str, expr: Option<&Expr>) -> &mut Self {
        match expr {
            Some(expr) => self.text(keywords).expr(expr),
            None => self,
        }
    }

    /// Appends text between quotes, with every quote in it doubled.
    fn quoted(&mut self, text: &str, quote: char) -> &mut Self {
        self.sql.push(quote);
        for character in text.chars() {
            if character == quote {
                self.sql.push(quote);
            }
            self.sql.push(character);
        }
        self.sql.push(quote);
        self
    }

    fn ident(&mut self, ident: &Ident) -> &mut Self {
        match ident.quote_style {
            // The field of EXTRACT may be a string.
            Some('\'') => self.quoted(&ident.value, '\''),
            Some(_) => self.quoted(&ident.value, '"'),
            None if is_one_word(&ident.value) => self.text(&ident.value),
            None => self.quoted(&ident.value.to_lowercase(), '"'),
        }
    }

    fn name(&mut self, name: &ObjectName) -> &mut Self {
        self.separated(&name.0, ".", |printer, part| match part {
            ObjectNamePart::Identifier(ident) => printer.ident(ident),
            ObjectNamePart::Function(_) => printer.display(part),
        })
    }
}

/// True if the lexer reads the text as one unquoted word.
fn is_one_word(text: &str) -> bool {
    let is_start = |c: char| c.is_ascii_alphabetic() || c == '_' || !c.is_ascii();
    text.starts_with(is_start)
        && text.chars().all(|c| is_start(c) || c.is_ascii_digit() || c == '$')
}
