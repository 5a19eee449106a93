//! Runs the actions of foreign keys in the gateway, so that the changed rows fire triggers.

use std::sync::Arc;

use cortex_errors::PgError;
use cortex_functions::row_checks::still_referenced;
use cortex_planner::catalog::{Catalog, Table};
use cortex_session_api::parse;
use cortex_shard_api::{
    Datum, Oid, ShardError, SqlType, TableDescriptor,
    descriptor::{ForeignKeyDescriptor, ReferentialAction},
};
use cortex_sql_parser::in_quotes;

use crate::{
    plans::prepare::prepare_now,
    routines::{
        nested::{Rows, run_nested},
        triggers::Event,
    },
    session::Session,
};

/// The statement that changes or finds the children of one parent row.
#[derive(Debug)]
pub(crate) struct Cascade {
    owner: Oid,
    sql: String,
    types: Vec<SqlType>,
    values: Vec<Datum>,
    /// For RESTRICT, the error if the statement finds a child.
    violation: Option<Box<ShardError>>,
}

/// Returns a table whose keys to `parent` have no actions, so that the shard only checks them.
pub(super) fn without_actions(table: &Arc<TableDescriptor>, parent: Oid) -> Arc<TableDescriptor> {
    let mut table = table.clone();
    if table.foreign_keys.iter().any(|key| key.parent == parent) {
        for key in
            Arc::make_mut(&mut table).foreign_keys.iter_mut().filter(|key| key.parent == parent)
        {
            key.on_delete = ReferentialAction::NoAction;
            key.on_update = ReferentialAction::NoAction;
        }
    }
    table
}

impl Cascade {
    /// Returns the actions that a changed or deleted row causes.
    pub(super) fn all_of(catalog: &Catalog, event: &Event) -> Vec<Cascade> {
        let parent = &event.table.descriptor;
        let children = parent.referenced_by.iter().filter_map(|it| catalog.tables.get(it));
        children
            .flat_map(|child| {
                child
                    .descriptor
                    .foreign_keys
                    .iter()
                    .filter(|key| key.parent == parent.oid)
                    .filter_map(|key| Cascade::of(child, key, event))
            })
            .collect()
    }

    fn of(child: &Table, key: &ForeignKeyDescriptor, event: &Event) -> Option<Cascade> {
        let (old, table) = (event.old.as_ref()?, &child.descriptor);
        let is_same =
            |new: &Vec<Datum>| key.parent_columns.iter().all(|it| old[*it].is_identical(&new[*it]));
        if event.new.as_ref().is_some_and(is_same)
            || key.parent_columns.iter().any(|it| old[*it].is_null())
        {
            return None;
        }
        let (name, n_columns) =
            (format!("{}.{}", in_quotes(&table.schema), in_quotes(&table.name)), key.columns.len());
        let each = |columns: &[usize], value: &dyn Fn(usize) -> String, separator: &str| {
            columns
                .iter()
                .enumerate()
                .map(|(index, it)| {
                    format!("{} = {}", in_quotes(&table.columns[*it].name), value(index))
                })
                .collect::<Vec<_>>()
                .join(separator)
        };
        let update = |value: &dyn Fn(usize) -> String| {
            format!("UPDATE {name} SET {}", each(key.set_columns(event.new.is_none()), value, ", "))
        };
        let action = if event.new.is_some() { key.on_update } else { key.on_delete };
        let (head, new) = match (&event.new, action) {
            (_, ReferentialAction::NoAction) => return None,
            (_, ReferentialAction::Restrict) => (format!("SELECT 1 FROM {name}"), None),
            (None, ReferentialAction::Cascade) => (format!("DELETE FROM {name}"), None),
            (Some(new), ReferentialAction::Cascade) => {
                (update(&|index| format!("${}", n_columns + index + 1)), Some(new))
            }
            (_, ReferentialAction::SetNull) => (update(&|_| "NULL".to_owned()), None),
            (_, ReferentialAction::SetDefault) => (update(&|_| "DEFAULT".to_owned()), None),
        };
        let values = [old].into_iter().chain(new).flat_map(|row| {
            key.parent_columns
                .iter()
                .map(|it| (event.table.descriptor.columns[*it].ty.ty, row[*it].clone()))
        });
        let (types, values) = values.unzip();
        let violation = (action == ReferentialAction::Restrict)
            .then(|| Box::new(still_referenced(&event.table.descriptor, table, key, old)));
        let tail = if violation.is_some() { " LIMIT 1 FOR KEY SHARE" } else { "" };
        Some(Cascade {
            owner: child.owner,
            sql: format!(
                "{head} WHERE {}{tail}",
                each(&key.columns, &|index| format!("${}", index + 1), " AND ")
            ),
            types,
            values,
            violation,
        })
    }

    /// Runs the statement as the owner of the child table.
    pub async fn run(self, session: &mut Session) -> Result<(), PgError> {
        let statements = parse::parse_sql_text(&self.sql)?;
        let outer = session.settings.enter_routine(&session.catalog(), Some(self.owner), &[])?;
        session.sync_settings();
        let done = async {
            let types = self.types.into_iter().map(Some).collect();
            let prepared = Arc::new(prepare_now(session, &statements[0], types)?);
            let mut rows = Rows::of(run_nested(session, &prepared, self.values.into()).await?)?;
            match (rows.next().await?, self.violation) {
                (Some(_), Some(violation)) => Err(PgError::from(*violation)),
                _ => Ok(()),
            }
        }
        .await;
        session.settings.leave_routine(outer);
        session.sync_settings();
        done.map_err(|mut error| {
            (error.is_stale, error.position) = (false, None);
            error
        })
    }
}
