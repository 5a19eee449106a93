//! CREATE, ALTER and DROP TRIGGER.

use std::sync::Arc;

use cortex_functions::registry::RECORD_CONSTRUCTOR;
use cortex_query_planner::{
    PlanError, PlanErrorKind,
    bind::{Binder, Clause, Scope, names::table_relation},
    catalog::{
        View,
        routines::TRIGGER,
        security::Privileges,
        triggers::{Trigger, TriggerCondition, TriggerEvent, TriggerMode, TriggerTiming},
    },
};
use cortex_shard_api::{
    Datum, Oid, ScalarExpr, TableDescriptor,
    descriptor::Placement,
    expr::{children_mut, columns_of},
    value::record,
};
use cortex_sql_parser::ddl::{
    ObjectKind, QualifiedName, Triggers,
    routine::{CreateTrigger, RoutineClass, RoutineName},
};

use super::{Ddl, Work, undefined_column, undefined_relation};

fn invalid(message: &str) -> PlanError {
    PlanError::new(PlanErrorKind::InvalidObjectDefinition, message)
}

fn check_form(command: &CreateTrigger, is_view: bool) -> Result<(), PlanError> {
    let wrong = |detail: &str| {
        Err(PlanError::new(
            PlanErrorKind::WrongObjectType,
            format!("\"{}\" is a {}", command.table.name, if is_view { "view" } else { "table" }),
        )
        .with_detail(detail))
    };
    let unsupported = |message: &str| Err(PlanError::new(PlanErrorKind::Unsupported, message));
    let (is_instead, truncates) = (
        command.timing == TriggerTiming::InsteadOf,
        command.events.contains(&TriggerEvent::Truncate),
    );
    let has = |event| command.events.contains(&event);
    match () {
        () if is_instead && !is_view => wrong("Tables cannot have INSTEAD OF triggers."),
        () if is_view && !is_instead && command.is_for_each_row => {
            wrong("Views cannot have row-level BEFORE or AFTER triggers.")
        }
        () if is_view && truncates => wrong("Views cannot have TRUNCATE triggers."),
        () if truncates && command.is_for_each_row => {
            unsupported("TRUNCATE FOR EACH ROW triggers are not supported")
        }
        () if is_instead && !command.is_for_each_row => {
            unsupported("INSTEAD OF triggers must be FOR EACH ROW")
        }
        () if is_instead && command.condition.is_some() => {
            unsupported("INSTEAD OF triggers cannot have WHEN conditions")
        }
        () if is_instead && !command.columns.is_empty() => {
            unsupported("INSTEAD OF triggers cannot have column lists")
        }
        () if command.old_table.is_none() && command.new_table.is_none() => Ok(()),
        () if is_view => wrong("Triggers on views cannot have transition tables."),
        () if command.timing != TriggerTiming::After => {
            Err(invalid("transition table name can only be specified for an AFTER trigger"))
        }
        () if truncates => {
            unsupported("TRUNCATE triggers with transition tables are not supported")
        }
        () if command.events.len() > 1 => unsupported(
            "transition tables cannot be specified for triggers with more than one event",
        ),
        () if !command.columns.is_empty() => {
            unsupported("transition tables cannot be specified for triggers with column lists")
        }
        () if command.new_table.is_some() && has(TriggerEvent::Delete) => {
            Err(invalid("NEW TABLE can only be specified for an INSERT or UPDATE trigger"))
        }
        () if command.old_table.is_some() && has(TriggerEvent::Insert) => {
            Err(invalid("OLD TABLE can only be specified for a DELETE or UPDATE trigger"))
        }
        () if command.old_table == command.new_table => {
            Err(invalid("OLD TABLE name and NEW TABLE name cannot be the same"))
        }
        () => Ok(()),
    }
}

impl Ddl<'_> {
    /// Changes the triggers of a table or view.
    pub(crate) fn edit_triggers(
        &mut self,
        oid: Oid,
        edit: impl FnOnce(&mut Vec<Trigger>),
    ) -> Result<(), PlanError> {
        let old = self.catalog.triggers_of(oid).to_vec();
        let mut triggers = old.clone();
        edit(&mut triggers);
        triggers.sort_by(|left, right| left.name.cmp(&right.name));
        old.iter()
            .filter(|old| triggers.iter().all(|it| it.oid != old.oid))
            .for_each(|it| self.catalog.remove_comments(it.oid));
        if triggers == old {
            return Ok(());
        }
        if let Some(table) = self.catalog.tables.get(&oid) {
            // Shards then reject a gateway that does not know the change.
            self.work.push(Work::Lock(table.descriptor.clone()));
            let table = self.next_version(oid)?;
            self.catalog.put_table(cortex_query_planner::catalog::Table { triggers, ..table });
        } else if let Some(view) = self.catalog.views.get(&oid) {
            self.catalog.put_view(View { triggers, ..View::clone(view) });
        }
        Ok(())
    }

    fn trigger_relation(&self, name: &QualifiedName) -> Result<Oid, PlanError> {
        name.schema.iter().try_for_each(|schema| self.authority().require_usage(schema))?;
        let oid = self.lookup(name)?.ok_or_else(|| undefined_relation(name))?;
        match self.kind_of(oid) {
            ObjectKind::Table | ObjectKind::View => Ok(oid),
            _ => Err(PlanError::new(
                PlanErrorKind::WrongObjectType,
                format!("relation \"{}\" cannot have triggers", name.name),
            )),
        }
    }

    /// Finds a trigger of a relation that the role owns. Returns the OIDs of both.
    pub(crate) fn trigger(
        &self,
        name: &str,
        table: &QualifiedName,
    ) -> Result<(Oid, Oid), PlanError> {
        let relation = self.trigger_relation(table)?;
        self.authority().require_owner(relation)?;
        let found = self.catalog.triggers_of(relation).iter().find(|it| it.name == name);
        found.map(|it| (relation, it.oid)).ok_or_else(|| missing(name, &table.name))
    }

    fn trigger_condition(
        &self,
        command: &CreateTrigger,
        relation: Oid,
    ) -> Result<Option<TriggerCondition>, PlanError> {
        let Some(condition) = &command.condition else { return Ok(None) };
        let table = match self.catalog.views.get(&relation) {
            Some(view) => Arc::new(cortex_catalog::new_table::view_as_table(view)),
            None => self.table_by_oid(relation)?,
        };
        let width = table.descriptor.columns.len().max(1);
        let relations = vec![
            table_relation(&table, Some("old"), 0, 0, None),
            table_relation(&table, Some("new"), 1, width, None),
        ];
        let scope = Scope {
            visible: relations.iter().flat_map(|it| it.columns.clone()).collect(),
            relations,
            ..Scope::empty()
        };
        let namespace = self.namespace();
        let principal =
            cortex_query_planner::bind::security::Principal::of_role(self.env.current_role);
        let mut binder = Binder::for_principal(
            principal,
            &namespace,
            &self.env.eval.settings,
            "".into(),
            Vec::new(),
        );
        binder.routines.keeps_calls = true;
        let expr = binder.bind_predicate(&condition.expr, &scope, Clause::Where)?.to_row_scalar();
        let expr = expr.ok_or_else(|| {
            PlanError::unsupported(
                "cannot use subquery in trigger WHEN condition",
                "Test the condition in the trigger function.",
            )
        })?;
        let read = columns_of(&expr);
        let is_generated =
            |it: &usize| *it >= width && table.descriptor.generation(it - width).is_some();
        Err(invalid(match () {
            () if !command.is_for_each_row && !read.is_empty() => {
                "statement trigger's WHEN condition cannot reference column values"
            }
            () if command.events.contains(&TriggerEvent::Insert)
                && read.iter().any(|it| *it < width) =>
            {
                "INSERT trigger's WHEN condition cannot reference OLD values"
            }
            () if command.events.contains(&TriggerEvent::Delete)
                && read.iter().any(|it| *it >= width) =>
            {
                "DELETE trigger's WHEN condition cannot reference NEW values"
            }
            () if command.timing == TriggerTiming::Before && read.iter().any(is_generated) => {
                "BEFORE trigger's WHEN condition cannot reference NEW generated columns"
            }
            () => {
                return Ok(Some(TriggerCondition {
                    expr: with_whole_rows(expr, &table.descriptor, width),
                    width,
                }));
            }
        }))
    }

    pub(crate) fn create_trigger(&mut self, command: &CreateTrigger) -> Result<(), PlanError> {
        let relation = self.trigger_relation(&command.table)?;
        check_form(command, !self.catalog.tables.contains_key(&relation))?;
        self.authority().require(relation, Privileges::TRIGGER)?;
        let condition = self.trigger_condition(command, relation)?;
        let function = self.routine(&RoutineName {
            class: RoutineClass::Function,
            name: command.function.clone(),
            parameters: Some(Vec::new()),
        })?;
        self.authority().require(function.oid, Privileges::EXECUTE)?;
        if function.returns != TRIGGER {
            return Err(invalid(&format!("function {} must return type trigger", function.name)));
        }
        if self.is_temporary(function.schema)
            && !self
                .catalog
                .securable(relation)
                .and_then(|it| it.schema)
                .is_some_and(|it| self.is_temporary(it))
        {
            return Err(PlanError::unsupported(
                "the trigger of a permanent relation cannot use a temporary function",
                "Create the function in a permanent schema.",
            ));
        }
        let (known, mut columns) =
            (self.catalog.relation_columns(relation).unwrap_or_default(), Vec::new());
        for name in &command.columns {
            let (position, _) = known
                .iter()
                .find(|it| it.1 == name)
                .ok_or_else(|| undefined_column(name, &command.table.name))?;
            if columns.contains(position) {
                return Err(PlanError::new(
                    PlanErrorKind::DuplicateColumn,
                    format!("column \"{name}\" specified more than once"),
                ));
            }
            columns.push(*position);
        }
        let oid = match self.catalog.triggers_of(relation).iter().find(|it| it.name == command.name)
        {
            Some(old) if command.or_replace && old.constraint.is_none() => old.oid,
            Some(_) => return Err(duplicate(&command.name, &command.table.name)),
            None => self.catalog.ids.oid()?,
        };
        let mut events = command.events.clone();
        events.sort_unstable();
        let trigger = Trigger {
            oid,
            name: command.name.clone(),
            timing: command.timing,
            events,
            columns,
            is_for_each_row: command.is_for_each_row,
            condition,
            function: function.oid,
            arguments: command.arguments.clone(),
            mode: TriggerMode::Origin,
            old_table: command.old_table.clone(),
            new_table: command.new_table.clone(),
            constraint: command.is_constraint.then(|| self.catalog.ids.oid()).transpose()?,
            deferral: command.deferral,
            referenced: command
                .referenced
                .as_ref()
                .map(|it| self.trigger_relation(it))
                .transpose()?,
        };
        let is_sharded = self.catalog.tables.get(&relation).is_some_and(|it| {
            matches!(it.descriptor.placement, Placement::Hash { .. } | Placement::Range { .. })
        });
        if is_sharded
            && ["insert ", "update ", "delete "]
                .iter()
                .any(|verb| function.body.to_lowercase().contains(verb))
        {
            self.notice("00000", "a statement commits on several shards unless the tables that this trigger writes are co-located with its own");
        }
        self.edit_triggers(relation, |all| {
            all.retain(|it| it.oid != oid);
            all.push(trigger);
        })
    }

    pub(crate) fn rename_trigger(
        &mut self,
        name: &str,
        table: &QualifiedName,
        to: &str,
    ) -> Result<(), PlanError> {
        let (relation, oid) = self.trigger(name, table)?;
        if self.catalog.triggers_of(relation).iter().any(|it| it.name == to && it.oid != oid) {
            return Err(duplicate(to, &table.name));
        }
        self.edit_triggers(relation, |all| {
            all.iter_mut().filter(|it| it.oid == oid).for_each(|it| to.clone_into(&mut it.name))
        })
    }

    pub(crate) fn drop_trigger(
        &mut self,
        name: &str,
        table: &QualifiedName,
        if_exists: bool,
    ) -> Result<(), PlanError> {
        match self.trigger(name, table) {
            Ok((relation, oid)) => {
                self.edit_triggers(relation, |all| all.retain(|it| it.oid != oid))
            }
            Err(error) if if_exists && error.message.ends_with("does not exist") => {
                self.notice(
                    "00000",
                    format!("{}, skipping", error.message.replace("for table", "for relation")),
                );
                Ok(())
            }
            Err(error) => Err(error),
        }
    }

    /// Enables or disables the user's triggers of a table.
    pub(crate) fn set_trigger_mode(
        &mut self,
        oid: Oid,
        which: &Triggers,
        mode: TriggerMode,
    ) -> Result<(), PlanError> {
        let is_meant =
            |trigger: &Trigger| !matches!(which, Triggers::Named(name) if *name != trigger.name);
        if let Triggers::Named(name) = which
            && !self.catalog.triggers_of(oid).iter().any(is_meant)
        {
            return Err(missing(name, &self.table_by_oid(oid)?.descriptor.name));
        }
        self.edit_triggers(oid, |all| {
            all.iter_mut().filter(|it| is_meant(it)).for_each(|it| it.mode = mode)
        })
    }
}

fn missing(name: &str, table: &str) -> PlanError {
    PlanError::new(
        PlanErrorKind::UndefinedObject,
        format!("trigger \"{name}\" for table \"{table}\" does not exist"),
    )
}

fn duplicate(name: &str, table: &str) -> PlanError {
    PlanError::new(
        PlanErrorKind::DuplicateObject,
        format!("trigger \"{name}\" for relation \"{table}\" already exists"),
    )
}

/// Replaces `OLD.*` and `NEW.*` with references to the whole rows, which include later columns.
fn with_whole_rows(mut expr: ScalarExpr, table: &TableDescriptor, width: usize) -> ScalarExpr {
    if let ScalarExpr::Call { function, args, ty } = &expr
        && function.starts_with(RECORD_CONSTRUCTOR)
        && let [
            ScalarExpr::Literal { value: Datum::Text(template), .. },
            _,
            ScalarExpr::Column { position, .. },
            ..,
        ] = &args[..]
        && record::fields(template).map(|it| it.name).eq(table.live_columns().map(|it| &it.1.name))
    {
        return ScalarExpr::Column { position: 2 * width + position / width, ty: *ty };
    }
    for child in children_mut(&mut expr) {
        *child = with_whole_rows(child.clone(), table, width);
    }
    expr
}
