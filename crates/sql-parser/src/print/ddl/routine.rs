//! Prints the commands for routines, triggers and composite types.

use super::Printer;
use crate::ddl::{
    AttributeChange, AttributeDefinition, DefaultsChange,
    routine::{
        BodyForm, CreateAggregate, CreateRoutine, CreateTrigger, ParameterDefinition,
        ParameterMode, RoutineChange, RoutineCommand, RoutineName, RoutineOption, TriggerEvent,
        TypeName,
    },
};

impl Printer {
    pub(super) fn routine_command(&mut self, command: &RoutineCommand) -> &mut Self {
        match command {
            RoutineCommand::Create(routine) => self.create_routine(routine),
            RoutineCommand::CreateAggregate(aggregate) => {
                let CreateAggregate { name, or_replace, parameters, options } = &**aggregate;
                self.text("CREATE ").text_if(*or_replace, "OR REPLACE ").text("AGGREGATE ");
                self.qualified(name).text("(").text_if(parameters.is_empty(), "*");
                self.list(parameters, Self::parameter).text(")").definition_options(options)
            }
            RoutineCommand::Alter { target, change } => {
                self.text("ALTER ").routine_class(target).routine_name(target);
                match change {
                    RoutineChange::Options(options) => self.routine_options(options),
                    RoutineChange::RenameTo(name) => self.text(" RENAME TO ").label(name),
                    RoutineChange::OwnerTo(owner) => self.text(" OWNER TO ").role(owner),
                    RoutineChange::SetSchema(schema) => self.text(" SET SCHEMA ").label(schema),
                }
            }
            RoutineCommand::Drop { targets, if_exists, cascade } => {
                self.optional("DROP ", &targets.first(), |it, first| it.routine_class(first));
                self.if_exists(*if_exists).list(targets, Self::routine_name).cascade(*cascade)
            }
            RoutineCommand::CreateTrigger(trigger) => self.create_trigger(trigger),
            RoutineCommand::RenameTrigger { name, table, to } => {
                self.text("ALTER TRIGGER ").label(name).text(" ON ").qualified(table);
                self.text(" RENAME TO ").label(to)
            }
            RoutineCommand::DropTrigger { name, table, if_exists } => {
                self.text("DROP TRIGGER ").if_exists(*if_exists).label(name);
                self.text(" ON ").qualified(table)
            }
        }
    }

    pub(super) fn routine_class(&mut self, target: &RoutineName) -> &mut Self {
        self.text(&target.class.word().to_uppercase()).text(" ")
    }

    pub(super) fn routine_name(&mut self, target: &RoutineName) -> &mut Self {
        self.qualified(&target.name).optional("(", &target.parameters, |it, parameters| {
            it.list(parameters, Self::parameter).text(")")
        })
    }

    fn parameter(&mut self, parameter: &ParameterDefinition) -> &mut Self {
        let ParameterDefinition { name, mode, ty, default } = parameter;
        let mode = mode.filter(|mode| *mode != ParameterMode::Table);
        self.optional("", &mode, |it, mode| it.text(mode.keyword()).text(" "));
        self.optional("", name, |it, name| it.quoted(name, '"').text(" ")).declared_type(ty);
        self.optional(" DEFAULT ", default, Self::source)
    }

    pub(in crate::print) fn declared_type(&mut self, ty: &TypeName) -> &mut Self {
        match ty {
            TypeName::BuiltIn(ty) => self.column_type(*ty, None),
            TypeName::Named(named) => self.qualified(&named.name).text_if(named.is_array, "[]"),
            TypeName::OfColumn(parts) => self.dotted(parts).text("%TYPE"),
            TypeName::OfRow(name) => self.qualified(name).text("%ROWTYPE"),
        }
    }

    fn create_routine(&mut self, routine: &CreateRoutine) -> &mut Self {
        let (columns, parameters): (Vec<_>, Vec<_>) = routine
            .parameters
            .iter()
            .cloned()
            .partition(|it| it.mode == Some(ParameterMode::Table));
        self.text("CREATE ").text_if(routine.or_replace, "OR REPLACE ");
        self.text(if routine.is_procedure { "PROCEDURE " } else { "FUNCTION " });
        self.qualified(&routine.name).text("(").list(&parameters, Self::parameter).text(")");
        self.list_clause(" RETURNS TABLE (", &columns, Self::parameter);
        self.text_if(!columns.is_empty(), ")");
        let returns = if routine.returns_set { " RETURNS SETOF " } else { " RETURNS " };
        self.optional(returns, &routine.returns, Self::declared_type);
        self.optional(" LANGUAGE ", &routine.language, |it, language| it.string(language));
        self.routine_options(&routine.options);
        self.optional(" ", &routine.body, |it, (form, text)| match form {
            BodyForm::Quoted => it.text("AS ").string(text),
            BodyForm::Return => it.text(text),
            BodyForm::Atomic => it.text("BEGIN ATOMIC ").text(text).text("; END"),
        })
    }

    fn routine_options(&mut self, options: &[RoutineOption]) -> &mut Self {
        self.separated(options, "", |it, option| it.text(" ").routine_option(option))
    }

    fn routine_option(&mut self, option: &RoutineOption) -> &mut Self {
        match option {
            RoutineOption::Volatility(volatility) => self.text(volatility.keyword()),
            RoutineOption::Strict(true) => self.text("STRICT"),
            RoutineOption::Strict(false) => self.text("CALLED ON NULL INPUT"),
            RoutineOption::SecurityDefiner(true) => self.text("SECURITY DEFINER"),
            RoutineOption::SecurityDefiner(false) => self.text("SECURITY INVOKER"),
            RoutineOption::Leakproof(is_so) => self.text_if(!is_so, "NOT ").text("LEAKPROOF"),
            RoutineOption::Parallel(level) => self.text("PARALLEL ").label(level),
            RoutineOption::Cost(cost) => self.text("COST ").string(cost),
            RoutineOption::Rows(rows) => self.text("ROWS ").string(rows),
            RoutineOption::Setting(DefaultsChange::ResetAll) => self.text("RESET ALL"),
            RoutineOption::Setting(DefaultsChange::Reset(name)) => {
                self.text("RESET ").setting_name(name)
            }
            RoutineOption::Setting(DefaultsChange::Set { name, values }) => {
                self.text("SET ").setting_name(name).text_if(values.is_none(), " FROM CURRENT");
                self.optional(" TO ", values, |it, all| it.list(all, |it, value| it.string(value)))
            }
        }
    }

    fn create_trigger(&mut self, trigger: &CreateTrigger) -> &mut Self {
        self.text("CREATE ").text_if(trigger.or_replace, "OR REPLACE ");
        self.text_if(trigger.is_constraint, "CONSTRAINT ").text("TRIGGER ").label(&trigger.name);
        self.text(" ").text(trigger.timing.keyword()).text(" ");
        self.separated(&trigger.events, " OR ", |it, event| {
            let columns = if *event == TriggerEvent::Update { &trigger.columns[..] } else { &[] };
            it.text(event.keyword()).list_clause(" OF ", columns, |it, name| it.label(name))
        });
        self.text(" ON ").qualified(&trigger.table);
        self.optional(" FROM ", &trigger.referenced, Self::qualified).deferral(trigger.deferral);
        self.text_if(trigger.old_table.is_some() || trigger.new_table.is_some(), " REFERENCING");
        self.optional(" OLD TABLE ", &trigger.old_table, |it, name| it.label(name));
        self.optional(" NEW TABLE ", &trigger.new_table, |it, name| it.label(name));
        self.text_if(trigger.is_for_each_row, " FOR EACH ROW");
        self.optional(" WHEN (", &trigger.condition, |it, when| it.source(when).text(")"));
        self.text(" EXECUTE FUNCTION ").qualified(&trigger.function).text("(");
        self.list(&trigger.arguments, |it, argument| it.string(argument)).text(")")
    }

    pub(super) fn attribute(&mut self, attribute: &AttributeDefinition) -> &mut Self {
        self.label(&attribute.name).text(" ");
        self.declared_type(&attribute.ty).collation(attribute.collation, &None)
    }

    pub(super) fn attribute_change(&mut self, change: &AttributeChange) -> &mut Self {
        match change {
            AttributeChange::Add(attribute) => self.text("ADD ATTRIBUTE ").attribute(attribute),
            AttributeChange::Drop { name, if_exists, cascade } => {
                self.text("DROP ATTRIBUTE ").if_exists(*if_exists).label(name).cascade(*cascade)
            }
            AttributeChange::Rename { name, to } => {
                self.text("RENAME ATTRIBUTE ").label(name).text(" TO ").label(to)
            }
            AttributeChange::SetType(AttributeDefinition { name, ty, collation }) => {
                self.text("ALTER ATTRIBUTE ").label(name).text(" TYPE ");
                self.declared_type(ty).collation(*collation, &None)
            }
        }
    }
}
