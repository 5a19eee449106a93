//! Random vectors and bit strings for tests. The row tests of `cortex_shard_api` include this file.

use half::f16;
use proptest::prelude::*;

use crate::{
    SqlType,
    value::{BitString, Datum, SparseVector},
};

fn element() -> impl Strategy<Value = f32> {
    prop_oneof![
        4 => prop::sample::select(vec![0.0, -0.0, 1.0, -1.0, 0.5]),
        1 => any::<f32>().prop_filter("finite", |value| value.is_finite()),
    ]
}

/// Values of the types that live here, for tests of every representation.
pub fn any_value(ty: SqlType) -> BoxedStrategy<Datum> {
    let elements = || proptest::collection::vec(element(), 1..6);
    match ty {
        SqlType::Vector => elements().prop_map(|values| Datum::Vector(values.into())).boxed(),
        SqlType::Halfvec => elements()
            .prop_map(|values| {
                let halves = values.iter().map(|value| f16::from_f32(value.clamp(-9e3, 9e3)));
                Datum::Halfvec(halves.collect())
            })
            .boxed(),
        SqlType::Sparsevec => {
            elements().prop_map(|values| Datum::Sparsevec(Box::new(sparse(&values)))).boxed()
        }
        SqlType::Bit | SqlType::Varbit => proptest::collection::vec(any::<bool>(), 0..20)
            .prop_map(|bits| Datum::Bit(Box::new(BitString::from_bits(bits))))
            .boxed(),
        _ => panic!("{ty:?} does not live here"),
    }
}

fn sparse(values: &[f32]) -> SparseVector {
    let elements = values.iter().enumerate().map(|(index, value)| (index as u32, *value));
    SparseVector::new(values.len() as u32, elements).expect("small and finite")
}
