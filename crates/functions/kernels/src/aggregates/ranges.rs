//! The state of `range_agg`.

use cortex_shard_api::{
    Datum, SqlType, ValueError,
    value::range::{RangeValue, Span},
};

use super::{
    Spec,
    saved::{State, put_datum, take_datum},
};

pub(super) fn state(spec: &Spec) -> Option<Box<dyn State>> {
    (spec.name == "range_agg").then(|| Box::new(Union { ty: spec.returns, spans: None }) as _)
}

#[derive(Debug)]
struct Union {
    ty: SqlType,
    /// In any order. `None` until the first value.
    spans: Option<Vec<Span>>,
}

impl Union {
    fn value(&self) -> Datum {
        self.spans.clone().map_or(Datum::Null, |spans| RangeValue::union(true, spans).into())
    }
}

impl State for Union {
    fn update(&mut self, args: &[Datum]) -> Result<(), ValueError> {
        let Datum::Range(value) = &args[0] else { return Ok(()) };
        let spans = self.spans.get_or_insert_default();
        // Merging before the list grows keeps it within a multiple of the result.
        if spans.len() + value.spans.len() > spans.capacity() {
            *spans = RangeValue::union(true, std::mem::take(spans)).spans;
            spans.reserve(spans.len());
        }
        spans.extend_from_slice(&value.spans);
        Ok(())
    }

    fn save(&self, out: &mut Vec<u8>) {
        put_datum(out, &self.value(), self.ty);
    }

    fn merge(&mut self, saved: &mut &[u8]) -> Result<(), ValueError> {
        self.update(&[take_datum(saved, self.ty)?])
    }

    fn finish(&self) -> Result<Datum, ValueError> {
        Ok(self.value())
    }

    fn size(&self) -> usize {
        self.spans.as_ref().map_or(0, |it| it.capacity() * size_of::<Span>())
    }
}
