//! The system columns of tables: `ctid`, `xmin`, `xmax`, `cmin` and `cmax` (docs/adr/0062).
//!
//! A scan has them only if the text of the statement, or of a view in it, names one.

use std::sync::Arc;

use cortex_shard_api::{Datum, SqlType, row::writer, version::is_spoken_by_all};
use cortex_sql_parser::{fold_ident, tokenize};
use sqlparser::tokenizer::Token;

use super::{
    Binder,
    names::{ScopeColumn, ScopeRelation, plan_column},
    typed::{ColumnRef, Kind, TypedExpr},
};
use crate::operators::table::{IDENTITY_KEY, WRITER};

pub(crate) const NAMES: [&str; 5] = ["ctid", "xmin", "xmax", "cmin", "cmax"];

/// The position of `ctid` in a `ColumnRef`.
const KEY_POSITION: usize = writer::POSITION - 1;

/// The system columns that a text may refer to.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Named {
    #[default]
    None,
    /// Those that the row key gives.
    OfKey,
    WithXmin,
}

impl Named {
    pub fn in_text(sql: &str) -> Named {
        // Tokenizing takes much longer than this test.
        let is_name = |it: &[u8]| NAMES.iter().any(|name| it.eq_ignore_ascii_case(name.as_bytes()));
        let mut windows = sql.as_bytes().windows(4);
        if !windows.any(|it| matches!(it[0] | 0x20, b'c' | b'x') && is_name(it))
            || !is_spoken_by_all(SqlType::Tid.since())
        {
            return Named::None;
        }
        let named = tokenize(sql).into_iter().flatten().map(|it| match it.token {
            Token::Word(word) => match fold_ident(&word.into_ident(it.span)).as_str() {
                "xmin" => Named::WithXmin,
                name if NAMES.contains(&name) => Named::OfKey,
                _ => Named::None,
            },
            _ => Named::None,
        });
        named.max().unwrap_or_default()
    }
}

impl ColumnRef {
    /// True for a system column, which only a scan of DataFusion has.
    pub(crate) fn is_system(&self) -> bool {
        matches!(self.position, KEY_POSITION | writer::POSITION)
    }
}

impl ScopeRelation {
    /// Returns a column that `*` omits. It needs the privilege on the whole table.
    pub(crate) fn hidden_column(&self, name: &str) -> Option<TypedExpr> {
        let found = self.hidden.iter().find(|it| it.name == name)?;
        let mut origin = self.columns.first().and_then(|it| it.expr.origin);
        origin.iter_mut().for_each(|it| it.column = KEY_POSITION as u32);
        Some(TypedExpr { origin, ..found.expr.clone() })
    }
}

/// Returns the system columns of a scan.
pub(crate) fn of_scan(
    named: Named,
    relation: &str,
    instance: usize,
    qualifier: &str,
) -> Vec<ScopeColumn> {
    if named == Named::None {
        return Vec::new();
    }
    let column = |name: &str, in_plan, position, ty: SqlType| {
        let (relation, column) = (relation.to_owned(), plan_column(qualifier, in_plan));
        let column = ColumnRef {
            instance,
            position,
            relation,
            name: name.to_owned(),
            column,
            table: None,
            system: None,
        };
        let expr = TypedExpr::new(Kind::Column { column: Arc::new(column), level: 0 }, ty);
        ScopeColumn { name: name.to_owned(), expr }
    };
    let key = column("ctid", IDENTITY_KEY, KEY_POSITION, SqlType::Tid);
    // A visible row has no deleter, and commands have no stored numbers.
    let zero = |(name, ty): (&str, SqlType)| {
        let exists = TypedExpr::boolean(Kind::IsNull(Box::new(key.expr.clone()))).negate();
        let branches = vec![(exists, TypedExpr::literal(Datum::Oid(0), ty))];
        ScopeColumn {
            name: name.to_owned(),
            expr: TypedExpr::new(Kind::Case { branches, otherwise: None }, ty),
        }
    };
    let zeros = [("xmax", SqlType::Xid), ("cmin", SqlType::Cid), ("cmax", SqlType::Cid)].map(zero);
    let xmin =
        (named == Named::WithXmin).then(|| column("xmin", WRITER, writer::POSITION, SqlType::Xid));
    zeros.into_iter().chain([key]).chain(xmin).collect()
}

impl Binder<'_> {
    pub(crate) fn named_system_columns(&mut self) -> Named {
        *self.system_columns.get_or_insert_with(|| Named::in_text(&self.sql))
    }

    /// Adds the system columns that a stored text names.
    pub(crate) fn note_system_columns(&mut self, sql: &str) {
        self.system_columns = Some(self.named_system_columns().max(Named::in_text(sql)));
    }
}
