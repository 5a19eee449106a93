//! Evaluates a volatile argument once when its construct expands to several uses of it.
//!
//! `nullif(a, b)` becomes `CASE WHEN a = b THEN NULL ELSE a END`. That is correct only if `a` has
//! the same value both times, so a volatile argument is computed first and then referenced by name.

use super::{
    typed::{Kind, TypedExpr},
    write::is_stable,
};

/// Computed values of one construct, in order.
#[derive(Default)]
pub(super) struct Repeated(Vec<TypedExpr>);

impl Repeated {
    /// Returns the argument in a form that may be used several times.
    pub fn argument(&mut self, arg: TypedExpr) -> TypedExpr {
        // Rows are decomposed, and each field is handled separately.
        if is_stable(&arg) || matches!(arg.kind, Kind::Row(_)) {
            return arg;
        }
        let named = TypedExpr::new(Kind::Again(self.0.len()), arg.ty).at(arg.position);
        let named = named.with_collation(arg.collation());
        self.0.push(arg);
        named
    }

    /// Wraps the construct so that its volatile arguments are computed first.
    pub fn around(self, construct: TypedExpr) -> TypedExpr {
        self.0.into_iter().enumerate().rev().fold(construct, |body, (name, value)| {
            let (ty, position) = (body.ty, body.position);
            let (value, body) = (Box::new(value), Box::new(body));
            TypedExpr::new(Kind::Once { name, value, body }, ty).at(position)
        })
    }
}
