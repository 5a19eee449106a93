//! Averages of vectors: sums in float8, as pgvector's.

use cortex_shard_api::{
    Datum, SqlType, ValueError, ValueErrorKind,
    value::vector::{self, check_element},
};

use super::{
    Spec,
    saved::{State, put_f64, put_u64, take_f64, take_u64},
};

pub(super) fn state(spec: &Spec) -> Option<Box<dyn State>> {
    match (spec.name.as_str(), &spec.args[..]) {
        ("avg", [ty @ (SqlType::Vector | SqlType::Halfvec)]) => {
            Some(Box::new(Average { ty: *ty, n: 0, sums: Vec::new() }))
        }
        _ => None,
    }
}

#[derive(Debug)]
struct Average {
    ty: SqlType,
    n: u64,
    /// Empty until the first vector comes.
    sums: Vec<f64>,
}

impl Average {
    fn add(
        &mut self,
        n: u64,
        values: impl ExactSizeIterator<Item = f64>,
    ) -> Result<(), ValueError> {
        if self.n == 0 {
            self.sums = vec![0.0; values.len()];
        } else if self.sums.len() != values.len() {
            return Err(ValueError::new(
                ValueErrorKind::DataException,
                format!("expected {} dimensions, not {}", self.sums.len(), values.len()),
            ));
        }
        self.n += n;
        self.sums.iter_mut().zip(values).for_each(|(sum, value)| *sum += value);
        Ok(())
    }
}

impl State for Average {
    fn update(&mut self, args: &[Datum]) -> Result<(), ValueError> {
        match &args[0] {
            Datum::Vector(values) => self.add(1, values.iter().map(|value| f64::from(*value))),
            Datum::Halfvec(values) => self.add(1, values.iter().map(|value| value.to_f64())),
            _ => Ok(()),
        }
    }

    fn save(&self, out: &mut Vec<u8>) {
        put_u64(out, self.n);
        put_u64(out, self.sums.len() as u64);
        self.sums.iter().for_each(|sum| put_f64(out, *sum));
    }

    fn merge(&mut self, saved: &mut &[u8]) -> Result<(), ValueError> {
        let (n, dimensions) = (take_u64(saved)?, take_u64(saved)?);
        let sums = (0..dimensions).map(|_| take_f64(saved)).collect::<Result<Vec<_>, _>>()?;
        if n == 0 { Ok(()) } else { self.add(n, sums.into_iter()) }
    }

    fn finish(&self) -> Result<Datum, ValueError> {
        if self.n == 0 {
            return Ok(Datum::Null);
        }
        let averages = self.sums.iter().map(|sum| (sum / self.n as f64) as f32);
        if self.ty == SqlType::Vector {
            return vector::dense(averages.collect::<Vec<_>>());
        }
        let halves = averages.map(|value| {
            check_element(self.ty, value)?;
            vector::to_half(value)
        });
        vector::half(halves.collect::<Result<Vec<_>, _>>()?)
    }

    fn size(&self) -> usize {
        self.sums.len() * size_of::<f64>()
    }
}
