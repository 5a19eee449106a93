//! Names that begin with a database: `db.schema.table`, `db.schema.table.column`.
//!
//! Such a name can only mean the current database. The database is removed before a statement is
//! bound, so that no lookup can overlook it and no stored definition contains it.

use std::{convert::Infallible, ops::ControlFlow};

use sqlparser::ast::{
    AccessExpr, DataType, Expr, Function, FunctionArg, FunctionArgExpr, FunctionArguments, Ident,
    ObjectName, Select, SelectItem, SelectItemQualifiedWildcardKind, Statement, TableFactor,
    VisitMut, VisitorMut,
};

use crate::{ParseError, ParseErrorKind, identifiers::fold_ident, walk};

/// A name as it was written, before its database was removed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DatabaseName {
    parts: Vec<String>,
    /// Number of parts that the name has inside of a database.
    local: usize,
}

impl DatabaseName {
    /// Returns `None` unless the name has more than `local` parts.
    pub fn new(parts: &[String], local: usize) -> Option<DatabaseName> {
        (parts.len() > local).then(|| DatabaseName { parts: parts.to_vec(), local })
    }

    /// Returns the removed parts and the remaining parts.
    pub(crate) fn split(&self) -> (&[String], &[String]) {
        self.parts.split_at(self.parts.len() - self.local)
    }

    /// Fails with 0A000 for another database, and with 42601 for too many parts.
    pub fn check(&self, current: &str) -> Result<(), ParseError> {
        let name = self.parts.join(".");
        if self.parts.len() > self.local + 1 {
            let message = format!("improper qualified name (too many dotted names): {name}");
            return Err(ParseError::new(ParseErrorKind::Syntax, message));
        }
        if self.parts[0] == current {
            return Ok(());
        }
        let message = format!("cross-database references are not implemented: \"{name}\"");
        Err(ParseError::new(ParseErrorKind::Unsupported, message))
    }
}

/// Returns false if the SQL string certainly has no name of three or more parts.
pub fn may_name_database(sql: &str) -> bool {
    sql.match_indices('.').any(|(at, _)| {
        let mut rest = sql[at + 1..].trim_start();
        if !rest.starts_with('"') {
            let is_name = |c: char| c.is_alphanumeric() || "_$".contains(c) || !c.is_ascii();
            rest = rest.trim_start_matches(is_name);
        }
        while let Some(quoted) = rest.strip_prefix('"') {
            rest = quoted.split_once('"').map_or("", |(_, after)| after);
        }
        [".", "/*", "--", "&"].iter().any(|next| rest.trim_start().starts_with(next))
    })
}

/// Removes the database from all names in the tree and returns those names.
pub fn take_database_names(node: &mut impl VisitMut) -> Vec<DatabaseName> {
    remove_databases(&mut walk::AnyTree(node))
}

/// Like `take_database_names`, but does not compile a walk in the caller's crate.
pub fn remove_databases(node: &mut impl walk::TreeMut) -> Vec<DatabaseName> {
    let mut taker = Taker(Vec::new());
    let ControlFlow::Continue(()) = walk::visit_mut(node, &mut taker);
    taker.0
}

/// Returns the parts of the name before the subscripts of `schema.table.column[1]`.
pub(crate) fn leading_name<'e>(
    root: &'e Expr,
    chain: &'e [AccessExpr],
) -> impl Iterator<Item = &'e Ident> {
    let fields = chain.iter().map_while(|access| match access {
        AccessExpr::Dot(field) => Some(field),
        AccessExpr::Subscript(_) => None,
    });
    std::iter::once(root).chain(fields).map_while(|part| match part {
        Expr::Identifier(name) => Some(name),
        _ => None,
    })
}

struct Taker(Vec<DatabaseName>);

impl Taker {
    /// Records a name and returns how many leading parts must be removed.
    fn note<'a>(&mut self, parts: impl Iterator<Item = &'a Ident>, local: usize) -> usize {
        let parts: Vec<String> = parts.map(fold_ident).collect();
        self.0.extend(DatabaseName::new(&parts, local));
        parts.len().saturating_sub(local)
    }

    fn object(&mut self, name: &mut ObjectName) {
        let extra = self.note(name.0.iter().filter_map(|part| part.as_ident()), 2);
        name.0.drain(..extra);
    }

    fn data_type(&mut self, ty: &mut DataType) {
        if let DataType::Custom(name, _) = crate::array_types::innermost_type(ty) {
            self.object(name);
        }
    }

    fn items(&mut self, items: &mut [SelectItem]) {
        for item in items {
            if let SelectItem::QualifiedWildcard(kind, _) = item
                && let SelectItemQualifiedWildcardKind::ObjectName(name) = kind
            {
                self.object(name);
            }
        }
    }

    fn function(&mut self, function: &mut Function) {
        self.object(&mut function.name);
        let FunctionArguments::List(list) = &mut function.args else { return };
        for arg in &mut list.args {
            if let FunctionArg::Unnamed(FunctionArgExpr::QualifiedWildcard(name)) = arg {
                self.object(name);
            }
        }
    }

    /// Handles `db.schema.table.column[1]`, whose name is a root and leading fields.
    fn subscripted(&mut self, root: &mut Expr, chain: &mut Vec<AccessExpr>) {
        let extra = self.note(leading_name(root, chain), 3);
        if let Some(AccessExpr::Dot(schema)) = chain.drain(..extra).next_back() {
            *root = schema;
        }
    }
}

impl VisitorMut for Taker {
    type Break = Infallible;

    fn pre_visit_relation(&mut self, name: &mut ObjectName) -> ControlFlow<Infallible> {
        self.object(name);
        ControlFlow::Continue(())
    }

    fn pre_visit_select(&mut self, select: &mut Select) -> ControlFlow<Infallible> {
        self.items(&mut select.projection);
        ControlFlow::Continue(())
    }

    fn pre_visit_statement(&mut self, statement: &mut Statement) -> ControlFlow<Infallible> {
        let returning = match statement {
            Statement::Insert(insert) => insert.returning.as_mut(),
            Statement::Update(update) => update.returning.as_mut(),
            Statement::Delete(delete) => delete.returning.as_mut(),
            _ => None,
        };
        returning.into_iter().for_each(|items| self.items(items));
        ControlFlow::Continue(())
    }

    fn pre_visit_table_factor(&mut self, factor: &mut TableFactor) -> ControlFlow<Infallible> {
        if let TableFactor::Function { name, .. } = factor {
            self.object(name);
        }
        if let TableFactor::Table { alias: Some(alias), .. }
        | TableFactor::Function { alias: Some(alias), .. } = factor
        {
            let types = alias.columns.iter_mut().filter_map(|column| column.data_type.as_mut());
            types.for_each(|ty| self.data_type(ty));
        }
        ControlFlow::Continue(())
    }

    fn pre_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<Infallible> {
        match expr {
            Expr::CompoundIdentifier(parts) => {
                let extra = self.note(parts.iter(), 3);
                parts.drain(..extra);
            }
            Expr::CompoundFieldAccess { root, access_chain } => {
                self.subscripted(root, access_chain);
            }
            Expr::Function(function) => self.function(function),
            Expr::Cast { data_type, .. } => self.data_type(data_type),
            Expr::TypedString(literal) => self.data_type(&mut literal.data_type),
            Expr::Collate { collation: name, .. } | Expr::QualifiedWildcard(name, _) => {
                self.object(name);
            }
            _ => {}
        }
        ControlFlow::Continue(())
    }
}
