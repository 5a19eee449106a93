//! Text search functions whose results depend on a setting or on the catalog. Shards know neither.
//! A setting becomes an argument, which the gateway evaluates before the plan runs.

use cortex_functions::registry::{ResolvedCall, Volatility};
use cortex_shard_api::{Datum, SqlType, value::text_search::object_oid};

use super::{Binder, Clause, TypedExpr, typed::Kind};
use crate::{
    PlanError,
    catalog::{naming::split_qualified, schema_objects::class_named_by},
};

impl Binder<'_> {
    /// Adds the users' configurations and dictionaries that a call may need to its signature.
    pub(super) fn with_search_definitions(
        &self,
        call: ResolvedCall,
        args: &[TypedExpr],
    ) -> ResolvedCall {
        let constant = match args.first() {
            _ if !matches!(
                call.arg_types[..],
                [SqlType::Regconfig | SqlType::Regdictionary, _, ..]
            ) =>
            {
                return call;
            }
            Some(TypedExpr { kind: Kind::Literal(Datum::Oid(oid)), .. }) => Some(*oid),
            _ => None,
        };
        match self.namespace.catalog.with_search_definitions(&call.signature, constant) {
            Some(signature) => ResolvedCall { signature, ..call },
            None => call,
        }
    }

    /// Resolves the text of a `regconfig` or `regdictionary`. Returns `None` for other types.
    pub(super) fn search_object(&self, ty: SqlType, text: &str) -> Option<Result<u32, PlanError>> {
        let (built_in, class) = (object_oid(ty, text)?, class_named_by(ty)?);
        let parts = split_qualified(text).unwrap_or_default();
        if let (Ok(_), [name], None) = (&built_in, &parts[..], self.definition())
            && let Err(error) = self.namespace.refuse_hidden_built_in(class, name)
        {
            return Some(Err(error));
        }
        Some(built_in.or_else(|missing| {
            self.check_schema(parts.iter().rev().nth(1).map(String::as_str))?;
            let namespace = self.body_namespace();
            let found = namespace.catalog.schema_object_of_text(ty, &namespace.search_path, text);
            found.map(|it| it.oid.0).ok_or_else(|| missing.into())
        }))
    }

    /// Binds a call of such a function. Returns `None` for any other call.
    pub(super) fn with_search_setting(
        &mut self,
        call: &ResolvedCall,
        args: &[TypedExpr],
    ) -> Result<Option<TypedExpr>, PlanError> {
        let (name, clause) = (call.signature.split('(').next().unwrap_or_default(), Clause::Select);
        if call.volatility != Volatility::Stable
            || call.arg_types.first() == Some(&SqlType::Regconfig)
        {
            return Ok(None);
        }
        let (name, args) = match (name, args) {
            ("ts_match_tq" | "ts_match_tt", [document, query]) => {
                let query = if name == "ts_match_tq" {
                    query.clone()
                } else {
                    self.call("plainto_tsquery", vec![query.clone()], None, clause)?
                };
                (
                    "ts_match_vq",
                    vec![self.call("to_tsvector", vec![document.clone()], None, clause)?, query],
                )
            }
            (
                "to_tsvector"
                | "json_to_tsvector"
                | "jsonb_to_tsvector"
                | "to_tsquery"
                | "plainto_tsquery"
                | "phraseto_tsquery"
                | "websearch_to_tsquery"
                | "ts_headline"
                | "ts_debug",
                _,
            ) => (
                name,
                [&[self.call("get_current_ts_config", Vec::new(), None, clause)?], args].concat(),
            ),
            _ if let Some((kind, "_op" | "_commutator_op")) = name.split_once("similarity") => {
                let setting = Datum::Text(format!("pg_trgm.{kind}similarity_threshold").into());
                let threshold = self.call(
                    "current_setting",
                    vec![TypedExpr::literal(setting, SqlType::Text)],
                    None,
                    clause,
                )?;
                (name, [args, &[self.cast(threshold, SqlType::Float8.into())?]].concat())
            }
            _ => return Ok(None),
        };
        self.call(name, args, None, clause).map(Some)
    }
}
