//! Typed scalar expressions that are sent to shards: checks, defaults, `SET x = x + 1` and simple
//! predicates.
//!
//! This module defines only the tree. The planner builds it with all names, overloads and casts
//! resolved, and `functions::scalar` evaluates it. Subqueries, aggregates and window functions run
//! in DataFusion instead.

use std::collections::BTreeSet;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::{
    nesting,
    types::{SqlType, TypeMod},
    value::Datum,
};

/// A scalar expression over one input row. Depth is bounded by the binder (`functions::scalar::DEPTH_MAX`).
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(remote = "Self")]
pub enum ScalarExpr {
    Literal {
        value: Datum,
        ty: TypeMod,
    },
    /// Position in the input row. For ON CONFLICT DO UPDATE the row is existing ++ excluded.
    Column {
        position: usize,
        ty: TypeMod,
    },
    /// `$1` is index 0.
    Parameter {
        index: usize,
        ty: SqlType,
    },
    /// A function or operator by its unique signature in `functions::registry`, e.g. `int4pl(int4,int4)`.
    Call {
        #[serde(with = "crate::revision")]
        function: String,
        args: Vec<ScalarExpr>,
        ty: TypeMod,
    },
    /// Conversion with PostgreSQL's meaning of the cast (assignment and explicit casts differ in char(n) overflow).
    Cast {
        arg: Box<ScalarExpr>,
        to: TypeMod,
        explicit: bool,
    },
    And(Vec<ScalarExpr>),
    Or(Vec<ScalarExpr>),
    Not(Box<ScalarExpr>),
    IsNull(Box<ScalarExpr>),
    /// `CASE WHEN condition THEN value ... ELSE value END`; the searched form only.
    Case {
        branches: Vec<(ScalarExpr, ScalarExpr)>,
        otherwise: Option<Box<ScalarExpr>>,
        ty: TypeMod,
    },
    Coalesce {
        args: Vec<ScalarExpr>,
        ty: TypeMod,
    },
    /// `IS [NOT] DISTINCT FROM` over a resolved equality.
    IsDistinct {
        left: Box<ScalarExpr>,
        right: Box<ScalarExpr>,
        negated: bool,
        equality: String,
    },
    /// `ARRAY[...]`
    Array {
        elements: Vec<ScalarExpr>,
        ty: TypeMod,
    },
}

// The derived forms, level by level: see `nesting`.
impl Serialize for ScalarExpr {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let stored = self.with_needless_revision();
        nesting::write(|| ScalarExpr::serialize(stored.as_ref().unwrap_or(self), serializer))
    }
}

impl<'de> Deserialize<'de> for ScalarExpr {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<ScalarExpr, D::Error> {
        nesting::read(|| ScalarExpr::deserialize(deserializer))
            .map(ScalarExpr::without_needless_revision)
    }
}

impl ScalarExpr {
    /// A constant of a type without modifier.
    pub fn literal(value: Datum, ty: SqlType) -> ScalarExpr {
        ScalarExpr::Literal { value, ty: TypeMod::plain(ty) }
    }

    /// Returns true if the expressions are structurally equal, and so have the same value for each
    /// row.
    pub fn is_same(&self, other: &ScalarExpr) -> bool {
        let all = |left: &[ScalarExpr], right: &[ScalarExpr]| {
            left.len() == right.len() && left.iter().zip(right).all(|(a, b)| a.is_same(b))
        };
        match (self, other) {
            (ScalarExpr::Column { position, .. }, ScalarExpr::Column { position: other, .. }) => {
                position == other
            }
            (
                ScalarExpr::Call { function, args, .. },
                ScalarExpr::Call { function: other, args: others, .. },
            ) => function == other && all(args, others),
            (ScalarExpr::Column { .. } | ScalarExpr::Call { .. }, _)
            | (_, ScalarExpr::Column { .. } | ScalarExpr::Call { .. }) => false,
            // Datums have no equality of their own; their debug text shows every bit that counts.
            _ => format!("{self:?}") == format!("{other:?}"),
        }
    }

    /// The type of the result.
    pub fn ty(&self) -> TypeMod {
        match self {
            ScalarExpr::Literal { ty, .. }
            | ScalarExpr::Column { ty, .. }
            | ScalarExpr::Call { ty, .. }
            | ScalarExpr::Case { ty, .. }
            | ScalarExpr::Coalesce { ty, .. }
            | ScalarExpr::Array { ty, .. } => *ty,
            ScalarExpr::Parameter { ty, .. } => TypeMod::plain(*ty),
            ScalarExpr::Cast { to, .. } => *to,
            ScalarExpr::And(_)
            | ScalarExpr::Or(_)
            | ScalarExpr::Not(_)
            | ScalarExpr::IsNull(_)
            | ScalarExpr::IsDistinct { .. } => TypeMod::plain(SqlType::Bool),
        }
    }
}

/// Positions of the columns that the expression reads.
pub fn columns_of(expr: &ScalarExpr) -> BTreeSet<usize> {
    match expr {
        ScalarExpr::Column { position, .. } => BTreeSet::from([*position]),
        _ => children(expr).into_iter().flat_map(columns_of).collect(),
    }
}

/// Returns the direct operands of an expression.
pub fn children(expr: &ScalarExpr) -> Vec<&ScalarExpr> {
    match expr {
        ScalarExpr::Literal { .. } | ScalarExpr::Column { .. } | ScalarExpr::Parameter { .. } => {
            Vec::new()
        }
        ScalarExpr::Call { args, .. } | ScalarExpr::Coalesce { args, .. } => args.iter().collect(),
        ScalarExpr::And(terms) | ScalarExpr::Or(terms) => terms.iter().collect(),
        ScalarExpr::Array { elements, .. } => elements.iter().collect(),
        ScalarExpr::Cast { arg, .. } | ScalarExpr::Not(arg) | ScalarExpr::IsNull(arg) => vec![arg],
        ScalarExpr::IsDistinct { left, right, .. } => vec![left, right],
        ScalarExpr::Case { branches, otherwise, .. } => {
            let branches = branches.iter().flat_map(|(condition, value)| [condition, value]);
            branches.chain(otherwise.as_deref()).collect()
        }
    }
}

/// Returns the direct operands of an expression, for replacement.
pub fn children_mut(expr: &mut ScalarExpr) -> Vec<&mut ScalarExpr> {
    match expr {
        ScalarExpr::Literal { .. } | ScalarExpr::Column { .. } | ScalarExpr::Parameter { .. } => {
            Vec::new()
        }
        ScalarExpr::Call { args, .. } | ScalarExpr::Coalesce { args, .. } => {
            args.iter_mut().collect()
        }
        ScalarExpr::And(terms) | ScalarExpr::Or(terms) => terms.iter_mut().collect(),
        ScalarExpr::Array { elements, .. } => elements.iter_mut().collect(),
        ScalarExpr::Cast { arg, .. } | ScalarExpr::Not(arg) | ScalarExpr::IsNull(arg) => vec![arg],
        ScalarExpr::IsDistinct { left, right, .. } => vec![left, right],
        ScalarExpr::Case { branches, otherwise, .. } => {
            let branches = branches.iter_mut().flat_map(|(condition, value)| [condition, value]);
            branches.chain(otherwise.as_deref_mut()).collect()
        }
    }
}
