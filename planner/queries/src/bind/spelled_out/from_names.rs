//! Chooses unambiguous names for the relations and columns of one FROM clause.
//!
//! A table can gain, lose or rename columns under a view. `JOIN ... USING (c)` still needs the name
//! `c` on both sides, exactly once. Where the catalog's names do not fit, the relation gets an
//! alias with a column list. The generated names (`t_1`, `c_1`) are those that PostgreSQL prints.

use std::{
    collections::{BTreeMap, HashMap, HashSet},
    ops::Range,
};

use cortex_functions::registry::common_type;
use cortex_shard_api::{Oid, TypeMod};
use cortex_sql_parser::{fold_ident, marks::using_columns};
use sqlparser::ast::{
    Expr, JoinConstraint, JoinOperator, ObjectNamePart, TableAlias, TableAliasColumnDef,
    TableFactor, TableWithJoins, Value,
};

use super::in_front;
use crate::{
    bind::records::numbered_fields,
    bind::resolution::{
        ColumnId, FromRelation, FunctionRow, Meaning, Resolution, address, alias_of, name_parts,
    },
    catalog::{
        Catalog,
        deparse::{identifier, relation_parts},
        dependencies::Object,
        naming::NAME_BYTES_MAX,
    },
};

/// The chosen names of all FROM clauses of a query.
#[derive(Debug, Default)]
pub(super) struct Names {
    /// By instance.
    pub relations: HashMap<usize, String>,
    pub columns: HashMap<ColumnId, ColumnName>,
    /// For the left column of an inner join's USING that needs a cast: the right column and its
    /// type. The right column replaces the merged one.
    pub uncast: HashMap<ColumnId, (ColumnId, TypeMod)>,
}

#[derive(Debug)]
pub(super) struct ColumnName {
    pub name: String,
    /// The columns of tables and views that a reference to this column reads.
    pub reads: Vec<Object>,
}

/// Names that a FROM clause may not use because of the queries around it.
#[derive(Clone, Debug, Default)]
pub(super) struct Taken {
    pub relations: HashSet<String>,
    /// Names of merged USING columns, which cannot be qualified.
    pub columns: HashSet<String>,
}

/// One column of one relation.
#[derive(Debug)]
struct Slot {
    /// ID, name and type in the resolved query; `None` for a column that was added since.
    resolved: Option<(ColumnId, String, TypeMod)>,
    /// The name without a column list; `None` if the column was dropped, or belongs to a join.
    own_name: Option<String>,
    /// The name in the user's column list.
    listed: Option<String>,
    /// For a column of an aliased join: the slots of its inputs.
    inputs: Vec<usize>,
    reads: Vec<Object>,
    is_dropped: bool,
    name: Option<String>,
}

#[derive(Debug)]
struct Item<'a> {
    factor: usize,
    resolved: &'a FromRelation,
    /// The name without an alias; `None` if the user wrote an alias.
    own_name: Option<String>,
    has_list: bool,
    slots: Range<usize>,
    /// USING names of the joins above.
    reserved: HashSet<String>,
}

/// A column of a join's result: the slots that must have the same name.
#[derive(Clone, Debug)]
struct Output {
    slots: Vec<usize>,
    /// The slot whose value it is; `None` if it is computed.
    plain: Option<usize>,
}

#[derive(Debug)]
struct UsingJoin {
    /// Address of the right side.
    right: usize,
    /// Written name and slots of each merged column.
    columns: Vec<(String, Vec<usize>)>,
    /// The items below the join.
    items: Range<usize>,
}

/// The FROM clause of one SELECT.
pub(super) struct FromClause<'a> {
    resolution: &'a Resolution,
    /// The catalog that the names are chosen for.
    catalog: &'a Catalog,
    slots: Vec<Slot>,
    items: Vec<Item<'a>>,
    /// For each item of the FROM list: outer joins before inner ones.
    joins: Vec<UsingJoin>,
    uncast: HashMap<ColumnId, (ColumnId, TypeMod)>,
    /// The names of `USING (...) AS name`.
    using_aliases: Vec<String>,
    /// True if a merged column has no qualified name.
    has_computed: bool,
}

/// The changes to the syntax of a FROM clause.
#[derive(Debug, Default)]
pub(super) struct Renaming {
    /// By the address of the item: its alias, and its column list if that changes.
    aliases: HashMap<usize, (String, Option<Vec<String>>)>,
    /// By the address of the join's right side.
    using: HashMap<usize, Vec<String>>,
    /// The columns that joins compare.
    pub reads: Vec<Object>,
    /// Address and new name of each item.
    pub items: Vec<(usize, String)>,
}

impl<'a> FromClause<'a> {
    pub fn new(from: &[TableWithJoins], resolution: &'a Resolution, catalog: &'a Catalog) -> Self {
        let mut clause = FromClause {
            resolution,
            catalog,
            slots: Vec::new(),
            items: Vec::new(),
            joins: Vec::new(),
            uncast: HashMap::new(),
            using_aliases: Vec::new(),
            has_computed: false,
        };
        for item in from {
            let first = clause.joins.len();
            clause.add_joins(item, false);
            clause.joins[first..].reverse();
        }
        clause
    }

    /// Adds the source of a MERGE.
    pub fn with_source(mut self, source: &TableFactor) -> Self {
        self.add_factor(source, false);
        self.joins.reverse();
        self
    }

    /// `is_hidden`: an alias around the joins qualifies their merged columns.
    fn add_joins(&mut self, item: &TableWithJoins, is_hidden: bool) -> Vec<Output> {
        let first_item = self.items.len();
        let mut left = self.add_factor(&item.relation, is_hidden);
        for join in &item.joins {
            let mut right = self.add_factor(&join.relation, is_hidden);
            let names = match constraint_of(&join.join_operator) {
                Some(JoinConstraint::Using(names)) => {
                    let (names, alias) = using_columns(names);
                    self.using_aliases.extend(alias.map(fold_ident));
                    names.iter().filter_map(|name| name_parts(name).pop()).collect()
                }
                Some(JoinConstraint::Natural) => self.common_names(&left, &right),
                _ => {
                    left.append(&mut right);
                    continue;
                }
            };
            let (mut merged, mut columns) = (Vec::new(), Vec::new());
            for name in &names {
                if let (Some(a), Some(b)) = (self.find(&left, name), self.find(&right, name)) {
                    let output = self.merge(left.remove(a), right.remove(b), &join.join_operator);
                    self.has_computed |= output.plain.is_none() && !is_hidden;
                    columns.push((name.clone(), output.slots.clone()));
                    merged.push(output);
                }
            }
            if columns.len() == names.len() {
                let items = first_item..self.items.len();
                self.joins.push(UsingJoin { right: address(&join.relation), columns, items });
            }
            left = merged.into_iter().chain(left).chain(right).collect();
        }
        left
    }

    fn resolved(&self, output: &Output) -> Option<&(ColumnId, String, TypeMod)> {
        self.slots[*output.slots.first()?].resolved.as_ref()
    }

    fn find(&self, outputs: &[Output], name: &str) -> Option<usize> {
        outputs.iter().position(|output| self.resolved(output).is_some_and(|it| it.1 == name))
    }

    fn common_names(&self, left: &[Output], right: &[Output]) -> Vec<String> {
        let names = left.iter().filter_map(|output| self.resolved(output)).map(|it| &it.1);
        names.filter(|name| self.find(right, name).is_some()).cloned().collect()
    }

    fn merge(&mut self, left: Output, right: Output, operator: &JoinOperator) -> Output {
        let column = |output: &Output| {
            let (id, _, ty) = self.slots[output.plain?].resolved.as_ref()?;
            Some((*id, *ty))
        };
        let (a, b) = (column(&left), column(&right));
        let types = a.zip(b).map(|((_, a), (_, b))| [a.ty, b.ty]);
        let common = types.and_then(|it| common_type(&it, "JOIN/USING").ok());
        let is_uncast =
            |side: Option<(ColumnId, TypeMod)>| side.is_some_and(|(_, ty)| common == Some(ty.ty));
        let plain = match operator {
            JoinOperator::FullOuter(_) => None,
            JoinOperator::Right(_) | JoinOperator::RightOuter(_) => {
                right.plain.filter(|_| is_uncast(b))
            }
            JoinOperator::Join(_) | JoinOperator::Inner(_) if !is_uncast(a) && is_uncast(b) => {
                self.uncast.extend(a.map(|(id, _)| id).zip(b));
                right.plain
            }
            _ => left.plain.filter(|_| is_uncast(a)),
        };
        Output { slots: [left.slots, right.slots].concat(), plain }
    }

    fn add_factor(&mut self, factor: &TableFactor, is_hidden: bool) -> Vec<Output> {
        let alias = alias_of(factor);
        let inputs = match factor {
            TableFactor::NestedJoin { table_with_joins, .. } if alias.is_none() => {
                return self.add_joins(table_with_joins, is_hidden);
            }
            TableFactor::NestedJoin { table_with_joins, .. } => {
                self.add_joins(table_with_joins, true)
            }
            _ => Vec::new(),
        };
        let Some(resolved) = self.resolution.relation(factor) else { return Vec::new() };
        let mut slots = self.resolved_slots(resolved, alias);
        if let Some(source) = resolved.source {
            self.follow_source(source, &mut slots);
        } else if let Some(rows) =
            resolved.instance.and_then(|it| self.resolution.function_rows.get(&it))
        {
            rows.iter().rev().for_each(|row| self.follow_row_type(row, &mut slots));
        } else if inputs.iter().filter_map(|it| self.resolved(it)).count() == slots.len() {
            slots = self.join_slots(slots, inputs);
        }
        let range = self.slots.len()..self.slots.len() + slots.len();
        self.slots.extend(slots);
        let source_name = resolved.source.and_then(|source| relation_parts(self.catalog, source));
        let own_name = source_name.map_or_else(|| resolved.name.clone(), |(_, name)| name);
        // An alias that repeats the relation's name only carries the column list.
        let is_own_name = alias.is_none_or(|alias| {
            matches!(factor, TableFactor::Table { name, args: None, .. }
                if name_parts(name).last() == Some(&resolved.name) && !alias.columns.is_empty())
        });
        self.items.push(Item {
            factor: address(factor),
            resolved,
            own_name: is_own_name.then_some(own_name),
            has_list: alias.is_some_and(|alias| !alias.columns.is_empty()),
            slots: range.clone(),
            reserved: HashSet::new(),
        });
        range.map(|slot| Output { slots: vec![slot], plain: Some(slot) }).collect()
    }

    fn resolved_slots(&self, resolved: &FromRelation, alias: Option<&TableAlias>) -> Vec<Slot> {
        let list = alias.map_or(&[][..], |alias| &alias.columns);
        let instance = resolved.instance.unwrap_or_default();
        let slots = resolved.columns.iter().enumerate().map(|(index, column)| {
            let id = ColumnId { instance, position: column.position };
            // The names of a column definition list select the fields of a record.
            let is_fixed = list.get(index).is_some_and(|it| it.data_type.is_some());
            Slot {
                resolved: Some((id, column.name.clone(), column.ty)),
                own_name: Some(column.name.clone()),
                listed: (index < list.len()).then(|| column.name.clone()),
                name: is_fixed.then(|| column.name.clone()),
                ..Slot::added(None)
            }
        });
        slots.collect()
    }

    /// Gives the slots of a table or view their current names, and adds those of new columns.
    fn follow_source(&self, source: Oid, slots: &mut Vec<Slot>) {
        let Some(current) = self.catalog.relation_columns(source) else { return };
        let mut current: BTreeMap<usize, &str> = current.into_iter().collect();
        for slot in slots.iter_mut() {
            let Some((id, ..)) = &slot.resolved else { continue };
            slot.own_name = current.remove(&id.position).map(str::to_owned);
            slot.is_dropped = slot.own_name.is_none();
            slot.reads = vec![Object::Column(source, id.position)];
        }
        slots.extend(current.into_values().map(|name| Slot::added(Some(name.to_owned()))));
    }

    /// Updates the slots of a function that returns a named row type, as `follow_source` does.
    fn follow_row_type(&self, row: &FunctionRow, slots: &mut Vec<Slot>) {
        let mut current = BTreeMap::from_iter(numbered_fields(self.catalog, row.id));
        let after = slots.split_off(slots.len().saturating_sub(row.n_after));
        for (slot, number) in slots.iter_mut().rev().zip(row.numbers.iter().rev()) {
            slot.own_name = current.remove(number).map(|it| it.name);
            slot.is_dropped = slot.own_name.is_none();
            slot.reads = vec![Object::Column(row.id.owner(), *number)];
        }
        slots.extend(current.into_values().map(|it| Slot::added(Some(it.name))).chain(after));
    }

    /// Returns the slots of an aliased join, one for each column of its result.
    fn join_slots(&self, resolved: Vec<Slot>, inputs: Vec<Output>) -> Vec<Slot> {
        let mut resolved = resolved.into_iter();
        let slots = inputs.into_iter().map(|input| {
            let slot = self.resolved(&input).and_then(|_| resolved.next());
            let inner = input.slots.iter().map(|slot| &self.slots[*slot]);
            Slot {
                own_name: None,
                reads: inner.clone().flat_map(|slot| slot.reads.clone()).collect(),
                is_dropped: inner.clone().any(|slot| slot.is_dropped),
                inputs: input.slots.clone(),
                ..slot.unwrap_or_else(|| Slot::added(None))
            }
        });
        slots.collect()
    }

    /// Chooses all names, and adds them to `names` and `taken`. A relation whose whole row is read
    /// avoids the names of the columns that would hide it: those of this clause, or all
    /// `column_names` if a subquery reads the row.
    pub fn choose(
        mut self,
        taken: &mut Taken,
        column_names: &HashSet<String>,
        names: &mut Names,
    ) -> Renaming {
        let mut renaming = Renaming::default();
        taken.relations.extend(std::mem::take(&mut self.using_aliases));
        self.name_using_columns(&mut taken.columns, &mut renaming);
        for item in std::mem::take(&mut self.items) {
            let is_renamed = self.name_columns(&item, &taken.columns);
            let rows = self.resolution.references.values().filter(|reference| {
                matches!(reference.meaning, Some(Meaning::Row(it)) if Some(it) == item.resolved.instance)
            });
            let wanted = item.own_name.as_ref().unwrap_or(&item.resolved.name);
            let name = unique(&wanted[..wanted.floor_char_boundary(NAME_BYTES_MAX)], |name| {
                taken.relations.contains(name)
                    || rows.clone().any(|row| match row.is_outer {
                        true => column_names.contains(name),
                        false => self.slots.iter().any(|slot| slot.may_have_name(name)),
                    })
            });
            taken.relations.insert(name.clone());
            let slots = &self.slots[item.slots.clone()];
            // The only column of a function has the name of the alias.
            let follows_alias = name != *wanted
                && item.resolved.source.is_none()
                && slots.first().is_some_and(|slot| slot.name.as_ref() == Some(wanted));
            let needs_list =
                is_renamed || follows_alias || (item.has_list && item.resolved.source.is_none());
            let list = slots.iter().filter_map(|slot| slot.name.clone());
            let list = needs_list.then(|| list.collect());
            if list.is_some() || item.has_list || item.own_name.as_ref() != Some(&name) {
                renaming.aliases.insert(item.factor, (name.clone(), list));
            }
            for slot in slots {
                if let (Some((id, ..)), Some(name)) = (&slot.resolved, &slot.name) {
                    let column = ColumnName { name: name.clone(), reads: slot.reads.clone() };
                    names.columns.insert(*id, column);
                }
            }
            names.relations.extend(item.resolved.instance.map(|it| (it, name.clone())));
            renaming.items.push((item.factor, name));
        }
        names.uncast.extend(self.uncast);
        renaming
    }

    fn name_using_columns(&mut self, taken: &mut HashSet<String>, renaming: &mut Renaming) {
        for join in std::mem::take(&mut self.joins) {
            let mut list = Vec::new();
            for (written, slots) in &join.columns {
                let items = &mut self.items[join.items.clone()];
                let given = slots.iter().find_map(|slot| self.slots[*slot].name.clone());
                let name = given.unwrap_or_else(|| {
                    unique(written, |name| {
                        taken.contains(name) || items.iter().all(|it| it.reserved.contains(name))
                    })
                });
                for item in items {
                    item.reserved.insert(name.clone());
                }
                for slot in slots {
                    self.slots[*slot].name = Some(name.clone());
                    renaming.reads.extend(&self.slots[*slot].reads);
                }
                if self.has_computed {
                    taken.insert(name.clone());
                }
                list.push(name);
            }
            renaming.using.insert(join.right, list);
        }
    }

    /// Names the remaining columns of an item. Returns whether it needs a column list.
    fn name_columns(&mut self, item: &Item<'_>, taken: &HashSet<String>) -> bool {
        let mut order: Vec<usize> =
            item.slots.clone().filter(|slot| !self.slots[*slot].is_dropped).collect();
        // New columns give way to those that the query can refer to.
        order.sort_by_key(|slot| self.slots[*slot].resolved.is_none());
        let mut used: HashSet<String> =
            order.iter().filter_map(|slot| self.slots[*slot].name.clone()).collect();
        let mut is_renamed = false;
        for index in order {
            let slot = &self.slots[index];
            let input = slot.inputs.first().and_then(|input| self.slots[*input].name.as_ref());
            let own_name = input.or(slot.own_name.as_ref()).cloned().unwrap_or_default();
            let name = slot.name.clone().unwrap_or_else(|| {
                unique(slot.listed.as_ref().unwrap_or(&own_name), |name| {
                    used.contains(name) || taken.contains(name) || item.reserved.contains(name)
                })
            });
            is_renamed |= name != own_name;
            used.insert(name.clone());
            self.slots[index].name = Some(name);
        }
        is_renamed
    }
}

impl Slot {
    fn may_have_name(&self, name: &str) -> bool {
        [&self.name, &self.listed, &self.own_name].iter().any(|it| it.as_deref() == Some(name))
    }

    fn added(own_name: Option<String>) -> Slot {
        Slot {
            resolved: None,
            own_name,
            listed: None,
            inputs: Vec::new(),
            reads: Vec::new(),
            is_dropped: false,
            name: None,
        }
    }
}

impl Renaming {
    /// Writes the aliases and USING lists into an item of the FROM list.
    pub fn apply(&self, item: &mut TableWithJoins) {
        self.apply_to_factor(&mut item.relation);
        for join in &mut item.joins {
            self.apply_to_factor(&mut join.relation);
            let names = self.using.get(&address(&join.relation));
            if names.is_some_and(Vec::is_empty)
                && matches!(join.join_operator, JoinOperator::Join(_) | JoinOperator::Inner(_))
            {
                join.join_operator = JoinOperator::CrossJoin(JoinConstraint::None);
            }
            if let (Some(names), Some(on)) = (names, constraint_mut(&mut join.join_operator)) {
                match on {
                    JoinConstraint::Using(written) => {
                        let parts = written.iter_mut().filter_map(|name| name.0.last_mut());
                        for (part, name) in parts.zip(names) {
                            *part = ObjectNamePart::Identifier(identifier(name));
                        }
                    }
                    _ if names.is_empty() => *on = JoinConstraint::On(no_condition()),
                    _ => {
                        let names = names.iter().map(|name| vec![identifier(name)].into());
                        *on = JoinConstraint::Using(names.collect());
                    }
                }
            }
        }
    }

    pub fn apply_to_factor(&self, factor: &mut TableFactor) {
        if let TableFactor::NestedJoin { table_with_joins, .. } = factor {
            self.apply(table_with_joins);
        }
        let Some((name, list)) = self.aliases.get(&address(&*factor)) else { return };
        let (TableFactor::Table { alias, .. }
        | TableFactor::Derived { alias, .. }
        | TableFactor::TableFunction { alias, .. }
        | TableFactor::Function { alias, .. }
        | TableFactor::UNNEST { alias, .. }
        | TableFactor::NestedJoin { alias, .. }) = factor
        else {
            return;
        };
        let written = alias.take().map(|alias| alias.columns).unwrap_or_default();
        let mut types = written.into_iter().map(|column| column.data_type);
        let columns = list.iter().flatten().map(|name| TableAliasColumnDef {
            name: identifier(name),
            data_type: types.next().flatten(),
        });
        let columns = columns.collect();
        *alias = Some(TableAlias { explicit: true, name: in_front(name), columns, at: None });
    }
}

/// Returns the condition of a NATURAL outer join without common columns. The double parentheses
/// distinguish it from a written `ON true`, which PostgreSQL prints differently.
pub(crate) fn no_condition() -> Expr {
    Expr::Nested(Box::new(Expr::Nested(Box::new(Expr::value(Value::Boolean(true))))))
}

/// Returns the ON, USING or NATURAL of a join.
pub(crate) fn constraint_of(operator: &JoinOperator) -> Option<&JoinConstraint> {
    use JoinOperator::{FullOuter, Inner, Join, Left, LeftOuter, Right, RightOuter};
    match operator {
        Join(on) | Inner(on) | Left(on) | LeftOuter(on) | Right(on) | RightOuter(on)
        | FullOuter(on) => Some(on),
        _ => None,
    }
}

fn constraint_mut(operator: &mut JoinOperator) -> Option<&mut JoinConstraint> {
    use JoinOperator::{FullOuter, Inner, Join, Left, LeftOuter, Right, RightOuter};
    match operator {
        Join(on) | Inner(on) | Left(on) | LeftOuter(on) | Right(on) | RightOuter(on)
        | FullOuter(on) => Some(on),
        _ => None,
    }
}

/// Returns `wanted`, or else the first of `wanted_1`, `wanted_2`, ... that is free.
fn unique(wanted: &str, is_taken: impl Fn(&str) -> bool) -> String {
    let (mut name, mut count) = (wanted.to_owned(), 0);
    while is_taken(&name) {
        count += 1;
        let suffix = format!("_{count}");
        let end = wanted.floor_char_boundary(NAME_BYTES_MAX - suffix.len());
        name = format!("{}{suffix}", &wanted[..end]);
    }
    name
}
