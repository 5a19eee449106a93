//! Tests of the public API: golden files, the grammar, round trips and invalid input.

mod corpus;
mod fuzz;
mod golden;
mod grammar;
mod round_trip;
