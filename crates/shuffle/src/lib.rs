//! Moves rows between shards with datafusion-distributed (docs/adr/0028).
//!
//! ```text
//!   producing shard   fragment ─► Worker: repartition or broadcast     (`task`)
//!                                   │ one stream for each consumer      (`channel`)
//!   consuming shard               NetworkShuffleExec ─► join or groups  (`consumer`)
//! ```
//!
//! The gateway starts all tasks. Shards request only batches from each other, and never send plans
//! that read tables.

mod channel;
mod consumer;
mod task;
#[cfg(test)]
mod tests;
mod worker;

pub use self::{
    channel::Peers,
    consumer::connect_inputs,
    task::{answer, produce},
};
