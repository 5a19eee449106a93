//! Distances on unquantized vectors: L1 distance, sparse vectors and bit vectors.
//!
//! These have no codes, so the traversal order is exact and needs no error bound. Inner products
//! and squared distances of dense vectors are in `kernels` and `quantize`.

use crate::{
    error::{Error, Result},
    kernels,
    options::{Element, Metric, Options},
    quantize::{Probe, is_loose},
};

/// Bits of a word.
const WORD_BITS: usize = 64;

/// Words of a vector of bits.
pub(crate) fn n_words(dim: usize) -> usize {
    dim.div_ceil(WORD_BITS)
}

/// The non-zero values and their indices, ascending.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct Sparse {
    pub(crate) places: Vec<u32>,
    pub(crate) values: Vec<f32>,
}

impl Sparse {
    /// The sum over all places where either has a value.
    fn sum(&self, other: &Self, term: impl Fn(f32, f32) -> f32) -> f32 {
        let (mut i, mut j, mut sum) = (0, 0, 0.0);
        while let (Some(&a), Some(&b)) = (self.places.get(i), other.places.get(j)) {
            let x = if a <= b { self.values[i] } else { 0.0 };
            let y = if b <= a { other.values[j] } else { 0.0 };
            sum += term(x, y);
            i += usize::from(a <= b);
            j += usize::from(b <= a);
        }
        sum += self.values[i..].iter().map(|&x| term(x, 0.0)).sum::<f32>();
        sum + other.values[j..].iter().map(|&y| term(0.0, y)).sum::<f32>()
    }
}

/// A vector without codes, as it is stored.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum Direct<'a> {
    /// Padded with zeros.
    Values(&'a [f32]),
    Sparse(&'a Sparse),
    Bits(&'a [u64]),
}

impl Direct<'_> {
    /// Returns the rank of the distance to another vector of the same index. For cosine, `factor`
    /// is the reciprocal of the product of their lengths.
    pub(crate) fn rank(self, other: Self, metric: Metric, factor: f32) -> f32 {
        match (self, other) {
            (Self::Values(a), Self::Values(b)) => kernels::l1_f32(a, b),
            (Self::Sparse(a), Self::Sparse(b)) => match metric {
                Metric::L2 => a.sum(b, |x, y| (x - y) * (x - y)),
                Metric::L1 => a.sum(b, |x, y| (x - y).abs()),
                Metric::Cosine => -(a.sum(b, |x, y| x * y) * factor).clamp(-1.0, 1.0),
                Metric::InnerProduct | Metric::Hamming | Metric::Jaccard => -a.sum(b, |x, y| x * y),
            },
            (Self::Bits(a), Self::Bits(b)) if metric == Metric::Jaccard => jaccard(a, b),
            (Self::Bits(a), Self::Bits(b)) => count_ones(a, b, |a, b| a ^ b) as f32,
            (Self::Values(_) | Self::Sparse(_) | Self::Bits(_), _) => {
                unreachable!("an index has vectors of one kind")
            }
        }
    }
}

fn jaccard(a: &[u64], b: &[u64]) -> f32 {
    match count_ones(a, b, |a, b| a & b) {
        0 => 1.0,
        common => 1.0 - common as f32 / count_ones(a, b, |a, b| a | b) as f32,
    }
}

fn count_ones(a: &[u64], b: &[u64], merge: impl Fn(u64, u64) -> u64) -> u32 {
    a.iter().zip(b).map(|(&a, &b)| merge(a, b).count_ones()).sum()
}

impl Probe {
    /// The vector as it is compared without codes.
    pub(crate) fn direct(&self, element: Element) -> Direct<'_> {
        match element {
            Element::F32 | Element::F16 => Direct::Values(&self.values),
            Element::Sparse => Direct::Sparse(&self.sparse),
            Element::Bit => Direct::Bits(&self.bits),
        }
    }

    pub(crate) fn of_bits(options: &Options, bits: Vec<u64>) -> Result<Self> {
        if bits.len() != n_words(options.dim) {
            let found = bits.len() * WORD_BITS;
            return Err(Error::DimMismatch { expected: options.dim, found });
        }
        let norm2 = bits.iter().map(|word| word.count_ones()).sum::<u32>() as f32;
        let loose = is_loose(options.metric, norm2);
        Ok(Self { bits, norm2, loose, factor: 1.0, ..Self::default() })
    }

    pub(crate) fn of_sparse(options: &Options, sparse: Sparse) -> Result<Self> {
        let Sparse { places, values } = &sparse;
        if places.len() != values.len() || !places.is_sorted_by(|a, b| a < b) {
            return Err(Error::PlacesNotAscending);
        }
        if let Some(&last) = places.last().filter(|&&last| last as usize >= options.dim) {
            return Err(Error::DimMismatch { expected: options.dim, found: last as usize + 1 });
        }
        if let Some(position) = values.iter().position(|x| !x.is_finite()) {
            return Err(Error::NotFinite { position });
        }
        let norm2 = values.iter().map(|x| x * x).sum::<f32>();
        let loose = is_loose(options.metric, norm2);
        // Without a length there is no angle: the rank becomes NaN, which sorts last.
        let factor = if options.metric == Metric::Cosine { norm2.sqrt().recip() } else { 1.0 };
        Ok(Self { sparse, norm2, loose, factor, ..Self::default() })
    }
}

/// Bytes as words, if there are as many as the dimensions take.
pub(crate) fn words(dim: usize, bytes: &[u8]) -> Result<Vec<u64>> {
    if bytes.len() != dim.div_ceil(8) {
        return Err(Error::DimMismatch { expected: dim, found: 8 * bytes.len() });
    }
    let word = |bytes: &[u8]| bytes.iter().rev().fold(0, |word, &byte| word << 8 | u64::from(byte));
    Ok(bytes.chunks(WORD_BITS / 8).map(word).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sparse(of: &[(u32, f32)]) -> Sparse {
        let (places, values) = of.iter().copied().unzip();
        Sparse { places, values }
    }

    #[test]
    fn sparse_vectors_are_as_far_apart_as_the_dense_ones_they_stand_for() {
        let a = sparse(&[(0, 1.0), (4, 2.0), (7, -3.0)]);
        let b = sparse(&[(1, 5.0), (4, -1.0), (7, 2.0), (9, 4.0)]);
        let rank = |metric, factor| Direct::Sparse(&a).rank(Direct::Sparse(&b), metric, factor);
        assert_eq!(rank(Metric::L2, 1.0), 1.0 + 25.0 + 9.0 + 25.0 + 16.0);
        assert_eq!(rank(Metric::L1, 1.0), 1.0 + 5.0 + 3.0 + 5.0 + 4.0);
        assert_eq!(rank(Metric::InnerProduct, 1.0), 8.0);
        assert_eq!(rank(Metric::Cosine, 0.0625), 0.5);
        assert_eq!(a.sum(&Sparse::default(), |x, y| x + y), 0.0);
    }

    #[test]
    fn bits_are_compared_word_by_word() {
        let words = |bytes: &[u8]| words(8 * bytes.len(), bytes).expect("whole bytes");
        let (a, b) = (words(&[0xff; 9]), words(&[0x0f; 9]));
        assert_eq!((a.len(), a[1]), (2, 0xff));
        let rank = |metric| Direct::Bits(&a).rank(Direct::Bits(&b), metric, 1.0);
        assert_eq!((rank(Metric::Hamming), rank(Metric::Jaccard)), (36.0, 0.5));
        let nothing = Direct::Bits(&[0, 0]);
        assert_eq!(nothing.rank(nothing, Metric::Jaccard, 1.0), 1.0);
    }
}
