//! Decides which statements are traced, by OpenTelemetry's variables.

pub(crate) struct Sampler {
    /// The fraction of statements that are traced.
    ratio: f64,
    /// True if the decision of a client's trace replaces the ratio.
    follows_parent: bool,
}

impl Sampler {
    /// Reads `OTEL_TRACES_SAMPLER` and its argument. Returns `None` if no statement is traced. The
    /// variables may be meant for other programs, so an invalid value only causes a warning.
    pub fn new(name: Option<&str>, argument: Option<&str>) -> Option<Sampler> {
        let name = name.unwrap_or("parentbased_traceidratio");
        let root = name.strip_prefix("parentbased_");
        let ratio = match root.unwrap_or(name) {
            "always_on" => 1.0,
            "always_off" => 0.0,
            "traceidratio" => argument.map_or(1.0, parse_ratio),
            _ => {
                tracing::warn!("ignoring OTEL_TRACES_SAMPLER: \"{name}\" is not supported");
                return Sampler::new(None, argument);
            }
        };
        (ratio > 0.0 || root.is_some()).then_some(Sampler { ratio, follows_parent: root.is_some() })
    }

    pub fn samples(&self, is_parent_sampled: Option<bool>) -> bool {
        let inherited = is_parent_sampled.filter(|_| self.follows_parent);
        inherited.unwrap_or_else(|| rand::random_bool(self.ratio))
    }
}

fn parse_ratio(text: &str) -> f64 {
    text.parse().ok().filter(|it| (0.0..=1.0).contains(it)).unwrap_or_else(|| {
        tracing::warn!("ignoring OTEL_TRACES_SAMPLER_ARG: \"{text}\" is not between 0 and 1");
        1.0
    })
}
