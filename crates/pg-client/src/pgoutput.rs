//! Decodes version 1 of the messages of the output plugin `pgoutput`.

use bytes::{Buf, Bytes};

use crate::{Error, take_string, take_value};

#[derive(Clone, Debug, PartialEq)]
pub struct Relation {
    pub id: u32,
    pub schema: String,
    pub name: String,
    /// True for REPLICA IDENTITY FULL.
    pub has_full_identity: bool,
    pub columns: Vec<Column>,
}

#[derive(Clone, Debug, PartialEq)]
pub struct Column {
    pub name: String,
    /// True if the column belongs to the replica identity.
    pub is_key: bool,
}

#[derive(Clone, Debug, PartialEq)]
pub enum Value {
    Null,
    /// A large value that an update has not changed.
    Unchanged,
    Text(Bytes),
}

/// An insert has only `new`, and a delete only `old`.
#[derive(Debug, PartialEq)]
pub struct RowChange {
    pub relation: u32,
    pub is_insert: bool,
    /// Absent for an update that keeps its replica identity.
    pub old: Option<Vec<Value>>,
    pub new: Option<Vec<Value>>,
}

#[derive(Debug, PartialEq)]
pub enum Message {
    Begin {
        commit_lsn: u64,
    },
    Commit {
        end_lsn: u64,
    },
    Relation(Relation),
    Row(RowChange),
    Truncate {
        relations: Vec<u32>,
        restarts_identity: bool,
    },
    /// The description of a type or an origin, which values in text form do not need.
    Description,
}

fn invalid(tag: u8) -> Error {
    Error::new(format!("invalid logical replication message type {:?}", char::from(tag)))
}

pub fn decode(mut data: Bytes) -> Result<Message, Error> {
    let data = &mut data;
    Ok(match data.try_get_u8()? {
        b'B' => Message::Begin { commit_lsn: data.try_get_u64()? },
        b'C' => {
            let _flags_and_commit_lsn = (data.try_get_u8()?, data.try_get_u64()?);
            Message::Commit { end_lsn: data.try_get_u64()? }
        }
        b'R' => Message::Relation(relation(data)?),
        tag @ (b'I' | b'U' | b'D') => {
            let relation = data.try_get_u32()?;
            let mut change = RowChange { relation, is_insert: tag == b'I', old: None, new: None };
            if tag == b'D' || tag == b'U' && data.first() != Some(&b'N') {
                change.old = Some(tuple(data, b"KO")?);
            }
            if tag != b'D' {
                change.new = Some(tuple(data, b"N")?);
            }
            Message::Row(change)
        }
        b'T' => {
            let (n_relations, flags) = (data.try_get_u32()?, data.try_get_u8()?);
            let relations = (0..n_relations).map(|_| data.try_get_u32());
            let relations = relations.collect::<Result<_, _>>()?;
            Message::Truncate { relations, restarts_identity: flags & 2 != 0 }
        }
        b'Y' | b'O' => Message::Description,
        tag => return Err(invalid(tag)),
    })
}

fn relation(data: &mut Bytes) -> Result<Relation, Error> {
    let (id, schema, name) = (data.try_get_u32()?, take_string(data)?, take_string(data)?);
    let (has_full_identity, mut columns) = (data.try_get_u8()? == b'f', Vec::new());
    for _ in 0..data.try_get_u16()? {
        columns.push(Column { is_key: data.try_get_u8()? & 1 != 0, name: take_string(data)? });
        let _type_and_modifier = data.try_get_u64()?;
    }
    Ok(Relation { id, schema, name, has_full_identity, columns })
}

fn tuple(data: &mut Bytes, tags: &[u8]) -> Result<Vec<Value>, Error> {
    let tag = data.try_get_u8()?;
    if !tags.contains(&tag) {
        return Err(invalid(tag));
    }
    let n_values = data.try_get_u16()?;
    let mut values = Vec::with_capacity(n_values.into());
    for _ in 0..n_values {
        values.push(match data.try_get_u8()? {
            b'n' => Value::Null,
            b'u' => Value::Unchanged,
            b't' => take_value(data)?.map_or(Value::Null, Value::Text),
            tag => return Err(invalid(tag)),
        });
    }
    Ok(values)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn update_decodes_and_every_prefix_of_it_fails() {
        let message = Bytes::from_static(b"U\0\0\0\x07K\0\x02t\0\0\0\x011nN\0\x02t\0\0\0\x012u");
        let text = |text| Value::Text(Bytes::from_static(text));
        let expected = RowChange {
            relation: 7,
            is_insert: false,
            old: Some(vec![text(b"1"), Value::Null]),
            new: Some(vec![text(b"2"), Value::Unchanged]),
        };
        assert_eq!(decode(message.clone()).ok(), Some(Message::Row(expected)));
        assert!((0..message.len()).all(|end| decode(message.slice(..end)).is_err()));
    }
}
