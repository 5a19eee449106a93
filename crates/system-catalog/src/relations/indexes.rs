//! Builds pg_index and the rows for index access methods and operator classes.

use std::{collections::HashMap, sync::LazyLock};

use cortex_planner::{
    bind::ddl::plan::{VECTOR_CLASSES, VectorMethod, vector_class_of},
    catalog::{
        Catalog, Table, deparse,
        edit::{PUBLIC, SUPERUSER},
    },
};
use cortex_shard_api::{
    Datum, Oid, ScalarExpr, SqlType, ValueError,
    descriptor::{IndexDescriptor, IndexKey},
    key::KeyOrder,
    vector::VectorIndexSpec,
};

use super::{
    Source,
    classes::collation_of,
    rows::{Rows, int2_array, letter, maybe_text, oid, oid_array, text},
    source::Fill,
};

pub const RELATIONS: &[(&str, Fill)] = &[
    ("pg_index", pg_index),
    ("pg_am", pg_am),
    ("pg_opclass", pg_opclass),
    ("pg_opfamily", pg_opfamily),
];

pub const BTREE: Oid = Oid(403);
const GIN: Oid = Oid(2742);
const BM25: Oid = Oid(9_200);
const BM25_CLASS: u32 = 9_201;

/// Returns the access method of an index that is not a vector index.
pub fn stored_method_oid(index: &IndexDescriptor) -> Oid {
    match index.stored_method() {
        "gin" => GIN,
        "bm25" => BM25,
        _ => BTREE,
    }
}

/// OIDs of a vector access method. pgvector's OIDs differ in every database; CortexDB's follow the
/// OIDs of the vector types.
struct MethodOids {
    method: Oid,
    handler: u32,
    /// OID of the first operator class. The others follow in the order of `VECTOR_CLASSES`.
    first_class: u32,
    first_family: u32,
}

const HNSW: MethodOids = MethodOids {
    method: Oid(9_000_900),
    handler: 9_000_901,
    first_class: 9_000_910,
    first_family: 9_000_940,
};

const IVFFLAT: MethodOids = MethodOids {
    method: Oid(9_000_902),
    handler: 9_000_903,
    first_class: 9_000_960,
    first_family: 9_000_980,
};

const VECTOR_METHODS: [VectorMethod; 2] = [VectorMethod::Hnsw, VectorMethod::Ivfflat];

const fn oids_of(method: VectorMethod) -> &'static MethodOids {
    match method {
        VectorMethod::Hnsw => &HNSW,
        VectorMethod::Ivfflat => &IVFFLAT,
    }
}

/// Returns the `pg_am` OID of a vector access method.
pub const fn method_oid(method: VectorMethod) -> Oid {
    oids_of(method).method
}

/// The default btree operator class of each type.
static OPERATOR_CLASSES: LazyLock<HashMap<u32, u32>> = LazyLock::new(|| {
    let mut classes = HashMap::new();
    for line in include_str!("facts/pg_opclass.tsv").lines() {
        let fields: Vec<&str> = line.split('\t').collect();
        if let (Some(class), Some(input), Some(&"t")) =
            (fields.first().filter(|_| fields[1] == "403"), fields.get(6), fields.get(7))
            && let (Ok(class), Ok(input)) = (class.parse(), input.parse())
        {
            classes.insert(input, class);
        }
    }
    classes
});

pub(super) fn operator_class(ty: SqlType) -> u32 {
    const ANY_ARRAY: u32 = 2277;
    const ANY_RANGE: u32 = 3831;
    const ANY_MULTIRANGE: u32 = 4537;
    let input = match ty {
        SqlType::Varchar => SqlType::Text.oid(),
        SqlType::Cidr => SqlType::Inet.oid(),
        SqlType::Array(_) => ANY_ARRAY,
        SqlType::Range(ty) if ty.is_multirange() => ANY_MULTIRANGE,
        SqlType::Range(_) => ANY_RANGE,
        ty if ty.is_oid_like() => SqlType::Oid.oid(),
        ty => ty.oid(),
    };
    OPERATOR_CLASSES.get(&input).copied().unwrap_or(0)
}

/// Operator classes for patterns of btree indexes, by name.
static PATTERN_CLASSES: LazyLock<HashMap<&'static str, u32>> = LazyLock::new(|| {
    let lines = include_str!("facts/pg_opclass.tsv").lines();
    let fields = lines.map(|line| line.split('\t').collect::<Vec<_>>());
    let patterns = fields.filter(|it| it[1] == "403" && it[2].ends_with("_pattern_ops"));
    patterns.filter_map(|it| Some((it[2], it[0].parse().ok()?))).collect()
});

/// Returns the OID of a GIN operator class, or of the default one of a type.
fn gin_class(name: Option<&str>, ty: SqlType) -> Option<u32> {
    let input = ty.element().map_or(ty.oid(), |_| 2277).to_string();
    let mut classes = include_str!("facts/pg_opclass.tsv")
        .lines()
        .map(|line| line.split('\t').collect::<Vec<_>>());
    classes.find(|it| {
        it[1] == "2742" && name.map_or(it[6] == input && it[7] == "t", |name| it[2] == name)
    })?[0]
        .parse()
        .ok()
}

/// An operator class of a vector index, with its family.
struct VectorOids {
    method: VectorMethod,
    class: u32,
    family: u32,
    name: &'static str,
    ty: SqlType,
}

fn vector_classes() -> impl Iterator<Item = VectorOids> {
    VECTOR_METHODS.into_iter().flat_map(|method| {
        let oids = oids_of(method);
        let its = VECTOR_CLASSES.iter().zip(0..).filter(move |(class, _)| method.has(class));
        its.map(move |(class, n)| VectorOids {
            method,
            class: oids.first_class + n,
            family: oids.first_family + n,
            name: class.name,
            ty: class.ty,
        })
    })
}

/// Access methods, operator classes and families of the extension `vector`: class and OID.
pub fn vector_objects() -> impl Iterator<Item = (Oid, Oid)> {
    const METHOD: Oid = Oid(2601);
    const CLASS: Oid = Oid(2616);
    const FAMILY: Oid = Oid(2753);
    let classes =
        vector_classes().flat_map(|it| [(CLASS, Oid(it.class)), (FAMILY, Oid(it.family))]);
    // The btree operator classes come from the facts files.
    let facts = [
        (CLASS, include_str!("facts/pg_opclass.tsv")),
        (FAMILY, include_str!("facts/pg_opfamily.tsv")),
    ];
    let facts = facts.into_iter().flat_map(|(class, lines)| {
        let oids = lines.lines().filter_map(|line| line.split('\t').next()?.parse().ok());
        oids.filter(|oid| Oid::EXTENSIONS.contains(oid)).map(move |oid| (class, Oid(oid)))
    });
    classes.chain(facts).chain(VECTOR_METHODS.map(|method| (METHOD, method_oid(method))))
}

fn vector_class(spec: &VectorIndexSpec) -> u32 {
    let (method, name) = (VectorMethod::of(spec), vector_class_of(spec));
    let its = vector_classes().find(|it| it.method == method && it.name == name);
    its.map_or(0, |it| it.class)
}

fn pg_am(_: &Source<'_>, rows: &mut Rows) -> Result<(), ValueError> {
    rows.push_text(include_str!("facts/pg_am.tsv"), |_| true)?;
    for method in VECTOR_METHODS {
        rows.push([
            ("oid", oid(method_oid(method))),
            ("amname", text(method.name())),
            ("amhandler", Datum::Oid(oids_of(method).handler)),
            ("amtype", letter('i')),
        ]);
    }
    Ok(())
}

fn pg_opclass(_: &Source<'_>, rows: &mut Rows) -> Result<(), ValueError> {
    rows.push_text(include_str!("facts/pg_opclass.tsv"), |_| true)?;
    for VectorOids { method, class, family, name, ty } in vector_classes() {
        rows.push([
            ("oid", Datum::Oid(class)),
            ("opcmethod", oid(method_oid(method))),
            ("opcname", text(name)),
            ("opcnamespace", oid(PUBLIC)),
            ("opcowner", oid(SUPERUSER)),
            ("opcfamily", Datum::Oid(family)),
            ("opcintype", Datum::Oid(ty.oid())),
            ("opcdefault", Datum::Bool(method.default_class(ty) == Some(name))),
        ]);
    }
    Ok(())
}

fn pg_opfamily(_: &Source<'_>, rows: &mut Rows) -> Result<(), ValueError> {
    rows.push_text(include_str!("facts/pg_opfamily.tsv"), |_| true)?;
    for VectorOids { method, family, name, .. } in vector_classes() {
        rows.push([
            ("oid", Datum::Oid(family)),
            ("opfmethod", oid(method_oid(method))),
            ("opfname", text(name)),
            ("opfnamespace", oid(PUBLIC)),
            ("opfowner", oid(SUPERUSER)),
        ]);
    }
    Ok(())
}

fn pg_index(source: &Source<'_>, rows: &mut Rows) -> Result<(), ValueError> {
    for table in source.tables() {
        let descriptor = &table.descriptor;
        if let Some((_, primary)) = table.primary_key_oids {
            let columns = descriptor.primary_key.iter();
            let keys = columns.map(|column| (IndexKey::Column(*column), KeyOrder::default()));
            let index =
                IndexRow { oid: primary, is_unique: true, is_primary: true, is_immediate: true };
            index.push(table, ordered_keys(table, keys), rows);
        }
        for index in descriptor.public_indexes() {
            let mut keys = match index.vector() {
                Some(spec) => vector_keys(source.catalog, table, spec),
                None => {
                    let mut keys = ordered_keys(table, index.keys());
                    for (place, class) in keys.classes.iter_mut().enumerate() {
                        let name = table.operator_class(index.oid, place);
                        if index.bm25().is_some() {
                            *class = BM25_CLASS;
                        } else if index.is_inverted() {
                            let ty = index.keys().nth(place).and_then(|it| it.0.ty(descriptor));
                            // The classes of ranges and scalars have the same names as for btree.
                            let other = if name.is_none() { *class } else { 0 };
                            *class = ty.and_then(|ty| gin_class(name, ty)).unwrap_or(other);
                        } else if let Some(other) = name.and_then(|name| PATTERN_CLASSES.get(name))
                        {
                            *class = *other;
                        }
                    }
                    keys.expression = expressions(source.catalog, table, index);
                    keys
                }
            };
            keys.predicate = text_of(source.catalog, table, table.written_predicate(index));
            let index = IndexRow {
                oid: index.oid,
                is_unique: index.is_distinct(),
                is_primary: false,
                is_immediate: !table.deferrable.contains_key(&index.oid),
            };
            index.push(table, keys, rows);
        }
    }
    Ok(())
}

/// The collation of each key of an index, as pg_index has it.
pub fn key_collations(table: &Table, index: Oid) -> Vec<u32> {
    let descriptor = &table.descriptor;
    let column = |position: usize| {
        let declared = table.columns.get(position).and_then(|extra| extra.collation);
        collation_of(descriptor.columns[position].ty.ty, declared)
    };
    let found = descriptor.indexes.iter().find(|other| other.oid == index);
    let Some(index) = found else {
        return descriptor.primary_key.iter().map(|position| column(*position)).collect();
    };
    if index.vector().is_some() {
        return vec![0];
    }
    let keys = index.keys().enumerate().map(|(place, (key, _))| {
        match (table.index_collation(index.oid, place), key) {
            (Some(own), _) => own.collation.oid(),
            (None, IndexKey::Column(position)) => column(position),
            (None, IndexKey::Expression(it)) => collation_of(it.expr.ty().ty, None),
        }
    });
    keys.collect()
}

struct IndexRow {
    oid: Oid,
    is_unique: bool,
    is_primary: bool,
    /// True if uniqueness is checked immediately.
    is_immediate: bool,
}

/// The keys of an index, as pg_index shows them.
#[derive(Default)]
struct Keys {
    /// Attribute numbers; 0 for an expression. INCLUDE columns appear only in this list.
    columns: Vec<i16>,
    classes: Vec<u32>,
    options: Vec<i16>,
    expression: Option<String>,
    predicate: Option<String>,
}

fn ordered_keys<'a>(table: &Table, keys: impl Iterator<Item = (IndexKey<'a>, KeyOrder)>) -> Keys {
    let mut row = Keys::default();
    for (key, order) in keys {
        let ty = key.ty(&table.descriptor).unwrap_or(SqlType::Unknown);
        row.columns.push(match key {
            IndexKey::Column(position) => position as i16 + 1,
            IndexKey::Expression(_) => 0,
        });
        row.classes.push(operator_class(ty));
        row.options.push(i16::from(order.descending) | i16::from(order.nulls_first) << 1);
    }
    row
}

/// The expressions of an index, as `pg_get_expr` prints them together.
fn expressions(catalog: &Catalog, table: &Table, index: &IndexDescriptor) -> Option<String> {
    let all = table.written_keys(index).into_iter();
    let texts: Vec<String> = all.filter_map(|it| text_of(catalog, table, Some(it))).collect();
    (!texts.is_empty()).then(|| texts.join(", "))
}

/// An expression over the table's row as text.
fn text_of(catalog: &Catalog, table: &Table, expr: Option<&ScalarExpr>) -> Option<String> {
    let columns = deparse::column_names(table);
    let deparser = deparse::Deparser { catalog, columns: &columns, pretty: false };
    expr.map(|expr| deparser.top(expr))
}

fn vector_keys(catalog: &Catalog, table: &Table, spec: &VectorIndexSpec) -> Keys {
    let column = match &spec.vector {
        ScalarExpr::Column { position, .. } => Some(*position as i16 + 1),
        _ => None,
    };
    let expression = column.is_none().then_some(&spec.vector);
    Keys {
        columns: vec![column.unwrap_or(0)],
        classes: vec![vector_class(spec)],
        options: vec![0],
        expression: text_of(catalog, table, expression),
        predicate: None,
    }
}

impl IndexRow {
    fn push(self, table: &Table, mut keys: Keys, rows: &mut Rows) {
        let n_keys = keys.columns.len() as i16;
        let index = table.descriptor.indexes.iter().find(|index| index.oid == self.oid);
        let included = table.included_in(self.oid).iter();
        keys.columns.extend(included.map(|position| *position as i16 + 1));
        rows.push([
            ("indexrelid", oid(self.oid)),
            ("indrelid", oid(table.descriptor.oid)),
            ("indnatts", Datum::Int2(keys.columns.len() as i16)),
            ("indnkeyatts", Datum::Int2(n_keys)),
            ("indisunique", Datum::Bool(self.is_unique)),
            ("indnullsnotdistinct", Datum::Bool(index.is_some_and(|it| it.nulls_not_distinct))),
            ("indisexclusion", Datum::Bool(index.is_some_and(|it| it.is_exclusion()))),
            ("indisprimary", Datum::Bool(self.is_primary)),
            ("indimmediate", Datum::Bool(self.is_immediate)),
            (
                "indisreplident",
                Datum::Bool(
                    table.replication.identity
                        == cortex_planner::catalog::publications::ReplicaIdentity::Index(self.oid),
                ),
            ),
            ("indisclustered", Datum::Bool(table.hints.clustered_on == Some(self.oid))),
            ("indisvalid", Datum::Bool(!table.lineage.incomplete.contains(&self.oid))),
            ("indisready", Datum::Bool(true)),
            ("indislive", Datum::Bool(true)),
            ("indkey", int2_array(keys.columns)),
            ("indcollation", oid_array(key_collations(table, self.oid))),
            ("indclass", oid_array(keys.classes)),
            ("indoption", int2_array(keys.options)),
            ("indexprs", maybe_text(keys.expression)),
            ("indpred", maybe_text(keys.predicate)),
        ]);
    }
}
