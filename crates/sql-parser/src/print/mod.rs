//! Turns syntax trees into SQL strings, so that `parse(print(tree)) == tree`.
//!
//! sqlparser's `Display` does not escape strings and quoted identifiers reliably and does not know
//! `marks`. It is used only for keywords and for nodes of other dialects, which the binder rejects.

mod copy;

mod ddl;

mod expr;

mod query;

mod subscription;
mod utility;

mod write;

use std::fmt::{Display, Write};

use sqlparser::ast::{
    DataType, Expr, Ident, ObjectName, ObjectNamePart, Query, SelectItem, Statement,
};

use crate::{Ast, database_names::DatabaseName, ddl::DdlCommand, identifiers::fold_ident};

/// Returns any statement as SQL, or as CortexQL if it is in that language.
pub fn print_ast(ast: &Ast) -> String {
    print(ast, Printer::ast)
}

/// Returns a schema change as SQL.
pub fn print_ddl(command: &DdlCommand) -> String {
    print(command, Printer::ddl)
}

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

pub(crate) fn declared_type(ty: &crate::ddl::routine::TypeName) -> String {
    print(ty, Printer::declared_type)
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
    let mut printer = Printer { sql: String::new(), database_names: Vec::new() };
    rule(&mut printer, tree);
    printer.sql
}

/// SQL under construction. Every method appends and returns the printer.
struct Printer {
    sql: String,
    /// Names that the parser has removed a database from, and that are not printed yet.
    database_names: Vec<DatabaseName>,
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

    /// Appends the keywords and the value, if there is a value.
    fn optional<T>(
        &mut self,
        keywords: &str,
        value: &Option<T>,
        rule: impl for<'p> Fn(&'p mut Self, &T) -> &'p mut Self,
    ) -> &mut Self {
        self.list_clause(keywords, value.as_slice(), rule)
    }

    /// Appends a string constant.
    fn string(&mut self, text: &str) -> &mut Self {
        self.quoted(text, '\'')
    }

    /// Appends a name that the parser has folded already.
    fn label(&mut self, name: &str) -> &mut Self {
        self.quoted(name, '"')
    }

    /// Appends the keywords and the names in parentheses, unless there are no names.
    fn labels_clause(&mut self, keywords: &str, names: &[String]) -> &mut Self {
        self.list_clause(&format!("{keywords}("), names, |it, name| it.label(name));
        self.text_if(!names.is_empty(), ")")
    }

    fn dotted(&mut self, parts: &[String]) -> &mut Self {
        self.separated(parts, ".", |it, part| it.label(part))
    }

    /// Appends the name of a setting or storage parameter, whose parts the parser has joined.
    fn setting_name(&mut self, name: &str) -> &mut Self {
        let parts: Vec<String> = name.split('.').map(str::to_owned).collect();
        if parts.iter().any(String::is_empty) { self.label(name) } else { self.dotted(&parts) }
    }

    /// Appends the database and a period, if the name with these parts was written with a database.
    fn database_of(&mut self, parts: impl FnOnce() -> Vec<String>) -> &mut Self {
        if self.database_names.is_empty() {
            return self;
        }
        let parts = parts();
        match self.database_names.iter().position(|name| name.split().1 == parts) {
            Some(index) => {
                let name = self.database_names.remove(index);
                self.dotted(name.split().0).text(".")
            }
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
        self.database_of(|| name.0.iter().filter_map(|it| it.as_ident()).map(fold_ident).collect());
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
