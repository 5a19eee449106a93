//! The cluster's side of a backup: pins the state of each shard, and reads it page by page.

pub mod copy;

mod order;

pub mod pages;
