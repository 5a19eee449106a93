//! A histogram of durations with logarithmic buckets.

use std::{
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

use serde::{Deserialize, Serialize};

/// Each power of two has this many buckets, so a bucket is at most 25 % wide.
const STEPS: usize = 4;

/// The last bucket holds everything from 31 minutes on.
const N_BUCKETS: usize = 30 * STEPS;

fn bucket_of(micros: u64) -> usize {
    if micros < STEPS as u64 {
        return micros as usize;
    }
    let shift = (micros.ilog2() - STEPS.ilog2()) as usize;
    (shift * STEPS + (micros >> shift) as usize).min(N_BUCKETS - 1)
}

/// Returns the least number of microseconds that belongs to a bucket.
fn start_of(bucket: usize) -> u64 {
    match bucket / STEPS {
        0 => bucket as u64,
        octave => ((STEPS + bucket % STEPS) as u64) << (octave - 1),
    }
}

fn nanos(duration: Duration) -> u64 {
    duration.as_secs().saturating_mul(1_000_000_000).saturating_add(duration.subsec_nanos().into())
}

/// Counts of durations.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Histogram {
    /// By bucket. Trailing empty buckets may be missing.
    counts: Vec<u64>,
    sum_nanos: u64,
}

impl Histogram {
    pub fn add(&mut self, duration: Duration) {
        let bucket = bucket_of(nanos(duration) / 1000);
        if self.counts.len() <= bucket {
            self.counts.resize(bucket + 1, 0);
        }
        self.counts[bucket] += 1;
        self.sum_nanos = self.sum_nanos.wrapping_add(nanos(duration));
    }

    /// Returns the durations that were added after an earlier state of this histogram.
    pub fn since(&self, earlier: &Histogram) -> Histogram {
        let mut counts = self.counts.clone();
        counts.iter_mut().zip(&earlier.counts).for_each(|(n, old)| *n = n.saturating_sub(*old));
        Histogram { counts, sum_nanos: self.sum_nanos.wrapping_sub(earlier.sum_nanos) }
    }

    pub fn count(&self) -> u64 {
        self.counts.iter().sum()
    }

    pub fn sum(&self) -> Duration {
        Duration::from_nanos(self.sum_nanos)
    }

    /// Returns the number of durations below a limit. It is exact for powers of two.
    pub fn count_below(&self, micros: u64) -> u64 {
        self.counts.iter().take(bucket_of(micros)).sum()
    }

    /// Returns the duration below which this fraction lies, interpolated inside its bucket.
    pub fn quantile(&self, fraction: f64) -> Option<Duration> {
        let mut rank = fraction * self.count() as f64;
        for (bucket, count) in self.counts.iter().enumerate().take(N_BUCKETS).filter(|it| *it.1 > 0)
        {
            if rank <= *count as f64 {
                let (start, end) = (start_of(bucket) as f64, start_of(bucket + 1) as f64);
                return Some(Duration::from_secs_f64(
                    (start + (end - start) * rank / *count as f64) / 1e6,
                ));
            }
            rank -= *count as f64;
        }
        None
    }
}

/// A histogram that threads update without a lock.
#[derive(Debug)]
pub struct SharedHistogram {
    counts: [AtomicU64; N_BUCKETS],
    sum_nanos: AtomicU64,
}

impl Default for SharedHistogram {
    fn default() -> SharedHistogram {
        SharedHistogram {
            counts: [const { AtomicU64::new(0) }; N_BUCKETS],
            sum_nanos: AtomicU64::new(0),
        }
    }
}

impl SharedHistogram {
    pub fn add(&self, duration: Duration) {
        self.counts[bucket_of(nanos(duration) / 1000)].fetch_add(1, Ordering::Relaxed);
        self.sum_nanos.fetch_add(nanos(duration), Ordering::Relaxed);
    }

    pub fn read(&self) -> Histogram {
        let counts = self.counts.iter().map(|it| it.load(Ordering::Relaxed)).collect();
        Histogram { counts, sum_nanos: self.sum_nanos.load(Ordering::Relaxed) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_duration_lies_inside_its_bucket() {
        for micros in (0..5000).chain([1 << 20, (1 << 30) - 1]) {
            let bucket = bucket_of(micros);
            assert!((start_of(bucket)..start_of(bucket + 1)).contains(&micros), "{micros}");
        }
        assert_eq!(bucket_of(u64::MAX), N_BUCKETS - 1);
    }

    #[test]
    fn quantile_of_a_uniform_distribution_is_close() {
        let mut histogram = Histogram::default();
        assert_eq!(histogram.quantile(0.99), None);
        (0..10_240).for_each(|micros| histogram.add(Duration::from_micros(micros)));
        assert_eq!(histogram.quantile(0.99).map(|it| it.as_micros()), Some(10_137));
        assert_eq!((histogram.count(), histogram.count_below(1024)), (10_240, 1024));
    }
}
