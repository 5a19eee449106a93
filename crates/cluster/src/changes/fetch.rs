//! One round of requests to the shards of a stream.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use cortex_errors::PgError;
use cortex_shard_api::{
    LogIndex, ShardId,
    changes::{RowChanges, RowChangesRequest},
};
use futures::{StreamExt, stream::FuturesUnordered};
use tokio::time::{Instant, sleep_until, timeout};

use super::source::is_worth_saving;
use crate::{catalog::CatalogStore, dependencies::Dependencies, elections::is_failover};

/// A request to a frozen leader is given up after this time, and sent again.
const READ_WAIT: Duration = Duration::from_secs(5);

pub(super) struct Round {
    pub start: Instant,
    pub requests: Vec<(ShardId, RowChangesRequest)>,
    /// `Pieces::meta_changed` at the last reading of the members.
    pub meta_changed: Option<LogIndex>,
}

#[derive(Debug, Default)]
pub(super) struct Answers {
    pub changes: Vec<(ShardId, RowChanges)>,
    /// All shards that may have changes up to the meta shard's answer, if they may have changed.
    pub members: Option<(LogIndex, BTreeSet<ShardId>)>,
    /// True if a shard was unreachable or had no leader.
    pub has_failed: bool,
}

impl Round {
    pub(super) async fn run(self, store: Arc<CatalogStore>) -> Result<Answers, PgError> {
        sleep_until(self.start).await;
        match self.ask(&store).await {
            Err(error) if is_failover(&error) => {
                Ok(Answers { has_failed: true, ..Answers::default() })
            }
            answers => answers,
        }
    }

    async fn ask(self, store: &CatalogStore) -> Result<Answers, PgError> {
        let cluster = store.cluster();
        let dependencies = Dependencies::on(cluster, self.requests.iter().map(|it| it.0));
        let mut pending = FuturesUnordered::new();
        for (shard, request) in &self.requests {
            pending.push(async move {
                let read = async {
                    Ok::<_, PgError>(store.shard(*shard)?.read_row_changes(request.clone()).await?)
                };
                (*shard, request, timeout(request.wait + READ_WAIT, read).await)
            });
        }
        let (mut answers, mut is_needed, mut meta_changed) = (Answers::default(), false, None);
        while let Some((shard, request, answer)) = pending.next().await {
            let changes = match answer {
                Ok(Ok(changes)) => changes,
                Ok(Err(error)) if !is_failover(&error) => return Err(error),
                Ok(Err(_)) | Err(_) => {
                    answers.has_failed = true;
                    continue;
                }
            };
            let mut has_news = true;
            if let RowChanges::Found(found) = &changes {
                meta_changed =
                    meta_changed.or((shard == ShardId::META).then_some(found.meta_changed));
                has_news = found.has_more || found.next.n_bytes != request.after.n_bytes;
                is_needed |= request.pass.is_some() || is_worth_saving(&request.after, &found.next);
            }
            is_needed |= has_news;
            answers.changes.push((shard, changes));
            // The other shards would wait for changes until their time limit.
            if has_news && !request.wait.is_zero() {
                break;
            }
        }
        drop(pending);
        // A new shard has changes only after the meta shard has recorded it.
        if let Some(index) = meta_changed.filter(|it| Some(*it) != self.meta_changed) {
            let members = cluster.fresh_members().await?;
            let shards = members.shards().map(|it| ShardId(it.id)).chain([ShardId::META]);
            answers.members = Some((index, shards.collect()));
        }
        // Without Raft, a failover must keep every position that the stream relies on.
        let dependencies =
            dependencies.among(&Vec::from_iter(answers.changes.iter().map(|it| it.0)));
        if is_needed {
            dependencies.secure(store).await?;
        } else if !dependencies.is_empty() {
            answers.changes.clear();
        }
        Ok(answers)
    }
}
