//! Stores `OVERRIDING SYSTEM VALUE` and `OVERRIDING USER VALUE` in the tree of an INSERT.
//!
//! sqlparser has no field for the clause. The parser uses the settings of another dialect's INSERT,
//! which PostgreSQL syntax never produces, and the binder reads it from there.

use sqlparser::ast::{Expr, Ident, Insert, Setting, Value};

/// Which value an identity column takes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Overriding {
    /// The given value, even if the column is GENERATED ALWAYS.
    SystemValue,
    /// The sequence's value, even if a value is given.
    UserValue,
}

const KEY: &str = "overriding";
const SYSTEM: &str = "system value";
const USER: &str = "user value";

impl Overriding {
    /// Returns the expression that stands for the clause.
    pub(crate) fn mark(self) -> Expr {
        let word = match self {
            Overriding::SystemValue => SYSTEM,
            Overriding::UserValue => USER,
        };
        Expr::value(Value::SingleQuotedString(word.to_owned()))
    }

    pub fn attach(self, insert: &mut Insert) {
        let setting = Setting { key: Ident::new(KEY), value: self.mark() };
        insert.settings.get_or_insert_default().push(setting);
    }

    pub fn of(insert: &Insert) -> Option<Overriding> {
        let settings = insert.settings.as_deref().unwrap_or_default();
        let setting = settings.iter().find(|setting| setting.key.value == KEY)?;
        Overriding::of_mark(&setting.value)
    }

    /// Returns the clause of the INSERT action of MERGE.
    pub fn of_merge(insert: &sqlparser::ast::MergeInsertExpr) -> Option<Overriding> {
        Overriding::of_mark(insert.insert_predicate.as_ref()?)
    }

    fn of_mark(mark: &Expr) -> Option<Overriding> {
        let Expr::Value(value) = mark else { return None };
        match &value.value {
            Value::SingleQuotedString(word) if word == SYSTEM => Some(Overriding::SystemValue),
            Value::SingleQuotedString(word) if word == USER => Some(Overriding::UserValue),
            _ => None,
        }
    }
}
