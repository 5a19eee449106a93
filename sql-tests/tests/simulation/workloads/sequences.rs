//! Calls of `nextval`. No value is returned twice.

use std::{cell::RefCell, collections::BTreeSet};

use anyhow::Result;
use async_trait::async_trait;
use cortex_shard_api::ShardId;

use super::Workload;
use crate::{
    client::{Client, integers},
    world::{history::violation, random},
};

#[derive(Default)]
pub struct Sequences {
    values: RefCell<BTreeSet<i64>>,
}

impl Sequences {
    async fn next_value(&self, client: &mut Client) -> Result<()> {
        for value in integers(&client.call("nextval('numbers')", "int8").await?, 0) {
            if !self.values.borrow_mut().insert(value) {
                violation(format_args!("the sequence returned {value} twice"));
            }
        }
        Ok(())
    }
}

#[async_trait(?Send)]
impl Workload for Sequences {
    fn name(&self) -> &'static str {
        "sequences"
    }

    fn schema(&self) -> &'static [&'static str] {
        &["CREATE SEQUENCE numbers"]
    }

    fn critical_shards(&self) -> &'static [ShardId] {
        &[ShardId(1)]
    }

    async fn step(&self, client: &mut Client) -> Result<()> {
        // Bursts use up the values that the leader has reserved.
        for _ in 0..random::within(1..6) {
            self.next_value(client).await?;
        }
        Ok(())
    }

    async fn check(&self, client: &mut Client) -> Result<()> {
        self.next_value(client).await
    }
}
