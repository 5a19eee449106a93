//! `json_populate_record`, `populate_record` and `hstore` of a row. Their results depend on the
//! fields of a row type, which a signature does not carry.

use cortex_functions::registry::CastContext;
use cortex_shard_api::{Datum, SqlType, value::row_type::RowTypeId};

use super::{Binder, Clause, TypedExpr};
use crate::PlanError;

/// The functions that fill a row, the type of their source, and the function that makes JSON of it.
pub(crate) const POPULATING: [(&str, SqlType, &str); 5] = [
    ("json_populate_record", SqlType::Json, "to_json"),
    ("jsonb_populate_record", SqlType::Jsonb, "to_jsonb"),
    ("json_populate_recordset", SqlType::Json, "json_array_elements"),
    ("jsonb_populate_recordset", SqlType::Jsonb, "jsonb_array_elements"),
    ("populate_record", SqlType::Hstore, "hstore_to_json"),
];

impl Binder<'_> {
    /// Binds a call of one of these functions. Returns `None` for any other call.
    pub(super) fn call_with_row(
        &mut self,
        name: &str,
        args: &[TypedExpr],
        clause: Clause,
    ) -> Result<Option<TypedExpr>, PlanError> {
        let (row, source) = match args {
            [row] if name == "hstore" && row.ty.ty == SqlType::Record => {
                return self
                    .call("cortex_record_hstore", vec![row.clone().into_record()?], None, clause)
                    .map(Some);
            }
            [row, source] if RowTypeId::of(row.ty).is_some() => (row.clone(), source.clone()),
            _ => return Ok(None),
        };
        let Some(&(_, ty, to_json)) = POPULATING.iter().find(|it| it.0 == name) else {
            return Ok(None);
        };
        let source = self.coerce(source, ty.into(), CastContext::Implicit)?;
        let document = self.call(to_json, vec![source], None, clause)?;
        self.populated(row, document, ty == SqlType::Hstore).map(Some)
    }

    /// Returns a row, or an array of rows, with the fields that a JSON document has.
    pub(crate) fn populated(
        &mut self,
        base: TypedExpr,
        document: TypedExpr,
        has_only_text: bool,
    ) -> Result<TypedExpr, PlanError> {
        let (ty, document) = (base.ty, self.cast(document, SqlType::Json.into())?);
        let modifier = TypedExpr::literal(Datum::Int4(ty.typmod), SqlType::Int4);
        let args = vec![
            base,
            document,
            modifier,
            TypedExpr::literal(Datum::Bool(has_only_text), SqlType::Bool),
        ];
        let value = TypedExpr { ty, ..self.call("cortex_populate", args, None, Clause::Select)? };
        self.with_field_domains(value)
    }
}
