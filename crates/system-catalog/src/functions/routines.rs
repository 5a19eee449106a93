//! The catalog functions for the user's routines and triggers.

use cortex_planner::catalog::{
    deparse::{
        routine as text_of,
        sql_body::{with_printed_body, with_printed_defaults},
        with_schemas, with_search_path,
    },
    naming::split_qualified,
};
use cortex_shard_api::{Datum, Oid, ValueError, ValueErrorKind};

use super::{Call, Result, maybe_text, text};
use crate::relations::views::describing_namespace;

impl Call<'_> {
    /// Answers a call about a user's routine or trigger. Returns `None` for any other object.
    pub(super) fn about_routine(&self, name: &str) -> Option<Datum> {
        let is_about_routine = name.starts_with("pg_get_function")
            || matches!(self.signature, "text(regproc)" | "text(regprocedure)")
            || matches!(name, "pg_function_is_visible" | "pg_get_triggerdef");
        let (oid, catalog) = (self.oid(0).filter(|_| is_about_routine)?, &self.session.catalog());
        with_search_path(self.session.search_path(), || {
            if name == "pg_get_triggerdef" {
                let (relation, trigger) = catalog.trigger(oid)?;
                return Some(text(text_of::trigger_definition(
                    catalog,
                    relation,
                    trigger,
                    self.boolean(1),
                )));
            }
            let routine = catalog.routines.get(&oid)?;
            let is_visible = || self.visible_routines(None, &routine.name).contains(&oid);
            let shown = || {
                if is_visible() {
                    cortex_planner::catalog::deparse::quote(&routine.name)
                } else {
                    with_schemas(true, || {
                        text_of::in_schema(catalog, routine.schema, &routine.name)
                    })
                }
            };
            let namespace = || describing_namespace(catalog.clone(), self.session.search_path());
            let printed =
                || with_printed_body(&namespace(), &self.session.value_settings(), routine);
            let header =
                || with_printed_defaults(&namespace(), &self.session.value_settings(), routine);
            Some(match name {
                "pg_get_function_arguments" => text(text_of::arguments(catalog, &header(), true)),
                "pg_get_function_identity_arguments" => {
                    text(text_of::arguments(catalog, routine, false))
                }
                "pg_get_function_result" => maybe_text(text_of::result(catalog, routine)),
                "pg_get_function_sqlbody" => maybe_text(text_of::sql_body(&printed())),
                "pg_get_function_arg_default" => maybe_text(
                    header()
                        .parameters
                        .get(usize::try_from(self.integer(1)? - 1).ok()?)?
                        .default
                        .as_ref(),
                ),
                "pg_get_functiondef" if routine.aggregate.is_some() => Datum::Null,
                "pg_get_functiondef" => text(text_of::definition(catalog, &printed())),
                "pg_function_is_visible" => Datum::Bool(is_visible()),
                _ if self.signature == "text(regproc)" => text(shown()),
                _ => text(text_of::signature(catalog, &shown(), routine.inputs().map(|it| it.ty))),
            })
        })
    }

    fn visible_routines(&self, schema: Option<String>, name: &str) -> Vec<Oid> {
        let (catalog, path) = (
            self.session.catalog(),
            schema.map_or_else(|| self.session.search_path(), |it| vec![it]),
        );
        let is_in_path =
            |schema: Oid| catalog.schemas.get(&schema).is_some_and(|it| path.contains(&it.name));
        catalog.routines_named(name).filter(|it| is_in_path(it.schema)).map(|it| it.oid).collect()
    }

    /// Finds a user's routine by the text of a `regproc` or `regprocedure`.
    pub(super) fn routine_by_name(
        &self,
        written: &str,
        has_arguments: bool,
    ) -> Result<Option<Oid>> {
        let (name, types) = written
            .trim_end()
            .strip_suffix(')')
            .and_then(|it| it.split_once('('))
            .filter(|_| has_arguments)
            .unwrap_or((written, ""));
        let mut parts = split_qualified(name).unwrap_or_default();
        let name = parts.pop().unwrap_or_default();
        let (catalog, mut found) =
            (self.session.catalog(), self.visible_routines(parts.pop(), &name));
        if has_arguments && !found.is_empty() {
            let type_oid = |name: &str| {
                Call { args: &[text(name.trim())], ..*self }
                    .object_of_name("regtype")
                    .map(|it| it.0)
            };
            let types = types.split_terminator(',').map(type_oid).collect::<Result<Vec<u32>>>()?;
            found.retain(|it| {
                catalog.routines[it].inputs().map(|it| it.ty.oid()).eq(types.iter().copied())
            });
        }
        match found[..] {
            [_, _, ..] if !has_arguments => Err(ValueError::new(
                ValueErrorKind::AmbiguousFunction,
                format!("more than one function named \"{written}\""),
            )),
            _ => Ok(found.first().copied()),
        }
    }
}
