//! Text search functions whose results depend on a setting. Shards do not know these settings, so
//! each becomes an argument, which the gateway evaluates before the plan runs.

use cortex_functions::registry::{ResolvedCall, Volatility};
use cortex_shard_api::{Datum, SqlType};

use super::{Binder, Clause, TypedExpr};
use crate::PlanError;

impl Binder<'_> {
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
