//! Runs the actions of foreign keys in the gateway, so that they fire triggers and reach all shards.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use cortex_errors::{PgError, SqlState};
use cortex_functions::row_checks::still_referenced;
use cortex_planner::catalog::{Catalog, Table};
use cortex_session_api::parse;
use cortex_shard_api::{
    Datum, Oid, ShardError, SqlType, TableDescriptor,
    client::Row,
    cross_shard::{self, crosses_shards},
    descriptor::{ForeignKeyDescriptor, ReferentialAction},
};
use cortex_sql_parser::in_quotes;
use futures::FutureExt;

use crate::{
    cross_shard::ForeignKey,
    plans::prepare::prepare_now,
    routines::{
        nested::{Rows, run_nested},
        triggers::{Event, Queued},
    },
    session::Session,
};

/// The action of a foreign key for one parent row.
#[derive(Debug)]
pub(crate) struct Cascade {
    statement: KeyStatement,
    /// For RESTRICT, the error if the statement finds a child.
    violation: Option<Box<ShardError>>,
    /// The keys that cross shards, one for each partition, until their children have been looked
    /// for.
    unprobed: Vec<ForeignKey>,
    /// False while the statement is known to have no effect.
    is_needed: bool,
}

/// A statement on the rows of a table that have one key. The key is its first parameters.
#[derive(Debug)]
struct KeyStatement {
    owner: Oid,
    sql: String,
    types: Vec<Option<SqlType>>,
    values: Vec<Datum>,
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
        let keys = keys_to(catalog, &event.table).into_iter();
        Cascade::of_keys(catalog, keys.map(|(child, key)| (child, key, event)))
    }

    /// Returns one action for each declared key, which covers all partitions of its table.
    fn of_keys<'c>(
        catalog: &Catalog,
        keys: impl IntoIterator<Item = (&'c Table, &'c ForeignKeyDescriptor, &'c Event)>,
    ) -> Vec<Cascade> {
        let (mut actions, mut places) = (Vec::new(), BTreeMap::new());
        for (child, key, event) in keys {
            let (declaring, declared) = declaration(catalog, child, key);
            let place = match places.get(&declared) {
                Some(place) => *place,
                None => {
                    let Some(action) = Cascade::of([child, declaring], key, event) else {
                        continue;
                    };
                    places.insert(declared, actions.len());
                    actions.push(action);
                    actions.len() - 1
                }
            };
            let (child, parent) = (&child.descriptor, &event.table.descriptor);
            let position = child.foreign_keys.iter().position(|it| it.oid == key.oid);
            match position.filter(|_| crosses_shards(child, key, parent)) {
                Some(position) => {
                    let key = ForeignKey { child: child.clone(), position, parent: parent.clone() };
                    actions[place].unprobed.push(key);
                }
                None => actions[place].is_needed = true,
            }
        }
        actions
    }

    /// Like `all_of`, for a row that has moved to another partition. For a key that references only
    /// the old partition, the row was deleted.
    pub(super) fn of_move(
        catalog: &Catalog,
        update: &Event,
        target: &Table,
    ) -> Result<Vec<Cascade>, PgError> {
        let (old, assigned) = (update.old.clone(), update.assigned.clone());
        let delete = Event { table: update.table.clone(), old, new: None, assigned, ..*update };
        let (above, mut keys) = (catalog.ancestors(target), Vec::new());
        for (child, key) in keys_to(catalog, &update.table) {
            let whole = child.own_foreign_keys().find(|it| Some(it.oid) == key.part_of);
            let event = match whole {
                None => &delete,
                Some(whole) if above.iter().any(|it| it.descriptor.oid == whole.parent) => update,
                Some(whole) => {
                    let message = format!(
                        "cannot move a row out of the partitioned table that foreign key \"{}\" references",
                        whole.name
                    );
                    let hint = "Define the foreign key on the root of the partitioned table.";
                    return Err(PgError::unsupported(message, hint));
                }
            };
            keys.push((child, key, event));
        }
        Ok(Cascade::of_keys(catalog, keys))
    }

    /// As in PostgreSQL, the statement names the table that declares the key, and fires its
    /// triggers.
    fn of(
        [child, declaring]: [&Table; 2],
        key: &ForeignKeyDescriptor,
        event: &Event,
    ) -> Option<Cascade> {
        let (old, parent) = (event.old.as_ref()?, &event.table);
        let mut parameters = changed_key(parent, &key.parent_columns, &event.old, &event.new)?;
        let is_needed = declaring.triggers.iter().any(|it| !it.is_for_each_row);
        let action = |statement, violation| {
            Some(Cascade { statement, violation, unprobed: Vec::new(), is_needed })
        };
        let update = |value: &dyn Fn(usize) -> String| {
            let assignments = equations(child, key.set_columns(event.new.is_none()), value);
            format!("UPDATE {} SET {}", name_of(declaring), assignments.join(", "))
        };
        let head =
            match (&event.new, if event.new.is_some() { key.on_update } else { key.on_delete }) {
                (_, ReferentialAction::NoAction) => return None,
                (_, ReferentialAction::Restrict) => {
                    let mut statement =
                        KeyStatement::select([child, declaring], &key.columns, parameters);
                    statement.sql += " FOR KEY SHARE";
                    let violation =
                        still_referenced(&parent.descriptor, &child.descriptor, key, old);
                    return action(statement, Some(Box::new(violation)));
                }
                (None, ReferentialAction::Cascade) => format!("DELETE FROM {}", name_of(declaring)),
                (Some(new), ReferentialAction::Cascade) => {
                    parameters.extend(typed_values(parent, &key.parent_columns, new));
                    update(&|index| format!("${}", key.columns.len() + index + 1))
                }
                (_, ReferentialAction::SetNull) => update(&|_| "NULL".to_owned()),
                (_, ReferentialAction::SetDefault) => update(&|_| "DEFAULT".to_owned()),
            };
        let statement = KeyStatement::new(&head, child, &key.columns, parameters);
        action(KeyStatement { owner: declaring.owner, ..statement }, None)
    }

    /// Waits for the transactions that are adding children on other shards, and finds the keys
    /// without children. One request to each shard serves all queued actions of the foreign keys.
    async fn probe(&mut self, session: &mut Session) -> Result<(), PgError> {
        let mut keys = BTreeMap::new();
        for key in std::mem::take(&mut self.unprobed) {
            keys.insert((key.child.oid, key.position), (key, vec![0]));
        }
        let mut queue = std::mem::take(&mut session.routines.level()?.queue);
        let mut actions = vec![self];
        for queued in &mut queue {
            if let Queued::Cascade(action) = queued {
                action.unprobed.retain(|key| {
                    let same = keys.get_mut(&(key.child.oid, key.position));
                    same.map(|(_, places)| places.push(actions.len())).is_none()
                });
                actions.push(action);
            }
        }
        let removed = Vec::from_iter(keys.values().map(|(key, places)| {
            let n_columns = key.child.foreign_keys[key.position].columns.len();
            (
                key,
                Vec::from_iter(places.iter().map(|at| &actions[*at].statement.values[..n_columns])),
            )
        }));
        let found = session.scope().find_children(&removed).await?;
        for ((_, places), found) in keys.values().zip(found) {
            places.iter().zip(found).for_each(|(at, it)| actions[*at].is_needed |= it.exist);
        }
        session.routines.level()?.queue = queue;
        Ok(())
    }

    pub async fn run(mut self, session: &mut Session) -> Result<(), PgError> {
        if session.gateway.supports(cross_shard::SINCE) {
            if !self.unprobed.is_empty() {
                self.probe(session).boxed().await?;
            }
            if !self.is_needed {
                return Ok(());
            }
        }
        match (self.statement.run(session).await?, self.violation) {
            (true, Some(violation)) => Err((*violation).into()),
            _ => Ok(()),
        }
    }
}

/// Returns true if a new row violates one of the `checked` foreign keys.
pub(crate) async fn lacks_parent(
    session: &mut Session,
    event: &Event,
    checked: &[Oid],
) -> Result<bool, PgError> {
    for key in event.table.own_foreign_keys() {
        if checked.contains(&key.oid)
            && let Some(values) = changed_key(&event.table, &key.columns, &event.new, &event.old)
            && has_orphans(session, &event.table, key, values).await?
        {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Returns true if one of the `checked` foreign keys still references an old row.
pub(crate) async fn leaves_children(
    session: &mut Session,
    event: &Event,
    checked: &[Oid],
) -> Result<bool, PgError> {
    let (catalog, parent) = (session.catalog(), &event.table);
    let mut declared = BTreeSet::new();
    for (child, key) in keys_to(&catalog, parent) {
        if checked.contains(&key.oid)
            && declared.insert(declaration(&catalog, child, key).1)
            && let Some(values) = changed_key(parent, &key.parent_columns, &event.old, &event.new)
            && has_orphans(session, child, key, values).await?
        {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Returns true if a key has children and no parent.
async fn has_orphans(
    session: &mut Session,
    child: &Table,
    key: &ForeignKeyDescriptor,
    values: Vec<(SqlType, Datum)>,
) -> Result<bool, PgError> {
    let catalog = session.catalog();
    let Some(parent) = catalog.tables.get(&key.parent) else { return Ok(false) };
    let parents = KeyStatement::select([parent, parent], &key.parent_columns, values.clone());
    let declaring = declaration(&catalog, child, key).0;
    let children = KeyStatement::select([child, declaring], &key.columns, values);
    Ok(!parents.run(session).await? && children.run(session).await?)
}

impl KeyStatement {
    fn new(
        head: &str,
        table: &Table,
        columns: &[usize],
        parameters: Vec<(SqlType, Datum)>,
    ) -> Self {
        // A `char` value loses its trailing spaces when it references a string of another type.
        let is_padded = |index: usize| {
            table.descriptor.columns[columns[index]].ty.ty == SqlType::Bpchar
                && parameters[index].0 != SqlType::Bpchar
        };
        let value = |index: usize| match index + 1 {
            n if is_padded(index) => format!("${n}::bpchar AND ${n}::text NOT LIKE '% '"),
            n => format!("${n}"),
        };
        let condition = equations(table, columns, &value).join(" AND ");
        let (types, values) = parameters.into_iter().map(|(ty, value)| (Some(ty), value)).unzip();
        KeyStatement { owner: table.owner, sql: format!("{head} WHERE {condition}"), types, values }
    }

    /// Reads `whole`, which is `table` or has it as a partition.
    fn select([table, whole]: [&Table; 2], columns: &[usize], key: Vec<(SqlType, Datum)>) -> Self {
        let all =
            KeyStatement::new(&format!("SELECT 1 FROM {}", name_of(whole)), table, columns, key);
        KeyStatement { owner: whole.owner, sql: all.sql + " LIMIT 1", ..all }
    }

    /// Runs the statement as the owner of its table. Returns true if it returns a row.
    async fn run(self, session: &mut Session) -> Result<bool, PgError> {
        let statements = parse::parse_sql_text(&self.sql)?;
        let KeyStatement { types, values, .. } = self;
        let outer = session.settings.enter_routine(&session.catalog(), Some(self.owner), &[])?;
        session.sync_settings();
        session.routines.is_cascade = true;
        let row = async {
            let prepared = Arc::new(prepare_now(&session.environment(), &statements[0], types)?);
            Rows::of(run_nested(session, &prepared, values.into()).await?)?.next().await
        }
        .await;
        session.routines.is_cascade = false;
        session.settings.leave_routine(outer);
        session.sync_settings();
        row.map(|row| row.is_some()).map_err(|mut error| {
            (error.is_stale, error.position) = (false, None);
            error
        })
    }
}

/// Returns the foreign keys that reference a table, with their own tables.
fn keys_to<'c>(catalog: &'c Catalog, parent: &Table) -> Vec<(&'c Table, &'c ForeignKeyDescriptor)> {
    let children = parent.descriptor.referenced_by.iter().filter_map(|it| catalog.tables.get(it));
    let keys = children
        .filter(|it| !it.is_partitioned())
        .flat_map(|child| child.descriptor.foreign_keys.iter().map(move |key| (&**child, key)));
    keys.filter(|(_, key)| key.parent == parent.descriptor.oid).collect()
}

/// Returns the key of `row`, unless it has a NULL or `other` has the same key.
fn changed_key(
    table: &Table,
    columns: &[usize],
    row: &Option<Row>,
    other: &Option<Row>,
) -> Option<Vec<(SqlType, Datum)>> {
    let row = row.as_ref().filter(|row| !columns.iter().any(|it| row[*it].is_null()))?;
    let is_same = |other: &Row| columns.iter().all(|it| row[*it].is_identical(&other[*it]));
    (!other.as_ref().is_some_and(is_same)).then(|| typed_values(table, columns, row))
}

fn typed_values(table: &Table, columns: &[usize], row: &Row) -> Vec<(SqlType, Datum)> {
    columns.iter().map(|it| (table.descriptor.columns[*it].ty.ty, row[*it].clone())).collect()
}

/// Lets a violation of a foreign key name the key and its tables as they were declared, as
/// PostgreSQL does. A shard knows only their partitions.
pub(crate) fn name_declared_key(mut error: PgError, catalog: &Catalog) -> PgError {
    if error.code != SqlState::FOREIGN_KEY_VIOLATION {
        return error;
    }
    let fields = &mut *error;
    let is_named = |it: &&Arc<Table>| {
        Some((&it.descriptor.schema, &it.descriptor.name))
            == fields.schema.as_ref().zip(fields.table.as_ref())
    };
    let Some(table) = catalog.tables.values().find(is_named) else { return error };
    let mut keys = table.own_foreign_keys();
    let Some(key) = keys.find(|it| Some(&it.name) == fields.constraint.as_ref()) else {
        return error;
    };
    let (declaring, declared) = declaration(catalog, table, key);
    let declared = declaring.own_foreign_keys().find(|it| it.oid == declared).unwrap_or(key);
    let (own, whole) = (&table.descriptor, &declaring.descriptor);
    let names = |key: &str, table: &str| format!("constraint \"{key}\" on table \"{table}\"");
    let (cause, named) = match fields.message.strip_suffix(&names(&key.name, &own.name)) {
        Some(start) => {
            fields.message = format!("{start}{}", names(&declared.name, &whole.name));
            fields.constraint = Some(declared.name.clone());
            (fields.schema, fields.table) = (Some(whole.schema.clone()), Some(whole.name.clone()));
            ("is still referenced from table", Some(whole))
        }
        None => {
            ("is not present in table", catalog.tables.get(&key.parent).map(|it| &it.descriptor))
        }
    };
    if let (Some(detail), Some(named)) = (&mut fields.detail, named)
        && let Some(at) = detail.rfind(cause)
    {
        detail.replace_range(at + cause.len().., &format!(" \"{}\".", named.name));
    }
    error
}

/// Returns the table that has declared a key, and the OID of the key there.
fn declaration<'c>(
    catalog: &'c Catalog,
    mut table: &'c Table,
    key: &ForeignKeyDescriptor,
) -> (&'c Table, Oid) {
    let mut key = key.part_of.unwrap_or(key.oid);
    while let (Some(origin), Some(parent)) =
        (table.lineage.origins.get(&key), catalog.parents(table).next())
    {
        (table, key) = (parent, *origin);
    }
    (table, key)
}

/// A foreign key covers the partitions of a table, but not its children.
fn name_of(table: &Table) -> String {
    let only = if table.is_partitioned() { "" } else { "ONLY " };
    format!("{only}{}.{}", in_quotes(&table.descriptor.schema), in_quotes(&table.descriptor.name))
}

/// Returns `column = value` for each of the columns.
fn equations(table: &Table, columns: &[usize], value: &dyn Fn(usize) -> String) -> Vec<String> {
    let names = columns.iter().map(|it| in_quotes(&table.descriptor.columns[*it].name));
    names.enumerate().map(|(index, name)| format!("{name} = {}", value(index))).collect()
}
