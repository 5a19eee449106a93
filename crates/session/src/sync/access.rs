//! Reads the rows of a synced table by key, in pages, or as hashes.

use cortex_errors::PgError;
use cortex_functions::quoting::in_quotes;
use cortex_sync::{
    merge::array_text,
    protocol::{self, Key, Row, Value, key_of},
    sketch::row_hash,
};

use super::connection::Connection;

/// The parts of the statements on one table. Positions are those of a `Row`.
pub(super) struct Access {
    pub name: String,
    /// The name, with ONLY unless the table is partitioned.
    pub relation: String,
    pub columns: Vec<String>,
    numbers: Vec<u16>,
    pub key: Vec<usize>,
    /// The row filter of the publications, after AND.
    pub filter: String,
    /// The key's columns with the collation of the row key, which a scan needs no sort for.
    pub order: Vec<String>,
    /// True if one parameter can be an array of keys.
    pub has_scalar_key: bool,
}

pub(super) fn parameters(key: &[String]) -> Vec<Value> {
    key.iter().cloned().map(Some).collect()
}

impl Access {
    pub fn new(table: &protocol::Table) -> Access {
        let name = format!("{}.{}", in_quotes(&table.schema), in_quotes(&table.name));
        let (columns, key) =
            (Vec::from_iter(table.stored().map(|it| in_quotes(&it.name))), table.key_positions());
        let is_array = |at| table.stored().nth(at).is_some_and(|it| it.ty.ends_with("[]"));
        Access {
            relation: format!("ONLY {name}"),
            name,
            numbers: table.stored().map(|it| it.number).collect(),
            filter: String::new(),
            order: key.iter().map(|at| columns[*at].clone()).collect(),
            has_scalar_key: matches!(key[..], [at] if !is_array(at)),
            columns,
            key,
        }
    }

    pub fn list(&self, positions: &[usize]) -> String {
        Vec::from_iter(positions.iter().map(|at| self.columns[*at].as_str())).join(", ")
    }

    /// Returns the condition whose first parameters are a key.
    pub fn key_condition(&self) -> String {
        let each = self.key.iter().zip(1..).map(|(at, n)| format!("{} = ${n}", self.columns[*at]));
        Vec::from_iter(each).join(" AND ")
    }

    /// Runs `head WHERE key tail` for the keys, and returns the rows of the statements.
    pub async fn with_keys(
        &self,
        connection: &mut Connection,
        [head, tail]: [&str; 2],
        keys: &[Key],
    ) -> Result<Vec<Row>, PgError> {
        if self.has_scalar_key && keys.len() > 1 {
            let sql = format!("{head} WHERE {} = ANY ($1){tail}", self.list(&self.key));
            let array = array_text(keys.iter().flatten().map(|it| Some(it.as_str().into())));
            return connection.query(&sql, &[Some(array)]).await;
        }
        let (sql, mut rows) = (format!("{head} WHERE {}{tail}", self.key_condition()), Vec::new());
        for key in keys {
            rows.extend(connection.query(&sql, &parameters(key)).await?);
        }
        Ok(rows)
    }

    pub async fn rows(
        &self,
        connection: &mut Connection,
        keys: &[Key],
    ) -> Result<Vec<Row>, PgError> {
        let head = format!("SELECT {} FROM {}", self.columns.join(", "), self.relation);
        self.with_keys(connection, [&head, &self.filter], keys).await
    }

    /// Returns these columns of the next rows in the order of the key.
    pub async fn page(
        &self,
        connection: &mut Connection,
        columns: &str,
        after: Option<&Key>,
        limit: usize,
    ) -> Result<Vec<Row>, PgError> {
        let Access { relation, filter, .. } = self;
        let (order, values) = (self.order.join(", "), parameters(after.map_or(&[], |it| it)));
        let marks = Vec::from_iter((1..=values.len()).map(|n| format!("${n}"))).join(", ");
        let start = after.map_or("true".to_owned(), |_| format!("({order}) > ({marks})"));
        let sql = format!(
            "SELECT {columns} FROM {relation} WHERE {start}{filter} ORDER BY {order} LIMIT {limit}"
        );
        connection.query(&sql, &values).await
    }

    /// Passes the hash of each row to `keeps`. Returns the keys of the rows that it accepts.
    pub async fn scan(
        &self,
        connection: &mut Connection,
        keys_only: bool,
        mut keeps: impl FnMut(u64) -> bool + Send,
    ) -> Result<Vec<Key>, PgError> {
        let mut read = Vec::from_iter(0..self.columns.len());
        read.retain(|at| !keys_only || self.key.contains(at));
        let key =
            Vec::from_iter(self.key.iter().filter_map(|at| read.iter().position(|it| it == at)));
        let sql =
            format!("SELECT {} FROM {} WHERE true{}", self.list(&read), self.relation, self.filter);
        let mut keys = Vec::new();
        let mut each = |row: Row| {
            let values = read.iter().zip(&row).map(|(at, it)| (self.numbers[*at], it.as_deref()));
            if keeps(row_hash(values)) {
                keys.push(key_of(&row, &key));
            }
        };
        connection.for_each(&sql, &[], &mut each).await?;
        Ok(keys)
    }
}
