//! Plans CREATE, ALTER and DROP STATISTICS. The planner does not use these objects.

use std::collections::BTreeSet;

use cortex_query_planner::{
    PlanError, PlanErrorKind,
    catalog::{
        Table,
        hints::{self, STATISTICS_KINDS, Statistics},
        naming,
        security::denied,
    },
};
use cortex_shard_api::{Oid, ScalarExpr};
use cortex_sql_parser::ddl::{
    QualifiedName,
    statistics::{CreateStatistics, StatisticsChange, StatisticsCommand},
};
use sqlparser::ast::Expr;

use super::{Ddl, storage_hints::statistics_target};

/// Maximum number of columns and expressions of one object, as in PostgreSQL.
const KEYS_MAX: usize = 8;

impl Ddl<'_> {
    pub(crate) fn statistics_command(
        &mut self,
        command: &StatisticsCommand,
    ) -> Result<(), PlanError> {
        match command {
            StatisticsCommand::Create(create) => self.create_statistics(create),
            StatisticsCommand::Alter { name, if_exists, change } => {
                let Some(oid) = self.statistics_or_notice(name, *if_exists)? else { return Ok(()) };
                self.alter_statistics(oid, change)
            }
            StatisticsCommand::Drop { names, if_exists } => {
                let found = names.iter().map(|it| self.statistics_or_notice(it, *if_exists));
                for oid in found.collect::<Result<BTreeSet<_>, _>>()?.into_iter().flatten() {
                    let mut table = self.table_of_statistics(oid)?;
                    self.remove_statistics(&mut table, |it| it.oid == oid);
                    self.catalog.put_table(table);
                }
                Ok(())
            }
        }
    }

    fn create_statistics(&mut self, command: &CreateStatistics) -> Result<(), PlanError> {
        self.require_version(hints::SINCE, "CREATE STATISTICS")?;
        command.table.schema.iter().try_for_each(|it| self.authority().require_usage(it))?;
        let mut table = Table::clone(&*self.table(&command.table)?);
        self.authority().require_owner(table.descriptor.oid)?;
        let schema = match &command.name {
            Some(name) if !self.is_temporary(table.schema) => self.creation_schema(name)?.oid,
            _ => self.require_creation_beside(Some(table.descriptor.oid)).map(|()| table.schema)?,
        };
        // The object would outlive its schema.
        if self.is_temporary(schema) && !self.is_temporary(table.schema) {
            return Err(PlanError::unsupported(
                "statistics of a permanent table cannot be temporary",
                "Name another schema.",
            ));
        }
        if let Some(QualifiedName { name, .. }) = &command.name
            && let Err(error) = self.check_statistics_name(schema, name)
        {
            if !command.if_not_exists {
                return Err(error);
            }
            self.notice("42710", format!("{}, skipping", error.message));
            return Ok(());
        }
        let (columns, expressions) = self.statistics_keys(&table, command)?;
        let kinds = kinds_of(command, columns.len())?;
        let oid = self.catalog.ids.oid()?;
        let name = String::new();
        let mut new = Statistics { oid, schema, name, kinds, columns, expressions, target: None };
        new.name = match &command.name {
            Some(name) => name.name.clone(),
            None => self.statistics_name(&table, &new),
        };
        let message = "has no effect: CortexDB collects statistics of single columns";
        self.notice("00000", format!("statistics object \"{}\" {message}", new.name));
        table.hints.statistics.push(new);
        self.catalog.put_table(table);
        Ok(())
    }

    /// Binds the columns and the expressions after ON.
    fn statistics_keys(
        &self,
        table: &Table,
        command: &CreateStatistics,
    ) -> Result<(BTreeSet<usize>, Vec<ScalarExpr>), PlanError> {
        if command.keys.len() > KEYS_MAX {
            let message = format!("cannot have more than {KEYS_MAX} columns in statistics");
            return Err(PlanError::new(PlanErrorKind::TooManyColumns, message));
        }
        let duplicate = |what: &str| {
            let message = format!("duplicate {what} in statistics definition");
            Err(PlanError::new(PlanErrorKind::DuplicateColumn, message))
        };
        let (mut columns, mut expressions) = (BTreeSet::new(), Vec::<ScalarExpr>::new());
        for key in &command.keys {
            match self.statistics_key(table, &key.expr)? {
                ScalarExpr::Column { position, .. } if columns.insert(position) => {}
                ScalarExpr::Column { .. } => return duplicate("column name"),
                expr if expressions.iter().any(|it| it.is_same(&expr)) => {
                    return duplicate("expression");
                }
                expr => expressions.push(expr),
            }
        }
        Ok((columns, expressions))
    }

    /// Binds a key in the form that prints as it was written.
    fn statistics_key(&self, table: &Table, key: &Expr) -> Result<ScalarExpr, PlanError> {
        let (binder, namespace) = (self.env.binder, self.namespace());
        let ty = binder.expression(&namespace, table, key)?.ty();
        binder.generation(&namespace, table, &table.descriptor.name, ty, key)
    }

    /// Returns a free name that consists of the names of the table and the keys.
    pub(crate) fn statistics_name(&self, table: &Table, statistics: &Statistics) -> String {
        let columns = statistics.columns.iter().map(|it| &*table.descriptor.columns[*it].name);
        let keys =
            naming::joined_columns(columns.chain(statistics.expressions.iter().map(|_| "expr")));
        naming::choose(&table.descriptor.name, Some(&keys), "stat", |name| {
            self.check_statistics_name(statistics.schema, name).is_err()
                || table.hints.statistics.iter().any(|it| it.name == name)
        })
    }

    /// Fails with 42710 if the name is taken.
    fn check_statistics_name(&self, schema: Oid, name: &str) -> Result<(), PlanError> {
        if self.catalog.statistics_named(schema, name).next().is_none() {
            return Ok(());
        }
        let message = format!("statistics object \"{name}\" already exists");
        Err(PlanError::new(PlanErrorKind::DuplicateObject, message))
    }

    fn alter_statistics(&mut self, oid: Oid, change: &StatisticsChange) -> Result<(), PlanError> {
        let mut table = self.table_of_statistics(oid)?;
        let (owner, is_temporary) = (table.owner, self.is_temporary(table.schema));
        for statistics in table.hints.statistics.iter_mut().filter(|it| it.oid == oid) {
            match change {
                StatisticsChange::OwnerTo(role) if self.role(role)? == owner => {}
                StatisticsChange::OwnerTo(_) => {
                    let name = &statistics.name;
                    let message = format!("statistics object \"{name}\" keeps its table's owner");
                    self.notice("00000", message);
                }
                StatisticsChange::RenameTo(name) => {
                    self.check_statistics_name(statistics.schema, name)?;
                    statistics.name.clone_from(name);
                }
                StatisticsChange::SetSchema(schema) => {
                    let (schema, name) = (Some(schema.clone()), statistics.name.clone());
                    let to =
                        self.creation_schema(&QualifiedName { schema, name, position: None })?;
                    if is_temporary || self.is_temporary(to.oid) {
                        let message = "cannot move objects into or out of temporary schemas";
                        return Err(PlanError::new(PlanErrorKind::Unsupported, message));
                    } else if to.oid != statistics.schema {
                        self.check_statistics_name(to.oid, &statistics.name)?;
                    }
                    statistics.schema = to.oid;
                }
                StatisticsChange::SetTarget(n) => statistics.target = statistics_target(*n),
            }
        }
        self.catalog.put_table(table);
        Ok(())
    }

    /// Resolves the name of an object whose table the current role owns.
    pub(crate) fn own_statistics(&self, name: &QualifiedName) -> Result<Oid, PlanError> {
        let path = match &name.schema {
            Some(schema) => {
                self.authority().require_usage(schema).map(|()| vec![schema.clone()])?
            }
            None => self.authority().usable_schemas(self.env.search_path),
        };
        let found = self.catalog.statistics_in_path(&path, &name.name);
        let Some((table, found)) = found.and_then(|it| self.catalog.statistics(it)) else {
            let message = format!("statistics object \"{name}\" does not exist");
            return Err(PlanError::new(PlanErrorKind::UndefinedObject, message));
        };
        if !self.authority().acts_as(table.owner) {
            return Err(denied(format!("must be owner of statistics object {name}")));
        }
        Ok(found.oid)
    }

    fn statistics_or_notice(
        &mut self,
        name: &QualifiedName,
        if_exists: bool,
    ) -> Result<Option<Oid>, PlanError> {
        match self.own_statistics(name) {
            Err(error) if if_exists && error.kind == PlanErrorKind::UndefinedObject => {
                self.notice("00000", format!("{}, skipping", error.message));
                Ok(None)
            }
            found => found.map(Some),
        }
    }

    fn table_of_statistics(&self, oid: Oid) -> Result<Table, PlanError> {
        let table = self.catalog.statistics(oid).map_or(Oid::INVALID, |it| it.0.descriptor.oid);
        Ok(Table::clone(&*self.table_by_oid(table)?))
    }

    /// Removes statistics objects with their comments.
    pub(crate) fn remove_statistics(
        &mut self,
        table: &mut Table,
        is_removed: impl Fn(&Statistics) -> bool,
    ) {
        for removed in table.hints.statistics.extract_if(.., |it| is_removed(it)) {
            self.catalog.remove_comments(removed.oid);
        }
    }

    /// Binds the expressions on a column again after its type has changed.
    pub(crate) fn rebind_statistics(
        &self,
        table: &mut Table,
        position: usize,
    ) -> Result<(), PlanError> {
        let mut all = table.hints.statistics.clone();
        for statistics in all.iter_mut().filter(|it| it.used_columns().contains(&position)) {
            for expr in &mut statistics.expressions {
                *expr = self.statistics_key(table, &self.reread(table, expr)?)?;
            }
        }
        table.hints.statistics = all;
        Ok(())
    }

    /// Renames the objects of a restored table whose names others have taken meanwhile.
    pub(crate) fn rename_restored_statistics(&mut self, oid: Oid) -> Result<(), PlanError> {
        for at in 0..self.table_by_oid(oid)?.hints.statistics.len() {
            let table = self.table_by_oid(oid)?;
            let old = &table.hints.statistics[at];
            if self.catalog.statistics_named(old.schema, &old.name).count() > 1 {
                let mut renamed = Table::clone(&table);
                renamed.hints.statistics[at].name = self.statistics_name(&table, old);
                self.catalog.put_table(renamed);
            }
        }
        Ok(())
    }
}

/// Returns the letters of the kinds. `n_columns` counts the keys that are no expressions.
fn kinds_of(command: &CreateStatistics, n_columns: usize) -> Result<Vec<char>, PlanError> {
    let (kinds, is_single) = (&command.kinds, command.keys.len() == 1);
    if is_single && n_columns == 0 && !kinds.is_empty() {
        return Err(PlanError::unsupported(
            "when building statistics on a single expression, statistics kinds may not be specified",
            "Leave the kinds out.",
        ));
    }
    if let Some(kind) = kinds.iter().find(|it| STATISTICS_KINDS.iter().all(|known| known.0 != *it))
    {
        let message = format!("unrecognized statistics kind \"{kind}\"");
        return Err(PlanError::new(PlanErrorKind::Syntax, message));
    }
    if is_single && n_columns == 1 {
        let message = "extended statistics require at least 2 columns";
        return Err(PlanError::new(PlanErrorKind::InvalidObjectDefinition, message));
    }
    let is_wanted =
        |name: &str| kinds.is_empty() && !is_single || kinds.iter().any(|it| it == name);
    Ok(STATISTICS_KINDS.iter().filter(|it| is_wanted(it.0)).map(|it| it.1).collect())
}
