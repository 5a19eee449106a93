//! Chooses random blocks of neighboring rows without scanning the table.
//!
//! Storage cannot seek to the n-th row, and random keys would favor the rows after large gaps. So
//! the key range is halved, level by level, until each part is a small block.
//! Whenever there are too many parts, one of each pair is dropped at random. Every row survives
//! each round with the probability 1/2, wherever it lies (Knuth, "Estimating the efficiency of
//! backtrack programs").

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64;

use crate::storage::{KeyRange, Keyspace, StorageError, StorageSnapshot, key_word::shared_len};

/// Levels at most. A trillion evenly spaced keys need 40.
const LEVELS_MAX: usize = 128;

/// Returns at most `n_blocks` ranges in key order, each with at most `block_rows` rows. After
/// `must_stop` the ranges may be larger, but they are still spread over the table.
pub(super) fn choose(
    snapshot: &dyn StorageSnapshot,
    all: KeyRange,
    (n_blocks, block_rows): (usize, usize),
    must_stop: &dyn Fn() -> bool,
) -> Result<Vec<KeyRange>, StorageError> {
    // Each part has a flag that is true if it may be larger than a block.
    let (mut parts, mut n_tosses) = (vec![(all, true)], 0_u64);
    for _ in 0..LEVELS_MAX {
        let mut next = Vec::with_capacity(2 * parts.len());
        for (range, is_open) in parts {
            let is_open = is_open && !must_stop();
            match is_open.then(|| middle(snapshot, &range, block_rows)).transpose()?.flatten() {
                Some(middle) => next.extend([
                    (KeyRange { start: range.start, end: Some(middle.clone()) }, true),
                    (KeyRange { start: middle, end: range.end }, true),
                ]),
                None => next.push((range, false)),
            }
        }
        if next.len() > n_blocks {
            let toss = |pair: &[(KeyRange, bool)]| {
                n_tosses += 1;
                pair.get(xxh3_64(&n_tosses.to_le_bytes()) as usize % 2).cloned()
            };
            next = next.chunks(2).filter_map(toss).collect();
        }
        parts = next;
        if !parts.iter().any(|(_, is_open)| *is_open) {
            break;
        }
    }
    Ok(parts.into_iter().map(|(range, _)| range).collect())
}

/// Returns a key that splits the rows of a range, or `None` if it has at most `block_rows` rows.
fn middle(
    snapshot: &dyn StorageSnapshot,
    range: &KeyRange,
    block_rows: usize,
) -> Result<Option<Bytes>, StorageError> {
    let entries = snapshot.range(Keyspace::Rows, range.clone(), false).take(block_rows + 1);
    let keys = entries.map(|entry| Ok(entry?.0)).collect::<Result<Vec<_>, StorageError>>()?;
    if keys.len() <= block_rows {
        return Ok(None);
    }
    let last = snapshot.range(Keyspace::Rows, range.clone(), true).next().transpose()?;
    // The first keys are often outliers, such as "user1" before "user10000". Splitting them off one
    // by one would give parts of very different sizes, and so a noisy sample.
    Ok(last.map(|(last, _)| between(&keys[block_rows / 2], &last)))
}

/// Returns a key above `low` and at most `high`, halfway between them.
fn between(low: &[u8], high: &Bytes) -> Bytes {
    let n_equal = shared_len(low, high);
    let number = |key: &[u8]| {
        u64::from_be_bytes(std::array::from_fn(|at| key.get(n_equal + at).copied().unwrap_or(0)))
    };
    let middle = number(low) + (number(high) - number(low)).div_ceil(2);
    Bytes::from([&high[..n_equal], &middle.to_be_bytes()].concat()).min(high.clone())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::{Op, Storage, memory::MemoryStorage};

    const N_ROWS: u64 = 40_000;

    /// Returns the share of the sampled rows in each quarter of the table.
    fn quarters(key: impl Fn(u64) -> Vec<u8>) -> [f64; 4] {
        let storage = MemoryStorage::default();
        let op = |n: u64| Op {
            keyspace: Keyspace::Rows,
            key: [&[1], &key(n)[..]].concat().into(),
            value: Some(vec![(4 * n / N_ROWS) as u8].into()),
        };
        storage.apply((0..N_ROWS).map(op).collect()).expect("memory accepts writes");
        let snapshot = storage.snapshot();
        let blocks = choose(&*snapshot, KeyRange::prefix(&[1]), (500, 8), &|| false);
        let blocks = blocks.expect("memory can be read");
        assert!((200..=500).contains(&blocks.len()), "{} blocks", blocks.len());
        let mut counts = [0.0; 4];
        for range in blocks {
            let rows: Vec<_> = snapshot.range(Keyspace::Rows, range, false).flatten().collect();
            assert!((1..=8).contains(&rows.len()));
            rows.iter().for_each(|(_, value)| counts[usize::from(value[0])] += 1.0);
        }
        counts.map(|count| count / counts.iter().sum::<f64>())
    }

    #[test]
    fn blocks_cover_dense_sparse_and_text_keys_evenly() {
        let keys: [fn(u64) -> Vec<u8>; 4] = [
            |n| n.to_be_bytes().to_vec(),
            |n| (n * n * n).to_be_bytes().to_vec(),
            |n| if n < N_ROWS / 4 { n << 40 } else { (1 << 60) + n }.to_be_bytes().to_vec(),
            |n| format!("user{n}").into_bytes(),
        ];
        for (number, key) in keys.into_iter().enumerate() {
            let shares = quarters(key);
            assert!(shares.iter().all(|it| (0.15..0.35).contains(it)), "{number}: {shares:?}");
        }
    }
}
