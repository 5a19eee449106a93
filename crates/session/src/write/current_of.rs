//! Finds the row of WHERE CURRENT OF.
//!
//! A cursor with FOR UPDATE or FOR SHARE keeps the keys of its rows. Any other cursor identifies a
//! row by its primary key, which must be in the select list.

use cortex_errors::{PgError, SqlState};
use cortex_planner::{
    bind::write::current_of::{CursorName, ROW_KEY},
    catalog::Table,
};
use cortex_session_api::{
    cursor::Cursor,
    names::{Lifetime, Portal, PortalState},
    parse::Ast,
};
use cortex_shard_api::{
    Datum, Oid, ShardId, TableDescriptor, ValueError,
    client::{Arbiter, GetRequest, Key, Row},
    cross_shard::partial_row,
    key, row,
};
use sqlparser::ast::{SetExpr, Statement, TableFactor};

use super::{cursor_moves::Fate, unlocked_row::UnlockedRow};
use crate::{
    plans::plan::PreparedPlan,
    read::{cursor::missing, rows::BatchRows},
    session::{environment::Environment, functions::SessionHandle},
};

/// The row that the running statement names by its cursor.
#[derive(Debug)]
pub(crate) struct CurrentRow {
    key: Key,
    values: Row,
}

impl SessionHandle {
    /// Runs `cortex_current_of`. Returns NULL if the row no longer exists.
    pub(crate) fn current_of(&self, args: &[Datum]) -> Result<Datum, ValueError> {
        let current = self.current_row.lock();
        let (Some(current), Some(Datum::Int4(position))) = (current.as_ref(), args.first()) else {
            return Ok(Datum::Null);
        };
        Ok(match *position {
            ROW_KEY => Datum::Bytea(current.key[..].into()),
            position => {
                current.values.get(position.unsigned_abs() as usize).cloned().unwrap_or_default()
            }
        })
    }
}

/// Makes the cursor's row available to the statement's predicate. Returns the row if other
/// transactions can take its key.
pub(super) async fn find_current_row(
    env: &Environment<'_>,
    name: &str,
    whole: &Table,
) -> Result<Option<UnlockedRow>, PgError> {
    let table = &whole.descriptor;
    // A cursor on an ancestor also reads this table.
    let catalog = env.catalog();
    let relatives = catalog.ancestors(whole).into_iter().map(|it| it.descriptor.oid);
    let relatives = Vec::from_iter(relatives.chain([table.oid]));
    let mut portal = env.functions.names.portal_to_run(name).ok_or_else(|| missing(name))?;
    let (key, number) = (current_key(&mut portal, name, whole, &relatives), portal.number());
    let plan = portal.prepared.as_ref().and_then(|it| PreparedPlan::of(it).ok());
    // A transaction's snapshot makes the write itself fail.
    let is_protected = plan.and_then(|it| it.plan.query()).is_some_and(|it| it.locks_rows())
        || env.reads.snapshot().is_some()
        || table.shards() == [ShardId::TEMPORARY];
    let begun = portal.begun;
    env.functions.names.return_portal(name, portal);
    let mut current = None;
    let (key, shown) = key?;
    let unlocked = key.clone().filter(|_| !is_protected);
    let fate = match (key.clone(), env.reads.transaction) {
        (Some(key), Some(transaction)) => transaction.cursor_moves.follow(key, number),
        (key, _) => key.map_or(Fate::Deleted, Fate::At),
    };
    if let Fate::Unknown = fate {
        return Err(PgError::unsupported(
            format!(
                "cannot use cursor \"{name}\": its row has changed its shard key or its partition"
            ),
            "Give the table a primary key, or change the shard key and the partition key last.",
        ));
    }
    if let Fate::At(now) = fate {
        let (shown, key) = (shown.filter(|_| key.as_ref() == Some(&now)), now);
        let table = whole.storing(&key);
        if !key.starts_with(&key::storage_prefix(table.storage)) {
            // The cursor may be on a row of a related table that the statement does not write.
            let mut family = relatives.iter().flat_map(|it| catalog.leaves(*it));
            if family.any(|it| key.starts_with(&key::storage_prefix(it.descriptor.storage))) {
                *env.functions.current_row.lock() = None;
                return Ok(None);
            }
            let message = format!(
                "cannot use cursor \"{name}\": table \"{}\" was truncated or rewritten",
                table.name
            );
            return Err(PgError::new(SqlState::OBJECT_IN_USE, message).with_hint(
                "Close the cursor before the schema change, and declare it again afterwards.",
            ));
        }
        let shard = env.reads.readers().get(key::shard_of_key(table, &key))?;
        let (context, keys) = (env.reads.unchecked_read_base(), vec![key.clone()]);
        let found = shard.get(GetRequest { context, table: table.clone(), keys }).await?;
        let stored = found.into_iter().flatten().next();
        // Another transaction may have changed a shard key that is no part of the primary key.
        let shown = shown.filter(|_| table.global_index(Arbiter::PrimaryKey).is_some());
        if let Some(mut values) =
            stored.map(|it| row::decode(table, &it.value)).transpose()?.or(shown)
        {
            // The function must not reveal other columns, which the role may not be allowed to read.
            let others =
                values.iter_mut().enumerate().filter(|it| !table.primary_key.contains(&it.0));
            others.for_each(|(_, value)| *value = Datum::Null);
            if let Some(family) = &whole.family {
                values = family.storing(&key).root_row(&values);
            }
            current = Some(CurrentRow { key, values });
        }
    }
    *env.functions.current_row.lock() = current;
    Ok(unlocked.map(|key| UnlockedRow { key, begun, follows_moves: true }))
}

pub(super) fn name_of<'a>(
    cursor: &'a CursorName,
    parameters: &'a [Datum],
) -> Result<&'a str, PgError> {
    match cursor {
        CursorName::Written(name) => Ok(name),
        CursorName::Parameter(index) => match parameters.get(*index) {
            Some(Datum::Text(name)) => Ok(name),
            _ => Err(PgError::new(SqlState("22004"), "the cursor variable is null")),
        },
    }
}

fn invalid(name: &str, problem: &str) -> PgError {
    PgError::new(SqlState::INVALID_CURSOR_STATE, format!("cursor \"{name}\" {problem}"))
}

/// Returns the key of the table's row at the cursor, or `None` on the NULL side of an outer join. A
/// cursor without locks also has the row's key columns.
fn current_key(
    portal: &mut Portal,
    name: &str,
    whole: &Table,
    relatives: &[Oid],
) -> Result<(Option<Key>, Option<Row>), PgError> {
    let table = &whole.descriptor;
    if portal.lifetime == Lifetime::Session {
        return Err(invalid(name, "is held from a previous transaction"));
    }
    let (Some(prepared), PortalState::Open(cursor)) = (&portal.prepared, &mut portal.state) else {
        return Err(invalid(name, "is not positioned on a row"));
    };
    if cursor.locked_keys.is_empty() && whole.family.is_some() {
        let message =
            format!("cursor \"{name}\" does not identify the rows of table \"{}\"", table.name);
        return Err(PgError::unsupported(message, "Declare the cursor with FOR UPDATE."));
    } else if cursor.locked_keys.is_empty() {
        let values = key_in_select_list(cursor, PreparedPlan::of(prepared)?, name, table)?;
        let row = partial_row(table, &Vec::from_iter(table.locating_columns()), &values);
        return Ok((Some(key::row_key_from_primary_key(table, &values)), Some(row)));
    }
    let mut of_table = cursor.locked_keys.iter().filter(|(oid, _)| relatives.contains(oid));
    let table = &table.name;
    let keys = match (of_table.next(), of_table.next()) {
        (Some((_, keys)), None) => keys,
        (None, _) => {
            let problem =
                format!("does not have a FOR UPDATE/SHARE reference to table \"{table}\"");
            return Err(invalid(name, &problem));
        }
        (Some(_), Some(_)) => {
            let problem = format!("has multiple FOR UPDATE/SHARE references to table \"{table}\"");
            return Err(invalid(name, &problem));
        }
    };
    let index = cursor.current_index().and_then(|index| usize::try_from(index).ok());
    let key = index.and_then(|index| keys.get(index).cloned());
    Ok((key.ok_or_else(|| invalid(name, "is not positioned on a row"))?, None))
}

fn key_in_select_list(
    cursor: &mut Cursor,
    plan: &PreparedPlan,
    name: &str,
    table: &TableDescriptor,
) -> Result<Vec<Datum>, PgError> {
    if !reads_one_relation(&plan.parsed.ast) || !plan.plan.tables_read().contains(&table.oid) {
        let problem = format!("is not a simply updatable scan of table \"{}\"", table.name);
        return Err(invalid(name, &problem));
    }
    let Some(batch) = cursor.current_row()? else {
        return Err(invalid(name, "is not positioned on a row"));
    };
    let place = |position: &usize| {
        let source = (table.oid.0, i16::try_from(position + 1).ok()?);
        cursor.columns.iter().position(|column| column.source == source)
    };
    let places: Option<Vec<usize>> = table.locating_columns().map(|it| place(&it)).collect();
    let Some(places) = places.filter(|_| !table.primary_key.is_empty()) else {
        return Err(PgError::unsupported(
            format!("cursor \"{name}\" does not identify the rows of table \"{}\"", table.name),
            "Declare the cursor with FOR UPDATE, or select the primary key and the shard key.",
        ));
    };
    let types: Vec<_> = cursor.columns.iter().map(|column| column.ty.ty).collect();
    let values = BatchRows::new(&batch, &types).row(0)?;
    Ok(places.into_iter().map(|place| values[place].clone()).collect())
}

/// True for a SELECT from one relation, without grouping.
fn reads_one_relation(ast: &Ast) -> bool {
    let Ast::Sql(statement) = ast else { return false };
    let Statement::Query(query) = &**statement else { return false };
    let SetExpr::Select(select) = &*query.body else { return false };
    let is_grouped = !matches!(&select.group_by, sqlparser::ast::GroupByExpr::Expressions(keys, _)
        if keys.is_empty());
    let is_table = matches!(&select.from[..], [from]
        if from.joins.is_empty() && matches!(from.relation, TableFactor::Table { .. }));
    is_table && !is_grouped && select.distinct.is_none()
}
