//! Checks the domains of the values that a routine converts, also inside rows and arrays of rows.

use cortex_errors::PgError;
use cortex_planner::{
    bind::{OutputColumn, routines::VariableType},
    catalog::Catalog,
};
use cortex_shard_api::{
    Datum, SqlType,
    value::row_type::{RowField, RowTypeId},
};
use futures::future::BoxFuture;

use super::{frame::Frame, values};
use crate::session::Session;

fn field_type(field: &RowField) -> VariableType {
    VariableType { domain: field.domain, ..field.ty.into() }
}

/// Returns the type of a query's rows, with their collations and the domains of table columns.
pub(super) fn query_row_type(
    catalog: &Catalog,
    columns: &[OutputColumn],
    collated: &[cortex_planner::bind::collation::Collated],
) -> VariableType {
    let fields = values::column_fields(columns);
    let fields = fields.iter().zip(columns).map(|(field, column)| RowField {
        domain: catalog.source_domain(column.source),
        ..field.clone()
    });
    let collations = columns.iter().enumerate().map(|(at, column)| {
        match collated.get(at).filter(|it| it.known().is_some()) {
            Some(collated) => collated.declared(column.ty.ty),
            None => catalog.source_column(column.source)?.collation,
        }
    });
    let collations =
        if collations.clone().any(|it| it.is_some()) { collations.collect() } else { Vec::new() };
    VariableType { collations, ..values::anonymous(fields.collect()) }
}

impl Frame {
    /// Returns true if the type has a domain or a field with a domain.
    pub fn has_domains(&self, ty: &VariableType) -> bool {
        ty.domain.is_some()
            || self.catalog().has_field_domains(ty.ty)
            || ty.fields.iter().flat_map(|it| it.iter()).any(|it| self.has_domains(&field_type(it)))
    }

    /// Checks a value that was converted to `to`. As in PostgreSQL, a part that already had its
    /// domain is not checked again: an outer join may have made it NULL.
    pub fn check_converted<'a>(
        &'a mut self,
        session: &'a mut Session,
        value: &'a Datum,
        from: &'a VariableType,
        to: &'a VariableType,
    ) -> BoxFuture<'a, Result<(), PgError>> {
        Box::pin(async move {
            self.check_domain(
                session,
                value,
                to.ty,
                to.domain.filter(|_| from.domain != to.domain),
            )
            .await?;
            let named = RowTypeId::of(to.ty);
            if named.is_some() && from.ty == to.ty || !self.has_domains(to) {
                return Ok(());
            }
            let unknown = VariableType::from(cortex_shard_api::TypeMod::plain(SqlType::Unknown));
            if let (Datum::Array(rows), Some(id)) = (value, named) {
                for row in &rows.elements {
                    self.check_converted(session, row, &unknown, &id.value_type().into()).await?;
                }
            } else if let Some(fields) = values::row_fields(to, &self.eval) {
                let given = values::row_fields(from, &self.eval).unwrap_or_default();
                for (at, (field, (_, value))) in
                    fields.iter().zip(values::fields_of(value)).enumerate()
                {
                    let from = given.get(at).map_or_else(|| unknown.clone(), field_type);
                    self.check_converted(session, &value, &from, &field_type(field)).await?;
                }
            }
            Ok(())
        })
    }

    /// Checks a result that was built from a row with these columns.
    pub async fn check_result(
        &mut self,
        session: &mut Session,
        value: &Datum,
        columns: &[OutputColumn],
    ) -> Result<(), PgError> {
        let to = self.result.clone();
        let from = match columns {
            [only] if only.ty.ty == SqlType::Record || to.ty.ty != SqlType::Record => {
                VariableType {
                    domain: self
                        .catalog()
                        .source_domain(only.source)
                        .filter(|_| self.routine.returns_set),
                    ..only.ty.into()
                }
            }
            _ => query_row_type(self.catalog(), columns, &[]),
        };
        self.check_converted(session, value, &from, &to).await
    }
}
