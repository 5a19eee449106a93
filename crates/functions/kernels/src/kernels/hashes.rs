//! `hashtext`, which applications use to derive advisory lock keys from names.
//!
//! The results match PostgreSQL on a little-endian machine. The algorithm is Bob Jenkins's lookup3
//! (2006) with a different initial state, and a last block that leaves the lowest byte of its third
//! word unused.

use std::num::Wrapping;

use cortex_shard_api::Datum;

use super::{
    table::{Entry, scalar},
    values::{int, text},
};

const BLOCK_BYTES: usize = 12;
const START: u32 = 0x9e37_79b9 + 3_923_095;

type State = [Wrapping<u32>; 3];

pub(super) const FUNCTIONS: &[Entry] = &[
    scalar(&["hashtext"], |_, args| Ok(Datum::Int4(hash(text(&args[0])?.as_bytes(), 0) as i32))),
    scalar(&["hashtextextended"], |_, args| {
        Ok(Datum::Int8(hash(text(&args[0])?.as_bytes(), int(&args[1])? as u64) as i64))
    }),
    scalar(&["interval_hash"], |_, args| {
        // Equal intervals have the same length, which is hashed as a bigint.
        let length = super::compare::interval_key(super::values::interval(&args[0])?) as i64;
        let high = if length < 0 { !(length >> 32) } else { length >> 32 };
        Ok(Datum::Int4(hash(&((length ^ high) as u32).to_le_bytes(), 0) as i32))
    })
    .since(11),
];

pub(super) fn hash(bytes: &[u8], seed: u64) -> u64 {
    let mut state: State = [Wrapping(START.wrapping_add(bytes.len() as u32)); 3];
    if seed != 0 {
        state[0] += (seed >> 32) as u32;
        state[1] += seed as u32;
        mix(&mut state);
    }
    let (blocks, rest) = bytes.as_chunks::<BLOCK_BYTES>();
    for block in blocks {
        add(&mut state, block);
        mix(&mut state);
    }
    let mut last = [0; BLOCK_BYTES];
    last[..rest.len()].copy_from_slice(rest);
    last[8..].rotate_right(1);
    add(&mut state, &last);
    for (step, bits) in [14, 11, 25, 16, 4, 14, 24].into_iter().enumerate() {
        let (word, before) = ((step + 2) % 3, state[(step + 1) % 3]);
        state[word] = (state[word] ^ before) - Wrapping(before.0.rotate_left(bits));
    }
    u64::from(state[1].0) << 32 | u64::from(state[2].0)
}

fn add(state: &mut State, block: &[u8; BLOCK_BYTES]) {
    for (word, bytes) in state.iter_mut().zip(block.as_chunks().0) {
        *word += u32::from_le_bytes(*bytes);
    }
}

fn mix(state: &mut State) {
    for (step, bits) in [4, 6, 8, 16, 19, 4].into_iter().enumerate() {
        let (word, next, before) = (step % 3, state[(step + 1) % 3], (step + 2) % 3);
        state[word] = (state[word] - state[before]) ^ Wrapping(state[before].0.rotate_left(bits));
        state[before] += next;
    }
}
