//! Vectors and bit strings: text, wire and stored forms, with pgvector's own examples and messages.

use proptest::prelude::*;

use crate::{
    SqlType, TypeMod, ValueErrorKind,
    test_values::any_value,
    value::{
        Datum, ValueSettings, binary,
        text::{apply_typmod, format, parse, type_name},
        vector,
    },
};

fn text_of(value: &Datum, ty: SqlType) -> String {
    let mut text = String::new();
    format(value, ty, &ValueSettings::default(), &mut text);
    text
}

fn read(ty: SqlType, text: &str) -> Result<Datum, (ValueErrorKind, String)> {
    parse(ty, text, &ValueSettings::default()).map_err(|error| (error.kind, error.message))
}

proptest! {
    #[test]
    fn text_and_wire_forms_read_back(
        (ty, value) in prop::sample::select(vec![
            SqlType::Vector, SqlType::Halfvec, SqlType::Sparsevec, SqlType::Bit, SqlType::Varbit,
        ]).prop_flat_map(|ty| (Just(ty), any_value(ty)))
    ) {
        prop_assert!(read(ty, &text_of(&value, ty)).expect("its own text").is_identical(&value));
        let mut wire = Vec::new();
        binary::encode(&value, ty, &mut wire);
        prop_assert!(binary::decode(ty, &wire).expect("its own bytes").is_identical(&value));
    }

    #[test]
    fn damaged_wire_forms_never_panic(bytes in proptest::collection::vec(0u8..4, 0..40)) {
        for ty in [SqlType::Vector, SqlType::Halfvec, SqlType::Sparsevec, SqlType::Bit] {
            _ = binary::decode(ty, &bytes);
            _ = crate::row::read_value(&bytes, ty);
        }
    }
}

#[test]
fn texts_print_as_pgvector_prints_them() {
    for (ty, given, printed) in [
        (SqlType::Vector, " [ 1, 2.50 ,-3e-7,1e10 ] ", "[1,2.5,-3e-07,1e+10]"),
        (SqlType::Vector, "[1e-50]", "[0]"),
        (SqlType::Halfvec, "[1.23456,-0]", "[1.234375,-0]"),
        (SqlType::Sparsevec, "{5:1.5, 1:-2,3:0}/5", "{1:-2,5:1.5}/5"),
        (SqlType::Sparsevec, "{}/3", "{}/3"),
        (SqlType::Bit, "b101", "101"),
        (SqlType::Varbit, "xA5", "10100101"),
        (SqlType::Varbit, "", ""),
    ] {
        let value = read(ty, given).expect("valid");
        assert_eq!(text_of(&value, ty), printed);
    }
}

#[test]
fn wire_forms_are_those_of_pgvector_and_postgres() {
    for (ty, text, hex) in [
        (SqlType::Vector, "[1,2]", "000200003f80000040000000"),
        (SqlType::Halfvec, "[1,2]", "000200003c004000"),
        (
            SqlType::Sparsevec,
            "{1:1,3:3}/5",
            "00000005000000020000000000000000000000023f80000040400000",
        ),
        (SqlType::Bit, "101", "00000003a0"),
    ] {
        let mut wire = Vec::new();
        binary::encode(&read(ty, text).expect("valid"), ty, &mut wire);
        let found: String = wire.iter().map(|byte| format!("{byte:02x}")).collect();
        assert_eq!(found, hex, "{text}");
    }
}

#[test]
fn refusals_read_as_those_of_pgvector_and_postgres() {
    use SqlType::{Bit, Halfvec, Sparsevec, Vector};
    use ValueErrorKind::{DataException, InvalidText, LimitExceeded, OutOfRange};
    let long = format!("[{}]", vec!["1"; 16_001].join(","));
    for (ty, text, kind, message) in [
        (Vector, "", InvalidText, "invalid input syntax for type vector: \"\""),
        (Vector, "[1,2", InvalidText, "invalid input syntax for type vector: \"[1,2\""),
        (Vector, "[1,]", InvalidText, "invalid input syntax for type vector: \"[1,]\""),
        (Vector, "[1 2]", InvalidText, "invalid input syntax for type vector: \"[1 2]\""),
        (Vector, "[]", DataException, "vector must have at least 1 dimension"),
        (Vector, "[NaN]", DataException, "NaN not allowed in vector"),
        (Vector, "[-Infinity]", DataException, "infinite value not allowed in vector"),
        (Vector, "[1,4e38]", OutOfRange, "\"4e38\" is out of range for type vector"),
        (Vector, &long, LimitExceeded, "vector cannot have more than 16000 dimensions"),
        (Halfvec, "[65520]", OutOfRange, "\"65520\" is out of range for type halfvec"),
        (Halfvec, "[inf]", DataException, "infinite value not allowed in halfvec"),
        (Sparsevec, "{0:1}/1", DataException, "sparsevec index out of bounds"),
        (Sparsevec, "{2:1}/1", DataException, "sparsevec index out of bounds"),
        (Sparsevec, "{1:1,1:2}/2", DataException, "sparsevec indices must not contain duplicates"),
        (Sparsevec, "{}/0", DataException, "sparsevec must have at least 1 dimension"),
        (Sparsevec, "{1:1e-99}/1", OutOfRange, "\"1e-99\" is out of range for type sparsevec"),
        (Bit, "12", InvalidText, "\"2\" is not a valid binary digit"),
        (Bit, "xg", InvalidText, "\"g\" is not a valid hexadecimal digit"),
    ] {
        assert_eq!(read(ty, text).expect_err(text), (kind, message.to_owned()));
    }
}

#[test]
fn modifiers_are_dimensions_and_lengths() {
    let fit = |ty, text, typmod, explicit| {
        apply_typmod(read(ty, text).expect("valid"), TypeMod { ty, typmod }, explicit)
            .map(|value| text_of(&value, ty))
            .map_err(|error| error.message)
    };
    for explicit in [false, true] {
        assert_eq!(fit(SqlType::Vector, "[1,2]", 2, explicit), Ok("[1,2]".into()));
        let error = Err("expected 3 dimensions, not 2".into());
        assert_eq!(fit(SqlType::Vector, "[1,2]", 3, explicit), error);
        assert_eq!(fit(SqlType::Sparsevec, "{}/2", 3, explicit), error);
    }
    assert_eq!(fit(SqlType::Bit, "101", 5, true), Ok("10100".into()));
    assert_eq!(fit(SqlType::Bit, "101", 2, true), Ok("10".into()));
    let error = "bit string length 3 does not match type bit(2)";
    assert_eq!(fit(SqlType::Bit, "101", 2, false), Err(error.into()));
    assert_eq!(fit(SqlType::Varbit, "101", 5, false), Ok("101".into()));
    let error = "bit string too long for type bit varying(2)";
    assert_eq!(fit(SqlType::Varbit, "101", 2, false), Err(error.into()));

    assert_eq!(type_name(TypeMod { ty: SqlType::Vector, typmod: 3 }), "vector(3)");
    assert_eq!(
        type_name(TypeMod { ty: SqlType::Array(&SqlType::Halfvec), typmod: -1 }),
        "halfvec[]"
    );
    assert_eq!(type_name(TypeMod { ty: SqlType::Varbit, typmod: 5 }), "bit varying(5)");
    for (dimensions, message) in [
        (0, "dimensions for type vector must be at least 1"),
        (16_001, "dimensions for type vector cannot exceed 16000"),
    ] {
        let error = vector::dimensions_typmod(SqlType::Vector, dimensions).expect_err("refused");
        assert_eq!(error.message, message);
    }
}
