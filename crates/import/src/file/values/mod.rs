//! Parsers for values as people and programs write them.

pub mod container;
pub mod datetime;
pub mod number;
pub mod vector;
