//! Slows down password guessing, for each pair of client address and role.
//!
//! A wrong password delays the *next* result for its pair, whether that is a success or a failure.
//! Delaying only the error would not work: a guesser could treat silence as a failure, or open
//! connections in parallel. Here a pair gets one result per delay, over all of its connections.

use std::{
    collections::HashMap,
    hash::{BuildHasher, RandomState},
    net::IpAddr,
    time::Duration,
};

use cortex_errors::{PgError, SqlState};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep_until};

use super::Peer;

/// Delay after the first failure, too short for a person to notice. Each further one doubles it.
const DELAY_FIRST: Duration = Duration::from_millis(100);
/// Below the connect timeouts of common drivers, so that the right password still works.
const DELAY_MAX: Duration = Duration::from_secs(5);
/// Time without a failure after which a pair starts over. Waiting for it gains a guesser nothing.
const EXPIRY: Duration = Duration::from_secs(10 * 60);
/// Pairs in memory, about 2 MB. Pushing one out takes thousands of failed logins.
const PAIRS_MAX: usize = 1 << 14;
/// Waiting connections per address: half of the listener's extra sockets, so that a guesser's
/// queue leaves sockets for other addresses.
const WAITING_MAX: usize = 32;
/// `WAITING_MAX` applies from this delay on, so that a large pool can connect after one typo.
const DELAY_LONG: Duration = Duration::from_secs(1);

/// The address of a client. On a Unix socket, the operating system user takes its place.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Origin {
    Address(IpAddr),
    SystemUser(Option<u32>),
}

/// An origin and the hash of a role name, which the client can make 10 kB long.
type Pair = (Origin, u64);

#[derive(Clone, Copy, Debug)]
struct Failure {
    at: Instant,
    delay: Duration,
}

/// Recent password failures of one server.
#[derive(Debug, Default)]
pub struct Throttle {
    hasher: RandomState,
    failures: Mutex<HashMap<Pair, Failure>>,
    n_waiting: Mutex<HashMap<Origin, usize>>,
}

impl Throttle {
    /// Waits until the client may learn whether its password `is_right`, and records the result.
    /// Fails with 53300, regardless of the password, if too many connections of the address wait.
    pub async fn settle(&self, peer: Peer, user: &str, is_right: bool) -> Result<(), PgError> {
        let origin = match peer {
            Peer::Tcp { client, .. } => Origin::Address(client.ip().to_canonical()),
            Peer::Unix { user_id } => Origin::SystemUser(user_id),
        };
        let pair = (origin, self.hasher.hash_one(user));
        let mut waiter = None;
        while let Err(last) = self.try_record(pair, is_right) {
            let waiter = waiter.get_or_insert_with(|| Waiter::new(self, origin));
            if last.delay >= DELAY_LONG && waiter.is_over_limit() {
                let message = format!("too many failed login attempts for user \"{user}\"");
                return Err(PgError::fatal(SqlState::TOO_MANY_CONNECTIONS, message)
                    .with_hint("Check the password, and try again with fewer connections."));
            }
            sleep_until(last.at + last.delay).await;
        }
        Ok(())
    }

    /// Records a result, or returns the failure whose delay has not passed yet.
    fn try_record(&self, pair: Pair, is_right: bool) -> Result<(), Failure> {
        let mut failures = self.failures.lock();
        let now = Instant::now();
        let last = failures.get(&pair).copied().filter(|last| now < last.at + EXPIRY);
        if let Some(last) = last.filter(|last| now < last.at + last.delay) {
            return Err(last);
        }
        failures.remove(&pair);
        if !is_right {
            if failures.len() >= PAIRS_MAX {
                evict_older_half(&mut failures);
            }
            let delay = last.map_or(DELAY_FIRST, |last| (last.delay * 2).min(DELAY_MAX));
            failures.insert(pair, Failure { at: now, delay });
        }
        Ok(())
    }
}

/// Evicts in bulk, so that a full table does not cost a scan for each failure.
fn evict_older_half(failures: &mut HashMap<Pair, Failure>) {
    let mut times: Vec<Instant> = failures.values().map(|failure| failure.at).collect();
    let (_, median, _) = times.select_nth_unstable(failures.len() / 2);
    failures.retain(|_, failure| failure.at > *median);
}

/// Counts a waiting connection until it is dropped.
struct Waiter<'a> {
    throttle: &'a Throttle,
    origin: Origin,
}

impl Waiter<'_> {
    fn new(throttle: &Throttle, origin: Origin) -> Waiter<'_> {
        *throttle.n_waiting.lock().entry(origin).or_default() += 1;
        Waiter { throttle, origin }
    }

    fn is_over_limit(&self) -> bool {
        self.throttle.n_waiting.lock().get(&self.origin).is_some_and(|n| *n > WAITING_MAX)
    }
}

impl Drop for Waiter<'_> {
    fn drop(&mut self) {
        let mut n_waiting = self.throttle.n_waiting.lock();
        if let Some(n) = n_waiting.remove(&self.origin).filter(|n| *n > 1) {
            n_waiting.insert(self.origin, n - 1);
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::future::join_all;

    use super::*;
    use crate::login::tests::tcp;

    /// Returns the milliseconds that a login waits.
    async fn wait(throttle: &Throttle, address: &str, user: &str, is_right: bool) -> u128 {
        let since = Instant::now();
        throttle.settle(tcp(address), user, is_right).await.expect("a result");
        since.elapsed().as_millis()
    }

    #[tokio::test(start_paused = true)]
    async fn delay_doubles_up_to_the_cap_and_success_resets_it() {
        let throttle = Throttle::default();
        for expected in [0, 100, 200, 400, 800, 1600, 3200, 5000, 5000] {
            assert_eq!(wait(&throttle, "10.0.0.1", "a", false).await, expected);
        }
        assert_eq!(wait(&throttle, "10.0.0.2", "a", true).await, 0);
        assert_eq!(wait(&throttle, "10.0.0.1", "b", true).await, 0);
        assert_eq!(wait(&throttle, "::ffff:10.0.0.1", "a", true).await, 5000);
        for expected in [0, 100, 200] {
            assert_eq!(wait(&throttle, "10.0.0.1", "a", false).await, expected);
        }
        tokio::time::sleep(EXPIRY).await;
        for expected in [0, 100] {
            assert_eq!(wait(&throttle, "10.0.0.1", "a", false).await, expected);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn parallel_guesses_get_one_result_per_delay_and_a_bounded_queue() {
        let (throttle, since) = (Throttle::default(), Instant::now());
        let guesses = (0..100).map(|_| throttle.settle(tcp("10.0.0.1"), "a", false));
        let n_results = join_all(guesses).await.iter().filter(|it| it.is_ok()).count();
        assert_eq!(n_results, 5 + WAITING_MAX);
        assert!(since.elapsed() > DELAY_MAX * 30);
        assert!(throttle.n_waiting.lock().is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn large_pool_after_one_failure_is_admitted() {
        let throttle = Throttle::default();
        wait(&throttle, "10.0.0.1", "a", false).await;
        let waits = join_all((0..100).map(|_| wait(&throttle, "10.0.0.1", "a", true))).await;
        assert_eq!(waits, [100; 100]);
    }

    #[tokio::test(start_paused = true)]
    async fn full_table_evicts_the_oldest_pairs() {
        let throttle = Throttle::default();
        for n in 0..=PAIRS_MAX {
            tokio::time::advance(Duration::from_millis(1)).await;
            wait(&throttle, "10.0.0.1", &n.to_string(), false).await;
        }
        assert_eq!(throttle.failures.lock().len(), PAIRS_MAX / 2);
        assert_eq!(wait(&throttle, "10.0.0.1", &(PAIRS_MAX - 1).to_string(), true).await, 99);
    }
}
