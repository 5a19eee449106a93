//! Plans table placement: `shard_by`, co-location, split points, and the constraints they allow.

use std::{collections::BTreeSet, sync::Arc};

use cortex_query_planner::{
    PlanError, PlanErrorKind,
    catalog::{Group, Table, edit::Grouped},
    cortexql::metric_by_name,
};
use cortex_shard_api::{
    Oid, ScalarExpr, SqlType, TableDescriptor,
    descriptor::{ForeignKeyDescriptor, Placement, RangeMap, SLOTS, SlotMap},
    ids::ShardId,
    key::{self, KeyOrder},
    value::text,
};
use cortex_sql_parser::{
    ddl::{split_points, unknown_parameter},
    parse_fragment,
};

use super::{
    Ddl, DefaultShardBy, Work,
    cross_shard::{check_keys, check_local_keys, may_cross_shards},
    table::check_ordered,
};

/// Maximum number of split points. The map is sent with the descriptor in every request.
const SPLITS_MAX: usize = 1024;

/// PostgreSQL's storage parameters for page fill and vacuum. They are stored and shown, but have no
/// effect.
const POSTGRES_PARAMETERS: &[&str] = &[
    "fillfactor",
    "parallel_workers",
    "toast_tuple_target",
    "user_catalog_table",
    "vacuum_index_cleanup",
    "vacuum_truncate",
    "log_autovacuum_min_duration",
    "oids",
];

pub(crate) const OWN_PARAMETERS: [&str; 5] =
    ["shard_by", "colocate_with", "split_at", "ttl", "metric"];

pub(crate) fn is_of_placement(parameter: &str) -> bool {
    matches!(parameter, "shard_by" | "colocate_with" | "split_at")
}

/// A parsed value of `shard_by`.
enum ShardBy {
    Home,
    Hash(Vec<String>),
    Range(Vec<String>),
    Reference,
}

/// Fails with 22023 for a storage parameter that neither CortexDB nor PostgreSQL has.
pub(crate) fn check_options(options: &[(String, String)]) -> Result<(), PlanError> {
    for (position, (name, value)) in options.iter().enumerate() {
        if options[..position].iter().any(|(other, _)| other == name) {
            return Err(PlanError::new(
                PlanErrorKind::InvalidParameterValue,
                format!("parameter \"{name}\" specified more than once"),
            ));
        }
        let known = OWN_PARAMETERS.contains(&name.as_str())
            || POSTGRES_PARAMETERS.contains(&name.as_str())
            || name.starts_with("autovacuum_")
            || name.starts_with("toast.autovacuum_");
        if !known {
            return Err(unknown_parameter(name).into());
        }
        if name == "fillfactor" {
            check_fillfactor(value)?;
        }
        if name == "metric" && metric_by_name(value).is_none() {
            return Err(PlanError::new(
                PlanErrorKind::InvalidParameterValue,
                format!("invalid value for parameter \"metric\": \"{value}\""),
            )
            .with_hint("Available values: cosine, l2, dot."));
        }
    }
    Ok(())
}

fn check_fillfactor(value: &str) -> Result<(), PlanError> {
    let number: i64 = value.parse().map_err(|_| {
        PlanError::new(
            PlanErrorKind::InvalidParameterValue,
            format!("invalid value for integer option \"fillfactor\": {value}"),
        )
    })?;
    if (10..=100).contains(&number) {
        return Ok(());
    }
    Err(PlanError::new(
        PlanErrorKind::InvalidParameterValue,
        format!("value {number} out of bounds for option \"fillfactor\""),
    )
    .with_detail("Valid values are between \"10\" and \"100\"."))
}

fn parse_shard_by(text: &str) -> Result<ShardBy, PlanError> {
    let bad = || {
        PlanError::new(
            PlanErrorKind::InvalidParameterValue,
            format!("invalid value for parameter \"shard_by\": \"{text}\""),
        )
        .with_hint("Available values: hash(column, ...), range(column), reference, none.")
    };
    let shard_by = parse_fragment(text, |cursor| {
        if cursor.eat("reference") {
            Ok(ShardBy::Reference)
        } else if cursor.eat("none") || cursor.eat("home") {
            Ok(ShardBy::Home)
        } else if cursor.eat("hash") {
            cursor.names_in_parentheses().map(ShardBy::Hash)
        } else {
            cursor.expect("range")?;
            cursor.names_in_parentheses().map(ShardBy::Range)
        }
    });
    shard_by.map_err(|_| bad())
}

impl Ddl<'_> {
    /// Chooses the placement of a new table, whose keys and foreign keys are already defined.
    pub(crate) fn place(&mut self, table: &mut Table) -> Result<(), PlanError> {
        if self.home_of(table)? == ShardId::TEMPORARY {
            if table.option("shard_by").is_some_and(|kind| kind != "none") {
                return Err(PlanError::unsupported(
                    "temporary tables cannot be sharded",
                    "Omit shard_by: a temporary table is stored on the gateway of its session.",
                ));
            }
            return self.place_home(table);
        }
        match table.option("shard_by").map(str::to_owned) {
            Some(text) => self.place_explicitly(table, &text),
            None => {
                for option in ["colocate_with", "split_at"] {
                    if table.option(option).is_some() {
                        return Err(PlanError::new(
                            PlanErrorKind::InvalidParameterValue,
                            format!("parameter \"{option}\" needs \"shard_by\""),
                        ));
                    }
                }
                if self.follow_parent(table) {
                    return self.place(table);
                }
                match self.env.default_shard_by {
                    DefaultShardBy::Home => self.place_home(table),
                    DefaultShardBy::PrimaryKey => self.place_by_primary_key(table),
                }
            }
        }
    }

    fn place_explicitly(&mut self, table: &mut Table, text: &str) -> Result<(), PlanError> {
        let placement = match parse_shard_by(text)? {
            ShardBy::Home => return self.place_home(table),
            ShardBy::Reference => self.reference_placement(table)?,
            ShardBy::Hash(columns) => {
                let key = self.shard_key_columns(table, &columns)?;
                let map = self.slot_map(table, &key)?;
                Placement::Hash { key, map }
            }
            ShardBy::Range(columns) => {
                let key = self.shard_key_columns(table, &columns)?;
                if key.len() > 1 {
                    return Err(PlanError::unsupported(
                        "a range shard key must have exactly one column",
                        "Give the column that splits the table; others can follow in the primary key.",
                    ));
                }
                let map = Arc::new(self.range_map(table, key[0])?);
                Placement::Range { key, map }
            }
        };
        if !matches!(placement, Placement::Range { .. }) && table.option("split_at").is_some() {
            return Err(PlanError::new(
                PlanErrorKind::InvalidParameterValue,
                "parameter \"split_at\" needs shard_by = 'range(column)'",
            ));
        }
        if !matches!(placement, Placement::Hash { .. }) && table.option("colocate_with").is_some() {
            return Err(PlanError::new(
                PlanErrorKind::InvalidParameterValue,
                "parameter \"colocate_with\" needs shard_by = 'hash(column)'",
            ));
        }
        Arc::make_mut(&mut table.descriptor).placement = placement;
        check_keys(&table.descriptor)?;
        for position in 0..table.descriptor.foreign_keys.len() {
            self.settle_foreign_key(table, position)?;
        }
        Ok(())
    }

    pub(crate) fn reference_placement(&self, table: &Table) -> Result<Placement, PlanError> {
        let home = self.home_of(table)?;
        let others = self.env.shards.iter().copied().filter(|shard| *shard != home);
        Ok(Placement::Reference([home].into_iter().chain(others).collect()))
    }

    fn place_home(&mut self, table: &mut Table) -> Result<(), PlanError> {
        let home = self.home_of(table)?;
        Arc::make_mut(&mut table.descriptor).placement = Placement::Home(home);
        for position in 0..table.descriptor.foreign_keys.len() {
            self.settle_foreign_key(table, position)?;
        }
        Ok(())
    }

    /// Applies `cortex.default_shard_by = 'primary_key'`: hashes the primary key if all constraints
    /// allow it. Otherwise uses the home shard and adds a notice.
    fn place_by_primary_key(&mut self, table: &mut Table) -> Result<(), PlanError> {
        let key = table.descriptor.primary_key.clone();
        let reason = if key.is_empty() {
            Some("it has no primary key".to_owned())
        } else {
            let map = self.slot_map(table, &key)?;
            let mut placed = table.clone();
            Arc::make_mut(&mut placed.descriptor).placement = Placement::Hash { key, map };
            let reason = check_local_keys(&placed.descriptor)
                .and_then(|()| {
                    placed
                        .descriptor
                        .foreign_keys
                        .iter()
                        .try_for_each(|key| self.foreign_key_fits(&placed.descriptor, key))
                })
                .err()
                .map(|error| error.message);
            if reason.is_none() {
                *table = placed;
                return Ok(());
            }
            reason
        };
        if let Some(reason) = reason {
            self.notice(
                "00000",
                format!("table \"{}\" stays on its home shard: {reason}", table.descriptor.name),
            );
        }
        self.catalog.drop_unused_groups();
        self.place_home(table)
    }

    pub(crate) fn home_of(&self, table: &Table) -> Result<ShardId, PlanError> {
        self.catalog.schemas.get(&table.schema).map(|schema| schema.home).ok_or_else(|| {
            PlanError::new(PlanErrorKind::Internal, "the table's schema is not in the catalog")
        })
    }

    fn shard_key_columns(&self, table: &Table, names: &[String]) -> Result<Vec<usize>, PlanError> {
        let mut positions = Vec::with_capacity(names.len());
        for name in names {
            let position = super::table::column_position(table, name)?;
            if positions.contains(&position) {
                return Err(PlanError::new(
                    PlanErrorKind::DuplicateColumn,
                    format!("column \"{name}\" appears twice in the shard key"),
                ));
            }
            check_ordered(table.descriptor.columns[position].ty.ty)?;
            positions.push(position);
        }
        Ok(positions)
    }

    /// Returns the slot map of the co-location group that a hash table joins or creates.
    fn slot_map(&mut self, table: &Table, key: &[usize]) -> Result<Arc<SlotMap>, PlanError> {
        let key_types = key_types(&table.descriptor, key);
        let default = match table.option("colocate_with") {
            Some("none") => false,
            Some(label) if is_group_label(label) => {
                let members = self.catalog.tables.values().filter(|it| {
                    it.option("colocate_with") == Some(label)
                        && it.descriptor.oid != table.descriptor.oid
                });
                let mut groups =
                    members.filter_map(|it| self.catalog.groups.get(&it.descriptor.group()?));
                if let Some(group) = groups.find(|it| hash_alike(&it.key_types, &key_types)) {
                    return Ok(group.map.clone());
                }
                false
            }
            Some(other) => return self.map_of_table(other, &key_types),
            None => {
                // Release 0.3 has separate groups for text and varchar.
                let groups = self.catalog.groups.values();
                let alike = groups.filter(|it| it.default && hash_alike(&it.key_types, &key_types));
                let found = alike.min_by_key(|it| it.key_types != key_types);
                if let Some(group) = found {
                    return Ok(group.map.clone());
                }
                true
            }
        };
        let group = self.catalog.ids.oid()?;
        let map = Arc::new(SlotMap { group, epoch: 1, owner: spread_slots(self.env.shards) });
        let entry = Group { key_types, default, map: map.clone() };
        self.catalog.groups.insert(group, Arc::new(entry));
        Ok(map)
    }

    /// Moves a table whose shard key has new types to the co-location group of those types.
    pub(crate) fn regroup(&mut self, table: &mut Table) -> Result<(), PlanError> {
        if table.descriptor.group().is_none() || !may_cross_shards() {
            return Err(PlanError::unsupported(
                "cannot alter the type of a shard key",
                "Move the table to its home shard first: ALTER TABLE ... SET (shard_by = 'none').",
            ));
        }
        let key = table.descriptor.shard_key().to_vec();
        key.iter().try_for_each(|at| check_ordered(table.descriptor.columns[*at].ty.ty))?;
        let group = table.descriptor.group().and_then(|oid| self.catalog.groups.get(&oid));
        if group.is_some_and(|it| hash_alike(&it.key_types, &key_types(&table.descriptor, &key))) {
            return Ok(());
        }
        table.options.retain(|(name, _)| name != "colocate_with");
        let map = self.slot_map(table, &key)?;
        Arc::make_mut(&mut table.descriptor).placement = Placement::Hash { key, map };
        Ok(())
    }

    fn map_of_table(&self, other: &str, key_types: &[SqlType]) -> Result<Arc<SlotMap>, PlanError> {
        let bad = |_| {
            PlanError::new(
                PlanErrorKind::InvalidParameterValue,
                format!("invalid value for parameter \"colocate_with\": \"{other}\""),
            )
        };
        let mut name = parse_fragment(other, |cursor| cursor.qualified_name()).map_err(bad)?;
        name.position = None;
        let parent = self.table(&name)?;
        let Placement::Hash { map, .. } = &parent.descriptor.placement else {
            return Err(PlanError::new(
                PlanErrorKind::InvalidParameterValue,
                format!("table \"{}\" is not sharded by hash", parent.descriptor.name),
            )
            .with_hint("Only tables sharded by hash can be co-located."));
        };
        let group = self.catalog.groups.get(&map.group);
        if !group.is_some_and(|group| hash_alike(&group.key_types, key_types)) {
            return Err(PlanError::new(
                PlanErrorKind::InvalidParameterValue,
                format!("cannot co-locate with table \"{}\"", parent.descriptor.name),
            )
            .with_detail("The types of the shard keys differ."));
        }
        Ok(map.clone())
    }

    /// Splits the ranges at `split_at` and assigns them to the shards in turn.
    fn range_map(&self, table: &Table, column: usize) -> Result<RangeMap, PlanError> {
        let ty = table.descriptor.columns[column].ty.ty;
        let mut splits = Vec::new();
        let split_at = table.option("split_at").unwrap_or_default();
        let values = split_points::read(split_at).ok_or_else(|| {
            PlanError::new(
                PlanErrorKind::InvalidParameterValue,
                format!("invalid value for parameter \"split_at\": \"{split_at}\""),
            )
            .with_hint(
                "Separate the values with commas. Double-quote a value that contains a comma.",
            )
        })?;
        for value in values {
            let value = text::parse(ty, &value, &self.env.eval.settings)?;
            let mut bytes = Vec::new();
            key::encode_datum(&mut bytes, &value, ty, KeyOrder::default());
            splits.push(bytes);
        }
        splits.sort();
        splits.dedup();
        if splits.len() > SPLITS_MAX {
            return Err(PlanError::new(
                PlanErrorKind::InvalidParameterValue,
                format!("a range table can start with at most {SPLITS_MAX} split points"),
            ));
        }
        let home = self.home_of(table)?;
        let mut shards = self.env.shards.to_vec();
        // The home shard comes first, unless it is draining.
        shards.sort_by_key(|shard| *shard != home);
        let owner = (0..=splits.len()).map(|range| shards[range % shards.len()]).collect();
        Ok(RangeMap { group: self.catalog.ids.oid()?, epoch: 1, splits, owner })
    }

    /// Keeps a foreign key of a home table inside one shard, if its parent was sharded by default.
    pub(crate) fn settle_foreign_key(
        &mut self,
        table: &Table,
        position: usize,
    ) -> Result<(), PlanError> {
        let key = &table.descriptor.foreign_keys[position];
        let is_home = matches!(table.descriptor.placement, Placement::Home(_));
        if is_home
            && key.parent != table.descriptor.oid
            && self.foreign_key_fits(&table.descriptor, key).is_err()
        {
            self.bring_family_home(key.parent)?;
        }
        self.check_foreign_key(&table.descriptor, key)
    }

    /// All tables connected with this one by foreign keys.
    fn foreign_key_family(&self, start: Oid) -> BTreeSet<Oid> {
        let mut family = BTreeSet::from([start]);
        let mut queue = vec![start];
        while let Some(oid) = queue.pop() {
            let Some(table) = self.catalog.tables.get(&oid) else { continue };
            let parents = table.descriptor.foreign_keys.iter().map(|key| key.parent);
            for next in parents.chain(table.descriptor.referenced_by.iter().copied()) {
                if family.insert(next) {
                    queue.push(next);
                }
            }
        }
        family
    }

    /// Moves a table and all tables connected to it by foreign keys to the home shard. Returns false,
    /// and moves none, if one of them was placed explicitly or belongs to another role.
    pub(crate) fn bring_family_home(&mut self, oid: Oid) -> Result<bool, PlanError> {
        let family = self.foreign_key_family(oid);
        for oid in &family {
            let table = self.table_by_oid(*oid)?;
            let may_move = match table.descriptor.placement {
                Placement::Home(_) => true,
                Placement::Reference(_) => false,
                _ => self.authority().require_owner(*oid).is_ok(),
            };
            if table.option("shard_by").is_some() || !may_move {
                return Ok(false);
            }
        }
        for oid in family {
            self.bring_home(oid, "so that a foreign key can refer to it")?;
        }
        Ok(true)
    }

    /// Like `bring_family_home`, but also moves explicitly sharded tables, at the user's request.
    pub(crate) fn undistribute_family(&mut self, start: Oid) -> Result<(), PlanError> {
        let family = self.foreign_key_family(start);
        family.iter().try_for_each(|oid| self.authority().require_owner(*oid))?;
        // Lock all tables before moving any row, to avoid waiting partway through.
        for oid in &family {
            let table = self.table_by_oid(*oid)?;
            self.work.push(Work::Lock(table.descriptor.clone()));
        }
        for oid in &family {
            let mut table = Table::clone(&*self.table_by_oid(*oid)?);
            table.options.retain(|(name, _)| !is_of_placement(name));
            table.options.push(("shard_by".to_owned(), "none".to_owned()));
            self.catalog.put_table(table);
            self.bring_home(*oid, "as foreign keys connect it with the others")?;
        }
        for oid in &family {
            let table = self.table_by_oid(*oid)?;
            for key in &table.descriptor.foreign_keys {
                self.check_foreign_key(&table.descriptor, key)?;
            }
        }
        Ok(())
    }

    fn bring_home(&mut self, oid: Oid, why: &str) -> Result<(), PlanError> {
        let mut table = Table::clone(&*self.table_by_oid(oid)?);
        let home = self.home_of(&table)?;
        if matches!(table.descriptor.placement, Placement::Home(_)) {
            return Ok(());
        }
        self.authority().require_owner(oid)?;
        let name = &table.descriptor.name;
        self.notice("00000", format!("table \"{name}\" moves to its home shard, {why}"));
        let from = table.descriptor.clone();
        Arc::make_mut(&mut table.descriptor).placement = Placement::Home(home);
        self.move_storage(&mut table)?;
        self.work.push(Work::Lock(from.clone()));
        self.work.push(Work::Convert {
            from,
            to: table.descriptor.clone(),
            columns: same_columns(&table.descriptor),
        });
        self.catalog.put_table(table);
        self.catalog.drop_unused_groups();
        Ok(())
    }

    /// Whether a foreign key can be enforced inside one shard.
    pub(crate) fn foreign_key_fits(
        &self,
        child: &TableDescriptor,
        key: &ForeignKeyDescriptor,
    ) -> Result<(), PlanError> {
        let parent = match self.catalog.tables.get(&key.parent) {
            _ if key.parent == child.oid => child,
            Some(parent) => &*parent.descriptor,
            None => return Err(PlanError::new(PlanErrorKind::Internal, "no such parent table")),
        };
        let fits = match (&child.placement, &parent.placement) {
            (_, Placement::Reference(_)) => true,
            (Placement::Home(a), Placement::Home(b)) => a == b,
            (Placement::Hash { key: child_key, .. }, Placement::Hash { key: parent_key, .. }) => {
                child.group() == parent.group()
                    && child_key.iter().zip(parent_key).all(|(child_column, parent_column)| {
                        key.columns
                            .iter()
                            .zip(&key.parent_columns)
                            .any(|pair| pair == (child_column, parent_column))
                    })
            }
            _ => false,
        };
        if fits {
            return Ok(());
        }
        let mut error = PlanError::unsupported(
            format!("foreign key constraint \"{}\" cannot be enforced inside one shard", key.name),
            "Finish the upgrade of the cluster, or give both tables the same placement.",
        );
        if key.parent != child.oid {
            error = error.with_detail(format!(
                "Table \"{}\" {}, table \"{}\", to which it refers, {}.",
                child.name,
                describe(child),
                parent.name,
                describe(parent)
            ));
        }
        Err(error)
    }
}

/// Where a table's rows are, for messages.
pub(crate) fn describe(table: &TableDescriptor) -> String {
    let names = |key: &[usize]| {
        let names = key.iter().filter_map(|column| table.columns.get(*column));
        names.map(|column| column.name.as_str()).collect::<Vec<_>>().join(", ")
    };
    match &table.placement {
        Placement::Home(shard) => format!("is on home shard {shard}"),
        Placement::Hash { key, map } => {
            format!("is sharded by hash({}) in co-location group {}", names(key), map.group)
        }
        Placement::Range { key, .. } => format!("is sharded by range({})", names(key)),
        Placement::Reference(_) => "is a reference table".to_owned(),
    }
}

/// True if the table already has the requested placement, so no row has to move.
pub(crate) fn is_same_kind(from: &TableDescriptor, to: &TableDescriptor, splits: bool) -> bool {
    match (&from.placement, &to.placement) {
        (Placement::Home(a), Placement::Home(b)) => a == b,
        (Placement::Hash { key: a, .. }, Placement::Hash { key: b, .. }) => {
            a == b && from.group() == to.group()
        }
        // A range table keeps its current ranges, however they were created.
        (Placement::Range { key: a, .. }, Placement::Range { key: b, .. }) => a == b && !splits,
        (Placement::Reference(_), Placement::Reference(_)) => true,
        _ => false,
    }
}

/// True for a value of `colocate_with` such as `group 16400`, which dumps have.
fn is_group_label(text: &str) -> bool {
    text.strip_prefix("group ").is_some_and(|number| number.parse::<u32>().is_ok())
}

pub(crate) fn key_types(table: &TableDescriptor, key: &[usize]) -> Vec<SqlType> {
    key.iter().map(|position| table.columns[*position].ty.ty).collect()
}

/// True if equal values of two shard keys have the same slot.
pub(crate) fn hash_alike(ours: &[SqlType], theirs: &[SqlType]) -> bool {
    let family = |ty: &SqlType| if *ty == SqlType::Varchar { SqlType::Text } else { *ty };
    ours.iter().map(family).eq(theirs.iter().map(family))
}

/// Equal shares of consecutive slots.
pub(crate) fn spread_slots(shards: &[ShardId]) -> Vec<ShardId> {
    let slots = SLOTS as usize;
    (0..slots).map(|slot| shards[slot * shards.len() / slots]).collect()
}

/// Returns expressions that copy every column unchanged.
pub(crate) fn same_columns(table: &TableDescriptor) -> Arc<[ScalarExpr]> {
    table
        .columns
        .iter()
        .enumerate()
        .map(|(position, column)| ScalarExpr::Column { position, ty: column.ty })
        .collect()
}
