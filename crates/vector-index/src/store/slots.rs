//! The arena: chunks of fixed-size slots. Each slot has a record, the part of the vector that codes
//! omit, and links.
//!
//! ```text
//! record   payload (codes, values or bits), padded to 32 bytes; sparse vectors are in `sparse`
//!          key · from · to · (factor, norm²) · (residual, Σ codes) · (twin, kind)      six words
//! exact    only if the payload is int8 codes: 16-bit remainders (see `quantize`), or halves
//! links    2·m ids of the lowest layer, ended by NONE
//! upper    blocks of m ids, one for each layer above
//! ```
//!
//! A record occupies whole cache lines, and a traversal seldom reads more of a node. Memory grows
//! one chunk at a time and never moves.

mod ranks;

use std::sync::atomic::{AtomicU32, AtomicU64, Ordering::*};

use super::{
    lines::{self, Line, plain_f32, plain_i8, plain_i16, plain_u8, plain_u16, plain_u64, word},
    sparse::SparseStore,
};
use crate::{
    direct::{Direct, Sparse, n_words},
    error::Result,
    int4::{self, Nibbles},
    kernels::{self, CODE_LANES, F16_LANES, F32_LANES, Kernels},
    options::{Element, Metric, Options, Quantization},
    quantize::Probe,
    vector::Vector,
};

/// No slot.
pub(crate) const NONE: u32 = u32::MAX;

/// An entry that has not ended.
pub(crate) const OPEN: u64 = u64::MAX;

/// Slots by which memory grows: about a megabyte at 384 dimensions, so that small indexes stay small.
pub(crate) const CHUNK_SLOTS: usize = 512;

const HEADER_WORDS: usize = 6;

/// What a slot is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u32)]
pub(crate) enum Kind {
    /// Nothing, or not ready.
    Empty = 0,
    /// Written, and found by scans.
    Placed = 1,
    /// A node of the graph.
    Linked = 2,
    /// The same vector as a node, which names it in its chain.
    Twin = 3,
    /// Outside of the graph for good: see [`Probe::loose`].
    Loose = 4,
    /// A node that no snapshot needs and that is being taken out.
    Doomed = 5,
}

impl Kind {
    fn from_bits(bits: u32) -> Self {
        match bits {
            1 => Self::Placed,
            2 => Self::Linked,
            3 => Self::Twin,
            4 => Self::Loose,
            5 => Self::Doomed,
            _ => Self::Empty,
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Payload {
    Codes,
    /// Codes of four bits: see `int4`.
    Nibbles,
    F32,
    F16,
    /// Bits, 64 in each.
    Words,
    /// Nothing here: see `sparse`.
    Sparse,
}

/// Slot data outside the record, which searches do not read.
struct Cold {
    parent: AtomicU32,
    n_children: AtomicU32,
    older: AtomicU32,
    upper: AtomicU32,
}

/// A vector as it lies in a slot, without padding. The same bits make the same [`Probe`] again.
pub(crate) enum Stored<'a> {
    F32(&'a [f32]),
    F16(&'a [u16]),
    /// See `quantize`.
    Fixed {
        codes: &'a [i8],
        rests: &'a [i16],
        factor: f32,
        norm2: f32,
    },
    /// Codes of four bits: see `int4`.
    Nibbles {
        bytes: &'a [u8],
        factor: f32,
        residual: f32,
        norm2: f32,
    },
    Sparse(&'a Sparse),
    Words(&'a [u64]),
}

impl Stored<'_> {
    pub(crate) fn probe(&self, options: &Options) -> Result<Probe> {
        match *self {
            Self::F32(values) => Probe::new(options, Vector::Dense(values)),
            Self::F16(halves) => {
                let widened = halves.iter().map(|&bits| half::f16::from_bits(bits).to_f32());
                Probe::new(options, Vector::Dense(&widened.collect::<Vec<f32>>()))
            }
            Self::Sparse(vector) => Probe::of_sparse(options, vector.clone()),
            Self::Words(words) => Probe::of_bits(options, words.to_vec()),
            Self::Nibbles { bytes, factor, residual, norm2 } => {
                let nibbles = Nibbles { bytes: bytes.to_vec(), factor, residual };
                Ok(Probe::of_nibbles(options, nibbles, norm2))
            }
            Self::Fixed { codes, rests, factor, norm2 } => {
                Ok(Probe::restored(options, codes, rests, factor, norm2))
            }
        }
    }
}

/// Sizes that follow from the options.
#[derive(Clone, Copy)]
pub(crate) struct Layout {
    payload: Payload,
    metric: Metric,
    element: Element,
    /// See `ranks::blur_factor`.
    blur_factor: f32,
    /// See [`Options::is_direct`].
    is_direct: bool,
    /// Values, bytes of codes or words of a payload, with padding.
    n_payload: usize,
    n_values: usize,
    header_at: usize,
    record_lines: usize,
    exact_lines: usize,
    /// Links of the lowest layer; none in an index without a graph of ours.
    n_links: usize,
    n_upper: usize,
}

impl Layout {
    pub(crate) fn new(options: &Options, with_links: bool) -> Self {
        let dim = options.dim;
        let (payload, n_payload, bytes) = match (options.quantization, options.element) {
            (_, Element::Bit) => (Payload::Words, n_words(dim), 8 * n_words(dim)),
            (_, Element::Sparse) => (Payload::Sparse, 0, 0),
            (Quantization::Int4, _) => (Payload::Nibbles, int4::n_bytes(dim), int4::n_bytes(dim)),
            (Quantization::Int8, _) => {
                let n = dim.next_multiple_of(CODE_LANES);
                (Payload::Codes, n, n)
            }
            (Quantization::None, Element::F32) => {
                let n = dim.next_multiple_of(F32_LANES);
                (Payload::F32, n, 4 * n)
            }
            (Quantization::None, Element::F16) => {
                let n = dim.next_multiple_of(F16_LANES);
                (Payload::F16, n, 2 * n)
            }
        };
        let header_at = bytes.div_ceil(8);
        let n_values = dim.next_multiple_of(F32_LANES);
        // Two bytes for a rest as for a half.
        let exact_bytes = if payload == Payload::Codes { 2 * n_values } else { 0 };
        Self {
            payload,
            metric: options.metric,
            element: options.element,
            blur_factor: ranks::blur_factor(dim),
            is_direct: options.is_direct(),
            n_payload,
            n_values,
            header_at,
            record_lines: Line::count_for(8 * (header_at + HEADER_WORDS)),
            exact_lines: Line::count_for(exact_bytes),
            n_links: if with_links { 2 * options.m } else { 0 },
            n_upper: if with_links { options.m } else { 0 },
        }
    }
}

impl Layout {
    pub(crate) fn record_lines(&self) -> usize {
        self.record_lines
    }
}

/// All slots. Every operation holds `Store::slots` shared while it uses IDs.
pub(crate) struct Slots {
    layout: Layout,
    kernels: &'static Kernels,
    records: Vec<Box<[Line]>>,
    exact: Vec<Box<[Line]>>,
    sparse: SparseStore,
    links: Vec<Box<[AtomicU32]>>,
    upper: Vec<Box<[AtomicU32]>>,
    cold: Vec<Box<[Cold]>>,
}

impl Slots {
    pub(crate) fn new(layout: Layout) -> Self {
        Self {
            layout,
            kernels: kernels::best(),
            records: Vec::new(),
            exact: Vec::new(),
            sparse: SparseStore::default(),
            links: Vec::new(),
            upper: Vec::new(),
            cold: Vec::new(),
        }
    }

    pub(crate) fn capacity(&self) -> usize {
        self.records.len() * CHUNK_SLOTS
    }

    pub(crate) fn upper_capacity(&self) -> usize {
        self.upper.len() * CHUNK_SLOTS
    }

    pub(crate) fn grow(&mut self) {
        let layout = &self.layout;
        let ids = |n: usize| (0..n).map(|_| AtomicU32::new(NONE)).collect();
        self.records.push(Line::zeroed(CHUNK_SLOTS * layout.record_lines));
        self.exact.push(Line::zeroed(CHUNK_SLOTS * layout.exact_lines));
        self.links.push(ids(CHUNK_SLOTS * layout.n_links));
        if layout.payload == Payload::Sparse {
            self.sparse.grow();
        }
        self.cold.push(
            (0..CHUNK_SLOTS)
                .map(|_| Cold {
                    parent: AtomicU32::new(NONE),
                    n_children: AtomicU32::new(0),
                    older: AtomicU32::new(NONE),
                    upper: AtomicU32::new(NONE),
                })
                .collect(),
        );
    }

    pub(crate) fn grow_upper(&mut self) {
        let n = CHUNK_SLOTS * self.layout.n_upper;
        self.upper.push((0..n).map(|_| AtomicU32::new(NONE)).collect());
    }

    /// Bytes of all chunks.
    pub(crate) fn memory_bytes(&self) -> usize {
        let layout = &self.layout;
        let slot = (layout.record_lines + layout.exact_lines) * Line::BYTES
            + 4 * layout.n_links
            + size_of::<Cold>();
        let upper = self.upper_capacity() * 4 * layout.n_upper;
        self.capacity() * slot + upper + self.sparse.memory_bytes()
    }

    #[inline]
    fn record(&self, id: u32) -> &[Line] {
        let (chunk, slot) = (id as usize / CHUNK_SLOTS, id as usize % CHUNK_SLOTS);
        let n = self.layout.record_lines;
        &self.records[chunk][slot * n..(slot + 1) * n]
    }

    fn exact_lines(&self, id: u32) -> &[Line] {
        let (chunk, slot) = (id as usize / CHUNK_SLOTS, id as usize % CHUNK_SLOTS);
        let n = self.layout.exact_lines;
        &self.exact[chunk][slot * n..(slot + 1) * n]
    }

    #[inline]
    fn header(&self, id: u32, at: usize) -> &AtomicU64 {
        word(self.record(id), self.layout.header_at + at)
    }

    fn cold(&self, id: u32) -> &Cold {
        &self.cold[id as usize / CHUNK_SLOTS][id as usize % CHUNK_SLOTS]
    }

    /// Prefetches a whole record.
    #[inline]
    pub(crate) fn prefetch(&self, id: u32) {
        for line in self.record(id) {
            kernels::prefetch(line);
        }
    }

    /// Returns the nodes, and prefetches each shortly before its turn. A core can wait for only a
    /// few cache lines at once, so prefetching all nodes first would stall it.
    #[inline]
    pub(crate) fn prefetched<'a>(&'a self, ids: &'a [u32]) -> impl Iterator<Item = u32> + 'a {
        const AHEAD: usize = 2;
        // This resolves the addresses of their pages early.
        ids.iter().for_each(|id| self.prefetch_header(*id));
        ids.iter().take(AHEAD).for_each(|id| self.prefetch(*id));
        ids.iter().enumerate().map(move |(at, id)| {
            if let Some(next) = ids.get(at + AHEAD) {
                self.prefetch(*next);
            }
            *id
        })
    }

    /// Prefetches an entry's visibility fields.
    #[inline]
    pub(crate) fn prefetch_header(&self, id: u32) {
        kernels::prefetch(self.header(id, 0));
        kernels::prefetch(self.header(id, HEADER_WORDS - 1));
    }

    /// Prefetches a node's links in a layer.
    #[inline]
    pub(crate) fn prefetch_links(&self, id: u32, layer: usize) {
        let in_line = size_of::<Line>() / size_of::<AtomicU32>();
        self.links(id, layer).iter().step_by(in_line).for_each(kernels::prefetch);
    }

    /// Prefetches the part of the vector that codes omit.
    #[inline]
    pub(crate) fn prefetch_exact(&self, id: u32) {
        for line in self.exact_lines(id) {
            kernels::prefetch(line);
        }
    }

    pub(crate) fn key(&self, id: u32) -> u64 {
        self.header(id, 0).load(Relaxed)
    }

    pub(crate) fn from(&self, id: u32) -> u64 {
        self.header(id, 1).load(Relaxed)
    }

    pub(crate) fn to(&self, id: u32) -> u64 {
        self.header(id, 2).load(Acquire)
    }

    pub(crate) fn end(&self, id: u32, to: u64) {
        self.header(id, 2).store(to, Release);
    }

    /// Whether a reader at `at` sees the entry.
    #[inline]
    pub(crate) fn is_visible(&self, id: u32, at: u64) -> bool {
        self.from(id) <= at && at < self.to(id)
    }

    pub(crate) fn is_open(&self, id: u32) -> bool {
        self.to(id) == OPEN
    }

    #[inline]
    fn factor_and_norm2(&self, id: u32) -> (f32, f32) {
        unpack(self.header(id, 3).load(Relaxed))
    }

    pub(crate) fn norm2(&self, id: u32) -> f32 {
        self.factor_and_norm2(id).1
    }

    fn residual(&self, id: u32) -> f32 {
        unpack(self.header(id, 4).load(Relaxed)).0
    }

    #[inline]
    fn code_sum(&self, id: u32) -> i32 {
        unpack(self.header(id, 4).load(Relaxed)).1.to_bits().cast_signed()
    }

    pub(crate) fn kind(&self, id: u32) -> Kind {
        Kind::from_bits((self.header(id, 5).load(Acquire) >> 32) as u32)
    }

    #[inline]
    pub(crate) fn twin(&self, id: u32) -> u32 {
        self.header(id, 5).load(Acquire) as u32
    }

    /// Kind and twin change under the slot's stripe lock once the slot is published.
    pub(crate) fn set_kind(&self, id: u32, kind: Kind, twin: u32) {
        self.header(id, 5).store(u64::from(kind as u32) << 32 | u64::from(twin), Release);
    }

    pub(crate) fn parent(&self, id: u32) -> u32 {
        self.cold(id).parent.load(Acquire)
    }

    pub(crate) fn set_parent(&self, id: u32, parent: u32) {
        self.cold(id).parent.store(parent, Release);
    }

    pub(crate) fn n_children(&self, id: u32) -> &AtomicU32 {
        &self.cold(id).n_children
    }

    pub(crate) fn older(&self, id: u32) -> u32 {
        self.cold(id).older.load(Acquire)
    }

    pub(crate) fn set_older(&self, id: u32, older: u32) {
        self.cold(id).older.store(older, Release);
    }

    pub(crate) fn upper_at(&self, id: u32) -> u32 {
        self.cold(id).upper.load(Acquire)
    }

    pub(crate) fn set_upper_at(&self, id: u32, upper: u32) {
        self.cold(id).upper.store(upper, Release);
    }

    /// Returns a node's links in a layer, terminated by [`NONE`].
    #[inline]
    pub(crate) fn links(&self, id: u32, layer: usize) -> &[AtomicU32] {
        if layer == 0 {
            let n = self.layout.n_links;
            let (chunk, slot) = (id as usize / CHUNK_SLOTS, id as usize % CHUNK_SLOTS);
            return &self.links[chunk][slot * n..(slot + 1) * n];
        }
        let n = self.layout.n_upper;
        let block = self.upper_at(id) as usize + layer - 1;
        let (chunk, slot) = (block / CHUNK_SLOTS, block % CHUNK_SLOTS);
        &self.upper[chunk][slot * n..(slot + 1) * n]
    }

    /// Iterates over a node's links in a layer.
    #[inline]
    pub(crate) fn neighbours(&self, id: u32, layer: usize) -> impl Iterator<Item = u32> + '_ {
        self.links(id, layer).iter().map(|link| link.load(Acquire)).take_while(|&id| id != NONE)
    }

    /// Replaces a list of links. Readers may see a mixture of the old and the new one.
    pub(crate) fn set_links(&self, id: u32, layer: usize, to: &[u32]) {
        let links = self.links(id, layer);
        for (at, link) in links.iter().enumerate() {
            link.store(to.get(at).copied().unwrap_or(NONE), Release);
        }
    }

    /// Writes an entry into a slot that no other thread can refer to.
    pub(crate) fn write(&self, id: u32, key: u64, from: u64, to: u64, probe: &Probe) {
        let record = self.record(id);
        let halves = |x: f32| half::f16::from_f32(x).to_bits().to_ne_bytes();
        let (mut factor, mut residual, mut sum) = (probe.factor, probe.residual, probe.code_sum);
        match self.layout.payload {
            Payload::Nibbles => {
                let nibbles = &probe.nibbles;
                lines::write(record, &nibbles.bytes, u8::to_ne_bytes);
                (factor, residual, sum) = (nibbles.factor, nibbles.residual, nibbles.level_sum());
            }
            Payload::Codes => {
                lines::write(record, &probe.codes, i8::to_ne_bytes);
                let exact = self.exact_lines(id);
                match self.layout.element {
                    Element::F32 => {
                        let rests = &probe.rests[..self.layout.n_values];
                        lines::write(exact, rests, i16::to_ne_bytes);
                    }
                    Element::F16 | Element::Sparse | Element::Bit => {
                        lines::write(exact, &probe.values, halves);
                    }
                }
            }
            Payload::F32 => {
                lines::write(record, &probe.values, f32::to_ne_bytes);
            }
            Payload::F16 => lines::write(record, &probe.values, halves),
            Payload::Words => {
                lines::write(record, &probe.bits, u64::to_ne_bytes);
            }
            Payload::Sparse => self.sparse.set(id, probe.sparse.clone()),
        }
        self.header(id, 0).store(key, Relaxed);
        self.header(id, 1).store(from, Relaxed);
        self.header(id, 2).store(to, Relaxed);
        self.header(id, 3).store(pack(factor, probe.norm2), Relaxed);
        let sum = f32::from_bits(sum.cast_unsigned());
        self.header(id, 4).store(pack(residual, sum), Relaxed);
        self.set_parent(id, NONE);
        self.set_older(id, NONE);
        self.n_children(id).store(0, Relaxed);
        self.set_kind(id, Kind::Placed, NONE);
    }

    /// Copies an entry without its vector and its place in the graph.
    pub(crate) fn copy_entry(&self, from: u32, to: u32) {
        for at in 0..HEADER_WORDS - 1 {
            self.header(to, at).store(self.header(from, at).load(Relaxed), Relaxed);
        }
        self.set_older(to, self.older(from));
    }

    /// Frees the vectors of slots that are no longer referenced.
    pub(crate) fn forget_vectors(&mut self, ids: &[u32]) {
        self.sparse.forget(ids);
    }

    /// A vector of an index without codes, as it is compared.
    #[inline]
    fn direct(&self, id: u32) -> Option<Direct<'_>> {
        self.layout.is_direct.then(|| match self.layout.element {
            Element::F32 | Element::F16 => Direct::Values(self.f32s(id)),
            Element::Sparse => Direct::Sparse(self.sparse.get(id)),
            Element::Bit => Direct::Bits(plain_u64(self.record(id), self.layout.n_payload)),
        })
    }

    /// A vector as codes and rests: how f32 is kept if there are codes.
    fn fixed(&self, id: u32) -> Option<(&[i8], &[i16])> {
        let layout = &self.layout;
        let is_fixed = (layout.payload, layout.element) == (Payload::Codes, Element::F32);
        is_fixed.then(|| {
            let codes = plain_i8(self.record(id), layout.n_values);
            (codes, plain_i16(self.exact_lines(id), layout.n_values))
        })
    }

    #[inline]
    fn nibbles(&self, id: u32) -> &[u8] {
        plain_u8(self.record(id), self.layout.n_payload)
    }

    fn f32s(&self, id: u32) -> &[f32] {
        plain_f32(self.record(id), self.layout.n_values)
    }

    fn halves(&self, id: u32) -> &[u16] {
        match self.layout.payload {
            Payload::F16 => plain_u16(self.record(id), self.layout.n_values),
            _ => plain_u16(self.exact_lines(id), self.layout.n_values),
        }
    }

    /// What is stored of an entry's vector.
    pub(crate) fn stored(&self, id: u32, dim: usize) -> Stored<'_> {
        if self.layout.payload == Payload::Nibbles {
            let ((factor, norm2), residual) = (self.factor_and_norm2(id), self.residual(id));
            return Stored::Nibbles { bytes: self.nibbles(id), factor, residual, norm2 };
        }
        if let Some((codes, rests)) = self.fixed(id) {
            let (factor, norm2) = self.factor_and_norm2(id);
            return Stored::Fixed { codes: &codes[..dim], rests: &rests[..dim], factor, norm2 };
        }
        match self.layout.element {
            Element::F32 => Stored::F32(&self.f32s(id)[..dim]),
            Element::F16 => Stored::F16(&self.halves(id)[..dim]),
            Element::Sparse => Stored::Sparse(self.sparse.get(id)),
            Element::Bit => Stored::Words(plain_u64(self.record(id), self.layout.n_payload)),
        }
    }
}

fn pack(low: f32, high: f32) -> u64 {
    u64::from(low.to_bits()) | u64::from(high.to_bits()) << 32
}

fn unpack(word: u64) -> (f32, f32) {
    (f32::from_bits(word as u32), f32::from_bits((word >> 32) as u32))
}
