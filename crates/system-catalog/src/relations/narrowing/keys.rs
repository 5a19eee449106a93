//! Finds the tables, views and sequences whose rows in a system relation can have given values.

use std::collections::BTreeSet;

use cortex_planner::catalog::{Catalog, dependencies::Object, links::Link, naming::NAME_BYTES_MAX};
use cortex_shard_api::Oid;

use self::Key::{Constraint, Name, Own, Parent, ParentName, Schema, TypeName, Used};
use super::{
    Restrictions, SystemTable,
    values::{Value, Values},
};
use crate::{relations::facts::RelationFacts, row_types};

/// A selection may always have this many relations, and else a quarter of all. The rows of all
/// relations are cached, and so are cheaper than those of a larger selection.
const SELECTED_MIN: usize = 64;

/// The meaning of a column for the relation that a row belongs to.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Key {
    /// The OID of the relation or of its index, row type, constraint, default, trigger or policy.
    Own,
    /// Like `Own`, or an OID of a table that its foreign keys reference.
    Parent,
    /// Like `Own`, or an OID of a relation on which it depends.
    Used,
    /// The OID or name of its schema.
    Schema,
    /// The name of the relation or of its index.
    Name,
    /// Like `Name`, or the name of a table that its foreign keys reference, in any schema.
    ParentName,
    /// The name of its row type or of the array type.
    TypeName,
    /// The name of one of its constraints.
    Constraint,
}

pub(super) struct Keyed {
    /// The schema `pg_catalog`, or else `information_schema`.
    is_postgres: bool,
    name: &'static str,
    /// False if the function that builds the rows lacks `Part::Shared`. Each value must then belong to
    /// a relation.
    has_shared: bool,
    keys: &'static [(&'static str, Key)],
}

const fn catalog(name: &'static str, keys: &'static [(&'static str, Key)]) -> Keyed {
    Keyed { is_postgres: true, name, has_shared: true, keys }
}

const fn standard(name: &'static str, keys: &'static [(&'static str, Key)]) -> Keyed {
    Keyed { is_postgres: false, ..catalog(name, keys) }
}

const OF_TABLE: &[(&str, Key)] = &[("table_schema", Schema), ("table_name", Name)];
const OF_CONSTRAINT: &[(&str, Key)] =
    &[("constraint_schema", Schema), ("constraint_name", Constraint)];
const OF_BOTH: &[(&str, Key)] = &[OF_TABLE[0], OF_TABLE[1], OF_CONSTRAINT[0], OF_CONSTRAINT[1]];
const OF_USAGE: &[(&str, Key)] = &[("table_name", ParentName), OF_CONSTRAINT[0], OF_CONSTRAINT[1]];
const OF_TABLENAME: &[(&str, Key)] = &[("schemaname", Schema), ("tablename", Name)];

/// The function that builds the rows of each of these relations must respect `Source::part`, unless
/// `is_small` holds.
const RELATIONS: &[Keyed] = &[
    catalog("pg_namespace", &[("oid", Schema), ("nspname", Schema)]),
    catalog("pg_class", &[("oid", Own), ("relnamespace", Schema), ("relname", Name)]),
    catalog("pg_attribute", &[("attrelid", Own)]),
    catalog("pg_attrdef", &[("oid", Own), ("adrelid", Own)]),
    catalog("pg_inherits", &[("inhrelid", Own)]),
    catalog("pg_partitioned_table", &[("partrelid", Own)]),
    catalog("pg_sequence", &[("seqrelid", Own)]),
    catalog("pg_index", &[("indexrelid", Own), ("indrelid", Own)]),
    catalog(
        "pg_constraint",
        &[
            ("oid", Own),
            ("conrelid", Own),
            ("confrelid", Parent),
            ("conindid", Parent),
            ("connamespace", Schema),
            ("conname", Constraint),
        ],
    ),
    catalog("pg_type", &[("oid", Own), ("typnamespace", Schema), ("typname", TypeName)]),
    catalog("pg_trigger", &[("tgrelid", Own)]),
    catalog("pg_policy", &[("polrelid", Own)]),
    catalog("pg_publication_rel", &[("prrelid", Own)]),
    catalog("pg_rewrite", &[("oid", Own), ("ev_class", Own)]),
    Keyed { has_shared: false, ..catalog("pg_depend", &[("objid", Own), ("refobjid", Used)]) },
    Keyed { has_shared: false, ..catalog("pg_description", &[("objoid", Own)]) },
    catalog("pg_tables", OF_TABLENAME),
    catalog("pg_policies", OF_TABLENAME),
    catalog("pg_indexes", &[("schemaname", Schema), ("tablename", Name), ("indexname", Name)]),
    catalog("pg_views", &[("schemaname", Schema), ("viewname", Name)]),
    catalog("pg_matviews", &[("schemaname", Schema), ("matviewname", Name)]),
    standard("tables", OF_TABLE),
    standard("columns", OF_TABLE),
    standard("views", OF_TABLE),
    standard("sequences", &[("sequence_schema", Schema), ("sequence_name", Name)]),
    standard("table_constraints", OF_BOTH),
    standard("key_column_usage", OF_BOTH),
    standard("constraint_column_usage", OF_USAGE),
    standard("constraint_table_usage", OF_USAGE),
    standard("referential_constraints", OF_CONSTRAINT),
    standard("check_constraints", OF_CONSTRAINT),
];

pub(super) fn of(facts: &RelationFacts) -> Option<&'static Keyed> {
    let schema = |it: &Keyed| if it.is_postgres { "pg_catalog" } else { "information_schema" };
    RELATIONS.iter().find(|it| it.name == facts.name && schema(it) == facts.schema)
}

/// True for the relation whose size does not depend on the number of tables. It is always built whole.
pub(super) fn is_small(facts: &RelationFacts) -> bool {
    facts.name == "pg_namespace"
}

pub(super) fn is_key(facts: &RelationFacts, column: usize) -> bool {
    of(facts).is_some_and(|it| it.keys.iter().any(|key| key.0 == facts.columns[column].name))
}

/// The parts of a system relation that have all rows with the wanted values.
pub(super) struct Selection {
    pub relations: BTreeSet<Oid>,
    pub has_shared: bool,
}

/// Returns `None` if the restrictions leave too many relations.
pub(super) fn select(table: &SystemTable, restrictions: &Restrictions) -> Option<Selection> {
    let (keyed, catalog) = (of(table.facts).filter(|_| !is_small(table.facts))?, &*table.catalog);
    let restricted =
        |(name, key): &(&str, Key)| Some((*key, restrictions.get(&table.facts.position(name)?)?));
    let restricted = Vec::from_iter(keyed.keys.iter().filter_map(restricted));
    let schemas =
        restricted.iter().filter(|it| it.0 == Schema).map(|it| it.1).min_by_key(|it| it.len());
    let schema = |value: &Value| match value {
        Value::Text(name) => catalog.schema_by_name(name).map(|it| it.oid),
        number => oid(number),
    };
    let schemas = schemas.map(|it| Vec::from_iter(it.iter().filter_map(schema)));
    let finder = Finder { catalog, schemas, limit: SELECTED_MIN.max(catalog.tables.len() / 4) };
    let found = restricted.iter().filter_map(|(key, values)| finder.find(*key, values));
    let both = |a: Selection, b: Selection| Selection {
        relations: &a.relations & &b.relations,
        has_shared: a.has_shared && b.has_shared,
    };
    let found = found.filter(|it| keyed.has_shared || !it.has_shared).reduce(both);
    found.filter(|it| it.relations.len() <= finder.limit).or_else(|| finder.in_schemas())
}

fn oid(value: &Value) -> Option<Oid> {
    if let Value::Number(number) = value { u32::try_from(*number).ok().map(Oid) } else { None }
}

fn texts(values: &Values) -> impl Iterator<Item = &str> {
    values
        .iter()
        .filter_map(|it| if let Value::Text(text) = it { Some(text.as_str()) } else { None })
}

struct Finder<'c> {
    catalog: &'c Catalog,
    /// `None` for all.
    schemas: Option<Vec<Oid>>,
    limit: usize,
}

impl Finder<'_> {
    fn find(&self, key: Key, values: &Values) -> Option<Selection> {
        let (catalog, by_name) =
            (self.catalog, |relations| Some(Selection { relations, has_shared: true }));
        let owners = || values.iter().map(|it| self.owner(oid(it)?));
        let with_children = |tables: BTreeSet<Oid>| {
            let children = tables.iter().flat_map(|it| catalog.linked_tables(Link::Parent(*it)));
            BTreeSet::from_iter(children.map(|it| it.descriptor.oid).chain(tables.iter().copied()))
        };
        match key {
            _ if values.len() > self.limit => None,
            Schema => None,
            Own => Some(Selection {
                relations: owners().flatten().collect(),
                has_shared: owners().any(|it| it.is_none()),
            }),
            Parent => Some(Selection {
                relations: with_children(owners().collect::<Option<_>>()?),
                has_shared: false,
            }),
            Used => {
                let used =
                    owners().chain(values.iter().map(oid)).map(|it| it.map(Object::Relation));
                Some(Selection {
                    relations: catalog.users.reach(catalog, &used.collect::<Option<Vec<_>>>()?),
                    has_shared: false,
                })
            }
            Name => by_name(self.named(texts(values), self.schemas.as_deref())?),
            ParentName => by_name(with_children(self.named(texts(values), None)?)),
            // The name of an array type may be truncated.
            TypeName if texts(values).any(|it| it.len() + 4 > NAME_BYTES_MAX) => None,
            TypeName => {
                let stems = texts(values)
                    .flat_map(|it| std::iter::successors(Some(it), |it| it.strip_prefix('_')));
                by_name(self.named(stems, self.schemas.as_deref())?)
            }
            Constraint => {
                let tables =
                    texts(values).flat_map(|it| catalog.linked_tables(Link::constraint_name(it)));
                let tables = tables
                    .filter(|it| self.schemas.as_ref().is_none_or(|all| all.contains(&it.schema)));
                // information_schema names NOT NULL after the table's OID.
                let not_null = texts(values)
                    .filter_map(|it| it.strip_suffix("_not_null")?.split('_').nth(1)?.parse().ok());
                by_name(tables.map(|it| it.descriptor.oid).chain(not_null.map(Oid)).collect())
            }
        }
    }

    fn owner(&self, oid: Oid) -> Option<Oid> {
        let catalog = self.catalog;
        let relation = row_types::relation(catalog, oid).unwrap_or(oid);
        (catalog.relation_by_oid(relation).map(|_| relation))
            .or_else(|| catalog.index_tables.get(&oid).copied())
            .or_else(|| Some(catalog.table_of_part(oid)?.descriptor.oid))
    }

    fn named<'n>(
        &self,
        names: impl Iterator<Item = &'n str>,
        schemas: Option<&[Oid]>,
    ) -> Option<BTreeSet<Oid>> {
        let schemas =
            schemas.map_or_else(|| Vec::from_iter(self.catalog.schemas.keys().copied()), Vec::from);
        let (names, mut found) = (Vec::from_iter(names), BTreeSet::new());
        if names.len() * schemas.len() > self.catalog.names.len().max(SELECTED_MIN) {
            return None;
        }
        for name in names {
            let mut key = (Oid::INVALID, name.to_owned());
            for schema in &schemas {
                key.0 = *schema;
                found.extend(self.catalog.names.get(&key).and_then(|it| self.owner(*it)));
            }
        }
        Some(found)
    }

    fn in_schemas(&self) -> Option<Selection> {
        let mut relations = BTreeSet::new();
        for schema in self.schemas.as_ref()? {
            for (_, oid) in self
                .catalog
                .names
                .iter_from((*schema, String::new()))
                .take_while(|it| it.0.0 == *schema)
            {
                relations.extend(self.owner(*oid));
                if relations.len() > self.limit {
                    return None;
                }
            }
        }
        Some(Selection { relations, has_shared: true })
    }
}
