//! Binds functions on `int2vector` and `oidvector`, the 0-based arrays of the catalogs
//! (`indkey[0]`).
//!
//! They are stored as 1-based arrays and identified by their type modifier. This module handles the
//! functions whose results depend on the lower bound. `cortex_session_api::encode` formats the
//! values for clients.

use cortex_shard_api::{Datum, SqlType, TypeMod};

use super::{
    Binder, Clause,
    typed::{Kind, TypedExpr},
};
use crate::PlanError;

impl Binder<'_> {
    /// Binds a function of a 0-based array. Returns the arguments if the lower bound does not
    /// matter.
    pub(super) fn call_from_zero(
        &mut self,
        name: &str,
        mut args: Vec<TypedExpr>,
        position: Option<usize>,
        clause: Clause,
    ) -> Result<Result<TypedExpr, Vec<TypedExpr>>, PlanError> {
        if !args.first().is_some_and(|array| array.ty.counts_from_zero()) {
            return Ok(Err(args));
        }
        match name {
            "array_subscript" | "array_slice" => {
                args[0].ty.typmod = -1;
                for subscript in &mut args[1..] {
                    if !matches!(subscript.kind, Kind::Literal(Datum::Null)) {
                        *subscript = self.binary("+", subscript.clone(), one(), position)?;
                    }
                }
                self.call(name, args, position, clause).map(Ok)
            }
            "array_lower" | "array_upper" | "array_position" => {
                args[0].ty.typmod = -1;
                let found = self.call(name, args, position, clause)?;
                self.binary("-", found, one(), position).map(Ok)
            }
            "array_dims" if args.len() == 1 => {
                args[0].ty.typmod = -1;
                self.bounds_from_zero(args.remove(0), "]").map(Ok)
            }
            "generate_subscripts" if args.len() == 2 => {
                args[0].ty.typmod = -1;
                let length = self.call("array_length", args, position, clause)?;
                let last = self.binary("-", length, one(), position)?;
                let first = TypedExpr::literal(Datum::Int4(0), SqlType::Int4);
                self.call("generate_series", vec![first, last], position, clause).map(Ok)
            }
            _ => Ok(Err(args)),
        }
    }

    /// Binds a cast of a 0-based array. Text separates the elements by spaces, and an array stays
    /// 0-based.
    pub(super) fn cast_from_zero(
        &mut self,
        arg: TypedExpr,
        to: TypeMod,
    ) -> Result<Result<TypedExpr, TypedExpr>, PlanError> {
        let is_vector = arg.ty.vector_oid().is_some();
        if is_vector && to.ty.is_string() {
            let position = arg.position;
            let array = TypedExpr { ty: TypeMod::plain(arg.ty.ty), ..arg };
            let blank = TypedExpr::literal(Datum::Text(" ".into()), SqlType::Text);
            let text =
                self.call("array_to_string", vec![array, blank], position, Clause::Select)?;
            return self.cast(text, to).map(Ok);
        }
        let (plain, from_zero) =
            (TypeMod::plain(arg.ty.ty), TypeMod { typmod: TypeMod::VECTOR_ARRAY, ..to });
        if !arg.ty.counts_from_zero() {
            return Ok(Err(arg));
        }
        if from_zero.counts_from_zero() {
            let array = self.cast(TypedExpr { ty: plain, ..arg }, to)?;
            return Ok(Ok(TypedExpr { ty: from_zero, ..array }));
        }
        if !to.ty.element().unwrap_or(to.ty).is_string() {
            return Ok(Err(arg));
        }
        // The modifier of a string is its length, so the value itself must contain the bounds.
        let (position, array) = (arg.position, TypedExpr { ty: plain, ..arg });
        let bounds = self.bounds_from_zero(array.clone(), "]=")?;
        let bounds = TypedExpr::new(Kind::Coalesce(vec![bounds, text("")]), SqlType::Text);
        let elements = self.cast(array, SqlType::Text.into())?;
        let whole = self.binary("||", bounds, elements, position)?;
        self.cast(whole, to).map(Ok)
    }

    /// Returns `[0:n` and `end` for a 1-based array of n + 1 elements, or NULL for an empty array.
    fn bounds_from_zero(&mut self, array: TypedExpr, end: &str) -> Result<TypedExpr, PlanError> {
        let length = self.call("array_length", vec![array, one()], None, Clause::Select)?;
        let last = self.binary("-", length, one(), None)?;
        let start = self.binary("||", text("[0:"), last, None)?;
        self.binary("||", start, text(end), None)
    }
}

fn one() -> TypedExpr {
    TypedExpr::literal(Datum::Int4(1), SqlType::Int4)
}

fn text(value: &str) -> TypedExpr {
    TypedExpr::literal(Datum::Text(value.into()), SqlType::Text)
}
