//! The bodies of `POST /v1/sync/push` and `POST /v1/sync/pull`, which openapi.json describes.
//!
//! Devices skip releases. A new field therefore needs a default, and no field changes its meaning.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use crate::merge::Rule;

/// A value in PostgreSQL's text format, with ISO dates in UTC. `None` is NULL.
pub type Value = Option<String>;

/// The values of a primary key, in the order of its columns.
pub type Key = Vec<String>;

/// The values of the columns that are not generated, in the order of `Table::columns`.
pub type Row = Vec<Value>;

/// Values by column number.
pub type Values = BTreeMap<u16, Value>;

/// The most edits in a push, and the most keys in a pull.
pub const ITEMS_MAX: usize = 5000;

/// Both sides stop filling a body at this size.
pub const PAGE_BYTES: usize = 4 << 20;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Device {
    /// A random string. Only a holder of it can change the device's progress on the cluster.
    pub secret: String,
    pub name: String,
}

impl Device {
    /// Returns the ID that the views show.
    pub fn id(&self) -> String {
        Sha256::digest(&self.secret)[..16].iter().map(|it| format!("{it:02x}")).collect()
    }
}

#[derive(Debug, Serialize, Deserialize)]
pub struct PushRequest {
    #[serde(default)]
    pub database: Option<String>,
    pub device: Device,
    pub publications: Vec<String>,
    /// The device's clock. The cluster uses only its distance from `Edit::edited_micros`.
    pub sent_micros: i64,
    /// Identifies the start of the device that made the edits, so that the copies of one data
    /// directory number their later edits independently.
    pub stream: i64,
    /// A cursor up to which the device had all changes before it made the first edit.
    #[serde(default)]
    pub seen: Option<String>,
    pub layouts: Vec<Layout>,
    /// In ascending order of their IDs.
    pub edits: Vec<Edit>,
}

/// A table as it was defined on the device when an edit was made.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Layout {
    /// `Schema::cluster`. Another cluster finds the table and its columns by their names.
    pub cluster: String,
    pub table: u32,
    pub schema: String,
    pub name: String,
    pub columns: Vec<LayoutColumn>,
    pub key: Vec<u16>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct LayoutColumn {
    pub number: u16,
    pub name: String,
    #[serde(rename = "type", default)]
    pub ty: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub group: Option<String>,
}

/// One changed row.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Edit {
    pub id: i64,
    /// Neighbors with the same number are applied or rejected together.
    pub transaction: i64,
    pub edited_micros: i64,
    /// A position in `PushRequest::layouts`.
    pub layout: usize,
    /// The key before the edit, or the key of an inserted row.
    pub key: Key,
    /// `None` for an insert. An update has only the changed columns and their groups.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub old: Option<Values>,
    /// `None` for a delete.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub new: Option<Values>,
    /// True for CortexQL's INCR, whose column `value` merges as a sum.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_increment: bool,
}

impl Edit {
    pub fn rule_for(&self, column: &Column) -> Rule {
        if self.is_increment && column.name == "value" { Rule::Sum } else { column.merge }
    }
}

/// Confirms all edits of the request.
#[derive(Debug, Serialize, Deserialize)]
pub struct PushResponse {
    pub conflicts: Vec<Conflict>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Conflict {
    pub edit: i64,
    pub edited_micros: i64,
    pub kind: String,
    pub table: String,
    /// The three objects have values by column name.
    pub key: Named,
    pub lost: Named,
    pub kept: Option<Named>,
    pub sqlstate: Option<String>,
    pub message: Option<String>,
}

pub type Named = BTreeMap<String, Value>;

/// The values of `Conflict::kind`. docs/sync.md explains them.
pub mod kind {
    pub const LOST: &str = "lost";
    pub const OVERWROTE: &str = "overwrote";
    pub const DELETED: &str = "deleted";
    pub const DROPPED: &str = "dropped";
    pub const REJECTED: &str = "rejected";
    pub const PARTIAL: &str = "partial";
    pub const UNSENT: &str = "unsent";
}

impl Layout {
    /// Replaces column numbers by names.
    pub fn named<'v>(&self, values: impl IntoIterator<Item = (&'v u16, &'v Value)>) -> Named {
        values.into_iter().map(|(number, value)| (self.name_of(*number), value.clone())).collect()
    }

    /// Returns the number and the type of each column of the key.
    pub fn key_columns(&self) -> Vec<(u16, &str)> {
        let column = |key: &u16| self.columns.iter().find(|it| it.number == *key);
        self.key.iter().filter_map(column).map(|it| (it.number, it.ty.as_str())).collect()
    }

    fn name_of(&self, number: u16) -> String {
        let column = self.columns.iter().find(|it| it.number == number);
        column.map_or_else(|| number.to_string(), |it| it.name.clone())
    }

    /// Returns a conflict in which all new values of the edit are lost.
    pub fn conflict(&self, edit: &Edit, kind: &str) -> Conflict {
        let key = self.key.iter().zip(&edit.key);
        Conflict {
            edit: edit.id,
            edited_micros: edit.edited_micros,
            kind: kind.to_owned(),
            table: format!("{}.{}", self.schema, self.name),
            key: key.map(|(number, value)| (self.name_of(*number), Some(value.clone()))).collect(),
            lost: self.named(edit.new.iter().flatten()),
            kept: None,
            sqlstate: None,
            message: None,
        }
    }
}

#[derive(Debug, Serialize, Deserialize)]
pub struct PullRequest {
    #[serde(default)]
    pub database: Option<String>,
    pub device: Device,
    pub publications: Vec<String>,
    /// The `Schema::version` that the device has. Any other is answered with the schema.
    #[serde(default)]
    pub schema: Option<String>,
    /// Makes the cluster store the time of this contact.
    #[serde(default)]
    pub reports: bool,
    pub wants: Want,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Want {
    /// The current state of the rows that have changed since the cursor.
    Changes {
        #[serde(default)]
        cursor: Option<String>,
        /// Includes every commit before the request, at the cost of a request to each shard.
        #[serde(default)]
        waits: bool,
    },
    Rows {
        table: u32,
        keys: Vec<Key>,
    },
    /// The next rows in the order of the primary key.
    Copy {
        table: u32,
        #[serde(default)]
        after: Option<Key>,
    },
    /// The keys of the rows that differ from the device's `Sketch`.
    Compare {
        table: u32,
        #[serde(default)]
        keys_only: bool,
        sketch: String,
    },
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PullResponse {
    Schema(Schema),
    Changes(Changes),
    /// Answers the first `n_keys` keys.
    Rows {
        found: TableRows,
        n_keys: usize,
    },
    Copy {
        rows: Vec<Row>,
        has_more: bool,
    },
    /// `keys` are new or changed. `unmatched` are the hashes of rows that only the device has.
    Differences {
        keys: Vec<Key>,
        unmatched: Vec<String>,
    },
    /// The sketch is too small for the differences.
    Undecided {
        n_rows: u64,
    },
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Changes {
    pub cursor: String,
    /// True if the changes before `cursor` are unknown. The device must compare all tables.
    pub is_reset: bool,
    pub has_more: bool,
    pub tables: Vec<TableRows>,
    /// Restricted tables from which rows may have left. Their keys could belong to hidden rows, so
    /// the device must compare keys.
    pub unsure: Vec<u32>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub struct TableRows {
    pub table: u32,
    /// The device applies these first, because equal keys can differ in their text.
    pub deleted: Vec<Key>,
    pub rows: Vec<Row>,
}

/// The published tables as one role may read them.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Schema {
    pub version: String,
    pub cluster: String,
    pub extensions: Vec<String>,
    pub tables: Vec<Table>,
    /// One sentence for each published table that is left out.
    pub warnings: Vec<String>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Table {
    pub id: u32,
    pub schema: String,
    pub name: String,
    pub columns: Vec<Column>,
    pub key: Vec<u16>,
    pub options: BTreeMap<String, String>,
    /// By name, each from its word USING on.
    pub indexes: BTreeMap<String, String>,
    /// Changes whenever rows may have changed without an entry in `Changes`, as after TRUNCATE.
    pub revision: String,
    /// True if policies apply. Rows can then appear and disappear without any change.
    pub is_restricted: bool,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Column {
    pub number: u16,
    pub name: String,
    #[serde(rename = "type")]
    pub ty: String,
    pub not_null: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub default: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub generated: Option<String>,
    pub merge: Rule,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub group: Option<String>,
}

impl Table {
    /// Returns the columns of a `Row`.
    pub fn stored(&self) -> impl Iterator<Item = &Column> {
        self.columns.iter().filter(|it| it.generated.is_none())
    }

    /// Returns the positions of the key's columns in a `Row`.
    pub fn key_positions(&self) -> Vec<usize> {
        let position = |number: &u16| self.stored().position(|it| it.number == *number);
        self.key.iter().filter_map(position).collect()
    }

    pub fn layout(&self, cluster: &str) -> Layout {
        let column = |it: &Column| LayoutColumn {
            number: it.number,
            name: it.name.clone(),
            ty: it.ty.clone(),
            group: it.group.clone(),
        };
        Layout {
            cluster: cluster.to_owned(),
            table: self.id,
            schema: self.schema.clone(),
            name: self.name.clone(),
            columns: self.stored().map(column).collect(),
            key: self.key.clone(),
        }
    }
}

/// Returns the values at these positions of a row.
pub fn key_of(row: &[Value], positions: &[usize]) -> Key {
    positions.iter().map(|at| row.get(*at).cloned().flatten().unwrap_or_default()).collect()
}

/// Returns about the size of values in a body.
pub fn size_of_values<'v>(values: impl IntoIterator<Item = &'v Value>) -> usize {
    values.into_iter().map(|it| it.as_ref().map_or(0, String::len) + 5).sum()
}
