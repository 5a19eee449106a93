//! The catalog as the planner uses it: `cortex_catalog`, and the parts that need the binder.

/// Typed expressions and definitions as SQL text.
pub mod deparse;

/// Descriptions of objects in messages.
pub mod describe;

pub mod stored_views;

pub use cortex_catalog::*;
