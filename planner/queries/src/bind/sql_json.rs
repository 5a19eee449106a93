//! Gives the arguments and the results of the SQL/JSON functions their types (docs/adr/0063).

use cortex_functions::registry::{self, CastContext};
use cortex_shard_api::{Datum, SqlType, TypeMod};
use sqlparser::ast::Expr;

use super::{
    Binder, Clause, Scope,
    typed::{Kind, TypedExpr},
};
use crate::{PlanError, PlanErrorKind};

fn text(value: &str) -> TypedExpr {
    TypedExpr::literal(Datum::Text(value.into()), SqlType::Text)
}

fn null(ty: SqlType) -> TypedExpr {
    TypedExpr::literal(Datum::Null, ty)
}

fn constant(expr: &TypedExpr) -> Option<&Datum> {
    match &expr.kind {
        Kind::Literal(value) => Some(value),
        Kind::Cast { arg, .. } => constant(arg),
        _ => None,
    }
}

fn holds_text(ty: SqlType) -> bool {
    ty.is_string()
        || matches!(ty, SqlType::Json | SqlType::Jsonb | SqlType::Bytea | SqlType::Unknown)
}

fn mismatch(message: String) -> PlanError {
    PlanError::new(PlanErrorKind::DatatypeMismatch, message)
}

/// Returns the type of RETURNING, or the default of the function.
fn result_type(
    form: &str,
    written: &TypedExpr,
    values: &[TypedExpr],
) -> Result<TypeMod, PlanError> {
    let ty = written.ty.ty;
    if constant(written).is_none()
        || matches!(ty.element().unwrap_or(ty), SqlType::Record | SqlType::Enum(_))
        || ty.is_named_by_session()
    {
        let hint = "Return jsonb or text, and convert the result.";
        return Err(PlanError::unsupported("SQL/JSON functions cannot return this type", hint));
    }
    let has_jsonb = || values.iter().any(|it| it.ty.ty == SqlType::Jsonb);
    Ok(match form {
        "json_value" | "json_query" | "json_exists" if ty != SqlType::Unknown => written.ty,
        _ if !holds_text(ty) => {
            return Err(mismatch(format!(
                "cannot use type {} in RETURNING clause of {}()",
                ty.sql_name(),
                form.to_uppercase()
            )));
        }
        _ if ty != SqlType::Unknown => written.ty,
        "json_exists" => SqlType::Bool.into(),
        "json_value" | "json_serialize" => SqlType::Text.into(),
        "json_query" => SqlType::Jsonb.into(),
        _ if form != "json" && has_jsonb() => SqlType::Jsonb.into(),
        _ => SqlType::Json.into(),
    })
}

/// Rejects the clauses that the grammar accepts only for another function.
fn check_clauses(form: &str, clauses: &TypedExpr) -> Result<(), PlanError> {
    let refused: &[&str] = match form {
        "json_value" => &["WRAPPER", "QUOTES", "TRUE", "FALSE", "UNKNOWN", "ARRAY", "OBJECT"],
        "json_query" => &["TRUE", "FALSE", "UNKNOWN"],
        "json_exists" => &["WRAPPER", "QUOTES", "EMPTY", "NULL", "DEFAULT"],
        "json_array" | "json_arrayagg" => &["UNIQUE"],
        "json_serialize" => &["NULL", "UNIQUE"],
        "json" => &["NULL"],
        _ => &[],
    };
    let Some(Datum::Text(clauses)) = constant(clauses) else { return Ok(()) };
    match refused.iter().find(|it| clauses.contains(**it)) {
        Some(word) => Err(PlanError::new(
            PlanErrorKind::Syntax,
            format!("{word} is not allowed in {}()", form.to_uppercase()),
        )),
        None => Ok(()),
    }
}

impl Binder<'_> {
    /// Binds a call of SQL/JSON. Returns the arguments for any other name.
    pub(super) fn sql_json(
        &mut self,
        name: &str,
        mut args: Vec<TypedExpr>,
    ) -> Result<Result<TypedExpr, Vec<TypedExpr>>, PlanError> {
        let form = name.strip_prefix("cortex_").map_or(name, |it| it.trim_end_matches("_tz"));
        let is_plain = form.len() == name.len();
        match (form, is_plain, args.len()) {
            ("is_json", false, 2) if !holds_text(args[1].ty.ty) => {
                return Err(mismatch(format!(
                    "cannot use type {} in IS JSON predicate",
                    args[1].ty.ty.sql_name()
                )));
            }
            ("json_exists" | "json_query" | "json_value", true, 2) => {
                args.extend([SqlType::Unknown; 2].map(null))
            }
            ("json_exists" | "json_query" | "json_value", false, n) if n >= 6 && n % 2 == 0 => {}
            ("json_array", true, _) | ("json_object", true, 0) | ("json_serialize", true, 1) => {}
            ("json_array" | "json_object", false, 2..) | ("json" | "json_serialize", false, 3) => {}
            _ => return Ok(Err(args)),
        }
        if is_plain {
            args.splice(0..0, [text(""), null(SqlType::Unknown)]);
        }
        check_clauses(form, &args[0])?;
        let ty = result_type(form, &args[1], &args[2..])?;
        args[1] = TypedExpr::new(Kind::Literal(Datum::Null), ty);
        let mut suffix = "";
        match form {
            "json_array" | "json_object" => {}
            "json" | "json_serialize" => args[2] = self.document(args[2].clone(), SqlType::Json)?,
            _ => {
                args[2] = self.document(args[2].clone(), SqlType::Jsonb)?;
                args[3] =
                    self.coerce(args[3].clone(), SqlType::Jsonpath.into(), CastContext::Explicit)?;
                for default in &mut args[4..6] {
                    *default = self.coerce(default.clone(), ty.ty.into(), CastContext::Explicit)?;
                }
                if ty != ty.ty.into() {
                    // ON ERROR also handles a value that is too long, so the function needs the
                    // limit.
                    args.extend([
                        text(""),
                        TypedExpr::literal(Datum::Int4(ty.typmod), SqlType::Int4),
                    ]);
                }
                let reads_times = !matches!(constant(&args[3]), Some(Datum::Text(path)) if !path.contains(".datetime("));
                if reads_times
                    || args.iter().any(|it| registry::casts::depends_on_session(it.ty.ty))
                {
                    suffix = "_tz";
                }
            }
        }
        let types = Vec::from_iter(args.iter().map(|it| it.ty.ty));
        let call = registry::resolve_function(&format!("cortex_{form}{suffix}"), &types)?;
        let args = self.coerce_args(args, &call.arg_types)?;
        let value = self.finish_call(call, args);
        self.coerce(value, ty, CastContext::Assignment).map(Ok)
    }

    fn document(&mut self, value: TypedExpr, ty: SqlType) -> Result<TypedExpr, PlanError> {
        self.coerce(value, ty.into(), CastContext::Explicit)
    }

    /// Returns the aggregate that computes JSON_ARRAYAGG or JSON_OBJECTAGG, and the type of the
    /// result. `args` are the clauses, the type and the aggregated values.
    pub(super) fn json_aggregate(
        &mut self,
        form: &str,
        args: &[&Expr],
        scope: &Scope,
        clause: Clause,
    ) -> Result<(String, TypeMod), PlanError> {
        let args = args
            .iter()
            .map(|it| self.bind_expr(it, scope, clause))
            .collect::<Result<Vec<_>, _>>()?;
        let has = |words| matches!(constant(&args[0]), Some(Datum::Text(clauses)) if clauses.contains(words));
        check_clauses(form, &args[0])?;
        let ty = result_type(form, &args[1], &args[2..])?;
        let json = if ty.ty == SqlType::Jsonb { "jsonb" } else { "json" };
        let (kind, is_strict) = match form {
            "json_arrayagg" => ("agg", !has("NULL ON NULL")),
            _ if has("WITH UNIQUE") => ("object_agg_unique", has("ABSENT")),
            _ => ("object_agg", has("ABSENT")),
        };
        Ok((format!("{json}_{kind}{}", if is_strict { "_strict" } else { "" }), ty))
    }
}
