//! `tsvector` and `tsquery` as SQL values, and the names of text search configurations.

pub use cortex_text_search::defined::UNACCENT;
use cortex_text_search::{
    Error,
    config::{CONFIGS, Config},
    query::{DEPTH_MAX, Node, Operator, Query, Term},
    vector::{Lexeme, POSITION_MAX, Position, Vector},
};
#[doc(hidden)]
pub use cortex_text_search::{defined, parser::KINDS as TOKEN_TYPES};

use super::{
    Datum,
    binary::reader::{self, Reader, incorrect, insufficient},
    module::TypeModule,
};
use crate::{
    error::{ValueError, ValueErrorKind},
    key::{
        malformed,
        strings::{bytes_len, decode_bytes, encode_bytes},
    },
    types::SqlType,
};

impl From<Error> for ValueError {
    fn from(error: Error) -> ValueError {
        match error {
            Error::Syntax(message) => ValueError::new(ValueErrorKind::Syntax, message),
            Error::InvalidParameter(message) => {
                ValueError::new(ValueErrorKind::InvalidParameter, message)
            }
            Error::Limit(message) => ValueError::new(ValueErrorKind::LimitExceeded, message),
        }
    }
}

/// Returns the names and OIDs of the objects of `regconfig` or `regdictionary`, which are the same
/// in every database. Returns `None` for other types.
pub fn objects(ty: SqlType) -> Option<Vec<(&'static str, u32)>> {
    match ty {
        SqlType::Regconfig => Some(CONFIGS.iter().map(|it| (it.name, it.oid)).collect()),
        SqlType::Regdictionary => Some(
            CONFIGS
                .iter()
                .map(|it| (it.dictionary, it.dictionary_oid))
                .chain([("unaccent", UNACCENT)])
                .collect(),
        ),
        _ => None,
    }
}

/// Resolves the text of a `regconfig` or `regdictionary`. Returns `None` for other types.
pub fn object_oid(ty: SqlType, written: &str) -> Option<Result<u32, ValueError>> {
    let (objects, name) = (objects(ty)?, written.trim().replace('"', "").to_ascii_lowercase());
    let bare = name.trim_start_matches("pg_catalog.").replace("public.unaccent", "unaccent");
    let found = objects.iter().find(|it| it.0 == bare).map(|it| it.1);
    Some(found.or(name.parse().ok()).or((name == "-").then_some(0)).ok_or_else(|| {
        let what = if ty == SqlType::Regconfig { "configuration" } else { "dictionary" };
        let names: Vec<&str> = objects.iter().map(|it| it.0).collect();
        ValueError::new(
            ValueErrorKind::UndefinedObject,
            format!("text search {what} \"{name}\" does not exist"),
        )
        .with_hint(format!("Use one of these: {}.", names.join(", ")))
    }))
}

/// Returns the name of a `regconfig` or `regdictionary`.
pub fn object_name(ty: SqlType, oid: u32) -> Option<&'static str> {
    objects(ty)?.into_iter().find(|it| it.1 == oid).map(|it| it.0)
}

/// Returns the configuration that a value of `default_text_search_config` names.
pub fn config_named(name: &str) -> Option<&'static Config> {
    Config::with_oid(object_oid(SqlType::Regconfig, name)?.ok()?)
}

fn datum(value: impl ToString) -> Datum {
    Datum::Text(value.to_string().into())
}

/// Writes a key: bytes that give the order, and then the value itself.
fn encode_key(order: &[u8], value: &str, out: &mut Vec<u8>) {
    encode_bytes(out, order);
    encode_bytes(out, value.as_bytes());
}

fn key_len(bytes: &[u8], flip: u8) -> Result<usize, ValueError> {
    let first = bytes_len(bytes, flip)?;
    Ok(first + bytes_len(&bytes[first..], flip)?)
}

fn decode_key(bytes: &[u8]) -> Result<Datum, ValueError> {
    let (value, _) = decode_bytes(&bytes[bytes_len(bytes, 0)?..])?;
    Ok(Datum::Text(String::from_utf8(value).map_err(|_| malformed())?.into()))
}

fn read_word<'a>(reader: &mut Reader<'a>) -> Result<&'a str, ValueError> {
    let length = reader.0.iter().position(|it| *it == 0).ok_or_else(insufficient)?;
    reader::text(&reader.slice(length + 1)?[..length])
}

pub(super) struct Vectors;

impl TypeModule for Vectors {
    fn parse(&self, _: SqlType, text: &str) -> Result<Datum, ValueError> {
        Ok(datum(Vector::parse(text)?))
    }

    fn encode_binary(&self, _: SqlType, value: &str, out: &mut Vec<u8>) {
        let Vector(lexemes) = Vector::parse(value).unwrap_or_default();
        out.extend((lexemes.len() as u32).to_be_bytes());
        for Lexeme { text, positions } in lexemes {
            out.extend(text.bytes().chain([0]).chain((positions.len() as u16).to_be_bytes()));
            out.extend(
                positions.iter().flat_map(|it| (u16::from(it.weight) << 14 | it.at).to_be_bytes()),
            );
        }
    }

    fn decode_binary(&self, ty: SqlType, bytes: &[u8]) -> Result<Datum, ValueError> {
        let (mut reader, mut lexemes) = (Reader(bytes), Vec::new());
        for _ in 0..u32::from_be_bytes(reader.take()?) {
            let text = read_word(&mut reader)?.into();
            let positions = (0..u16::from_be_bytes(reader.take()?)).map(|_| {
                reader
                    .take()
                    .map(u16::from_be_bytes)
                    .map(|it| Position { at: it & POSITION_MAX, weight: (it >> 14) as u8 })
            });
            lexemes.push(Lexeme { text, positions: positions.collect::<Result<_, _>>()? });
        }
        reader.end()?;
        // Parsing applies the remaining checks.
        self.parse(ty, &Vector(lexemes).to_string())
    }

    fn encode_key(&self, value: &str, out: &mut Vec<u8>) {
        let vector = Vector::parse(value).unwrap_or_default();
        let sizes = [4 * vector.0.len() + vector.data_bytes(), vector.0.len()];
        let mut order: Vec<u8> =
            sizes.into_iter().flat_map(|it| (it as u32).to_be_bytes()).collect();
        for Lexeme { text, positions } in &vector.0 {
            order.push(u8::from(positions.is_empty()));
            order.extend(text.bytes().chain([0]).chain((!(positions.len() as u16)).to_be_bytes()));
            order.extend(
                positions
                    .iter()
                    .flat_map(|it| (!(it.at << 2 | u16::from(it.weight))).to_be_bytes()),
            );
        }
        encode_key(&order, value, out);
    }

    fn key_len(&self, _: SqlType, bytes: &[u8], flip: u8) -> Result<usize, ValueError> {
        key_len(bytes, flip)
    }

    fn decode_key(&self, _: SqlType, bytes: &[u8]) -> Result<Datum, ValueError> {
        decode_key(bytes)
    }
}

fn read_node(reader: &mut Reader<'_>, depth: usize) -> Result<Node, ValueError> {
    let operator = match reader.take()? {
        _ if depth > DEPTH_MAX => return Err(incorrect()),
        [1, weights @ 0..16] => {
            let is_prefix = reader.take()? != [0];
            return Ok(Node::Term(Term {
                text: read_word(reader)?.to_owned(),
                weights,
                is_prefix,
            }));
        }
        [2, 1] => return Ok(Node::Not(read_node(reader, depth + 1)?.into())),
        [2, 2] => Operator::And,
        [2, 3] => Operator::Or,
        [2, 4] => Operator::phrase(i16::from_be_bytes(reader.take()?).into())?,
        _ => return Err(incorrect()),
    };
    let right = read_node(reader, depth + 1)?;
    Ok(Node::Binary(operator, read_node(reader, depth + 1)?.into(), right.into()))
}

pub(super) struct Queries;

impl TypeModule for Queries {
    fn parse(&self, _: SqlType, text: &str) -> Result<Datum, ValueError> {
        Ok(datum(Query::parse(text)?))
    }

    fn encode_binary(&self, _: SqlType, value: &str, out: &mut Vec<u8>) {
        let query = Query::parse(value).unwrap_or_default();
        let nodes = query.0.as_ref().map(Node::nodes).unwrap_or_default();
        out.extend((nodes.len() as u32).to_be_bytes());
        for node in nodes {
            match node {
                Node::Term(term) => out.extend(
                    [1, term.weights, term.is_prefix.into()]
                        .into_iter()
                        .chain(term.text.bytes())
                        .chain([0]),
                ),
                Node::Not(_) => out.extend([2, 1]),
                Node::Binary(Operator::And, ..) => out.extend([2, 2]),
                Node::Binary(Operator::Or, ..) => out.extend([2, 3]),
                Node::Binary(Operator::Phrase(distance), ..) => {
                    out.extend([2, 4].into_iter().chain(distance.to_be_bytes()))
                }
            }
        }
    }

    fn decode_binary(&self, ty: SqlType, bytes: &[u8]) -> Result<Datum, ValueError> {
        let mut reader = Reader(bytes);
        let root = (reader.take()? != [0; 4]).then(|| read_node(&mut reader, 0)).transpose()?;
        reader.end()?;
        self.parse(ty, &Query(root).to_string())
    }

    fn encode_key(&self, value: &str, out: &mut Vec<u8>) {
        encode_key(&Query::parse(value).unwrap_or_default().sort_key(), value, out);
    }

    fn key_len(&self, _: SqlType, bytes: &[u8], flip: u8) -> Result<usize, ValueError> {
        key_len(bytes, flip)
    }

    fn decode_key(&self, _: SqlType, bytes: &[u8]) -> Result<Datum, ValueError> {
        decode_key(bytes)
    }
}
