//! Merges one edit with the cluster's row, and writes the result with statements of the role.

use std::collections::BTreeMap;

use cortex_errors::{PgError, SqlState};
use cortex_functions::quoting::in_quotes;
use cortex_shard_api::{
    Datum, Oid,
    client::{GetRequest, RequestContext},
    key,
    row::{apart::SkippedColumns, edit_times::EditTimes},
    value::text,
};
use cortex_sync::{
    merge::{Cell, merge, units},
    protocol::{Column, Conflict, Edit, Layout, Named, Row, Value, kind},
};

use super::offer::{Offer, Offered};
use crate::{
    sync::{
        access::parameters,
        connection::{Connection, number, text_settings},
    },
    write::concurrent_update,
};

/// The table of a device's layout. Positions are those of a `Row`.
pub(super) struct Target<'t> {
    layout: &'t Layout,
    /// The position in `Offer::tables`.
    pub table: usize,
    offered: &'t Offered,
    columns: Vec<&'t Column>,
    /// By the device's column number.
    positions: BTreeMap<u16, usize>,
}

/// Values by position.
type Positioned<'v> = BTreeMap<usize, &'v Value>;

impl<'t> Target<'t> {
    pub fn new(offer: &'t Offer, layout: &'t Layout) -> Result<Target<'t>, PgError> {
        let (is_same, tables) = (layout.cluster == offer.schema.cluster, &offer.schema.tables);
        let found = match is_same {
            true => offer.find(layout.table),
            false => {
                tables.iter().position(|it| it.schema == layout.schema && it.name == layout.name)
            }
        };
        let name = format!("{}.{}", layout.schema, layout.name);
        let at = found.ok_or_else(|| {
            let message = format!("table \"{name}\" is not synced for this role");
            PgError::new(SqlState::UNDEFINED_TABLE, message)
        })?;
        let columns = Vec::from_iter(tables[at].stored());
        let positions = BTreeMap::from_iter(layout.columns.iter().filter_map(|own| {
            let is_own =
                |it: &&Column| if is_same { it.number == own.number } else { it.name == own.name };
            Some((own.number, columns.iter().position(is_own)?))
        }));
        let offered = &offer.tables[at];
        if !layout.key.iter().map(|it| positions.get(it)).eq(offered.access.key.iter().map(Some)) {
            let message = format!("the primary key of table \"{name}\" has changed");
            return Err(PgError::new(SqlState::INVALID_TABLE_DEFINITION, message));
        }
        Ok(Target { layout, table: at, offered, columns, positions })
    }

    fn named(&self, values: impl IntoIterator<Item = (usize, Value)>) -> Named {
        values.into_iter().map(|(at, value)| (self.columns[at].name.clone(), value)).collect()
    }

    fn denied(&self, action: &str) -> PgError {
        let name = self.offered.table.descriptor.qualified_name();
        let message = format!("a policy or a trigger of table \"{name}\" prevents the {action}");
        PgError::new(SqlState::INSUFFICIENT_PRIVILEGE, message)
    }

    /// Returns the values that are lost on either side.
    pub async fn apply(
        &self,
        role: &mut Connection,
        edit: &Edit,
        edited_micros: i64,
    ) -> Result<Vec<Conflict>, PgError> {
        role.session.ensure_transaction().edited_micros = Some(edited_micros);
        let [old, new] = [&edit.old, &edit.new].map(|values| {
            let known = values.iter().flatten();
            known.filter_map(|(number, it)| Some((*self.positions.get(number)?, it))).collect()
        });
        let mut conflicts = match (&edit.old, &edit.new) {
            (_, None) => return self.delete(role, edit, &old).await,
            (None, _) if self.find(role, edit, &[], "").await?.is_none() => {
                self.insert(role, &new).await?
            }
            _ => self.update(role, edit, [&old, &new], edited_micros).await?,
        };
        let old_of = |number| edit.old.as_ref().and_then(|it| it.get(number)).unwrap_or(&None);
        let is_dropped =
            |it: &(_, &Value)| !self.positions.contains_key(it.0) && it.1 != old_of(it.0);
        let lost = self.layout.named(edit.new.iter().flatten().filter(is_dropped));
        if !lost.is_empty() {
            conflicts.push(Conflict { lost, ..self.layout.conflict(edit, kind::DROPPED) });
        }
        Ok(conflicts)
    }

    /// Returns these columns of the edited row.
    async fn find(
        &self,
        role: &mut Connection,
        edit: &Edit,
        positions: &[usize],
        lock: &str,
    ) -> Result<Option<Row>, PgError> {
        let access = &self.offered.access;
        let list = access.list(if positions.is_empty() { &access.key } else { positions });
        let sql = format!(
            "SELECT {list} FROM {} WHERE {} {lock}",
            access.relation,
            access.key_condition()
        );
        Ok(role.query(&sql, &parameters(&edit.key)).await?.pop())
    }

    async fn insert(
        &self,
        role: &mut Connection,
        new: &Positioned<'_>,
    ) -> Result<Vec<Conflict>, PgError> {
        let access = &self.offered.access;
        // Naming a column needs a privilege for it, and would replace the value of a sequence.
        let has_effect = |(at, value): &(&usize, &&Value)| {
            value.is_some() || self.columns[**at].default.is_some()
        };
        let (positions, values): (Vec<_>, Vec<_>) =
            new.iter().filter(has_effect).map(|(at, value)| (*at, (*value).clone())).unzip();
        let marks = Vec::from_iter((1..=values.len()).map(|n| format!("${n}"))).join(", ");
        let sql = format!(
            "INSERT INTO {} ({}) OVERRIDING SYSTEM VALUE VALUES ({marks})",
            access.name,
            access.list(&positions)
        );
        match role.execute(&sql, &values).await? {
            0 => Err(self.denied("insert")),
            _ => Ok(Vec::new()),
        }
    }

    /// A delete wins, and lists the values that the device has not seen.
    async fn delete(
        &self,
        role: &mut Connection,
        edit: &Edit,
        old: &Positioned<'_>,
    ) -> Result<Vec<Conflict>, PgError> {
        let (access, columns) = (&self.offered.access, self.offered.access.columns.join(", "));
        let sql = format!(
            "DELETE FROM {} WHERE {} RETURNING {columns}",
            access.relation,
            access.key_condition()
        );
        let Some(row) = role.query(&sql, &parameters(&edit.key)).await?.pop() else {
            return match self.find(role, edit, &[], "").await? {
                Some(_) => Err(self.denied("delete")),
                None => Ok(Vec::new()),
            };
        };
        let is_unseen = |(at, value): &(usize, Value)| old.get(at).is_some_and(|it| *it != value);
        let lost = self.named(row.into_iter().enumerate().filter(is_unseen));
        let conflict = |lost| Conflict { lost, ..self.layout.conflict(edit, kind::OVERWROTE) };
        Ok(Vec::from_iter((!lost.is_empty()).then(|| conflict(lost))))
    }

    /// Also merges an insert whose key exists. Its old values are NULL.
    async fn update(
        &self,
        role: &mut Connection,
        edit: &Edit,
        [old, new]: [&Positioned<'_>; 2],
        edited_micros: i64,
    ) -> Result<Vec<Conflict>, PgError> {
        let (access, mut positions) = (&self.offered.access, Vec::from_iter(new.keys().copied()));
        if edit.old.is_none() {
            // INCR keeps the expiry time of an existing key.
            positions.retain(|at| {
                !access.key.contains(at)
                    && (!edit.is_increment || self.columns[*at].group.is_some())
            });
        }
        let Some(current) = self.find(role, edit, &positions, "FOR NO KEY UPDATE").await? else {
            return match self.find(role, edit, &[], "").await? {
                Some(_) => Err(self.denied("update")),
                None if edit.old.is_none() => Err(concurrent_update()),
                None => Ok(vec![self.layout.conflict(edit, kind::DELETED)]),
            };
        };
        let types = &self.offered.table.descriptor.columns;
        let cells = positions.iter().zip(&current).map(|(&at, current)| {
            let column = self.columns[at];
            Cell {
                at,
                rule: edit.rule_for(column),
                ty: types[self.offered.positions[at]].ty.ty,
                group: column.group.as_deref(),
                base: old.get(&at).copied().unwrap_or(&None),
                current,
                edited: new[&at],
            }
        });
        let (mut assigned, mut times) = (BTreeMap::new(), None);
        let mut conflicts = BTreeMap::<&str, Conflict>::new();
        for unit in units(cells.collect()) {
            let mut merged = merge(&unit, true);
            if merged.is_contested {
                if times.is_none() {
                    times = Some(self.edit_times(role, edit).await?);
                }
                let newest =
                    times.iter().flat_map(|times| unit.iter().map(|it| times[it.at])).max();
                let wins = Some(edited_micros) > newest;
                merged = merge(&unit, wins);
                let kind = if wins { kind::OVERWROTE } else { kind::LOST };
                let conflict = conflicts.entry(kind).or_insert_with(|| Conflict {
                    lost: Named::new(),
                    ..self.layout.conflict(edit, kind)
                });
                let lost = unit
                    .iter()
                    .map(|it| (it.at, if wins { it.current } else { it.edited }.clone()));
                conflict.lost.extend(self.named(lost));
                let kept = unit.iter().map(|it| it.at).zip(merged.values.iter().cloned());
                conflict.kept.get_or_insert_default().extend(self.named(kept));
            }
            let changed =
                unit.iter().zip(merged.values).filter(|(cell, value)| cell.current != value);
            assigned.extend(changed.map(|(cell, value)| (cell.at, value)));
        }
        if !assigned.is_empty() {
            let list = assigned.keys().zip(edit.key.len() + 1..);
            let list =
                Vec::from_iter(list.map(|(at, n)| format!("{} = ${n}", access.columns[*at])));
            let sql = format!(
                "UPDATE {} SET {} WHERE {}",
                access.relation,
                list.join(", "),
                access.key_condition()
            );
            let values = parameters(&edit.key).into_iter().chain(assigned.into_values());
            if role.execute(&sql, &Vec::from_iter(values)).await? == 0 {
                return Err(self.denied("update"));
            }
        }
        Ok(conflicts.into_values().collect())
    }

    /// Returns the edit time of each column of the locked row, which SQL does not show.
    async fn edit_times(&self, role: &mut Connection, edit: &Edit) -> Result<Vec<i64>, PgError> {
        let (Offered { table: root, access, .. }, catalog) = (self.offered, role.session.catalog());
        let locating = root.descriptor.locating_columns();
        let names = Vec::from_iter(locating.map(|at| &root.descriptor.columns[at].name));
        let mut list = Vec::from_iter(names.iter().map(|it| in_quotes(it)));
        list.extend(root.is_partitioned().then(|| "tableoid".to_owned()));
        let sql = format!(
            "SELECT {} FROM {} WHERE {}",
            list.join(", "),
            access.relation,
            access.key_condition()
        );
        let found = role.query(&sql, &parameters(&edit.key)).await?.pop();
        let found = found.ok_or_else(concurrent_update)?;
        let leaf = found.get(names.len()).map_or(root.descriptor.oid, |it| Oid(number(it) as u32));
        let table = catalog.tables.get(&leaf).ok_or_else(concurrent_update)?.descriptor.clone();
        let position = |name: &str| table.column(name).ok_or_else(concurrent_update);
        let (mut row, settings) = (vec![Datum::Null; table.columns.len()], text_settings(&catalog));
        for (name, value) in names.iter().zip(&found) {
            let (at, Some(value)) = (position(name)?, value) else { continue };
            row[at] = text::parse_with_typmod(table.columns[at].ty, value, &settings)?;
        }
        let reads = role.session.reads();
        let request = GetRequest {
            context: RequestContext {
                skipped_columns: SkippedColumns::ALL,
                ..reads.unchecked_read_base()
            },
            table: table.clone(),
            keys: vec![key::row_key(&table, &row, None)?],
        };
        let shard = role.session.gateway.shards.get(key::shard_of_row(&table, &row))?.clone();
        let stored = shard.get(request).await?.pop().flatten().ok_or_else(concurrent_update)?;
        let times = EditTimes::of(&table, &stored.value)?;
        self.columns.iter().map(|it| Ok(times.of_column(position(&it.name)?))).collect()
    }
}
