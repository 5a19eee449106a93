//! Tests of the public API: against brute force, on real data, with concurrency, and with corrupt
//! input.

mod concurrent;
mod int4;
mod ivf;
mod kinds;
mod model;
mod recall;
mod snapshots;
