//! A reference table, and a distributed table with a foreign key to it. No child is an orphan.

use std::time::Duration;

use anyhow::Result;
use async_trait::async_trait;
use cortex_shard_api::ShardId;
use futures::future::join;

use super::{
    Workload,
    ledger::{Ledger, Outcome},
};
use crate::{
    client::{Client, integers},
    world::{
        history::violation,
        random,
        tasks::{sleep, timeout},
    },
};

const CHILDREN_MAX: usize = 30;

/// A child whose shard has no leader must not hold up the next child.
const CHILD_WAIT: Duration = Duration::from_millis(150);

#[derive(Default)]
pub struct References {
    parents: Ledger,
    children: Ledger,
}

impl References {
    async fn insert_child(&self, parent: i64) {
        let mut client = Client::of_any_gateway("child");
        let sql = |id| format!("INSERT INTO children VALUES ({id}, {parent})");
        if self.children.write(&mut client, sql).await.is_ok() {
            self.parents.settle(parent, Outcome::Committed);
        }
    }
}

#[async_trait(?Send)]
impl Workload for References {
    fn name(&self) -> &'static str {
        "references"
    }

    fn schema(&self) -> &'static [&'static str] {
        &[
            "CREATE TABLE parents (id int PRIMARY KEY)",
            "SELECT create_reference_table('parents')",
            "CREATE TABLE children (id int PRIMARY KEY, parent int)",
            "SELECT create_distributed_table('children', 'id', colocate_with => 'none')",
            "ALTER TABLE children ADD FOREIGN KEY (parent) REFERENCES parents",
        ]
    }

    fn critical_shards(&self) -> &'static [ShardId] {
        &[ShardId(1)]
    }

    fn n_clients(&self) -> usize {
        1
    }

    async fn step(&self, client: &mut Client) -> Result<()> {
        let parent = self.parents.begin();
        let insert = async {
            let answer = client.run(format!("INSERT INTO parents VALUES ({parent})")).await;
            self.parents.end(parent, &answer);
        };
        // Children arrive for as long as the parent's commit is in doubt.
        let children = async {
            for _ in 0..CHILDREN_MAX {
                sleep(random::millis(0..100)).await;
                timeout(CHILD_WAIT, self.insert_child(parent)).await;
                if self.parents.outcome(parent) != Outcome::Unknown {
                    break;
                }
            }
        };
        join(insert, children).await;
        Ok(())
    }

    async fn check(&self, client: &mut Client) -> Result<()> {
        let children = client.run("SELECT id, parent FROM children").await?;
        let parents = integers(&client.run("SELECT id FROM parents").await?, 0);
        if let Some(parent) = integers(&children, 1).iter().find(|it| !parents.contains(it)) {
            violation(format_args!("children: a row references the missing parent {parent}"));
        }
        self.children.check("children", &integers(&children, 0));
        self.parents.check("parents", &parents);
        Ok(())
    }
}
