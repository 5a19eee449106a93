//! Loads the system relations and their columns from `facts/relations.tsv`, which follows
//! PostgreSQL 15.
//!
//! The file replaces unsupported types: `int2vector` and `oidvector` with arrays, and the domains
//! of information_schema with their base types.

use std::{collections::HashMap, sync::LazyLock};

use cortex_shard_api::{Datum, Oid, SqlType, TypeMod, value::ArrayValue};

/// A relation of pg_catalog, information_schema or cortex.
#[derive(Debug)]
pub struct RelationFacts {
    pub oid: Oid,
    pub schema: &'static str,
    pub name: &'static str,
    /// The value of `relkind`: `r` or `v`.
    pub kind: char,
    pub columns: Vec<ColumnFacts>,
    /// Column name → position.
    positions: HashMap<&'static str, usize>,
}

#[derive(Debug)]
pub struct ColumnFacts {
    pub name: &'static str,
    pub ty: TypeMod,
    pub not_null: bool,
}

/// Every system relation, in the file's order.
pub static RELATIONS: LazyLock<Vec<RelationFacts>> =
    LazyLock::new(|| include_str!("facts/relations.tsv").lines().filter_map(parse).collect());

static BY_NAME: LazyLock<HashMap<(&'static str, &'static str), usize>> = LazyLock::new(|| {
    RELATIONS.iter().enumerate().map(|(n, facts)| ((facts.schema, facts.name), n)).collect()
});

/// A relation by its schema and name.
pub fn relation(schema: &str, name: &str) -> Option<&'static RelationFacts> {
    BY_NAME.get(&(schema, name)).and_then(|n| RELATIONS.get(*n))
}

/// Returns the system relations that the catalogs list as tables and views.
pub fn listed() -> impl Iterator<Item = &'static RelationFacts> {
    RELATIONS.iter().filter(|facts| facts.is_listed())
}

/// A relation by its OID.
pub fn relation_by_oid(oid: Oid) -> Option<&'static RelationFacts> {
    if oid >= Oid::FIRST_USER {
        return None;
    }
    RELATIONS.iter().find(|facts| facts.oid == oid)
}

fn parse(line: &'static str) -> Option<RelationFacts> {
    let mut fields = line.split('\t');
    let (schema, name) = (fields.next()?, fields.next()?);
    let oid = Oid(fields.next()?.parse().ok()?);
    let kind = fields.next()?.chars().next()?;
    let columns: Vec<ColumnFacts> = fields.next()?.split(',').filter_map(parse_column).collect();
    let positions = columns.iter().enumerate().map(|(n, column)| (column.name, n)).collect();
    Some(RelationFacts { oid, schema, name, kind, columns, positions })
}

fn parse_column(text: &'static str) -> Option<ColumnFacts> {
    let mut fields = text.split(' ');
    let name = fields.next()?;
    let ty = SqlType::from_oid(fields.next()?.parse().ok()?)?;
    let typmod = fields.next()?.parse().ok()?;
    Some(ColumnFacts { name, ty: TypeMod { ty, typmod }, not_null: fields.next()? == "n" })
}

/// Catalog keys other than `oid`, which tools use to look up single rows.
const KEYS: [(&str, &[&str]); 6] = [
    ("pg_attrdef", &["adrelid", "adnum"]),
    ("pg_attribute", &["attrelid", "attnum"]),
    ("pg_description", &["objoid", "classoid", "objsubid"]),
    ("pg_index", &["indexrelid"]),
    ("pg_range", &["rngtypid"]),
    ("pg_sequence", &["seqrelid"]),
];

impl RelationFacts {
    /// False for the views of schema `cortex`. Tools take every table and view outside of
    /// `pg_catalog` and `information_schema` for the user's own.
    pub fn is_listed(&self) -> bool {
        self.schema != "cortex"
    }

    /// Returns the columns of each unique key of the relation.
    pub fn keys(&self) -> Vec<Vec<&'static str>> {
        if self.schema != "pg_catalog" || self.kind != 'r' {
            return Vec::new();
        }
        let by_oid = self.position("oid").map(|_| vec!["oid"]);
        let others = KEYS.iter().filter(|(name, _)| *name == self.name);
        by_oid.into_iter().chain(others.map(|(_, columns)| columns.to_vec())).collect()
    }

    pub fn position(&self, column: &str) -> Option<usize> {
        self.positions.get(column).copied()
    }
}

impl ColumnFacts {
    /// Returns the default for an omitted column: NULL, or the type's zero value if it is NOT NULL.
    pub fn unsaid(&self) -> Datum {
        if !self.not_null {
            return Datum::Null;
        }
        match self.ty.ty {
            SqlType::Bool => Datum::Bool(false),
            SqlType::Int2 => Datum::Int2(0),
            SqlType::Int4 => Datum::Int4(0),
            SqlType::Int8 => Datum::Int8(0),
            SqlType::Float4 => Datum::Float4(0.0),
            SqlType::Float8 => Datum::Float8(0.0),
            SqlType::Array(element) => {
                Datum::Array(Box::new(ArrayValue::flat(*element, Vec::new())))
            }
            ty if ty.is_oid_like() => Datum::Oid(0),
            ty if ty.is_string() => Datum::Text("".into()),
            _ => Datum::Null,
        }
    }
}
