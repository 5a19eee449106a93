//! Computes distances from entries to a query vector, and between entries.

use super::{Layout, Payload, Slots, plain_f32, plain_i8, plain_u16};
use crate::{
    int4,
    options::{Element, Metric},
    quantize::{self, Probe, nan_last},
};

/// The full vectors are compared if their squared distance is below this many standard deviations
/// of its estimate from int8 codes. Otherwise the codes would decide at random among vectors that
/// are far from the origin compared to their spread.
const DEVIATIONS_MIN: f32 = 32.0;

/// Returns the constants of the test in `Slots::is_blurred`, which runs for each distance. The
/// errors of the dimensions are independent, so the variance falls with their number.
pub(super) fn blur_factor(dim: usize) -> f32 {
    4.0 * DEVIATIONS_MIN * DEVIATIONS_MIN / dim as f32
}

impl Slots {
    /// Returns the rank that orders the answer, from the full vectors. With int4 codes, the rank is
    /// an estimate.
    pub(crate) fn exact_rank(&self, probe: &Probe, id: u32) -> f64 {
        if self.layout.is_direct {
            return nan_last(self.rank(probe, id).into());
        }
        let kernels = self.kernels;
        let (factor, norm2) = self.factor_and_norm2(id);
        if self.layout.payload == Payload::Nibbles {
            let metric = self.layout.metric;
            let is_undefined =
                metric.has_no_zeros() && (probe.loose || quantize::is_loose(metric, norm2));
            return nan_last(if is_undefined { f64::NAN } else { self.rank(probe, id).into() });
        }
        if let Some((codes, rests)) = self.fixed(id) {
            return quantize::fixed_rank(self.layout.metric, probe, codes, rests, factor, norm2);
        }
        let is_half = self.layout.element == Element::F16;
        let dot = || match is_half {
            true => kernels.dot_f16(self.halves(id), &probe.values),
            false => kernels.dot_f32(self.f32s(id), &probe.values),
        };
        let l2 = || match is_half {
            true => kernels.l2_f16(self.halves(id), &probe.values),
            false => kernels.l2_f32(self.f32s(id), &probe.values),
        };
        quantize::rank_of(self.layout.metric, probe, norm2, dot, l2)
    }

    /// Returns the rank that orders the traversal, from codes if there are any and they suffice.
    #[inline]
    pub(crate) fn rank(&self, probe: &Probe, id: u32) -> f32 {
        let (factor, norm2) = self.factor_and_norm2(id);
        if let Some(vector) = self.direct(id) {
            let to = probe.direct(self.layout.element);
            return vector.rank(to, self.layout.metric, factor * probe.factor);
        }
        let record = self.record(id);
        let dot = match self.layout.payload {
            Payload::F32 => {
                let values = plain_f32(record, self.layout.n_payload);
                if self.layout.metric == Metric::L2 {
                    return self.kernels.l2_f32(values, &probe.values);
                }
                self.kernels.dot_f32(values, &probe.values)
            }
            Payload::F16 => {
                let values = plain_u16(record, self.layout.n_payload);
                if self.layout.metric == Metric::L2 {
                    return self.kernels.l2_f16(values, &probe.values);
                }
                self.kernels.dot_f16(values, &probe.values)
            }
            Payload::Nibbles => {
                let dot = self.kernels.dot_u4_i8(self.nibbles(id), &probe.codes);
                int4::dot_with_query(dot, probe.code_sum) as f32
            }
            // The last two are direct, and have their rank.
            Payload::Codes | Payload::Words | Payload::Sparse => {
                let codes = plain_i8(record, self.layout.n_payload);
                let dot = self.kernels.dot_i8(&probe.codes, codes, self.code_sum(id)) as f32;
                let sides = [(norm2, self.residual(id)), (probe.norm2, probe.residual)];
                if self.is_blurred(dot * (factor * probe.factor), sides) {
                    return self.exact_rank(probe, id) as f32;
                }
                dot
            }
        };
        self.rank_of_dot(dot * (factor * probe.factor), norm2, probe.norm2)
    }

    /// True if a product of int8 codes says too little about the distance of two vectors. Each is
    /// given by its squared norm and its residual.
    #[inline]
    fn is_blurred(&self, dot: f32, sides: [(f32, f32); 2]) -> bool {
        let Layout { metric, blur_factor, .. } = self.layout;
        let is_near = if metric == Metric::Cosine {
            let ([(_, off_a), (_, off_b)], distance2) = (sides, (2.0 - 2.0 * dot).max(0.0));
            distance2 * distance2 < blur_factor * (off_a * off_a + off_b * off_b)
        } else {
            // Fourth powers of other lengths than 1 can leave the range of f32.
            let [(a, off_a), (b, off_b)] = sides.map(|it| (f64::from(it.0), f64::from(it.1)));
            let distance2 = (a + b - 2.0 * f64::from(dot)).max(0.0);
            distance2 * distance2 < f64::from(blur_factor) * (a * off_b * off_b + b * off_a * off_a)
        };
        is_near && !sides.iter().any(|it| quantize::is_loose(metric, it.0))
    }

    /// Like `rank_between`, from the full vectors of two entries with int8 codes.
    #[cold]
    fn exact_rank_between(&self, a: u32, b: u32) -> f32 {
        let (factor, mut norm2) = self.factor_and_norm2(a);
        let values = match self.fixed(a) {
            Some((codes, rests)) => {
                // For cosine the factor has the length in it.
                norm2 = if self.layout.metric == Metric::Cosine { 1.0 } else { norm2 };
                let unit = factor * quantize::REST;
                let fixed =
                    codes.iter().zip(rests).map(|(code, rest)| quantize::fixed(*code, *rest));
                fixed.map(|it| it as f32 * unit).collect()
            }
            None => self.halves(a).iter().map(|it| half::f16::from_bits(*it).to_f32()).collect(),
        };
        self.exact_rank(&Probe { values, norm2, ..Probe::default() }, b) as f32
    }

    #[inline]
    fn rank_of_dot(&self, dot: f32, norm2_a: f32, norm2_b: f32) -> f32 {
        if self.layout.metric == Metric::L2 { norm2_a + norm2_b - 2.0 * dot } else { -dot }
    }

    /// How far [`Slots::rank`] may be from the rank of the full vectors, at most.
    #[inline]
    pub(crate) fn rank_error(&self, probe: &Probe, id: u32, rounding: f32) -> f32 {
        if self.layout.is_direct {
            return 0.0;
        }
        let metric = self.layout.metric;
        let norm2 = self.norm2(id);
        let (x, q) = (quantize::length(metric, norm2), probe.length(metric));
        // x·q − x̂·q̂ = x·(q−q̂) + (x−x̂)·q̂, and |q̂| is at most |q| + |q−q̂|.
        let off = x * probe.residual + self.residual(id) * (q + probe.residual);
        if metric == Metric::L2 {
            2.0 * off + rounding * (norm2 + probe.norm2)
        } else {
            off + rounding * x * q
        }
    }

    /// The rank of two entries to one another.
    pub(crate) fn rank_between(&self, a: u32, b: u32) -> f32 {
        let (factor_a, norm2_a) = self.factor_and_norm2(a);
        let (factor_b, norm2_b) = self.factor_and_norm2(b);
        if let (Some(a), Some(b)) = (self.direct(a), self.direct(b)) {
            return a.rank(b, self.layout.metric, factor_a * factor_b);
        }
        let (x, y, n) = (self.record(a), self.record(b), self.layout.n_payload);
        let dot = match self.layout.payload {
            // A difference of norms would cancel for vectors that are far from the origin.
            Payload::F32 if self.layout.metric == Metric::L2 => {
                return self.kernels.l2_f32(plain_f32(x, n), plain_f32(y, n));
            }
            Payload::F32 => self.kernels.dot_f32(plain_f32(x, n), plain_f32(y, n)),
            Payload::F16 => self.kernels.dot_halves(plain_u16(x, n), plain_u16(y, n)),
            Payload::Nibbles => {
                let dot = self.kernels.dot_u4(self.nibbles(a), self.nibbles(b));
                int4::dot_between(dot, self.code_sum(a) + self.code_sum(b), 2 * n) as f32
            }
            Payload::Codes | Payload::Words | Payload::Sparse => {
                let dot =
                    self.kernels.dot_i8(plain_i8(x, n), plain_i8(y, n), self.code_sum(b)) as f32;
                let sides = [(norm2_a, self.residual(a)), (norm2_b, self.residual(b))];
                if self.is_blurred(dot * (factor_a * factor_b), sides) {
                    return self.exact_rank_between(a, b);
                }
                dot
            }
        };
        self.rank_of_dot(dot * (factor_a * factor_b), norm2_a, norm2_b)
    }

    /// Whether two candidates lie in different directions, so that both are worth a link from where
    /// `a` has this rank: they may be nearer to one another, in squared distance, by the factor
    /// `slack`.
    pub(crate) fn is_apart(&self, a: u32, b: u32, rank: f32, slack: f32) -> bool {
        let between = self.rank_between(a, b);
        match self.layout.metric {
            // The last three are squares of distances in a Euclidean space, too.
            Metric::L2 | Metric::L1 | Metric::Hamming | Metric::Jaccard => between * slack >= rank,
            Metric::Cosine => (1.0 + between) * slack >= 1.0 + rank,
            // Not a distance, so there is nothing to multiply. One long vector covers nearly all
            // candidates, and any slack therefore fills the list with the best of them.
            Metric::InnerProduct => slack > 1.0 || between >= rank,
        }
    }

    /// Whether two entries have the same vector, bit for bit as stored.
    pub(crate) fn is_same_vector(&self, a: u32, b: u32) -> bool {
        if self.factor_and_norm2(a) != self.factor_and_norm2(b) {
            return false;
        }
        if let (Some(a), Some(b)) = (self.direct(a), self.direct(b)) {
            return a == b;
        }
        if self.layout.payload == Payload::Nibbles {
            return self.nibbles(a) == self.nibbles(b);
        }
        if let (Some(a), Some(b)) = (self.fixed(a), self.fixed(b)) {
            return a == b;
        }
        match self.layout.element {
            Element::F16 => self.halves(a) == self.halves(b),
            Element::F32 | Element::Sparse | Element::Bit => self.f32s(a) == self.f32s(b),
        }
    }
}
