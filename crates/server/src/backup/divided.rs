//! Finds the multi-shard transactions that a restore has divided, by their participant records.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::Result;
use cortex_shard_api::{
    ShardId, TxnId,
    client::ShardClient,
    commits::{RecordHead, RecordState},
};

#[derive(Default)]
pub struct Records {
    shards: BTreeSet<ShardId>,
    heads: BTreeMap<TxnId, BTreeMap<ShardId, RecordHead>>,
}

fn shown<'a>(shards: impl Iterator<Item = &'a ShardId>) -> String {
    Vec::from_iter(shards.map(ShardId::to_string)).join(", ")
}

impl Records {
    pub async fn add(&mut self, shard: &dyn ShardClient) -> Result<()> {
        self.shards.insert(shard.id());
        let mut next = Some(TxnId(0));
        while let Some(first) = next.take() {
            for head in shard.list_records(first).await? {
                next = Some(TxnId(head.txn.0 + 1));
                self.heads.entry(head.txn).or_default().insert(shard.id(), head);
            }
        }
        Ok(())
    }

    /// Returns one line for each divided transaction.
    pub fn divided(&self) -> Vec<String> {
        // A shard deletes a record only after the audit has marked it on all shards.
        let unaudited = self
            .heads
            .iter()
            .filter(|it| it.1.values().all(|it| it.state == RecordState::Committed));
        let lines = unaudited.filter_map(|(txn, heads)| {
            let participants = heads.values().next()?.shards.iter();
            let absent = shown(
                participants.filter(|it| self.shards.contains(it) && !heads.contains_key(it)),
            );
            let (txn, committed) = (txn.0.cast_signed(), shown(heads.keys()));
            (!absent.is_empty()).then(|| {
                format!("transaction {txn} is on shard {committed}, but not on shard {absent}")
            })
        });
        lines.collect()
    }
}
