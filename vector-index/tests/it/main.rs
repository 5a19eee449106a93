//! Tests of the public API: against brute force, on real data, with concurrency, and with corrupt
//! input.

mod concurrent;
mod data;
mod kinds;
mod model;
mod recall;
mod snapshots;
