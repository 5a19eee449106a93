//! The seeded random numbers, which also replace the operating system's source of randomness.

#![allow(unsafe_code)]

use std::{cell::Cell, ops::Range, time::Duration};

use anyhow::Result;

thread_local! {
    /// State of splitmix64; `None` on threads that run no simulation.
    static STATE: Cell<Option<u64>> = const { Cell::new(None) };
}

/// Restarts this generator and the one of the crate `rand`.
pub fn reseed(seed: u64) -> Result<()> {
    STATE.set(Some(seed));
    STATE.set(Some(next()));
    Ok(rand::rng().reseed()?)
}

pub fn next() -> u64 {
    let mut x = STATE.get().unwrap_or_default().wrapping_add(0x9E37_79B9_7F4A_7C15);
    STATE.set(Some(x));
    x = (x ^ (x >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
    x = (x ^ (x >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
    x ^ (x >> 31)
}

pub fn within(range: Range<u64>) -> u64 {
    range.start + next() % (range.end - range.start)
}

pub fn millis(range: Range<u64>) -> Duration {
    Duration::from_millis(within(range))
}

pub fn one_in(n: u64) -> bool {
    within(0..n) == 0
}

pub fn pick<T: Clone>(choices: &[T]) -> T {
    choices[within(0..choices.len() as u64) as usize].clone()
}

/// Overrides glibc's function, from which `rand` and the keys of hash maps are seeded.
#[unsafe(no_mangle)]
unsafe extern "C" fn getrandom(buffer: *mut u8, length: usize, flags: u32) -> isize {
    if STATE.get().is_none() {
        // SAFETY: the system call has the same contract as this function.
        return unsafe { libc::syscall(libc::SYS_getrandom, buffer, length, flags) } as isize;
    }
    for offset in 0..length {
        // SAFETY: the caller passes a buffer of `length` bytes.
        unsafe { buffer.add(offset).write(next() as u8) };
    }
    length as isize
}
