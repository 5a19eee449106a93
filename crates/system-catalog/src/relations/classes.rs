//! Builds the rows of pg_class, pg_attribute, pg_attrdef and pg_sequence.

use std::{collections::HashMap, sync::LazyLock};

use cortex_functions::collation::Collation;
use cortex_planner::catalog::{
    Catalog, Identity, Table, deparse,
    edit::{Grouped, PG_CATALOG, SUPERUSER, TEMPORARY_SCHEMA},
    is_restore_path,
    vector_classes::VectorMethod,
};
use cortex_shard_api::{
    Datum, Oid, SqlType, StorageId, TypeMod, ValueError,
    value::{ValueSettings, text::format},
};
use cortex_sql_parser::ddl::STORAGE_HINTS;

use super::{
    Source,
    globals::tablespace_of,
    indexes::{BTREE, key_collations, method_oid},
    privileges::{acl_items, acl_of},
    rows::{Rows, letter, maybe_text, oid, text, text_array},
    source::Fill,
};
use crate::row_types;

pub const RELATIONS: &[(&str, Fill)] = &[
    ("pg_class", pg_class),
    ("pg_attribute", pg_attribute),
    ("pg_attrdef", pg_attrdef),
    ("pg_sequence", pg_sequence),
];

const HEAP: Oid = Oid(2);

/// The pg_type columns that pg_attribute repeats.
#[derive(Clone, Copy)]
pub struct TypeFacts {
    pub len: i16,
    pub by_value: bool,
    pub align: char,
    pub storage: char,
    collation: u32,
}

static TYPES: LazyLock<HashMap<u32, TypeFacts>> =
    LazyLock::new(|| include_str!("facts/pg_type.tsv").lines().filter_map(type_facts).collect());

impl TypeFacts {
    /// Returns the properties of a type. pg_dump writes SET STORAGE for a column that differs from
    /// them.
    pub fn of(ty: TypeMod) -> TypeFacts {
        let known = TYPES.get(&ty.vector_oid().unwrap_or_else(|| ty.ty.oid())).copied();
        known.unwrap_or(match ty.ty {
            SqlType::Enum(_) => {
                TypeFacts { len: 4, by_value: true, align: 'i', storage: 'p', collation: 0 }
            }
            _ => TypeFacts { len: -1, by_value: false, align: 'i', storage: 'x', collation: 0 },
        })
    }
}

fn type_facts(line: &str) -> Option<(u32, TypeFacts)> {
    let facts = super::facts::relation("pg_catalog", "pg_type")?;
    let fields: Vec<&str> = line.split('\t').collect();
    let field = |name: &str| fields.get(facts.position(name)?).copied();
    let first = |name: &str| field(name)?.chars().next();
    Some((
        field("oid")?.parse().ok()?,
        TypeFacts {
            len: field("typlen")?.parse().ok()?,
            by_value: field("typbyval")? == "t",
            align: first("typalign")?,
            storage: first("typstorage")?,
            collation: field("typcollation")?.parse().ok()?,
        },
    ))
}

/// Returns the OID of a column's declared collation, or else of its type's. Returns 0 if the type
/// has no collation.
pub fn collation_of(ty: SqlType, declared: Option<Collation>) -> u32 {
    let of_type = || TYPES.get(&ty.oid()).map_or(0, |facts| facts.collation);
    declared.map_or_else(of_type, Collation::oid)
}

fn pg_class(source: &Source<'_>, rows: &mut Rows) -> Result<(), ValueError> {
    let is_dump = is_restore_path(&source.session.search_path());
    for table in source.tables() {
        table_classes(source.catalog, table, is_dump, rows);
    }
    for view in source.plain_views() {
        rows.push([
            ("oid", oid(view.oid)),
            ("relname", text(&view.name)),
            ("relnamespace", oid(view.schema)),
            ("reltype", oid(row_types::of(view.oid))),
            ("relowner", oid(view.owner)),
            ("relacl", acl_of(source.catalog, view.oid)),
            ("reltuples", Datum::Float4(-1.0)),
            ("relkind", letter('v')),
            ("reloptions", view_options(view)),
            ("relpersistence", persistence(source.catalog, view.schema, false)),
            ("relnatts", Datum::Int2(view.columns.len() as i16)),
            ("relhasrules", Datum::Bool(true)),
            ("relhastriggers", Datum::Bool(!view.triggers.is_empty())),
            ("relispopulated", Datum::Bool(true)),
            ("relreplident", letter('n')),
        ]);
    }
    for (ty, composite) in source.types().filter_map(|it| Some((it, it.composite()?))) {
        rows.push([
            ("oid", oid(composite.relation)),
            ("relname", text(&ty.name)),
            ("relnamespace", oid(ty.schema)),
            ("reltype", oid(ty.oid)),
            ("relowner", oid(ty.owner)),
            ("reltuples", Datum::Float4(-1.0)),
            ("relkind", letter('c')),
            ("relpersistence", letter('p')),
            ("relnatts", Datum::Int2(composite.attributes.len() as i16)),
            ("relispopulated", Datum::Bool(true)),
            ("relreplident", letter('n')),
        ]);
    }
    for sequence in source.sequences() {
        rows.push([
            ("oid", oid(sequence.oid)),
            ("relname", text(&sequence.name)),
            ("relnamespace", oid(sequence.schema)),
            ("relowner", oid(sequence.owner)),
            ("relacl", acl_of(source.catalog, sequence.oid)),
            ("relfilenode", Datum::Oid(sequence.spec.storage.0)),
            ("relpages", Datum::Int4(1)),
            ("reltuples", Datum::Float4(1.0)),
            ("relkind", letter('S')),
            ("relpersistence", persistence(source.catalog, sequence.schema, sequence.unlogged)),
            ("relnatts", Datum::Int2(3)),
            ("relispopulated", Datum::Bool(true)),
            ("relreplident", letter('n')),
        ]);
    }
    for facts in source.system_relations() {
        let schema = source.catalog.schema_by_name(facts.schema).map_or(PG_CATALOG, |s| s.oid);
        let table = facts.kind == 'r';
        // An unlisted view appears as a bare row structure: lists of tables and views skip that
        // kind, and psql still describes its columns.
        let (kind, row_type) = match facts.is_listed() {
            true => (facts.kind, row_types::of(facts.oid)),
            false => ('c', Oid::INVALID),
        };
        rows.push([
            ("oid", oid(facts.oid)),
            ("relname", text(facts.name)),
            ("relnamespace", oid(schema)),
            ("reltype", oid(row_type)),
            ("relowner", oid(SUPERUSER)),
            ("relam", oid(if table { HEAP } else { Oid::INVALID })),
            ("reltuples", Datum::Float4(-1.0)),
            ("relkind", letter(kind)),
            ("relpersistence", letter('p')),
            ("relnatts", Datum::Int2(facts.columns.len() as i16)),
            ("relhasrules", Datum::Bool(kind == 'v')),
            ("relispopulated", Datum::Bool(true)),
            ("relreplident", letter('n')),
        ]);
    }
    Ok(())
}

/// Returns `relpersistence` of a relation in a schema.
fn persistence(catalog: &Catalog, schema: Oid, unlogged: bool) -> Datum {
    let is_temporary = catalog.schemas.get(&schema).is_some_and(|it| it.name == TEMPORARY_SCHEMA);
    letter(match (is_temporary, unlogged) {
        (true, _) => 't',
        (false, true) => 'u',
        (false, false) => 'p',
    })
}

/// Returns the storage parameters for a dump. It creates tables in the order of their names, so
/// `colocate_with` names the group instead of another table.
fn dumped_options(catalog: &Catalog, table: &Table) -> Vec<(String, String)> {
    let mut options = table.options.clone();
    options.retain(|(name, _)| name != "colocate_with");
    let group =
        table.descriptor.group().filter(|it| catalog.groups.get(it).is_some_and(|it| !it.default));
    options.extend(group.map(|oid| ("colocate_with".to_owned(), format!("group {oid}"))));
    options
}

fn table_classes(catalog: &Catalog, table: &Table, is_dump: bool, rows: &mut Rows) {
    let descriptor = &table.descriptor;
    let definition = catalog.materialized(descriptor.oid);
    let persistence = persistence(catalog, table.schema, table.unlogged);
    let names = table.relation_names();
    let dumped = is_dump.then(|| dumped_options(catalog, table));
    let (is_partitioned, bound) = (table.is_partitioned(), table.lineage.bound.as_ref());
    let has_copy =
        |index| catalog.children(descriptor.oid).any(|it| it.lineage.copy_of(index).is_some());
    let file = |storage: StorageId| Datum::Oid(if is_partitioned { 0 } else { storage.0 });
    let kind = if definition.is_some() {
        'm'
    } else if is_partitioned {
        'p'
    } else {
        'r'
    };
    let refers = !descriptor.foreign_keys.is_empty() || !descriptor.referenced_by.is_empty();
    rows.push([
        ("oid", oid(descriptor.oid)),
        ("relname", text(&descriptor.name)),
        ("relnamespace", oid(table.schema)),
        ("reltype", oid(row_types::of(descriptor.oid))),
        ("relowner", oid(table.owner)),
        ("relam", oid(if is_partitioned { Oid::INVALID } else { HEAP })),
        ("relhassubclass", Datum::Bool(catalog.has_children(descriptor.oid))),
        ("relispartition", Datum::Bool(bound.is_some())),
        ("relpartbound", maybe_text(bound.map(deparse::partition::bound_definition))),
        ("relacl", acl_of(catalog, descriptor.oid)),
        ("relrowsecurity", Datum::Bool(table.row_security.is_enabled)),
        ("relforcerowsecurity", Datum::Bool(table.row_security.is_forced)),
        ("relfilenode", file(descriptor.storage)),
        ("reltablespace", tablespace_of(table, descriptor.oid)),
        ("reltuples", Datum::Float4(-1.0)),
        ("relhasindex", Datum::Bool(names.len() > 1)),
        ("relpersistence", persistence.clone()),
        ("relkind", letter(kind)),
        ("relnatts", Datum::Int2(descriptor.columns.len() as i16)),
        ("relchecks", Datum::Int2(table.own_checks().count() as i16)),
        ("relhastriggers", Datum::Bool(refers || !table.triggers.is_empty())),
        ("relhasrules", Datum::Bool(definition.is_some())),
        ("relispopulated", Datum::Bool(definition.is_none_or(|view| view.is_populated))),
        ("relreplident", letter(table.replication.identity.kind().letter().into())),
        ("reloptions", options_array(dumped.as_ref().or(Some(&table.options)))),
    ]);
    for (oid_of_index, name) in names.into_iter().skip(1) {
        let index = descriptor.indexes.iter().find(|other| other.oid == oid_of_index);
        let storage = index.map_or(descriptor.storage, |index| index.storage);
        let columns = deparse::index_columns(table, oid_of_index).len();
        let method = index.and_then(|index| index.vector()).map(|spec| VectorMethod::of(spec));
        let options = Some(table.storage_parameters(oid_of_index)).filter(|it| !it.is_empty());
        let of_bm25 = index.and_then(|it| it.bm25()).map(cortex_functions::terms::bm25::options);
        let options = options.as_ref().or(of_bm25.as_ref());
        rows.push([
            ("oid", oid(oid_of_index)),
            ("relname", text(name)),
            ("relnamespace", oid(table.schema)),
            ("relowner", oid(table.owner)),
            (
                "relam",
                oid(method
                    .map_or(index.map_or(BTREE, super::indexes::stored_method_oid), method_oid)),
            ),
            ("relfilenode", file(storage)),
            ("reltablespace", tablespace_of(table, oid_of_index)),
            ("relpersistence", persistence.clone()),
            ("relkind", letter(if is_partitioned { 'I' } else { 'i' })),
            ("relhassubclass", Datum::Bool(is_partitioned && has_copy(oid_of_index))),
            ("relispartition", Datum::Bool(table.lineage.origins.contains_key(&oid_of_index))),
            ("relnatts", Datum::Int2(columns as i16)),
            ("relispopulated", Datum::Bool(true)),
            ("relreplident", letter('n')),
            ("reloptions", options_array(options)),
        ]);
    }
}

fn view_options(view: &cortex_planner::catalog::View) -> Datum {
    let flags = [("security_barrier", view.is_barrier), ("security_invoker", view.is_invoker)];
    let flags =
        flags.into_iter().filter_map(|(name, is_on)| Some((name.to_owned(), is_on?.to_string())));
    let level = view.check_option.map(|it| ("check_option".to_owned(), it.name().to_owned()));
    options_array(Some(&flags.chain(level).collect()))
}

/// `{name=value, ...}`, or NULL without any.
fn options_array(options: Option<&Vec<(String, String)>>) -> Datum {
    match options {
        Some(options) if !options.is_empty() => {
            text_array(options.iter().map(|(name, value)| format!("{name}={value}")))
        }
        _ => Datum::Null,
    }
}

/// A column of any relation.
struct Attribute<'a> {
    relation: Oid,
    name: &'a str,
    number: usize,
    ty: TypeMod,
    not_null: bool,
    has_default: bool,
    /// The value of the column in rows that were stored before ADD COLUMN.
    missing: Option<&'a Datum>,
    statistics_target: Option<i32>,
    hints: Option<&'a std::collections::BTreeMap<String, String>>,
    identity: Option<Identity>,
    is_generated: bool,
    /// The column's type, if it is a domain.
    domain: Option<Oid>,
    collation: u32,
    dropped: bool,
    is_local: bool,
    n_parents: usize,
    acl: Datum,
}

impl<'a> Attribute<'a> {
    fn plain(relation: Oid, number: usize, name: &'a str, ty: TypeMod) -> Attribute<'a> {
        Attribute {
            relation,
            name,
            number,
            ty,
            not_null: false,
            has_default: false,
            missing: None,
            statistics_target: None,
            hints: None,
            identity: None,
            is_generated: false,
            domain: None,
            collation: collation_of(ty.ty, None),
            dropped: false,
            is_local: true,
            n_parents: 0,
            acl: Datum::Null,
        }
    }

    fn push(&self, rows: &mut Rows) {
        let type_oid = self
            .ty
            .vector_oid()
            .unwrap_or_else(|| cortex_shard_api::value::row_type::type_oid(self.ty));
        let typmod = if self.ty.counts_from_zero()
            || cortex_shard_api::value::record::is_in(self.ty.ty)
            || self.domain.is_some()
        {
            -1
        } else {
            self.ty.typmod
        };
        let facts = TypeFacts::of(self.ty);
        let type_oid = self.domain.map_or(type_oid, |domain| domain.0);
        let type_oid = if self.dropped { 0 } else { type_oid };
        let array = matches!(self.ty.ty, SqlType::Array(_));
        let statistics_target = if self.dropped { 0 } else { self.statistics_target.unwrap_or(-1) };
        let missing = self.missing.map_or(Datum::Null, |value| as_array_text(value, self.ty.ty));
        let hints = self.hints.filter(|_| !self.dropped);
        // PostgreSQL accepts these clauses only for the types that it can compress.
        let chosen = |name: &str, values: &[&str]| {
            let value = hints?
                .get(name)
                .filter(|it| facts.storage != 'p' && values.contains(&it.as_str()))?;
            if value == "extended" { Some('x') } else { value.chars().next() }
        };
        let storage = chosen("storage", &["plain", "main", "external", "extended"]);
        let is_option = |name: &str| !STORAGE_HINTS.contains(&name);
        let options = hints.into_iter().flatten().filter(|it| is_option(it.0));
        let options = Vec::from_iter(options.map(|(name, value)| (name.clone(), value.clone())));
        rows.push([
            ("attrelid", oid(self.relation)),
            ("attname", text(self.name)),
            ("atttypid", Datum::Oid(type_oid)),
            ("attstattarget", Datum::Int4(statistics_target)),
            ("attlen", Datum::Int2(facts.len)),
            ("attnum", Datum::Int2(self.number as i16)),
            ("attndims", Datum::Int4(array.into())),
            ("attcacheoff", Datum::Int4(-1)),
            ("atttypmod", Datum::Int4(typmod)),
            ("attbyval", Datum::Bool(facts.by_value)),
            ("attalign", letter(facts.align)),
            ("attstorage", letter(storage.unwrap_or(facts.storage))),
            ("attcompression", chosen("compression", &["pglz", "lz4"]).map_or(text(""), letter)),
            ("attoptions", options_array(Some(&options))),
            ("attnotnull", Datum::Bool(self.not_null && !self.dropped)),
            ("atthasdef", Datum::Bool(self.has_default)),
            ("atthasmissing", Datum::Bool(self.missing.is_some())),
            ("attmissingval", missing),
            (
                "attidentity",
                match self.identity {
                    Some(Identity::Always) => letter('a'),
                    Some(Identity::ByDefault) => letter('d'),
                    None => text(""),
                },
            ),
            ("attgenerated", text(if self.is_generated { "s" } else { "" })),
            ("attacl", self.acl.clone()),
            ("attisdropped", Datum::Bool(self.dropped)),
            ("attislocal", Datum::Bool(self.is_local)),
            ("attinhcount", Datum::Int4(self.n_parents as i32)),
            ("attcollation", Datum::Oid(self.collation)),
        ]);
    }
}

/// Returns the text of an array whose only element is the value.
fn as_array_text(value: &Datum, ty: SqlType) -> Datum {
    let print = |value: &Datum, ty: SqlType| {
        let mut printed = String::new();
        format(value, ty, &ValueSettings::default(), &mut printed);
        printed
    };
    text(print(&text_array([print(value, ty)]), SqlType::Array(&SqlType::Text)))
}

fn pg_attribute(source: &Source<'_>, rows: &mut Rows) -> Result<(), ValueError> {
    for table in source.tables() {
        table_attributes(source.catalog, table, rows);
    }
    for view in source.plain_views() {
        for (position, (name, ty)) in view.columns.iter().enumerate() {
            let declared = view.collations.get(position).copied().flatten();
            let attribute = Attribute::plain(view.oid, position + 1, name, *ty);
            let acl = view
                .grants
                .columns
                .get(&position)
                .map_or(Datum::Null, |it| acl_items(source.catalog, it));
            Attribute { collation: collation_of(ty.ty, declared), acl, ..attribute }.push(rows);
        }
    }
    for composite in source.types().filter_map(|it| it.composite()) {
        for (attribute, number) in composite.attributes.iter().zip(1..) {
            let name = if attribute.is_dropped {
                format!("........pg.dropped.{number}........")
            } else {
                attribute.name.clone()
            };
            Attribute {
                domain: attribute.domain,
                dropped: attribute.is_dropped,
                ..Attribute::plain(composite.relation, number, &name, attribute.ty)
            }
            .push(rows);
        }
    }
    const SEQUENCE: [(&str, SqlType); 3] =
        [("last_value", SqlType::Int8), ("log_cnt", SqlType::Int8), ("is_called", SqlType::Bool)];
    for sequence in source.sequences() {
        for (position, (name, ty)) in SEQUENCE.iter().enumerate() {
            let mut attribute =
                Attribute::plain(sequence.oid, position + 1, name, TypeMod::plain(*ty));
            attribute.not_null = true;
            attribute.push(rows);
        }
    }
    for facts in source.system_relations() {
        for (position, column) in facts.columns.iter().enumerate() {
            let mut attribute = Attribute::plain(facts.oid, position + 1, column.name, column.ty);
            attribute.not_null = column.not_null;
            attribute.push(rows);
        }
    }
    Ok(())
}

fn table_attributes(catalog: &Catalog, table: &Table, rows: &mut Rows) {
    let descriptor = &table.descriptor;
    for (position, column) in descriptor.columns.iter().enumerate() {
        let extra = table.columns.get(position);
        let identity = extra.and_then(|extra| extra.identity);
        Attribute {
            relation: descriptor.oid,
            name: &column.name,
            number: position + 1,
            ty: column.ty,
            not_null: column.not_null,
            has_default: identity.is_none()
                && extra.is_some_and(|extra| extra.own_default().is_some()),
            missing: Some(&column.missing).filter(|value| {
                column.added_in > 1 && !column.dropped && !matches!(value, Datum::Null)
            }),
            statistics_target: table.statistics_targets.get(&(descriptor.oid, position)).copied(),
            hints: table.hints.columns.get(&position),
            identity,
            is_generated: descriptor.generation(position).is_some(),
            domain: extra.and_then(|extra| extra.domain),
            collation: collation_of(column.ty.ty, extra.and_then(|extra| extra.collation)),
            dropped: column.dropped,
            is_local: !table.lineage.inherited_columns.contains(&position),
            n_parents: catalog.n_column_parents(table, &column.name),
            acl: table
                .grants
                .columns
                .get(&position)
                .map_or(Datum::Null, |it| acl_items(catalog, it)),
        }
        .push(rows);
    }
    for (index, _) in table.relation_names().into_iter().skip(1) {
        let collations = key_collations(table, index);
        for (position, (name, ty)) in deparse::index_columns(table, index).iter().enumerate() {
            // INCLUDE columns have no collation.
            let collation = collations.get(position).copied().unwrap_or(0);
            let attribute = Attribute::plain(index, position + 1, name, *ty);
            let statistics_target = table.statistics_targets.get(&(index, position)).copied();
            Attribute { collation, statistics_target, ..attribute }.push(rows);
        }
    }
}

fn pg_attrdef(source: &Source<'_>, rows: &mut Rows) -> Result<(), ValueError> {
    for table in source.tables() {
        for (position, extra) in table.columns.iter().enumerate() {
            let (Some(default), None) = (extra.own_default(), extra.identity) else { continue };
            let sql = deparse::column_default(source.catalog, table, position);
            rows.push([
                ("oid", oid(default.oid)),
                ("adrelid", oid(table.descriptor.oid)),
                ("adnum", Datum::Int2(position as i16 + 1)),
                ("adbin", text(sql.unwrap_or_default())),
            ]);
        }
    }
    Ok(())
}

fn pg_sequence(source: &Source<'_>, rows: &mut Rows) -> Result<(), ValueError> {
    for sequence in source.sequences() {
        rows.push([
            ("seqrelid", oid(sequence.oid)),
            ("seqtypid", Datum::Oid(sequence.ty.oid())),
            ("seqstart", Datum::Int8(sequence.start())),
            ("seqincrement", Datum::Int8(sequence.spec.increment)),
            ("seqmax", Datum::Int8(sequence.spec.max)),
            ("seqmin", Datum::Int8(sequence.spec.min)),
            ("seqcache", Datum::Int8(sequence.cache)),
            ("seqcycle", Datum::Bool(sequence.spec.cycle)),
        ]);
    }
    Ok(())
}
