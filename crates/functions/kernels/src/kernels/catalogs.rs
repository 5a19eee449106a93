//! Functions that client tools call on catalog values: privileges, options, index keys and names.
//!
//! Functions that query the catalog go through `SessionFunctions` instead.

use std::iter::Peekable;

use cortex_shard_api::{
    Datum, SqlType, ValueError, ValueErrorKind, client::Row, quoting::quote_identifier,
    value::text::acl::Grant,
};

use super::{
    call::{Call, Result, error},
    table::{Entry, scalar, set},
    values::{array, boolean, int, int4, make_array, make_text, text},
};
use crate::registry::type_name_by_oid;

// Access methods, as `pg_am` has them.
const BTREE: i64 = 403;
const HNSW: i64 = 9_000_900;

const KEYWORDS: &str = include_str!("../registry/facts/keywords.tsv");

pub(super) const FUNCTIONS: &[Entry] = &[
    scalar(&["age", "mxid_age"], transaction_age).when(|args| matches!(args, [Some(SqlType::Xid)])),
    scalar(&["oidvectortypes"], |_, args| {
        let name = |oid: &Datum| Ok(type_name_by_oid(int(oid)? as u32, None));
        let names = array(&args[0])?.elements.iter().map(name).collect::<Result<Vec<_>>>()?;
        Ok(make_text(names.join(", ")))
    }),
    scalar(&["pg_indexam_has_property"], |_, args| {
        // Other access methods have no indexes of their own.
        let (is_btree, is_hnsw) = (int(&args[0])? == BTREE, int(&args[0])? == HNSW);
        let has = match text(&args[1])?.to_ascii_lowercase().as_str() {
            "can_order" | "can_unique" | "can_multi_col" => Some(is_btree),
            "can_exclude" | "can_include" => Some(false),
            _ => None,
        };
        Ok(has.filter(|_| is_btree || is_hnsw).map_or(Datum::Null, Datum::Bool))
    }),
    scalar(&["parse_ident"], |_, args| {
        let is_strict = args.get(1).map_or(Ok(true), boolean)?;
        let parts = parse_identifier(text(&args[0])?, is_strict)?;
        Ok(make_array(SqlType::Text, parts.into_iter().map(make_text).collect()))
    }),
    // Raises the error of a policy inside a shard.
    scalar(&["cortex_require"], |_, args| match args[0] {
        Datum::Bool(true) => Ok(Datum::Bool(true)),
        _ => error(ValueErrorKind::InsufficientPrivilege, text(&args[1])?),
    })
    .since(13),
    scalar(&["cortex_record_field"], |_, args| {
        let place = int(&args[1])?;
        let field = record_fields(text(&args[0])?).nth(usize::try_from(place - 1).unwrap_or(0));
        Ok(field.flatten().map_or(Datum::Null, make_text))
    }),
];

pub(super) const SET_FUNCTIONS: &[Entry] = &[
    set(&["_pg_expandarray"], |_, args| {
        let elements = array(&args[0])?.elements.iter().cloned();
        Ok(elements.zip(1..).map(|(value, place)| vec![value, Datum::Int4(place)]).collect())
    }),
    set(&["aclexplode"], explode_grants),
    set(&["cortex_sequence_state"], sequence_state),
    // pg_dump 18 calls it for all sequences, also for those that it may not read.
    set(&["pg_get_sequence_data"], |call, args| match sequence_state(call, args) {
        Err(error) if error.kind == ValueErrorKind::InsufficientPrivilege => {
            Ok(vec![vec![Datum::Null, Datum::Null]])
        }
        state => Ok(state?.iter().map(|row| vec![row[0].clone(), row[2].clone()]).collect()),
    }),
    set(&["pg_get_keywords"], |_, _| {
        let row = |line: &str| {
            let shown = |(column, text): (usize, &str)| match column {
                2 => Datum::Bool(text == "t"),
                _ => make_text(text),
            };
            line.split('\t').enumerate().map(shown).collect()
        };
        Ok(KEYWORDS.lines().map(row).collect())
    }),
    set(&["pg_options_to_table"], |_, args| {
        let row = |option: &Datum| {
            let option = text(option)?;
            Ok(match option.split_once('=') {
                Some((name, value)) => vec![make_text(name), make_text(value)],
                None => vec![make_text(option), Datum::Null],
            })
        };
        array(&args[0])?.elements.iter().map(row).collect()
    }),
    set(&["pg_get_publication_tables"], |call, args| {
        let values = ask(call, "pg_get_publication_tables(text)", args[0].clone())?;
        Ok(array(&values)?.elements.chunks(3).map(<[Datum]>::to_vec).collect())
    }),
    set(&["pg_partition_ancestors"], |call, args| {
        let values = ask(call, "pg_partition_ancestors(regclass)", args[0].clone())?;
        Ok(array(&values)?.elements.chunks(1).map(<[Datum]>::to_vec).collect())
    }),
    set(&["pg_partition_tree"], |call, args| {
        let values = ask(call, "pg_partition_tree(regclass)", args[0].clone())?;
        Ok(array(&values)?.elements.chunks(4).map(<[Datum]>::to_vec).collect())
    }),
    set(&["pg_listening_channels"], |call, _| {
        let channels = ask(call, "pg_listening_channels()", Datum::Null)?;
        Ok(text(&channels)?.split_terminator('\0').map(|it| vec![make_text(it)]).collect())
    }),
];

/// Calls a session function, for information that only the gateway has.
fn ask(call: &Call<'_>, signature: &str, arg: Datum) -> Result<Datum> {
    match &call.context.session {
        Some(session) => session.call(signature, &[arg]),
        None => error(ValueErrorKind::Unsupported, format!("function {signature} needs a session")),
    }
}

/// Returns the age of a transaction ID in transactions. The first three IDs are special, and older
/// than all others.
fn transaction_age(call: &Call<'_>, args: &[Datum]) -> Result<Datum> {
    const FIRST_NORMAL: u32 = 3;
    let Datum::Oid(txn) = &args[0] else { return Ok(Datum::Null) };
    if *txn < FIRST_NORMAL {
        return Ok(Datum::Int4(i32::MAX));
    }
    let session = call.context.session.as_ref();
    let now = session.map(|session| session.call("txid_current()", &[])).transpose()?;
    let now = now.as_ref().map_or(Ok(0), int)?;
    // Transaction IDs wrap around.
    Ok(Datum::Int4((now as u32).wrapping_sub(*txn) as i32))
}

/// `aclexplode`: returns one row per privilege.
fn explode_grants(call: &Call<'_>, args: &[Datum]) -> Result<Vec<Row>> {
    let role = |name: &str| match name {
        "" => Ok(Datum::Oid(0)),
        name => ask(call, "regrole(text)", make_text(quote_identifier(name))),
    };
    let mut rows = Vec::new();
    for item in &array(&args[0])?.elements {
        let grant = Grant::parse(text(item)?)?;
        let (grantor, grantee) = (role(&grant.grantor)?, role(&grant.grantee)?);
        rows.extend(grant.rights.into_iter().map(|(right, may_grant)| {
            vec![grantor.clone(), grantee.clone(), make_text(right), Datum::Bool(may_grant)]
        }));
    }
    Ok(rows)
}

/// The one row of a sequence that is read like a table.
fn sequence_state(call: &Call<'_>, args: &[Datum]) -> Result<Vec<Row>> {
    let state = ask(call, "cortex_sequence_state(regclass)", args[0].clone())?;
    let [last_value, is_called] = &array(&state)?.elements[..] else {
        return error(ValueErrorKind::Internal, "sequence state must have two parts");
    };
    // Values that are reserved ahead are counted by the shard, not in the sequence.
    Ok(vec![vec![last_value.clone(), Datum::Int8(0), Datum::Bool(int4(is_called)? != 0)]])
}

/// Fields of a row as it is printed: `(1,"a b",)`.
fn record_fields(record: &str) -> impl Iterator<Item = Option<String>> + '_ {
    let inside = record.strip_prefix('(').and_then(|rest| rest.strip_suffix(')'));
    let mut letters = inside.unwrap_or_default().chars().peekable();
    let mut is_over = false;
    std::iter::from_fn(move || {
        if is_over {
            return None;
        }
        let mut field = None::<String>;
        let mut is_quoted = false;
        while let Some(letter) = letters.next() {
            match letter {
                ',' if !is_quoted => return Some(field),
                '"' if is_quoted && letters.next_if_eq(&'"').is_some() => {
                    field.get_or_insert_default().push('"');
                }
                '"' => {
                    is_quoted = !is_quoted;
                    field.get_or_insert_default();
                }
                '\\' => field.get_or_insert_default().extend(letters.next()),
                letter => field.get_or_insert_default().push(letter),
            }
        }
        is_over = true;
        Some(field)
    })
}

/// Splits a name such as `"My schema".tab`, folding case as in statements. Without `is_strict`,
/// trailing text is ignored.
fn parse_identifier(name: &str, is_strict: bool) -> Result<Vec<String>> {
    let wrong = |detail: Option<&str>| {
        let error = ValueError::new(
            ValueErrorKind::InvalidParameter,
            format!("string is not a valid identifier: \"{name}\""),
        );
        match detail {
            Some(detail) => error.with_detail(detail),
            None => error,
        }
    };
    let mut letters = name.chars().peekable();
    let mut parts = Vec::new();
    skip_blanks(&mut letters);
    loop {
        let part = if letters.next_if_eq(&'"').is_some() {
            let part = quoted_part(&mut letters)
                .ok_or_else(|| wrong(Some("String has unclosed double quotes.")))?;
            if part.is_empty() {
                return Err(wrong(Some("Quoted identifier must not be empty.")));
            }
            part
        } else {
            plain_part(&mut letters)
        };
        if part.is_empty() {
            return Err(match (letters.peek(), parts.is_empty()) {
                (Some('.'), _) => wrong(Some("No valid identifier before \".\".")),
                (_, false) => wrong(Some("No valid identifier after \".\".")),
                (_, true) => wrong(None),
            });
        }
        parts.push(part);
        skip_blanks(&mut letters);
        if letters.next_if_eq(&'.').is_none() {
            break;
        }
        skip_blanks(&mut letters);
    }
    match is_strict && letters.peek().is_some() {
        true => Err(wrong(None)),
        false => Ok(parts),
    }
}

fn skip_blanks(letters: &mut Peekable<impl Iterator<Item = char>>) {
    while letters.next_if(char::is_ascii_whitespace).is_some() {}
}

/// Up to the closing quote; `None` without one.
fn quoted_part(letters: &mut Peekable<impl Iterator<Item = char>>) -> Option<String> {
    let mut part = String::new();
    loop {
        match letters.next()? {
            '"' if letters.next_if_eq(&'"').is_none() => return Some(part),
            letter => part.push(letter),
        }
    }
}

fn plain_part(letters: &mut Peekable<impl Iterator<Item = char>>) -> String {
    let mut part = String::new();
    let is_first =
        |letter: &char| letter.is_ascii_alphabetic() || *letter == '_' || !letter.is_ascii();
    while let Some(letter) = letters.next_if(|letter| {
        is_first(letter) || !part.is_empty() && (letter.is_ascii_digit() || *letter == '$')
    }) {
        part.push(letter.to_ascii_lowercase());
    }
    part
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fields_are_read_out_of_records() {
        let fields = |record| record_fields(record).collect::<Vec<_>>();
        let some = |text: &str| Some(text.to_owned());
        assert_eq!(fields("(1,\"a \"\"b\\\\\",)"), [some("1"), some("a \"b\\"), None]);
        assert_eq!(fields("(\"\")"), [some("")]);
    }
}
