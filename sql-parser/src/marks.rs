//! Syntax that sqlparser has no node for, stored in nodes that PostgreSQL's grammar never produces.
//!
//! The parser writes these marks, the binder reads them, and the printer turns them back into SQL.
//! Their operands are ordinary child nodes, so sqlparser's visitors reach them.

use sqlparser::ast::{Expr, Ident, Insert, Setting, Value, WindowSpec};

/// Name of the call that stands for `SET a[2] = 5`. No SQL string produces this name.
pub const PART_MARK: &str = "$ part";

const KEY: &str = "conflict target";
const PREDICATE: &str = "conflict predicate";

/// What ON CONFLICT names in parentheses, and the rows that it speaks of.
#[derive(Clone, Debug)]
pub struct IndexTarget {
    /// One in parentheses, or a row of several.
    pub keys: Expr,
    pub predicate: Option<Expr>,
}

impl IndexTarget {
    pub fn attach(self, insert: &mut Insert) {
        let settings = insert.settings.get_or_insert_default();
        let mut push = |key, value| settings.push(Setting { key: Ident::new(key), value });
        push(KEY, self.keys);
        self.predicate.into_iter().for_each(|predicate| push(PREDICATE, predicate));
    }

    pub fn of(insert: &Insert) -> Option<IndexTarget> {
        let settings = insert.settings.as_deref().unwrap_or_default();
        let find = |key| {
            let setting = settings.iter().find(|setting| setting.key.value == key)?;
            Some(setting.value.clone())
        };
        Some(IndexTarget { keys: find(KEY)?, predicate: find(PREDICATE) })
    }

    pub fn keys(&self) -> &[Expr] {
        match &self.keys {
            Expr::Tuple(keys) => keys,
            Expr::Nested(key) => std::slice::from_ref(key),
            key => std::slice::from_ref(key),
        }
    }
}

const CURRENT_ROW: &str = "exclude current row";
const GROUP: &str = "exclude group";
const TIES: &str = "exclude ties";

/// Rows that a frame leaves out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Exclusion {
    CurrentRow,
    /// The current row and its peers.
    Group,
    /// Its peers alone.
    Ties,
}

/// What stands for the clause in front of PARTITION BY.
pub fn exclusion_mark(exclusion: Exclusion) -> &'static str {
    match exclusion {
        Exclusion::CurrentRow => CURRENT_ROW,
        Exclusion::Group => GROUP,
        Exclusion::Ties => TIES,
    }
}

/// Takes the mark out of a window's definition.
pub fn take_exclusion(spec: &mut WindowSpec) -> Option<Exclusion> {
    let Some(Expr::Value(first)) = spec.partition_by.first() else { return None };
    let Value::Placeholder(mark) = &first.value else { return None };
    let exclusion = match mark.as_str() {
        CURRENT_ROW => Exclusion::CurrentRow,
        GROUP => Exclusion::Group,
        TIES => Exclusion::Ties,
        _ => return None,
    };
    spec.partition_by.remove(0);
    Some(exclusion)
}
