//! Runs the checks of many constraints in rounds, with one request to each shard per round.
//!
//! Each partition has constraints of its own. Their checks are written as if each ran alone: a
//! check waits at its next request until all others have reached theirs.

use std::{collections::BTreeMap, future::poll_fn, pin::pin, task::Poll};

use cortex_errors::PgError;
use cortex_shard_api::{
    ShardId,
    cross_shard::{CheckAnswer, CheckStep},
};
use futures::{channel::oneshot, future::try_join_all};

use super::prober::{Prober, check_length, without_outcome};

/// These bound the size of a request, and the memory of the checks that run together.
const CHECKS_MAX: usize = 2048;
const KEYS_MAX: usize = 1 << 16;

/// The steps of a round by shard and by whether they name the transaction.
pub(super) type Round = BTreeMap<(ShardId, bool), Vec<(CheckStep, oneshot::Sender<CheckAnswer>)>>;

impl Prober {
    /// Runs checks, each given with the number of its keys. They must concern different
    /// constraints.
    pub async fn together<T, F: Future<Output = Result<T, PgError>>>(
        &self,
        checks: Vec<(usize, F)>,
    ) -> Result<Vec<T>, PgError> {
        let (mut results, mut checks) = (Vec::new(), checks.into_iter().peekable());
        while let Some((mut n_keys, first)) = checks.next() {
            let mut others = Vec::new();
            while let Some((n_own, check)) =
                checks.next_if(|it| others.len() < CHECKS_MAX && n_keys + it.0 <= KEYS_MAX)
            {
                n_keys += n_own;
                others.push(check);
            }
            if others.is_empty() {
                results.push(first.await?);
                continue;
            }
            *self.round.lock() = Some(Round::new());
            others.insert(0, first);
            let outcome = self.in_rounds(try_join_all(others)).await;
            *self.round.lock() = None;
            results.extend(outcome?);
        }
        Ok(results)
    }

    async fn in_rounds<T>(
        &self,
        checks: impl Future<Output = Result<T, PgError>>,
    ) -> Result<T, PgError> {
        let mut checks = pin!(checks);
        loop {
            let next = poll_fn(|context| match checks.as_mut().poll(context) {
                Poll::Ready(outcome) => Poll::Ready(Err(outcome)),
                Poll::Pending => match self.round.lock().as_mut().map(std::mem::take) {
                    Some(round) if !round.is_empty() => Poll::Ready(Ok(round)),
                    _ => Poll::Pending,
                },
            });
            match next.await {
                Ok(round) => self.search_deadlocks_during(self.send_round(round)).await?,
                Err(outcome) => return outcome,
            }
        }
    }

    async fn send_round(&self, round: Round) -> Result<(), PgError> {
        let mut requests = Vec::new();
        for ((shard, _), waiting) in round {
            let (client, (steps, checks)): (_, (Vec<_>, Vec<_>)) =
                (self.client(shard)?, waiting.into_iter().unzip());
            requests.push(async move {
                let answers = client.check_all(steps).await.map_err(without_outcome)?;
                check_length(&answers, checks.len())?;
                // A check drops its receiver only with an error, which it reports itself.
                checks.into_iter().zip(answers).for_each(|(check, it)| drop(check.send(it)));
                Ok::<_, PgError>(())
            });
        }
        try_join_all(requests).await.map(drop)
    }

    /// Sends a request at once, or with the next round.
    pub(super) async fn step(
        &self,
        shard: ShardId,
        step: CheckStep,
    ) -> Result<CheckAnswer, PgError> {
        let waiting = match self.round.lock().as_mut() {
            Some(round) => {
                let (sender, receiver) = oneshot::channel();
                round
                    .entry((shard, step.context().txn.is_some()))
                    .or_default()
                    .push((step, sender));
                Ok(receiver)
            }
            None => Err(step),
        };
        match waiting {
            Ok(answer) => answer.await.map_err(|_| unanswered()),
            Err(step) => step.send(&*self.client(shard)?).await.map_err(without_outcome),
        }
    }
}

pub(super) fn unanswered() -> PgError {
    PgError::internal("a step of a remote check has no answer of its kind")
}
