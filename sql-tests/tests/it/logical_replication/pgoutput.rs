//! A client of pgoutput: reads a slot with SQL, and parses the messages into plain values.

use std::{collections::HashMap, fmt};

use anyhow::{Context, Result, bail, ensure};
use bytes::Buf;
use cortex_sql_tests::Client;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Value {
    Null,
    /// A large value that an update has kept.
    Unchanged,
    Text(String),
    Binary(Vec<u8>),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Column {
    pub name: String,
    pub is_key: bool,
    pub type_oid: u32,
    pub modifier: i32,
}

/// A message of pgoutput. Tables are given by name, without their schema.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Message {
    Begin {
        commit_lsn: u64,
        xid: u32,
    },
    Commit {
        commit_lsn: u64,
        end_lsn: u64,
    },
    Type {
        schema: String,
        name: String,
    },
    Relation {
        schema: String,
        table: String,
        identity: char,
        columns: Vec<Column>,
    },
    Insert {
        table: String,
        new: Vec<Value>,
    },
    /// `old` has the tag `K` for a key, and `O` for a whole row.
    Update {
        table: String,
        old: Option<(char, Vec<Value>)>,
        new: Vec<Value>,
    },
    Delete {
        table: String,
        old: (char, Vec<Value>),
    },
    Truncate {
        tables: Vec<String>,
        flags: u8,
    },
}

/// Parses the messages of one stream. It rejects a change of a table that was not described.
#[derive(Default)]
pub struct Decoder {
    tables: HashMap<u32, String>,
}

impl Decoder {
    pub fn decode(&mut self, mut bytes: &[u8]) -> Result<Message> {
        let input = &mut bytes;
        let message = match input.try_get_u8()? {
            b'B' => {
                let (commit_lsn, _time) = (input.try_get_u64()?, input.try_get_i64()?);
                Message::Begin { commit_lsn, xid: input.try_get_u32()? }
            }
            b'C' => {
                let (_flags, commit_lsn) = (input.try_get_u8()?, input.try_get_u64()?);
                let (end_lsn, _time) = (input.try_get_u64()?, input.try_get_i64()?);
                Message::Commit { commit_lsn, end_lsn }
            }
            b'Y' => {
                input.try_get_u32()?;
                Message::Type { schema: name(input)?, name: name(input)? }
            }
            b'R' => {
                let (oid, schema, table) = (input.try_get_u32()?, name(input)?, name(input)?);
                let identity = input.try_get_u8()?.into();
                let columns = (0..input.try_get_u16()?).map(|_| column(input));
                let columns = columns.collect::<Result<_>>()?;
                self.tables.insert(oid, table.clone());
                Message::Relation { schema, table, identity, columns }
            }
            b'I' => Message::Insert { table: self.table(input)?, new: tuple(input)?.1 },
            b'U' => {
                let table = self.table(input)?;
                let old = (input.first() != Some(&b'N')).then(|| tuple(input)).transpose()?;
                Message::Update { table, old, new: tuple(input)?.1 }
            }
            b'D' => Message::Delete { table: self.table(input)?, old: tuple(input)? },
            b'T' => {
                let (n_tables, flags) = (input.try_get_u32()?, input.try_get_u8()?);
                let tables = (0..n_tables).map(|_| self.table(input)).collect::<Result<_>>()?;
                Message::Truncate { tables, flags }
            }
            kind => bail!("unknown message {}", char::from(kind)),
        };
        ensure!(input.is_empty(), "bytes after {message:?}");
        Ok(message)
    }

    fn table(&self, input: &mut &[u8]) -> Result<String> {
        self.tables.get(&input.try_get_u32()?).cloned().context("a table without description")
    }
}

fn name(input: &mut &[u8]) -> Result<String> {
    let name = std::ffi::CStr::from_bytes_until_nul(input)?.to_str()?.to_owned();
    input.advance(name.len() + 1);
    Ok(name)
}

fn column(input: &mut &[u8]) -> Result<Column> {
    let (is_key, name) = (input.try_get_u8()? == 1, name(input)?);
    Ok(Column { name, is_key, type_oid: input.try_get_u32()?, modifier: input.try_get_i32()? })
}

fn tuple(input: &mut &[u8]) -> Result<(char, Vec<Value>)> {
    let (tag, mut values) = (input.try_get_u8()?.into(), Vec::new());
    for _ in 0..input.try_get_u16()? {
        values.push(match input.try_get_u8()? {
            b'n' => Value::Null,
            b'u' => Value::Unchanged,
            kind => {
                let length = input.try_get_u32()? as usize;
                let bytes = input.split_off(..length).context("a value ends early")?.to_vec();
                match kind {
                    b't' => Value::Text(String::from_utf8(bytes)?),
                    _ => Value::Binary(bytes),
                }
            }
        });
    }
    Ok((tag, values))
}

/// Prints a message without its LSNs and user-defined OIDs, as in `UPDATE t K(1,null) (2,a)`.
impl fmt::Display for Message {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let row = |values: &[Value]| {
            let shown = values.iter().map(|value| match value {
                Value::Null => "null".to_owned(),
                Value::Unchanged => "unchanged".to_owned(),
                Value::Text(text) => text.clone(),
                Value::Binary(bytes) => format!("b'{}'", bytes.escape_ascii()),
            });
            format!("({})", Vec::from_iter(shown).join(","))
        };
        match self {
            Message::Begin { .. } => write!(f, "BEGIN"),
            Message::Commit { .. } => write!(f, "COMMIT"),
            Message::Type { schema, name } => write!(f, "TYPE {schema}.{name}"),
            Message::Relation { schema, table, identity, columns } => {
                write!(f, "RELATION {schema}.{table} {identity}")?;
                columns.iter().try_for_each(|it| {
                    let key = if it.is_key { "*" } else { "" };
                    let oid = if it.type_oid < 10_000 { it.type_oid } else { 0 };
                    write!(f, " {key}{}:{oid}:{}", it.name, it.modifier)
                })
            }
            Message::Insert { table, new } => write!(f, "INSERT {table} {}", row(new)),
            Message::Update { table, old: None, new } => write!(f, "UPDATE {table} {}", row(new)),
            Message::Update { table, old: Some((tag, old)), new } => {
                write!(f, "UPDATE {table} {tag}{} {}", row(old), row(new))
            }
            Message::Delete { table, old: (tag, old) } => {
                write!(f, "DELETE {table} {tag}{}", row(old))
            }
            Message::Truncate { tables, flags } => {
                write!(f, "TRUNCATE {} {flags}", tables.join(","))
            }
        }
    }
}

pub fn parse_lsn(text: &str) -> Result<u64> {
    let (high, low) = text.split_once('/').with_context(|| format!("{text} is no LSN"))?;
    Ok(u64::from_str_radix(high, 16)? << 32 | u64::from_str_radix(low, 16)?)
}

pub fn create_slot(client: &mut Client, slot: &str) -> Result<()> {
    client.simple(&format!("SELECT pg_create_logical_replication_slot('{slot}', 'pgoutput')"))?;
    Ok(())
}

/// Consumes the changes of a slot. Returns each message with its LSN.
pub fn get_changes(
    client: &mut Client,
    slot: &str,
    publications: &str,
) -> Result<Vec<(u64, Message)>> {
    read(client, &call("get", slot, publications, ""))
}

/// Like `get_changes`, but leaves the changes in the slot.
pub fn peek_changes(
    client: &mut Client,
    slot: &str,
    publications: &str,
) -> Result<Vec<(u64, Message)>> {
    read(client, &call("peek", slot, publications, ""))
}

/// Returns a call of the function `get` or `peek`. Each of `options` begins with a comma.
pub fn call(function: &str, slot: &str, publications: &str, options: &str) -> String {
    format!(
        "pg_logical_slot_{function}_binary_changes('{slot}', NULL, NULL, 'proto_version', '1', \
         'publication_names', '{publications}'{options})"
    )
}

/// Returns the messages of a call.
pub fn read(client: &mut Client, call: &str) -> Result<Vec<(u64, Message)>> {
    let reply = client.extended(&format!("SELECT lsn, data FROM {call}"), &[], true)?;
    let mut decoder = Decoder::default();
    let message = |row: &Vec<Option<Vec<u8>>>| match &row[..] {
        [Some(lsn), Some(data)] => Ok((lsn.as_slice().try_get_u64()?, decoder.decode(data)?)),
        _ => bail!("a NULL in the changes"),
    };
    reply.rows.iter().map(message).collect()
}

/// Prints the messages that change rows.
pub fn row_changes(messages: &[(u64, Message)]) -> Vec<String> {
    let changes_rows = |it: &&Message| {
        use Message::{Delete, Insert, Truncate, Update};
        matches!(it, Insert { .. } | Update { .. } | Delete { .. } | Truncate { .. })
    };
    messages.iter().map(|it| &it.1).filter(changes_rows).map(Message::to_string).collect()
}
