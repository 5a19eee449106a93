//! Keeps the states of the last seconds, for transactions that reach this shard after they have
//! begun elsewhere (docs/adr/0051).

use std::{collections::VecDeque, time::Duration};

use cortex_shard_api::isolation::{RECENT_AGE_MAX, RECENT_KEPT_FOR};
use tokio::time::Instant;

pub(super) struct Recent<T> {
    /// Each state with the time of its publication. The last one is the newest.
    states: VecDeque<(Instant, T)>,
    /// The tenure and the time of the last request, while superseded states are kept.
    asked: Option<(u64, Instant)>,
}

impl<T> Recent<T> {
    pub(super) fn new(state: T) -> Recent<T> {
        Recent { states: [(Instant::now(), state)].into(), asked: None }
    }

    pub(super) fn push(&mut self, state: T) {
        self.states.push_back((Instant::now(), state));
        self.trim();
    }

    pub(super) fn trim(&mut self) {
        let now = Instant::now();
        self.asked.take_if(|it| now - it.1 > RECENT_KEPT_FOR);
        let is_needed = |ended: Instant| self.asked.is_some() && now - ended <= RECENT_AGE_MAX;
        while self.states.get(1).is_some_and(|next| !is_needed(next.0)) {
            self.states.pop_front();
        }
    }

    pub(super) fn oldest(&self) -> &T {
        &self.states[0].1
    }

    /// Keeps the states from now on. Returns the current time.
    fn ask(&mut self, tenure: u64) -> Instant {
        // A follower publishes late, so its states may lack commits that were acknowledged by then.
        if self.asked.take_if(|it| it.0 != tenure).is_some() {
            self.trim();
        }
        let now = Instant::now();
        self.asked = Some((tenure, now));
        now
    }

    pub(super) fn all(&mut self, tenure: u64) -> impl Iterator<Item = &T> {
        self.ask(tenure);
        self.states.iter().map(|it| &it.1)
    }

    /// Returns the state that was the newest `age` ago, or else the oldest, with its own age.
    pub(super) fn at(&mut self, tenure: u64, age: Duration) -> (&T, Duration) {
        let now = self.ask(tenure);
        let n_older = self.states.partition_point(|it| now - it.0 >= age);
        let (published, state) = &self.states[n_older.saturating_sub(1)];
        (state, now - *published)
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn states_are_kept_only_for_a_leader_that_is_asked() {
        let ms = Duration::from_millis;
        let mut recent = Recent::new(0);
        let publish = async |recent: &mut Recent<i32>, state| {
            advance(ms(100)).await;
            recent.push(state);
        };
        publish(&mut recent, 1).await;
        assert_eq!(recent.at(1, ms(50)), (&1, ms(0)));
        publish(&mut recent, 2).await;
        publish(&mut recent, 3).await;
        assert_eq!(recent.at(1, ms(0)), (&3, ms(0)));
        assert_eq!(recent.at(1, ms(100)), (&2, ms(100)));
        assert_eq!(recent.at(1, ms(101)), (&1, ms(200)));
        assert_eq!(recent.at(2, ms(101)), (&3, ms(0)));
        publish(&mut recent, 4).await;
        advance(RECENT_AGE_MAX).await;
        publish(&mut recent, 5).await;
        assert_eq!(recent.oldest(), &4);
        advance(RECENT_KEPT_FOR).await;
        publish(&mut recent, 6).await;
        assert_eq!(recent.oldest(), &6);
    }
}
