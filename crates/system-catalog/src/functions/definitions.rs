//! Implements the functions that print definitions, such as `pg_get_indexdef`,
//! `pg_get_constraintdef` and `pg_get_viewdef`.

use cortex_planner::catalog::deparse::{self, IndexPart, ViewFormat};
use cortex_shard_api::{Datum, Oid};

use super::{
    Call, Result, maybe_text,
    names::{relation_by_name, relation_name, split_name},
    text,
};
use crate::relations::views::describing_namespace;

impl Call<'_> {
    /// Implements `pg_statistics_obj_is_visible`.
    pub(super) fn statistics_are_visible(&self) -> Datum {
        let (catalog, path) = (self.session.catalog(), self.session.search_path());
        let Some((_, own)) = self.oid(0).and_then(|it| catalog.statistics(it)) else {
            return Datum::Null;
        };
        Datum::Bool(catalog.statistics_in_path(&path, &own.name) == Some(own.oid))
    }

    pub(super) fn definition(&self, name: &str) -> Result<Datum> {
        let oid = self.oid(0).unwrap_or_default();
        let catalog = self.session.catalog();
        let definition = match name {
            "pg_get_indexdef" => {
                let column = self.integer(1).unwrap_or(0).max(0) as usize;
                let part = IndexPart { column, pretty: self.boolean(2) };
                catalog.index(oid).map(|(table, position)| {
                    deparse::with_search_path(self.session.search_path(), || {
                        deparse::index_definition(&catalog, table, position, part)
                    })
                })
            }
            "pg_get_constraintdef" => {
                let name_of = |oid| relation_name(self.session, &catalog, oid).unwrap_or_default();
                deparse::with_search_path(self.session.search_path(), || {
                    deparse::constraint_definition(&catalog, oid, self.boolean(1), &name_of)
                })
            }
            "pg_get_statisticsobjdef" | "pg_get_statisticsobjdef_columns" => {
                catalog.statistics(oid).map(|(table, it)| {
                    deparse::with_search_path(self.session.search_path(), || {
                        match name.ends_with("columns") {
                            true => deparse::statistics::keys(&catalog, table, it),
                            false => deparse::statistics::definition(&catalog, table, it),
                        }
                    })
                })
            }
            // The system relations already hold expressions as SQL text, for this search path.
            "pg_get_expr" => self.text(0).map(str::to_owned),
            "pg_get_viewdef" => {
                let oid = match self.text(0) {
                    Some(name) => relation_by_name(self.session, &split_name(name)?)?,
                    None => Some(oid),
                };
                let format = match self.integer(1) {
                    Some(column) => ViewFormat {
                        pretty: true,
                        wrap_column: column.try_into().unwrap_or(usize::MAX),
                    },
                    None => ViewFormat { pretty: self.boolean(1), wrap_column: 0 },
                };
                return Ok(maybe_text(oid.and_then(|oid| self.view_text(oid, format))));
            }
            "pg_get_ruledef" => return Ok(maybe_text(self.rule_text(oid, self.boolean(1)))),
            _ => None,
        };
        Ok(maybe_text(definition))
    }

    fn view_text(&self, oid: Oid, format: ViewFormat) -> Option<String> {
        let namespace = describing_namespace(self.session.catalog(), self.session.search_path());
        let view = namespace.catalog.views.get(&oid)?;
        Some(deparse::print_view(&namespace, &self.session.value_settings(), view, format))
    }

    /// Returns the rule that implements a view. It has the OID of the view.
    fn rule_text(&self, oid: Oid, pretty: bool) -> Option<String> {
        let query = self.view_text(oid, ViewFormat { pretty, wrap_column: 0 })?;
        let catalog = self.session.catalog();
        let name = if pretty {
            relation_name(self.session, &catalog, oid)?
        } else {
            let (schema, name) = deparse::relation_parts(&catalog, oid)?;
            let schema = &catalog.schemas.get(&schema)?.name;
            format!("{}.{}", deparse::quote(schema), deparse::quote(&name))
        };
        Some(format!("CREATE RULE \"_RETURN\" AS\n    ON SELECT TO {name} DO INSTEAD {query}"))
    }

    /// `pg_get_serial_sequence(table, column)`
    pub(super) fn serial_sequence(&self) -> Result<Datum> {
        use cortex_shard_api::{ValueError, ValueErrorKind};
        let (table, column) = (self.text(0).unwrap_or_default(), self.text(1).unwrap_or_default());
        let catalog = self.session.catalog();
        let Some(oid) = relation_by_name(self.session, &split_name(table)?)? else {
            return Err(ValueError::new(
                ValueErrorKind::UndefinedTable,
                format!("relation \"{table}\" does not exist"),
            ));
        };
        // Views, including system views, have no columns with sequences.
        let Some(table) = catalog.tables.get(&oid) else { return Ok(Datum::Null) };
        let Some(position) = table.descriptor.column(column) else {
            return Err(ValueError::new(
                ValueErrorKind::UndefinedColumn,
                format!(
                    "column \"{column}\" of relation \"{}\" does not exist",
                    table.descriptor.name
                ),
            ));
        };
        let owner = Some((table.descriptor.oid, position));
        let sequence = catalog.sequences_of(oid).find(|sequence| sequence.owned_by == owner);
        Ok(match sequence {
            None => Datum::Null,
            Some(sequence) => {
                let schema = catalog.schemas.get(&sequence.schema);
                let schema = schema.map_or("public", |schema| schema.name.as_str());
                text(format!("{}.{}", deparse::quote(schema), deparse::quote(&sequence.name)))
            }
        })
    }
}

impl Call<'_> {
    pub(super) fn index_column_has_property(&self) -> Option<bool> {
        let (catalog, place) =
            (self.session.catalog(), usize::try_from(self.integer(1)? - 1).ok()?);
        let (table, number) = catalog.index(self.oid(0)?)?;
        let (order, is_ordered) = match number.map(|it| &table.descriptor.indexes[it]) {
            Some(index) => (
                index.columns.get(place)?.order(),
                matches!(index.method, cortex_shard_api::descriptor::IndexMethod::Ordered),
            ),
            None => (table.descriptor.primary_key.get(place).map(|_| Default::default())?, true),
        };
        Some(match self.text(2)?.to_ascii_lowercase().as_str() {
            "asc" => is_ordered && !order.descending,
            "desc" => is_ordered && order.descending,
            "nulls_first" => is_ordered && order.nulls_first,
            "nulls_last" => is_ordered && !order.nulls_first,
            "orderable" | "returnable" | "search_array" | "search_nulls" => is_ordered,
            "distance_orderable" => false,
            _ => return None,
        })
    }
}
