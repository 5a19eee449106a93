//! Reads the definition of the target table from the server's catalog.

use anyhow::{Context, Result, ensure};
use tokio_postgres::Client;

use crate::{
    error::server,
    sql::{identifier, shown},
};

pub struct Column {
    pub name: String,
    /// The type as `format_type` prints it. A domain is replaced by its base type.
    pub sql_type: String,
    /// The fields of a composite type, or of the elements of an array of that type.
    pub fields: Vec<Column>,
    pub is_generated: bool,
    /// True if the column is NOT NULL and has no default.
    pub is_required: bool,
}

pub struct Table {
    pub columns: Vec<Column>,
    /// True if a foreign key references the table itself, so that the order of rows matters.
    pub references_itself: bool,
}

/// Parses a table name as SQL does, and returns it quoted.
pub async fn quoted_name(client: &Client, name: &str) -> Result<String> {
    let row = client.query_one("SELECT parse_ident($1::text)", &[&name]).await.map_err(server);
    let parts: Vec<String> = row.context("--table is not a valid name")?.try_get(0)?;
    ensure!(parts.len() <= 2, "--table {} is neither NAME nor SCHEMA.NAME", shown(name));
    Ok(parts.iter().map(|it| identifier(it)).collect::<Vec<_>>().join("."))
}

/// Checks that `text` is one type name and nothing else, so that a statement can contain it.
pub async fn check_type(client: &Client, text: &str) -> Result<()> {
    let is_plain = text.chars().all(|it| it.is_alphanumeric() || " _.,()[]".contains(it));
    let modifiers = text.split_once('(').and_then(|(_, rest)| rest.split_once(')'));
    let rest =
        modifiers.map_or(text.to_owned(), |(inner, _)| text.replacen(&format!("({inner})"), "", 1));
    let has_numbers_only =
        modifiers.is_none_or(|(inner, _)| inner.bytes().all(|it| b"0123456789, ".contains(&it)));
    let found = client.query_one("SELECT to_regtype($1::text) IS NOT NULL", &[&rest]).await;
    let is_type = found.is_ok_and(|row| row.try_get(0).unwrap_or(false));
    let is_single = is_plain && has_numbers_only && !rest.contains([',', '(', ')']);
    ensure!(is_single && is_type, "--type names {}, which is not a type", shown(text));
    Ok(())
}

/// Returns the keywords that name a column only in quotation marks.
pub async fn reserved_words(client: &Client) -> Result<Vec<String>> {
    let sql = "SELECT array_agg(word) FROM pg_get_keywords() WHERE catcode::text IN ('R', 'T')";
    Ok(client.query_one(sql, &[]).await.map_err(server)?.try_get(0)?)
}

/// Returns the table with the quoted name `name`, if it exists.
pub async fn describe(client: &Client, name: &str) -> Result<Option<Table>> {
    let sql = "SELECT oid, relkind::text FROM pg_class WHERE oid = to_regclass($1::text)";
    let Some(row) = client.query_opt(sql, &[&name]).await.map_err(server)? else { return Ok(None) };
    let (oid, kind): (u32, &str) = (row.try_get(0)?, row.try_get(1)?);
    ensure!(["r", "p"].contains(&kind), "{name} exists and is not a table");
    let sql = "SELECT count(*) > 0 FROM pg_constraint WHERE conrelid = $1 AND confrelid = $1";
    let references_itself = client.query_one(sql, &[&oid]).await.map_err(server)?.try_get(0)?;
    Ok(Some(Table { columns: columns(client, oid).await?, references_itself }))
}

async fn columns(client: &Client, oid: u32) -> Result<Vec<Column>> {
    let sql = "SELECT attname::text, atttypid, atttypmod, attgenerated::text <> '', \
                   attnotnull AND NOT atthasdef AND attidentity::text = '' \
               FROM pg_attribute WHERE attrelid = $1 AND attnum > 0 AND NOT attisdropped \
               ORDER BY attnum";
    let mut columns = Vec::new();
    for row in client.query(sql, &[&oid]).await.map_err(server)? {
        let (sql_type, relation) = base_type(client, row.try_get(1)?, row.try_get(2)?).await?;
        columns.push(Column {
            name: row.try_get(0)?,
            sql_type,
            fields: if relation == 0 {
                Vec::new()
            } else {
                Box::pin(self::columns(client, relation)).await?
            },
            is_generated: row.try_get(3)?,
            is_required: row.try_get(4)?,
        });
    }
    Ok(columns)
}

/// Returns the name of a type without its domains, and the relation that lists its fields, or 0.
async fn base_type(client: &Client, mut oid: u32, mut modifier: i32) -> Result<(String, u32)> {
    let sql = "SELECT format_type(oid, $2), typbasetype, typtypmod, typelem, typrelid \
               FROM pg_type WHERE oid = $1";
    let mut brackets = String::new();
    loop {
        let row = client.query_one(sql, &[&oid, &modifier]).await.map_err(server)?;
        let (name, base): (String, u32) = (row.try_get(0)?, row.try_get(1)?);
        if base != 0 {
            (oid, modifier) = (base, row.try_get(2)?);
        } else if name.ends_with("[]") {
            oid = row.try_get(3)?;
            brackets += "[]";
        } else {
            return Ok((name + &brackets, row.try_get(4)?));
        }
    }
}
