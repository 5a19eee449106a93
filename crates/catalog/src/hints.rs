//! Definitions that only affect speed in PostgreSQL. They have no effect here, and are stored with
//! their table so that dumps and schema comparisons see them.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use cortex_shard_api::{Oid, ScalarExpr, expr::columns_of};
use serde::{Deserialize, Serialize};

use super::{Catalog, Table, links::Link};

/// The first protocol version whose processes preserve `Table::hints`.
pub const SINCE: u32 = 14;

/// The kinds of extended statistics, with their letters in `pg_statistic_ext.stxkind`.
pub const STATISTICS_KINDS: [(&str, char); 3] =
    [("ndistinct", 'd'), ("dependencies", 'f'), ("mcv", 'm')];

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Hints {
    pub statistics: Vec<Statistics>,
    /// The index of CLUSTER, which may have been dropped since.
    pub clustered_on: Option<Oid>,
    /// The `storage`, the `compression` and the options of columns, by their positions.
    pub columns: BTreeMap<usize, BTreeMap<String, String>>,
    /// The tablespaces of the table and of its indexes, other than the default one.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub tablespaces: BTreeMap<Oid, String>,
}

impl Hints {
    pub fn is_default(&self) -> bool {
        self.statistics.is_empty()
            && self.clustered_on.is_none()
            && self.columns.is_empty()
            && self.tablespaces.is_empty()
    }
}

/// An object of CREATE STATISTICS. It belongs to the owner of its table.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Statistics {
    pub oid: Oid,
    pub schema: Oid,
    pub name: String,
    /// Letters of `STATISTICS_KINDS`, in that order. Empty for a single expression.
    pub kinds: Vec<char>,
    pub columns: BTreeSet<usize>,
    pub expressions: Vec<ScalarExpr>,
    pub target: Option<i32>,
}

impl Statistics {
    /// Returns the listed columns and those in the expressions.
    pub fn used_columns(&self) -> BTreeSet<usize> {
        self.columns.iter().copied().chain(self.expressions.iter().flat_map(columns_of)).collect()
    }
}

impl Catalog {
    /// Returns a statistics object with its table.
    pub fn statistics(&self, oid: Oid) -> Option<(&Arc<Table>, &Statistics)> {
        let table = self.table_of_part(oid)?;
        Some((table, table.hints.statistics.iter().find(|it| it.oid == oid)?))
    }

    /// Returns the statistics object of this name in the first of the schemas that has one.
    pub fn statistics_in_path(&self, path: &[String], name: &str) -> Option<Oid> {
        let mut schemas = path.iter().filter_map(|it| self.schema_by_name(it));
        schemas.find_map(|it| Some(self.statistics_named(it.oid, name).next()?.oid))
    }

    /// Returns the statistics objects of this name. There are two only while a table is restored.
    pub fn statistics_named<'a>(
        &'a self,
        schema: Oid,
        name: &'a str,
    ) -> impl Iterator<Item = &'a Statistics> {
        let tables = self.linked_tables(Link::statistics_name(name));
        let all = tables.flat_map(|table| &table.hints.statistics);
        all.filter(move |it| it.schema == schema && it.name == name)
    }
}
