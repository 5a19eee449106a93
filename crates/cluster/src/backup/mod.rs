//! The cluster's side of a backup: reads the state of each shard page by page, and then its log.

pub mod copy;

#[doc(hidden)]
pub mod log;

mod order;

pub mod pages;
