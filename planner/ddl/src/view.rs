//! CREATE VIEW, and the changes that a view prevents. `follow` handles the changes that it allows.

use cortex_functions::collation::Collation;
use cortex_query_planner::{
    PlanError, PlanErrorKind,
    bind::{
        collation::{Collated, not_derived},
        write::updatable::update_obstacle,
    },
    catalog::{CheckOption, Table, View, dependencies::Object},
};
use cortex_shard_api::{Datum, Oid, SqlType, TypeMod, ValueErrorKind, value::text};
use cortex_sql_parser::ddl::{CreateView, unknown_parameter};

use super::Ddl;

/// The protocol version from which all processes keep `View::uses`.
const USES_SINCE: u32 = 11;

/// The protocol version from which all processes keep `View::check_option`.
const CHECK_OPTION_SINCE: u32 = 11;

impl Ddl<'_> {
    pub(crate) fn create_view(&mut self, command: &CreateView) -> Result<(), PlanError> {
        let schema = self.creation_schema(&command.name)?;
        let name = &command.name.name;
        let bound = self.bind_view_query(&command.query)?;
        if command.columns.len() > bound.columns.len() {
            return Err(PlanError::new(
                PlanErrorKind::Syntax,
                "CREATE VIEW specifies more column names than columns",
            ));
        }
        let mut columns = bound.columns;
        for (column, name) in columns.iter_mut().zip(&command.columns) {
            column.0.clone_from(name);
        }
        for (position, (name, _)) in columns.iter().enumerate() {
            if columns[..position].iter().any(|(other, _)| other == name) {
                return Err(PlanError::new(
                    PlanErrorKind::DuplicateColumn,
                    format!("column \"{name}\" specified more than once"),
                ));
            }
        }
        let existing = self.catalog.names.get(&(schema.oid, name.clone())).copied();
        let oid = match existing {
            Some(oid) if command.or_replace => {
                let view = self.catalog.plain_views().find(|view| view.oid == oid);
                let Some(view) = view else {
                    return Err(PlanError::new(
                        PlanErrorKind::WrongObjectType,
                        format!("\"{name}\" is not a view"),
                    ));
                };
                check_replacement(view, &columns, &bound.collated)?;
                if bound.relations.contains(&oid) {
                    return Err(PlanError::new(
                        PlanErrorKind::InvalidObjectDefinition,
                        format!("infinite recursion detected in rules for relation \"{name}\""),
                    ));
                }
                oid
            }
            Some(_) => {
                self.name_taken(&schema, name, false)?;
                return Ok(());
            }
            None => self.catalog.ids.oid()?,
        };
        columns.iter().try_for_each(|(_, ty)| self.check_known(ty.ty))?;
        let message = |name: &str, _| {
            format!("could not determine which collation to use for view column \"{name}\"")
        };
        let mut collations = derived_collations(&columns, &bound.collated, message)?;
        if !self.keeps_collations() {
            collations.clear();
        }
        let replaced = self.catalog.views.get(&oid).map(|it| (it.owner, it.grants.clone()));
        let (owner, grants) = replaced.unwrap_or((self.env.current_role, Default::default()));
        self.catalog.put_view(View {
            oid,
            schema: schema.oid,
            owner,
            name: name.clone(),
            sql: bound.sql,
            columns,
            collations,
            domains: bound.domains,
            depends_on: bound.relations,
            uses: self.recorded(bound.uses).filter(|_| !bound.has_unresolved_names),
            grants,
            triggers: self.catalog.triggers_of(oid).to_vec(),
            ..View::default()
        });
        let level = command.check_option.as_deref().map(|level| ("check_option", Some(level)));
        self.set_view_options(
            oid,
            command.options.iter().map(|(name, value)| (&**name, Some(&**value))).chain(level),
        )
    }

    /// Binds the query of a new view, and reports its warnings.
    pub(crate) fn bind_view_query(
        &mut self,
        query: &sqlparser::ast::Query,
    ) -> Result<crate::BoundQuery, PlanError> {
        let bound = self.env.binder.query(&self.namespace(), query)?;
        self.warn_about(&bound.doubtful_calls);
        Ok(bound)
    }

    /// Sets the options of a view. `None` resets an option.
    pub(crate) fn set_view_options<'o>(
        &mut self,
        oid: Oid,
        options: impl Iterator<Item = (&'o str, Option<&'o str>)>,
    ) -> Result<(), PlanError> {
        let Some(mut view) = self.catalog.views.get(&oid).map(|it| View::clone(it)) else {
            return Ok(());
        };
        for (name, value) in options {
            let flag = || {
                value.map(|value| {
                    self.require_enforcement(name)?;
                    match text::parse(SqlType::Bool, value, &self.env.eval.settings) {
                        Ok(Datum::Bool(is_on)) => Ok(is_on),
                        _ => Err(PlanError::new(
                            PlanErrorKind::InvalidParameterValue,
                            format!("invalid value for boolean option \"{name}\": {value}"),
                        )),
                    }
                })
            };
            match name {
                "check_option" => {
                    view.check_option = value.map(|it| self.check_option(it)).transpose()?
                }
                "security_barrier" => view.is_barrier = flag().transpose()?,
                "security_invoker" => view.is_invoker = flag().transpose()?,
                _ => return Err(unknown_parameter(name).into()),
            }
        }
        let is_checked = view.check_option.is_some();
        self.catalog.put_view(view);
        if is_checked && let Some(reason) = update_obstacle(&self.namespace(), oid)? {
            return Err(PlanError::unsupported(
                "WITH CHECK OPTION is supported only on automatically updatable views",
                reason,
            ));
        }
        Ok(())
    }

    fn check_option(&self, value: &str) -> Result<CheckOption, PlanError> {
        if self.env.version < CHECK_OPTION_SINCE {
            return Err(PlanError::unsupported(
                "WITH CHECK OPTION is not supported while the cluster runs an earlier release",
                "Finish the upgrade of all processes first.",
            ));
        }
        let mut levels = [CheckOption::Local, CheckOption::Cascaded].into_iter();
        levels.find(|level| level.name().eq_ignore_ascii_case(value)).ok_or_else(|| {
            PlanError::new(
                PlanErrorKind::Value(ValueErrorKind::InvalidParameter),
                format!("invalid value for enum option \"check_option\": {value}"),
            )
            .with_detail("Valid values are \"local\" and \"cascaded\".")
        })
    }

    /// Returns the value of `View::uses`. An earlier release would change the text without it.
    pub(crate) fn recorded(&self, uses: Vec<Object>) -> Option<Vec<Object>> {
        (self.env.version >= USES_SINCE).then_some(uses)
    }

    /// Fails with 0A000 and `message` if a view uses the column.
    pub(crate) fn refuse_under_views(
        &self,
        table: &Table,
        position: usize,
        message: &str,
    ) -> Result<(), PlanError> {
        let column = Object::Column(table.descriptor.oid, position);
        self.refuse_used_column(column, &table.descriptor.columns[position].name, message)
    }

    /// Fails with 0A000 and `message` if stored SQL uses the column or attribute.
    pub(crate) fn refuse_used_column(
        &self,
        column: Object,
        name: &str,
        message: &str,
    ) -> Result<(), PlanError> {
        let graph = self.dependency_graph(&[column]);
        let mut dependents = graph.dependents(column);
        let Some(edge) = dependents.find(|edge| {
            matches!(
                edge.dependent,
                Object::Rule(_)
                    | Object::Policy(..)
                    | Object::Trigger(..)
                    | Object::Routine(_)
                    | Object::Member(..)
            )
        }) else {
            return Ok(());
        };
        let message = match edge.dependent {
            Object::Member(..) => {
                "cannot alter type of a column used by a publication WHERE clause"
            }
            _ => message,
        };
        let rule = self.describe(edge.dependent);
        Err(PlanError::new(PlanErrorKind::Unsupported, message)
            .with_detail(format!("{rule} depends on column \"{name}\""))
            .with_hint("Drop that object, change the column, and create it again."))
    }
}

fn check_replacement(
    view: &View,
    columns: &[(String, TypeMod)],
    collated: &[Collated],
) -> Result<(), PlanError> {
    let invalid = |message: String| PlanError::new(PlanErrorKind::InvalidTableDefinition, message);
    if columns.len() < view.columns.len() {
        return Err(invalid("cannot drop columns from view".to_owned()));
    }
    for ((old_name, old_type), (name, ty)) in view.columns.iter().zip(columns) {
        if old_name != name {
            return Err(invalid(format!(
                "cannot change name of view column \"{old_name}\" to \"{name}\""
            ))
            .with_hint(
                "Use ALTER VIEW ... RENAME COLUMN ... to change name of view column instead.",
            ));
        }
        if old_type != ty {
            return Err(invalid(format!(
                "cannot change data type of view column \"{name}\" from {} to {}",
                cortex_shard_api::value::text::type_name(*old_type),
                cortex_shard_api::value::text::type_name(*ty)
            )));
        }
    }
    for (position, ((name, ty), collated)) in columns.iter().zip(collated).enumerate() {
        let old = view.collations.get(position).copied().flatten();
        let old = Collated::of_column(ty.ty, old);
        if let (Some(from), Some(to)) = (old.known(), collated.known())
            && from != to
            && position < view.columns.len()
        {
            return Err(invalid(format!(
                "cannot change collation of view column \"{name}\" from \"{}\" to \"{}\"",
                from.name(),
                to.name()
            )));
        }
    }
    Ok(())
}

/// Returns the collation of each column of a view or table created from a query. Fails with 42P22
/// and the given message if a collation is indeterminate.
pub fn derived_collations(
    columns: &[(String, TypeMod)],
    collated: &[Collated],
    message: impl Fn(&str, SqlType) -> String,
) -> Result<Vec<Option<Collation>>, PlanError> {
    let declared = columns.iter().zip(collated).map(|((name, ty), collated)| match collated {
        Collated::Unclear(..) | Collated::Missing => Err(not_derived(message(name, ty.ty))),
        collated => Ok(collated.declared(ty.ty)),
    });
    let declared = declared.collect::<Result<Vec<_>, _>>()?;
    // Most relations declare no collation.
    Ok(if declared.iter().any(Option::is_some) { declared } else { Vec::new() })
}
