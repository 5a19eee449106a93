//! Blocks of 32 one-bit codes, after RaBitQ (Gao and Long, 2024).
//!
//! For a vector x in the list of centroid c, let r = x − c, s = sign(r) and f = r·r / r·s. Then
//! (q − c)·r ≈ f (q − c)·s. With a fixed center m, only (q − m)·s depends on both the query and the
//! entry, so one set of tables serves all lists.

use serde::{Deserialize, Serialize};

use super::record::{difference, dot};
use crate::{
    Metric,
    kernels::{
        lookup::{LANES, sums},
        prefetch_all,
    },
};

/// A block has the slots, the offsets and the factors of its entries before their bits.
const HEADER_BYTES: usize = 3 * 4 * LANES;

/// The standard deviation of an estimate of (q − c)·r, in units of f |q − c|.
const DEVIATION: f32 = 0.6;

pub(super) fn block_bytes(width: usize) -> usize {
    HEADER_BYTES + 4 * width
}

pub(super) struct Entry {
    pub slot: u32,
    /// The part of the score that depends only on the entry. It is infinite in an unused lane.
    offset: f32,
    factor: f32,
    /// Four signs in each byte.
    signs: Vec<u8>,
}

impl Entry {
    pub fn new(
        slot: u32,
        metric: Metric,
        values: &[f32],
        centroid: &[f32],
        center: &[f32],
    ) -> Entry {
        let residual = difference(values, centroid);
        let signs = Vec::from_iter(residual.iter().map(|x| if *x > 0.0 { 1.0 } else { -1.0 }));
        let square = dot(&residual, &residual);
        let factor = 2.0 * square / dot(&residual, &signs).max(f32::MIN_POSITIVE);
        let own =
            if metric == Metric::InnerProduct { -2.0 * dot(centroid, &residual) } else { square };
        let offset = own + factor * dot(&difference(centroid, center), &signs);
        let bits = |group: &[f32; 4]| (0..4).map(|bit| u8::from(group[bit] > 0.0) << bit).sum();
        Entry { slot, offset, factor, signs: residual.as_chunks().0.iter().map(bits).collect() }
    }

    pub fn unused(width: usize) -> Entry {
        Entry { slot: u32::MAX, offset: f32::INFINITY, factor: 0.0, signs: vec![0; width / 4] }
    }
}

#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct Blocks {
    pub bytes: Vec<u8>,
    pub len: usize,
}

impl Blocks {
    /// Replaces an entry, or appends one at `len`.
    pub fn set(&mut self, position: usize, entry: &Entry) {
        let (size, lane) = (block_bytes(4 * entry.signs.len()), position % LANES);
        let start = position / LANES * size;
        if start == self.bytes.len() {
            self.bytes.reserve_exact(size);
            self.bytes.extend([u32::MAX.to_le_bytes(); LANES].as_flattened());
            self.bytes.extend([f32::INFINITY.to_le_bytes(); LANES].as_flattened());
            self.bytes.resize(start + size, 0);
        }
        let (header, codes) = self.bytes[start..start + size].split_at_mut(HEADER_BYTES);
        for (field, value) in
            [entry.slot, entry.offset.to_bits(), entry.factor.to_bits()].iter().enumerate()
        {
            header.as_chunks_mut().0[field * LANES + lane] = value.to_le_bytes();
        }
        let (byte, shift) = (lane % 16, lane / 16 * 4);
        for (group, signs) in codes.as_chunks_mut::<16>().0.iter_mut().zip(&entry.signs) {
            group[byte] = group[byte] & !(15 << shift) | signs << shift;
        }
        self.len = self.len.max(position + 1);
    }
}

#[derive(Clone, Copy)]
pub(super) struct Block<'a>(pub &'a [u8]);

impl<'a> Block<'a> {
    #[inline(always)]
    fn field(self, field: usize) -> &'a [[u8; 4]; LANES] {
        &self.0.as_chunks::<4>().0.as_chunks().0[field]
    }

    #[inline(always)]
    pub fn slot(self, lane: usize) -> u32 {
        u32::from_le_bytes(self.field(0)[lane])
    }

    pub fn prefetch_slots(self) {
        prefetch_all(self.field(0).as_flattened());
    }

    pub fn entry(self, lane: usize) -> Entry {
        let [offset, factor] = [1, 2].map(|field| f32::from_le_bytes(self.field(field)[lane]));
        let groups = self.0[HEADER_BYTES..].as_chunks::<16>().0;
        let signs = groups.iter().map(|group| group[lane % 16] >> (lane / 16 * 4) & 15).collect();
        Entry { slot: self.slot(lane), offset, factor, signs }
    }

    /// Returns the estimated scores, less the centroid's score and a `Tables::margin`. Prefetches
    /// the block that is scored next.
    #[inline(always)]
    pub fn estimates(self, tables: &Tables, margin: f32, next: Block<'_>) -> [f32; LANES] {
        let (header, codes) = next.0.split_at(HEADER_BYTES);
        prefetch_all(&header[4 * LANES..]);
        let (sums, mut estimates) =
            (sums(&self.0[HEADER_BYTES..], &tables.bytes, codes), [0.0; LANES]);
        let (offsets, factors) = (self.field(1), self.field(2));
        for lane in 0..LANES {
            let product = tables.unit * (sums[lane] - tables.bias) as f32 + margin;
            estimates[lane] =
                f32::from_le_bytes(offsets[lane]) - f32::from_le_bytes(factors[lane]) * product;
        }
        estimates
    }
}

/// The products of a query with the 16 combinations of signs, for each group of four dimensions.
pub(super) struct Tables {
    bytes: Vec<u8>,
    unit: f32,
    bias: i32,
}

impl Tables {
    /// Takes the query less the center.
    #[inline(always)]
    pub fn new(query: &[f32]) -> Tables {
        // Adding this number leaves a rounded value plus 128 in the lowest byte.
        const ROUNDER: f32 = 8_388_736.0;
        let groups = query.as_chunks::<4>().0;
        let largest =
            groups.iter().map(|it| it.iter().map(|x| x.abs()).sum()).fold(1e-30, f32::max);
        let (scale, mut bytes) = (127.0 / largest, vec![0; 4 * query.len()]);
        let signs: [[f32; 16]; 4] = std::array::from_fn(|bit| {
            std::array::from_fn(|code| if code >> bit & 1 == 1 { scale } else { -scale })
        });
        for (table, [a, b, c, d]) in bytes.as_chunks_mut::<16>().0.iter_mut().zip(groups) {
            for (code, byte) in table.iter_mut().enumerate() {
                let sum = a * signs[0][code]
                    + b * signs[1][code]
                    + c * signs[2][code]
                    + d * signs[3][code];
                *byte = (sum + ROUNDER).to_bits() as u8;
            }
        }
        Tables { bytes, unit: largest / 127.0, bias: 128 * groups.len() as i32 }
    }

    pub fn block_bytes(&self) -> usize {
        HEADER_BYTES + self.bytes.len()
    }

    /// Returns the margin for one standard deviation, given |q − c|².
    pub fn margin(&self, squared_distance: f32) -> f32 {
        let rounding = self.unit * self.unit * (self.bytes.len() / 16) as f32 / 12.0;
        (DEVIATION * DEVIATION * squared_distance + rounding).sqrt()
    }
}
