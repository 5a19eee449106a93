//! Creates and alters the local tables, and gives them the triggers that queue their edits.

use std::{collections::BTreeMap, sync::Arc};

use cortex_errors::{PgError, SqlState};
use cortex_functions::quoting::{in_quotes, quote_literal};
use cortex_planner::{
    catalog::{self, Catalog},
    cortexql::is_keyspace,
};
use cortex_sync::protocol::{Column, Layout, Schema, Table};

use super::{
    grants,
    round::{Round, Work, restart},
};
use crate::{
    catalog::oid_by_name,
    session::functions::IS_INCREMENT,
    sync::{access::Access, connection::value, hash_of, storage, to_json},
};

/// Lets one transaction at a time write synced tables. Edits then commit in the order of their IDs,
/// and a pull sees all edits of the rows that it replaces. Unlike an advisory lock, a row lock
/// takes part in the detection of deadlocks with the application's rows.
pub(super) const LOCK_WRITERS: &str = "id FROM cortex_sync.writer_lock WHERE id = 1 FOR UPDATE";

/// The names and events of a table's triggers. All call one function.
const TRIGGERS: [(&str, &str, &str); 2] = [
    ("cortex_sync_lock", "BEFORE INSERT OR UPDATE OR DELETE OR TRUNCATE", "STATEMENT"),
    ("cortex_sync_queue", "AFTER INSERT OR UPDATE OR DELETE", "ROW"),
];

/// Makes the function print values as `text_settings` does.
const FUNCTION_SETTINGS: &str = "SET search_path = pg_catalog, pg_temp SET TimeZone = 'UTC' \
    SET DateStyle = 'ISO' SET IntervalStyle = 'postgres' SET extra_float_digits = 1 \
    SET bytea_output = 'hex'";

const DEPENDENTS_HINT: &str = "Drop the local objects that depend on the table, and sync again.";

pub(super) fn local_table<'c>(
    catalog: &'c Catalog,
    table: &Table,
) -> Option<&'c Arc<catalog::Table>> {
    catalog.tables.get(oid_by_name(catalog, &table.schema, &table.name)?)
}

fn column_sql(column: &Column) -> String {
    let generated =
        column.generated.as_ref().map(|it| format!(" GENERATED ALWAYS AS ({it}) STORED"));
    format!("{} {}{}", in_quotes(&column.name), column.ty, generated.unwrap_or_default())
}

/// True if ALTER TABLE can turn one definition into the other. The rows then need not be copied.
fn is_alterable(old: &Table, new: &Table, is_same_cluster: bool) -> bool {
    let is_kept = |old: &Column| {
        let new = new.columns.iter().find(|it| it.number == old.number);
        new.is_none_or(|new| new.ty == old.ty && new.generated.is_some() == old.generated.is_some())
    };
    (&old.key, &old.options) == (&new.key, &new.options)
        && old.columns.iter().all(is_kept)
        && (is_same_cluster || old.columns == new.columns)
}

impl Round<'_> {
    /// Returns the table whose rows have the keys of this layout.
    pub fn current_table(&self, layout: &Layout) -> Option<&Table> {
        let table = self.schema.tables.iter().find(|it| it.id == layout.table)?;
        let current = table.layout(&self.schema.cluster);
        (current.cluster == layout.cluster && current.key_columns() == layout.key_columns())
            .then_some(table)
    }

    fn function(&self, table: &Table) -> String {
        let subscription = self.subscription.as_deref().unwrap_or_default();
        format!("cortex_sync.queue_{subscription}_{}()", table.id)
    }

    /// Creates the tables again that were dropped here. Fails if edits could escape the queue.
    pub async fn check_tables(&mut self) -> Result<(), PgError> {
        let catalog = self.own.session.catalog();
        let home = storage::home(&catalog)?;
        for table in &self.schema.tables {
            let Some(local) = local_table(&catalog, table) else {
                self.commit_tables(&self.schema.clone(), &mut None).await?;
                return Err(restart("A synced table keeps being dropped."));
            };
            let fires =
                |name| local.triggers.iter().any(|it| it.name == name && it.is_enabled(false));
            let (cause, hint) = if !TRIGGERS.iter().all(|it| fires(it.0)) {
                (
                    "its triggers are missing or disabled",
                    "Enable them, or drop the table to copy it again.",
                )
            } else if !catalog.is_superuser(local.owner) {
                // A superuser writes the pulled rows, and would run the owner's triggers and
                // checks.
                ("its owner is not a superuser", "Use GRANT instead of ALTER TABLE ... OWNER TO.")
            } else if local.descriptor.shards() != Vec::from_iter(home) {
                ("it is not on the shard of schema cortex_sync", "Use cortex.move_schema().")
            } else {
                continue;
            };
            let message =
                format!("could not sync table \"{}\": {cause}", local.descriptor.qualified_name());
            return Err(
                PgError::new(SqlState::OBJECT_NOT_IN_PREREQUISITE_STATE, message).with_hint(hint)
            );
        }
        Ok(())
    }

    /// Changes the local tables to a schema of the cluster, except those that local objects hold.
    pub async fn adopt(&mut self, mut new: Schema) -> Result<(), PgError> {
        let mut held = BTreeMap::new();
        // Each repetition holds one more table.
        loop {
            self.progress.held.clone_from(&held);
            for table in held.keys() {
                self.progress.work.entry(*table).or_default().distrust();
            }
            let mut changing = None;
            let error = match self.commit_tables(&new, &mut changing).await {
                Err(error) if error.code == SqlState::DEPENDENT_OBJECTS_STILL_EXIST => error,
                result => return result,
            };
            self.reload().await?;
            // The IDs of two clusters cannot be mixed.
            let can_hold = |it: &&Table| {
                Some(it.id) == changing
                    && !held.contains_key(&it.id)
                    && self.schema.cluster == new.cluster
            };
            let Some(old) = self.schema.tables.iter().find(can_hold) else {
                return Err(error.with_hint(DEPENDENTS_HINT));
            };
            let cause = error.detail.as_ref().unwrap_or(&error.message).replace('\n', ", ");
            let warning = format!(
                "table \"{}.{}\" is not pulled, because it cannot follow the cluster: {cause}. \
                 {DEPENDENTS_HINT}",
                old.schema, old.name
            );
            held.insert(old.id, warning);
            new.tables
                .retain(|it| it.id != old.id && (&it.schema, &it.name) != (&old.schema, &old.name));
            new.tables.push(old.clone());
        }
    }

    /// Changes the local tables in one transaction. `changing` receives the ID of each old table
    /// before the statements that could drop it or its columns.
    async fn commit_tables(
        &mut self,
        new: &Schema,
        changing: &mut Option<u32>,
    ) -> Result<(), PgError> {
        self.own.command("BEGIN").await?;
        let changed = self.change_tables(new, changing).await;
        self.own.end(changed).await?;
        self.schema = new.clone();
        Ok(())
    }

    async fn change_tables(
        &mut self,
        new: &Schema,
        changing: &mut Option<u32>,
    ) -> Result<(), PgError> {
        let (old, catalog) = (self.schema.clone(), self.own.session.catalog());
        for name in new.extensions.iter().filter(|it| !catalog.has_extension_named(it)) {
            // A table that needs a missing extension reports it.
            self.optional(&format!("CREATE EXTENSION IF NOT EXISTS {} CASCADE", in_quotes(name)))
                .await?;
        }
        let is_same = old.cluster == new.cluster;
        let is_pair = |old: &Table, new: &Table| match is_same {
            true => old.id == new.id,
            false => (&old.schema, &old.name) == (&new.schema, &new.name),
        };
        let mut kept = Vec::new();
        for old in &old.tables {
            *changing = Some(old.id);
            let exists = local_table(&catalog, old).is_some();
            let new = new
                .tables
                .iter()
                .find(|new| exists && is_pair(old, new) && is_alterable(old, new, is_same));
            let is_unchanged = is_same && new.is_some_and(|new| new.layout("") == old.layout(""));
            if !is_unchanged {
                self.own
                    .command(&format!("DROP FUNCTION IF EXISTS {} CASCADE", self.function(old)))
                    .await?;
            }
            if new.is_none() || !is_same {
                self.forget(old.id).await?;
            }
            match new {
                Some(new) => kept.push((old, new, is_unchanged)),
                None if exists => {
                    self.own.command(&format!("DROP TABLE {}", Access::new(old).name)).await?
                }
                None => {}
            }
        }
        // Two tables can have exchanged their names.
        for (old, _, _) in
            kept.iter().filter(|it| (&it.0.schema, &it.0.name) != (&it.1.schema, &it.1.name))
        {
            let sql =
                format!("ALTER TABLE {} RENAME TO cortex_sync_{}", Access::new(old).name, old.id);
            self.own.command(&sql).await?;
        }
        for table in &new.tables {
            let pair = kept.iter().find(|it| it.1.id == table.id);
            *changing = pair.map(|it| it.0.id);
            self.create_schema(&table.schema).await?;
            match pair {
                Some((old, ..)) => self.alter_table(old, table).await?,
                None => self.create_table(table).await?,
            }
            if let Some(old) = old.tables.iter().find(|old| pair.is_none() && is_pair(old, table)) {
                let current = self.own.session.catalog();
                for sql in grants::statements([&catalog, &current], [old, table], is_same) {
                    self.own.command(&sql).await?;
                }
            }
            match pair {
                Some((old, ..)) if is_same && old.revision == table.revision => {}
                Some(_) => self.progress.work.entry(table.id).or_default().distrust(),
                None => {
                    _ = self
                        .progress
                        .work
                        .insert(table.id, Work { copies: true, ..Work::default() })
                }
            }
            if pair.is_none_or(|it| !it.2) {
                self.create_triggers(table, &new.cluster).await?;
            }
        }
        let sql = "UPDATE cortex_sync.subscriptions SET schema = $2 WHERE subscription = $1";
        self.own.execute(sql, &[self.subscription.clone(), Some(to_json(new)?)]).await?;
        self.save_progress().await
    }

    async fn forget(&mut self, table: u32) -> Result<(), PgError> {
        self.progress.work.remove(&table);
        self.progress.warnings.remove(&table);
        let sql = "DELETE FROM cortex_sync.stale_keys WHERE subscription = $1 AND table_id = $2";
        self.own.execute(sql, &[self.subscription.clone(), value(table)]).await.map(drop)
    }

    /// Runs a statement that the table can do without. Returns its error, unless a retry could
    /// help.
    async fn optional(&mut self, sql: &str) -> Result<Option<PgError>, PgError> {
        self.own.command("SAVEPOINT optional").await?;
        let error = match self.own.command(sql).await {
            Err(error) if !["0A", "22", "23", "3F", "42"].contains(&&error.code.0[..2]) => {
                return Err(error);
            }
            result => result.err(),
        };
        if error.is_some() {
            self.own.command("ROLLBACK TO optional").await?;
        }
        self.own.command("RELEASE optional").await.map(|()| error)
    }

    /// Like `optional`, with a warning about the missing part.
    async fn try_to_add(&mut self, table: &Table, part: &str, sql: &str) -> Result<bool, PgError> {
        let Some(error) = self.optional(sql).await? else { return Ok(true) };
        let warning =
            format!("table \"{}.{}\" lacks {part}: {}", table.schema, table.name, error.message);
        let warnings = self.progress.warnings.entry(table.id).or_default();
        warnings.extend((!warnings.contains(&warning)).then_some(warning));
        Ok(false)
    }

    async fn create_schema(&mut self, name: &str) -> Result<(), PgError> {
        let catalog = self.own.session.catalog();
        match storage::home(&catalog)?.filter(|_| catalog.schema_by_name(name).is_none()) {
            Some(home) => {
                self.own
                    .command(&format!("CREATE SCHEMA {} WITH (home = {home})", in_quotes(name)))
                    .await
            }
            None => Ok(()),
        }
    }

    async fn create_table(&mut self, table: &Table) -> Result<(), PgError> {
        let access = Access::new(table);
        if local_table(&self.own.session.catalog(), table).is_some() {
            let message = format!(
                "could not sync table \"{}.{}\": it already exists",
                table.schema, table.name
            );
            return Err(PgError::new(SqlState::DUPLICATE_TABLE, message)
                .with_hint("Drop or rename the local table. A subscription creates its tables."));
        }
        let options =
            table.options.iter().map(|it| format!("{} = {}", in_quotes(it.0), quote_literal(it.1)));
        let options = Vec::from_iter(options).join(", ");
        let options = if options.is_empty() { options } else { format!("WITH ({options})") };
        let create = |columns: Vec<&Column>| {
            let columns = Vec::from_iter(columns.into_iter().map(column_sql)).join(", ");
            format!(
                "CREATE TABLE {} ({columns}, PRIMARY KEY ({})) {options}",
                access.name,
                access.list(&access.key)
            )
        };
        let has_generated = table.columns.len() > access.columns.len();
        if !(has_generated
            && self
                .try_to_add(table, "its generated columns", &create(table.columns.iter().collect()))
                .await?)
        {
            self.own.command(&create(table.stored().collect())).await?;
        }
        let plain = |it: &Column| Column { not_null: false, default: None, ..it.clone() };
        let columns = table.columns.iter().map(plain).collect();
        self.set_properties(&Table { columns, indexes: Default::default(), ..table.clone() }, table)
            .await
    }

    async fn alter_table(&mut self, old: &Table, new: &Table) -> Result<(), PgError> {
        if (&old.schema, &old.name) != (&new.schema, &new.name) {
            let moved =
                |schema: &str| format!("ALTER TABLE {}.cortex_sync_{}", in_quotes(schema), old.id);
            if old.schema != new.schema {
                self.own
                    .command(&format!(
                        "{} SET SCHEMA {}",
                        moved(&old.schema),
                        in_quotes(&new.schema)
                    ))
                    .await?;
            }
            self.own
                .command(&format!("{} RENAME TO {}", moved(&new.schema), in_quotes(&new.name)))
                .await?;
        }
        let alter = format!("ALTER TABLE {}", Access::new(new).name);
        let catalog = self.own.session.catalog();
        let exists = |it: &&Column| {
            local_table(&catalog, new).is_some_and(|own| own.descriptor.column(&it.name).is_some())
        };
        let mut renamed = Vec::new();
        // A generated column comes after its inputs.
        for column in old.columns.iter().rev().filter(exists) {
            let (name, aside) = (in_quotes(&column.name), format!("cortex_sync_{}", column.number));
            match new.columns.iter().find(|it| it.number == column.number) {
                None => self.own.command(&format!("{alter} DROP COLUMN {name}")).await?,
                Some(new) if new.name == column.name => {}
                Some(new) => {
                    self.own.command(&format!("{alter} RENAME COLUMN {name} TO {aside}")).await?;
                    renamed
                        .push(format!("{alter} RENAME COLUMN {aside} TO {}", in_quotes(&new.name)));
                }
            }
        }
        for sql in renamed {
            self.own.command(&sql).await?;
        }
        for column in
            new.columns.iter().filter(|it| old.columns.iter().all(|old| old.number != it.number))
        {
            let sql = format!("{alter} ADD COLUMN {}", column_sql(column));
            match column.generated {
                Some(_) => {
                    _ = self.try_to_add(new, &format!("column \"{}\"", column.name), &sql).await?
                }
                None => self.own.command(&sql).await?,
            }
        }
        self.set_properties(old, new).await
    }

    /// Changes the defaults, the NOT NULL constraints and the indexes.
    async fn set_properties(&mut self, old: &Table, new: &Table) -> Result<(), PgError> {
        let table = Access::new(new).name;
        for column in new.stored() {
            let old = old.columns.iter().find(|it| it.number == column.number);
            let alter = format!("ALTER TABLE {table} ALTER COLUMN {}", in_quotes(&column.name));
            if old.is_some_and(|it| it.default.is_some() && it.default != column.default) {
                self.own.command(&format!("{alter} DROP DEFAULT")).await?;
            }
            if let Some(default) = column
                .default
                .as_ref()
                .filter(|it| old.and_then(|old| old.default.as_ref()) != Some(it))
            {
                let part = format!("the default of column \"{}\"", column.name);
                self.try_to_add(new, &part, &format!("{alter} SET DEFAULT {default}")).await?;
            }
            match (old.is_some_and(|it| it.not_null), column.not_null) {
                (true, false) => self.own.command(&format!("{alter} DROP NOT NULL")).await?,
                // The rows of a new column get their values later. The cluster checks them anyway.
                (false, true) => _ = self.optional(&format!("{alter} SET NOT NULL")).await?,
                _ => {}
            }
        }
        for (name, _) in old.indexes.iter().filter(|it| new.indexes.get(it.0) != Some(it.1)) {
            self.optional(&format!("DROP INDEX {}.{}", in_quotes(&new.schema), in_quotes(name)))
                .await?;
        }
        for (name, method) in new.indexes.iter().filter(|it| old.indexes.get(it.0) != Some(it.1)) {
            let sql = format!("CREATE INDEX {} ON {table} {method}", in_quotes(name));
            self.try_to_add(new, &format!("index \"{name}\""), &sql).await?;
        }
        Ok(())
    }

    async fn create_triggers(&mut self, table: &Table, cluster: &str) -> Result<(), PgError> {
        let (access, layout, function) =
            (Access::new(table), table.layout(cluster), self.function(table));
        let row = vec![value(hash_of(&layout)?), Some(to_json(&layout)?)];
        self.own
            .insert("INSERT INTO cortex_sync.layouts", &[row], "ON CONFLICT DO NOTHING")
            .await?;
        // Unlike a cast, `concat` uses the output function of the type.
        let values = |row: &str| {
            let text = |it| format!("CASE WHEN {row}.{it} IS NOT NULL THEN concat({row}.{it}) END");
            Vec::from_iter(access.columns.iter().map(text)).join(", ")
        };
        let catalog = self.own.session.catalog();
        let has_counters =
            local_table(&catalog, table).is_some_and(|it| is_keyspace(&it.descriptor));
        let is_increment = format!("current_setting('{IS_INCREMENT}')::boolean");
        // Names of columns go in last, so that none is taken for a placeholder.
        let body = include_str!("capture.sql")
            .replace("{lock}", LOCK_WRITERS)
            .replace("{subscription}", self.subscription.as_deref().unwrap_or_default())
            .replace("{layout}", &format!("'{}'", hash_of(&layout)?))
            .replace("{is_increment}", if has_counters { &is_increment } else { "false" });
        let parts = Vec::from_iter(body.split("{values}"));
        let body = [parts[0], &values("OLD"), parts[1], &values("NEW"), parts[2]].concat();
        let sql = format!(
            "CREATE FUNCTION {function} RETURNS trigger LANGUAGE plpgsql SECURITY DEFINER \
             {FUNCTION_SETTINGS} AS {}",
            quote_literal(&body)
        );
        self.own.command(&sql).await?;
        self.own.command(&format!("REVOKE ALL ON FUNCTION {function} FROM PUBLIC")).await?;
        for (name, events, level) in TRIGGERS {
            let table = &access.name;
            let sql = format!(
                "CREATE TRIGGER {name} {events} ON {table} FOR EACH {level} EXECUTE FUNCTION {function}"
            );
            self.own.command(&sql).await?;
        }
        Ok(())
    }

    /// Removes the triggers and the state of the subscription. A repetition finishes the work.
    pub async fn detach(&mut self) -> Result<(), PgError> {
        // A dump without data has the functions, but no state that lists their tables.
        let sql = "SELECT proname FROM pg_proc \
                   WHERE pronamespace = 'cortex_sync'::regnamespace AND starts_with(proname, $1)";
        let prefix = format!("queue_{}_", self.subscription.as_deref().unwrap_or_default());
        for name in self.own.query(sql, &[Some(prefix)]).await?.into_iter().flatten().flatten() {
            let sql = format!("DROP FUNCTION cortex_sync.{}() CASCADE", in_quotes(&name));
            self.own.command(&sql).await?;
        }
        self.abandon_queue().await?;
        for table in ["stale_keys", "subscriptions"] {
            let sql = format!("DELETE FROM cortex_sync.{table} WHERE subscription = $1");
            self.own.execute(&sql, std::slice::from_ref(&self.subscription)).await?;
        }
        Ok(())
    }
}
