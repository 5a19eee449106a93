//! Finds the rows in which two copies of a table differ, with bytes in proportion to their number.
//!
//! A sketch is an invertible Bloom lookup table (Goodrich and Mitzenmacher, 2011) of row hashes.
//! Adding a hash twice removes it, so a sketch of both copies keeps only the differences.

use std::collections::HashSet;

use base64::{Engine, engine::general_purpose::STANDARD};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

/// A hash is in one cell of each part.
const N_PARTS: usize = 4;

const CELL_BYTES: usize = 12;

/// A sketch decodes about 0.75 differences for each cell. A changed row is two differences.
pub const CELLS_MAX: usize = 1 << 17;

#[derive(Clone, Copy, Default, PartialEq)]
struct Cell {
    hashes: u64,
    checks: u32,
}

pub struct Sketch(Vec<Cell>);

/// Hashes the values of a row with their column numbers. NULLs do not count, so a new column
/// without values changes no hash.
pub fn row_hash<'v>(values: impl Iterator<Item = (u16, Option<&'v str>)>) -> u64 {
    let mut bytes = Vec::new();
    for (number, value) in values.filter_map(|(number, value)| Some((number, value?))) {
        bytes.extend(number.to_le_bytes());
        bytes.extend((value.len() as u32).to_le_bytes());
        bytes.extend(value.as_bytes());
    }
    xxh3_64(&bytes)
}

fn seeded(hash: u64, seed: usize) -> u64 {
    xxh3_64_with_seed(&hash.to_le_bytes(), seed as u64)
}

impl Sketch {
    pub fn new(n_cells: usize) -> Sketch {
        Sketch(vec![Cell::default(); n_cells.clamp(1, CELLS_MAX).next_multiple_of(N_PARTS)])
    }

    fn positions(&self, hash: u64) -> [usize; N_PARTS] {
        let len = self.0.len() / N_PARTS;
        std::array::from_fn(|part| part * len + (seeded(hash, part) % len as u64) as usize)
    }

    pub fn toggle(&mut self, hash: u64) {
        let check = seeded(hash, N_PARTS) as u32;
        for at in self.positions(hash) {
            self.0[at].hashes ^= hash;
            self.0[at].checks ^= check;
        }
    }

    /// Returns the hashes that were added an odd number of times, unless there are too many.
    pub fn decode(mut self) -> Option<HashSet<u64>> {
        let (mut found, mut candidates) = (HashSet::new(), Vec::from_iter(0..self.0.len()));
        while let Some(at) = candidates.pop() {
            let Cell { hashes: hash, checks } = self.0[at];
            if checks == seeded(hash, N_PARTS) as u32 && self.positions(hash).contains(&at) {
                // Only a damaged sketch has a hash twice, or more hashes than cells.
                if !found.insert(hash) || found.len() > self.0.len() {
                    return None;
                }
                self.toggle(hash);
                candidates.extend(self.positions(hash));
            }
        }
        self.0.iter().all(|it| *it == Cell::default()).then_some(found)
    }

    pub fn to_text(&self) -> String {
        let bytes = |it: &Cell| it.hashes.to_le_bytes().into_iter().chain(it.checks.to_le_bytes());
        STANDARD.encode(Vec::from_iter(self.0.iter().flat_map(bytes)))
    }

    pub fn from_text(text: &str) -> Option<Sketch> {
        let bytes = STANDARD.decode(text).ok()?;
        let cell = |bytes: &[u8]| {
            let (hashes, checks) = (*bytes.first_chunk()?, *bytes.last_chunk()?);
            Some(Cell { hashes: u64::from_le_bytes(hashes), checks: u32::from_le_bytes(checks) })
        };
        let is_valid = (1..=CELLS_MAX * CELL_BYTES).contains(&bytes.len())
            && bytes.len().is_multiple_of(CELL_BYTES * N_PARTS);
        is_valid.then(|| bytes.chunks(CELL_BYTES).map(cell).collect::<Option<_>>().map(Sketch))?
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn differences(n_cells: usize, n_different: u64) -> Option<HashSet<u64>> {
        let mut sketch = Sketch::new(n_cells);
        (0..10_000).for_each(|it| sketch.toggle(seeded(it, 9)));
        let mut sketch = Sketch::from_text(&sketch.to_text()).expect("a valid sketch");
        (n_different..10_000).for_each(|it| sketch.toggle(seeded(it, 9)));
        sketch.decode()
    }

    #[test]
    fn sketch_decodes_differences_up_to_its_size() {
        for (n_cells, n_different) in [(4, 0), (192, 20), (2000, 1200)] {
            let expected = (0..n_different).map(|it| seeded(it, 9)).collect();
            assert_eq!(differences(n_cells, n_different), Some(expected));
        }
        assert_eq!(differences(192, 200), None);
    }

    #[test]
    fn text_of_another_length_is_no_sketch() {
        for text in ["", "AAAA", "not base64", &"A".repeat(16 * 3)] {
            assert!(Sketch::from_text(text).is_none(), "{text}");
        }
    }

    /// Devices of other releases compute the same.
    #[test]
    fn row_hash_ignores_nulls_and_separates_values() {
        let hash = |values: &[(u16, Option<&str>)]| row_hash(values.iter().copied());
        assert_eq!(hash(&[(1, Some("ab")), (2, None)]), xxh3_64(b"\x01\0\x02\0\0\0ab"));
        assert_ne!(hash(&[(1, Some("ab")), (2, Some(""))]), hash(&[(1, Some("ab"))]));
    }
}
