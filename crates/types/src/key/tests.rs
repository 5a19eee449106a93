//! The order and the round trip of single values in keys.

use std::cmp::Ordering;

use proptest::prelude::*;

use super::*;
use crate::{
    SqlType,
    test_values::any_value,
    value::{ArrayValue, Datum, Dimension, Interval, Numeric, SparseVector, json},
};

const ORDERS: [KeyOrder; 4] = [
    KeyOrder { descending: false, nulls_first: false },
    KeyOrder { descending: false, nulls_first: true },
    KeyOrder { descending: true, nulls_first: false },
    KeyOrder { descending: true, nulls_first: true },
];

/// SQL order of two values of one type, NULLs aside.
fn sql_order(a: &Datum, b: &Datum) -> Ordering {
    match (a, b) {
        (Datum::Bool(a), Datum::Bool(b)) => a.cmp(b),
        (Datum::Int2(a), Datum::Int2(b)) => a.cmp(b),
        (Datum::Int8(a), Datum::Int8(b)) => a.cmp(b),
        (Datum::Float8(a), Datum::Float8(b)) => match (a.is_nan(), b.is_nan()) {
            (false, false) => a.partial_cmp(b).expect("no NaN"),
            (a, b) => a.cmp(&b),
        },
        (Datum::Float4(a), Datum::Float4(b)) => match (a.is_nan(), b.is_nan()) {
            (false, false) => a.partial_cmp(b).expect("no NaN"),
            (a, b) => a.cmp(&b),
        },
        (Datum::Numeric(a), Datum::Numeric(b)) => a.cmp(b),
        (Datum::Text(a), Datum::Text(b)) => a.as_bytes().cmp(b.as_bytes()),
        (Datum::Bytea(a), Datum::Bytea(b)) => a.cmp(b),
        (Datum::Interval(a), Datum::Interval(b)) => {
            let total = |i: &Interval| {
                (i128::from(i.months) * 30 + i128::from(i.days)) * 86_400_000_000
                    + i128::from(i.micros)
            };
            total(a).cmp(&total(b))
        }
        (Datum::Array(a), Datum::Array(b)) => {
            for (x, y) in a.elements.iter().zip(&b.elements) {
                let order = match (x.is_null(), y.is_null()) {
                    (false, false) => sql_order(x, y),
                    (a, b) => a.cmp(&b),
                };
                if order != Ordering::Equal {
                    return order;
                }
            }
            let (x, y) = (|| a.dimensions(), || b.dimensions());
            (a.elements.len().cmp(&b.elements.len()))
                .then(x().count().cmp(&y().count()))
                .then(x().map(|it| it.length).cmp(y().map(|it| it.length)))
                .then(x().map(|it| it.lower_bound).cmp(y().map(|it| it.lower_bound)))
        }
        (Datum::Vector(a), Datum::Vector(b)) => a.partial_cmp(b).expect("finite"),
        (Datum::Halfvec(a), Datum::Halfvec(b)) => a.partial_cmp(b).expect("finite"),
        (Datum::Sparsevec(a), Datum::Sparsevec(b)) => {
            let dense = |vector: &SparseVector| {
                let mut values = vec![0.0; vector.dimensions() as usize];
                vector.elements().for_each(|(index, value)| values[index as usize] = value);
                values
            };
            dense(a).partial_cmp(&dense(b)).expect("finite")
        }
        (Datum::Bit(a), Datum::Bit(b)) => a.bits().cmp(b.bits()),
        _ => panic!("no order for {a:?} and {b:?}"),
    }
}

fn values_of(ty: SqlType) -> BoxedStrategy<Datum> {
    match ty {
        SqlType::Bool => any::<bool>().prop_map(Datum::Bool).boxed(),
        SqlType::Int2 => any::<i16>().prop_map(Datum::Int2).boxed(),
        SqlType::Int8 => any::<i64>().prop_map(Datum::Int8).boxed(),
        SqlType::Float4 => any::<f32>().prop_map(Datum::Float4).boxed(),
        SqlType::Float8 => {
            prop_oneof![any::<f64>(), Just(f64::NAN), Just(0.0), Just(-0.0), Just(f64::INFINITY)]
                .prop_map(Datum::Float8)
                .boxed()
        }
        SqlType::Numeric => (any::<i64>(), 0u16..20)
            .prop_map(|(value, scale)| Datum::Numeric(Numeric::from_i128(value.into(), scale)))
            .boxed(),
        SqlType::Text => "[ab\u{0}é]{0,4}".prop_map(|text| Datum::Text(text.into())).boxed(),
        SqlType::Bytea => {
            proptest::collection::vec(prop_oneof![Just(0u8), Just(255), Just(1)], 0..5)
                .prop_map(|bytes| Datum::Bytea(bytes.into()))
                .boxed()
        }
        SqlType::Interval => (-3i32..3, -95i32..95, any::<i64>())
            .prop_map(|(months, days, micros)| {
                Datum::Interval(Interval { months, days, micros: micros % 200_000_000_000 })
            })
            .boxed(),
        SqlType::Array(element) => {
            let element_value = prop_oneof![4 => values_of(*element), 1 => Just(Datum::Null)];
            (proptest::collection::vec(element_value, 0..5), 0..2, 0..2, 1..3u32, 0..3usize)
                .prop_map(move |(mut elements, lower_bound, second_bound, second, inner)| {
                    let inner =
                        vec![Dimension { length: second, lower_bound: second_bound }; inner];
                    let n_inner = second.pow(inner.len() as u32) as usize;
                    let length = (elements.len() / n_inner) as u32;
                    elements.truncate(length as usize * n_inner);
                    let dimensions = [vec![Dimension { length, lower_bound }], inner].concat();
                    let array = ArrayValue::shaped(*element, &dimensions, elements);
                    Datum::Array(Box::new(array.expect("dimensions that fit")))
                })
                .boxed()
        }
        _ if ty.is_vector() || ty.is_bits() => any_value(ty),
        _ => Just(Datum::Null).boxed(),
    }
}

fn pair() -> impl Strategy<Value = (SqlType, Datum, Datum)> {
    prop::sample::select(vec![
        SqlType::Bool,
        SqlType::Int2,
        SqlType::Int8,
        SqlType::Float4,
        SqlType::Float8,
        SqlType::Numeric,
        SqlType::Text,
        SqlType::Bytea,
        SqlType::Interval,
        SqlType::Vector,
        SqlType::Halfvec,
        SqlType::Sparsevec,
        SqlType::Varbit,
        SqlType::Array(&SqlType::Text),
        SqlType::Array(&SqlType::Vector),
        SqlType::Array(&SqlType::Int2),
        SqlType::Array(&SqlType::Numeric),
    ])
    .prop_flat_map(|ty| {
        let value = || prop_oneof![6 => values_of(ty), 1 => Just(Datum::Null)];
        (Just(ty), value(), value())
    })
}

proptest! {
    #[test]
    fn byte_order_is_sql_order((ty, a, b) in pair()) {
        for order in ORDERS {
            let (mut x, mut y) = (Vec::new(), Vec::new());
            encode_datum(&mut x, &a, ty, order);
            encode_datum(&mut y, &b, ty, order);
            let expected = match (a.is_null(), b.is_null()) {
                (true, true) => Ordering::Equal,
                (true, false) => if order.nulls_first { Ordering::Less } else { Ordering::Greater },
                (false, true) => if order.nulls_first { Ordering::Greater } else { Ordering::Less },
                (false, false) if order.descending => sql_order(&b, &a),
                (false, false) => sql_order(&a, &b),
            };
            prop_assert_eq!(x.cmp(&y), expected, "{:?} {:?} {:?}", a, b, order);
            // Self-delimiting, and equal after the round trip.
            let n_bytes = x.len();
            x.extend_from_slice(&y);
            let (decoded, taken) = decode_datum(&x, ty, order).expect("well-formed");
            prop_assert_eq!(taken, n_bytes);
            prop_assert_eq!(datum_len(&x, ty, order).expect("well-formed"), n_bytes);
            let mut again = Vec::new();
            encode_datum(&mut again, &decoded, ty, order);
            prop_assert_eq!(&again[..], &x[..n_bytes]);
        }
    }

    #[test]
    fn damaged_keys_never_panic(bytes in proptest::collection::vec(any::<u8>(), 0..40)) {
        let types = crate::types::SCALARS.iter().copied();
        for ty in types.chain([SqlType::Array(&SqlType::Text), SqlType::Array(&SqlType::Numeric)]) {
            for order in ORDERS {
                _ = decode_datum(&bytes, ty, order);
                let marked = [&[1], &bytes[..]].concat();
                _ = decode_datum(&marked, ty, order);
            }
        }
    }
}

#[test]
fn jsonb_orders_as_in_postgres() {
    // ORDER BY of PostgreSQL 15.
    let sorted = [
        "[]",
        "null",
        "\"\"",
        "\"a\"",
        "\"b\"",
        "-1",
        "1",
        "1.5",
        "10",
        "false",
        "true",
        "[null]",
        "[1]",
        "[[]]",
        "[1, 2]",
        "{}",
        "{\"b\": 0}",
        "{\"a\": 1, \"b\": 1}",
    ];
    let encoded: Vec<Vec<u8>> = sorted
        .iter()
        .map(|text| {
            let mut key = Vec::new();
            let value = Datum::Jsonb(json::canonical(text).expect("valid"));
            encode_datum(&mut key, &value, SqlType::Jsonb, KeyOrder::default());
            let (back, _) = decode_datum(&key, SqlType::Jsonb, KeyOrder::default()).expect("valid");
            assert!(back.is_identical(&value), "{text}");
            key
        })
        .collect();
    for (i, window) in encoded.windows(2).enumerate() {
        assert!(window[0] < window[1], "{} < {}", sorted[i], sorted[i + 1]);
    }
}
