//! A list of metric samples, and its Prometheus text format.

use std::fmt::{self, Display};

use cortex_shard_api::histogram::Histogram;

/// The bucket limits of histograms, as powers of two in microseconds: 32 µs to 67 s.
const BUCKET_POWERS: std::ops::RangeInclusive<u32> = 5..=26;

/// The description of a metric.
#[derive(Clone, Copy, Debug)]
pub struct Metric {
    pub name: &'static str,
    pub kind: &'static str,
    pub help: &'static str,
}

pub(crate) const fn counter(name: &'static str, help: &'static str) -> Metric {
    Metric { name, kind: "counter", help }
}

pub(crate) const fn gauge(name: &'static str, help: &'static str) -> Metric {
    Metric { name, kind: "gauge", help }
}

pub(crate) const fn histogram(name: &'static str, help: &'static str) -> Metric {
    Metric { name, kind: "histogram", help }
}

/// The names and values of the labels of a sample.
pub(crate) type Labels<'a> = &'a [(&'static str, &'a (dyn Display + Sync))];

#[derive(Debug)]
pub struct Sample {
    pub metric: Metric,
    /// `_bucket`, `_sum` or `_count` in a histogram, and otherwise empty.
    pub suffix: &'static str,
    pub labels: Vec<(&'static str, String)>,
    pub value: f64,
}

#[derive(Debug, Default)]
pub struct Samples(pub Vec<Sample>);

impl Samples {
    pub fn add(&mut self, metric: Metric, labels: Labels<'_>, value: f64) {
        self.push(metric, "", labels, value);
    }

    pub fn add_count(&mut self, metric: Metric, labels: Labels<'_>, value: u64) {
        self.add(metric, labels, value as f64);
    }

    pub fn add_histogram(&mut self, metric: Metric, labels: Labels<'_>, times: &Histogram) {
        let limits = BUCKET_POWERS.map(|power| 1_u64 << power);
        let buckets =
            limits.map(|micros| ((micros as f64 / 1e6).to_string(), times.count_below(micros)));
        for (limit, count) in buckets.chain([("+Inf".to_owned(), times.count())]) {
            self.push(metric, "_bucket", &[labels, &[("le", &limit)]].concat(), count as f64);
        }
        self.push(metric, "_sum", labels, times.sum().as_secs_f64());
        self.push(metric, "_count", labels, times.count() as f64);
    }

    fn push(&mut self, metric: Metric, suffix: &'static str, labels: Labels<'_>, value: f64) {
        let labels = labels.iter().map(|(name, value)| (*name, value.to_string())).collect();
        self.0.push(Sample { metric, suffix, labels, value });
    }
}

impl Display for Samples {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // The format requires the samples of a metric to be adjacent.
        let mut sorted: Vec<&Sample> = self.0.iter().collect();
        sorted.sort_by_key(|it| it.metric.name);
        for family in sorted.chunk_by(|one, other| one.metric.name == other.metric.name) {
            let Metric { name, kind, help } = family[0].metric;
            writeln!(f, "# HELP {name} {help}\n# TYPE {name} {kind}")?;
            for Sample { suffix, labels, value, .. } in family {
                let escaped = |text: &str| {
                    text.replace('\\', r"\\").replace('"', "\\\"").replace('\n', r"\n")
                };
                let labels: Vec<_> = labels
                    .iter()
                    .map(|(name, value)| format!("{name}=\"{}\"", escaped(value)))
                    .collect();
                match labels.is_empty() {
                    true => writeln!(f, "{name}{suffix} {value}")?,
                    false => writeln!(f, "{name}{suffix}{{{}}} {value}", labels.join(","))?,
                }
            }
        }
        Ok(())
    }
}
