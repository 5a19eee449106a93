//! Combines the concurrent calls of a sequence into few requests.
//!
//! A call gets values only from a request that was sent after it began, so sequences keep their
//! order.

use std::{
    collections::HashMap,
    sync::{Arc, Weak},
};

use cortex_shard_api::{
    ShardError, ShardId, StorageId,
    client::{SequenceSpec, SequenceValues},
};
use parking_lot::Mutex;
use tokio::sync::{Semaphore, oneshot};

/// Up to this many concurrent calls wait for no earlier request.
const IN_FLIGHT_MAX: usize = 8;

type Answer = Result<Option<SequenceValues>, ShardError>;

type Calls = Mutex<Vec<(u32, oneshot::Sender<Answer>)>>;

#[derive(Debug, Default)]
pub(crate) struct SequenceQueues(Mutex<HashMap<(ShardId, StorageId), Weak<Queue>>>);

#[derive(Debug)]
pub(crate) struct Queue {
    spec: SequenceSpec,
    /// The calls for the next request.
    waiting: Mutex<Arc<Calls>>,
    requests: Semaphore,
}

impl SequenceQueues {
    pub fn of(&self, shard: ShardId, spec: &SequenceSpec) -> Arc<Queue> {
        let (mut queues, key) = (self.0.lock(), (shard, spec.storage));
        if let Some(queue) = queues.get(&key).and_then(Weak::upgrade).filter(|it| it.spec == *spec)
        {
            return queue;
        }
        queues.retain(|_, queue| queue.strong_count() > 0);
        let requests = Semaphore::new(IN_FLIGHT_MAX);
        let queue = Arc::new(Queue { spec: spec.clone(), waiting: Mutex::default(), requests });
        queues.insert(key, Arc::downgrade(&queue));
        queue
    }
}

impl Queue {
    /// Returns between one and `count` values, from the request of this call or of another.
    pub async fn take<F: Future<Output = Answer>>(
        &self,
        count: u32,
        request: impl Fn(u32) -> F,
    ) -> Answer {
        // A call waits again if the sender was cancelled, or has got too few values.
        loop {
            let (sender, mut answer) = oneshot::channel();
            let calls = {
                let waiting = self.waiting.lock();
                waiting.lock().push((count, sender));
                waiting.clone()
            };
            let answer = tokio::select! {
                biased;
                answer = &mut answer => answer,
                permit = self.requests.acquire() => {
                    self.serve(&calls, &request).await;
                    drop(permit);
                    answer.await
                }
            };
            if let Ok(answer) = answer {
                return answer;
            }
        }
    }

    /// Sends the request for some calls, unless another of them has sent it.
    async fn serve<F: Future<Output = Answer>>(
        &self,
        calls: &Arc<Calls>,
        request: impl Fn(u32) -> F,
    ) {
        let mut calls = match &mut *self.waiting.lock() {
            waiting if Arc::ptr_eq(waiting, calls) => {
                std::mem::take(&mut *std::mem::take(waiting).lock())
            }
            _ => return,
        };
        calls.retain(|it| !it.1.is_closed());
        if calls.is_empty() {
            return;
        }
        let mut rest = request(calls.iter().fold(0, |sum, it| it.0.saturating_add(sum))).await;
        for (count, sender) in calls {
            let share = match &mut rest {
                Ok(Some(rest)) if rest.count == 0 => return,
                Ok(Some(rest)) => {
                    let share = SequenceValues { first: rest.first, count: count.min(rest.count) };
                    let step = self.spec.increment.wrapping_mul(share.count.into());
                    rest.first = rest.first.wrapping_add(step);
                    rest.count -= share.count;
                    Ok(Some(share))
                }
                other => other.clone(),
            };
            // The values of a cancelled call are a gap.
            drop(sender.send(share));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use futures::future::join_all;

    use super::*;

    #[tokio::test]
    async fn concurrent_calls_share_requests_and_get_distinct_values() {
        let storage = StorageId(1);
        let spec =
            SequenceSpec { storage, start: 0, increment: 2, min: 0, max: 9999, cycle: false };
        let queue = SequenceQueues::default().of(ShardId(1), &spec);
        let (next, n_requests) = (Cell::new(0), Cell::new(0));
        let request = async |count: u32| {
            n_requests.set(n_requests.get() + 1);
            tokio::task::yield_now().await;
            let count = count.min(400);
            let first = next.replace(next.get() + 2 * i64::from(count));
            Ok(Some(SequenceValues { first, count }))
        };
        let answers = join_all((0..1000).map(|_| queue.take(1, &request))).await;
        let mut values = Vec::from_iter(
            answers.into_iter().map(|it| it.expect("an answer").expect("a value").first),
        );
        values.sort_unstable();
        assert_eq!(values, Vec::from_iter((0..2000).step_by(2)));
        assert!(n_requests.get() <= 50, "{} requests", n_requests.get());
    }
}
