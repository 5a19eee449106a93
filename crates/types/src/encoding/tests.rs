use crate::{
    Datum, SqlType,
    value::{ArrayValue, binary},
};

use super::*;

fn encoding(name: &str) -> Encoding {
    Encoding::by_name(name).unwrap_or_else(|| panic!("{name} is an encoding"))
}

#[test]
fn names_are_compared_by_letters_and_digits() {
    for (name, expected) in [
        ("utf-8", "UTF8"),
        ("'UTF8'", "UTF8"),
        ("Unicode", "UTF8"),
        ("sql_ascii", "SQL_ASCII"),
        ("latin1", "LATIN1"),
        ("ISO 8859-1", "LATIN1"),
        ("iso-8859-15", "LATIN9"),
        ("iso_8859_5", "ISO_8859_5"),
        ("Windows-1252", "WIN1252"),
        ("win", "WIN1251"),
        ("Shift_JIS", "SJIS"),
        ("windows949", "UHC"),
    ] {
        assert_eq!(encoding(name).name(), expected, "{name}");
    }
    for name in ["", "windows", "cp1252", "nope"] {
        assert_eq!(Encoding::by_name(name), None, "{name}");
    }
    assert_eq!(encoding("win1252").number(), 24);
    assert_eq!(Encoding::by_number(35).map(Encoding::name), Some("SJIS"));
    assert!(Encoding::by_number(42).is_none() && Encoding::by_number(-1).is_none());
}

/// What PostgreSQL's convert_to gives.
#[test]
fn text_survives_a_round_trip() {
    for (name, text, bytes) in [
        ("LATIN1", "Käse é \u{85}", &b"K\xe4se \xe9 \x85"[..]),
        ("WIN1252", "„5 €“", b"\x845 \x80\x93"),
        ("LATIN9", "5 €", b"5 \xa4"),
        ("KOI8R", "Привет", b"\xf0\xd2\xc9\xd7\xc5\xd4"),
        ("SJIS", "日本語ｱ", b"\x93\xfa\x96{\x8c\xea\xb1"),
        ("EUC_JP", "日本丂", b"\xc6\xfc\xcb\xdc\x8f\xb0\xa1"),
        ("GBK", "中文", b"\xd6\xd0\xce\xc4"),
        ("GB18030", "中😀", b"\xd6\xd0\x949\xfc6"),
        ("BIG5", "中文", b"\xa4\xa4\xa4\xe5"),
        ("EUC_KR", "한글", b"\xc7\xd1\xb1\xdb"),
    ] {
        let mut out = Vec::new();
        encoding(name).encode(text, &mut out).expect("fits");
        assert_eq!(out, bytes, "{name}");
        assert_eq!(encoding(name).decode(bytes).expect("text"), text, "{name}");
        for cut in 0..=bytes.len() {
            let whole = encoding(name).whole_characters(&bytes[..cut]);
            assert!(encoding(name).decode(&bytes[..whole]).is_ok(), "{name} cut at {cut}");
            assert!(cut - whole < 4);
        }
    }
}

#[test]
fn error_names_the_unconvertible_character() {
    let mut out = Vec::new();
    for (name, text, message) in [
        (
            "LATIN1",
            "x€",
            "character with byte sequence 0xe2 0x82 0xac in encoding \"UTF8\" has no equivalent in encoding \"LATIN1\"",
        ),
        (
            "EUC_KR",
            "갂",
            "character with byte sequence 0xea 0xb0 0x82 in encoding \"UTF8\" has no equivalent in encoding \"EUC_KR\"",
        ),
    ] {
        let error = encoding(name).encode(text, &mut out).expect_err("does not fit");
        assert_eq!(error.kind, ValueErrorKind::UntranslatableCharacter);
        assert_eq!(error.message, message);
    }
    out.clear();
    encoding("latin1").encode_lossy("5 € ä", &mut out);
    assert_eq!(out, b"5 ? \xe4");
    for (name, bytes, kind, message) in [
        (
            "WIN1252",
            &b"a\x81"[..],
            ValueErrorKind::UntranslatableCharacter,
            "character with byte sequence 0x81 in encoding \"WIN1252\" has no equivalent in encoding \"UTF8\"",
        ),
        (
            "SJIS",
            b"a\x81'b",
            ValueErrorKind::InvalidCharacter,
            "invalid byte sequence for encoding \"SJIS\": 0x81 0x27",
        ),
        (
            "SQL_ASCII",
            b"\xe4b",
            ValueErrorKind::InvalidCharacter,
            "invalid byte sequence for encoding \"UTF8\": 0xe4 0x62",
        ),
        (
            "LATIN1",
            b"a\0",
            ValueErrorKind::InvalidCharacter,
            "invalid byte sequence for encoding \"LATIN1\": 0x00",
        ),
    ] {
        let error = encoding(name).decode(bytes).expect_err("no text");
        assert_eq!((error.kind, error.message.as_str()), (kind, message));
    }
}

#[test]
fn text_in_binary_values_is_converted() {
    let latin1 = encoding("latin1");
    let text = SqlType::Array(&SqlType::Text);
    let array = Datum::Array(Box::new(ArrayValue::flat(
        SqlType::Text,
        vec![Datum::Text("ä".into()), Datum::Null, Datum::Text("b".into())],
    )));
    for (ty, value) in [
        (text, array),
        (SqlType::Jsonb, Datum::Jsonb("{\"ö\": 1}".into())),
        (SqlType::Bytea, Datum::Bytea([0xc3, 0xa4].into())),
    ] {
        let (mut ours, mut sent, mut back) = (Vec::new(), Vec::new(), Vec::new());
        binary::encode(&value, ty, &mut ours);
        convert_value(ty, &ours, TextConversion::ToClient(latin1), &mut sent).expect("fits");
        assert_eq!(sent.len() + usize::from(ty != SqlType::Bytea), ours.len());
        convert_value(ty, &sent, TextConversion::FromClient(latin1), &mut back).expect("text");
        assert_eq!(back, ours);
        // Truncated input is passed through for the decoder to reject.
        for cut in 0..sent.len() {
            let conversion = TextConversion::FromClient(latin1);
            convert_value(ty, &sent[..cut], conversion, &mut back).expect("no panic");
        }
    }
}
