//! Paths of earlier releases.

pub use cortex_query_planner::query as lower;
