//! Sets up the log and the export of traces, from environment variables.

#[cfg(feature = "otlp")]
mod otlp;

use std::{io::IsTerminal, sync::OnceLock};

use anyhow::{Context, Result, bail};
use cortex_shard_api::trace;
use tracing::Level;
use tracing_subscriber::{
    EnvFilter, Layer, Registry, fmt::format::FmtSpan, layer::SubscriberExt, util::SubscriberInitExt,
};

/// The target of progress messages in a JSON log.
const PROGRESS: &str = "progress";

struct Options {
    is_json: bool,
    /// The fraction of statements that are traced. It is 0 if no layer wants spans.
    sample_ratio: f64,
}

static OPTIONS: OnceLock<Options> = OnceLock::new();

fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|it| !it.is_empty())
}

/// Installs the subscriber of the process. `default_filter` applies unless `RUST_LOG` is set.
pub fn init(default_filter: &str) -> Result<()> {
    let is_json = match variable("CORTEX_LOG_FORMAT").map(|it| it.to_ascii_lowercase()).as_deref() {
        None | Some("text") => false,
        Some("json") => true,
        Some(other) => bail!("CORTEX_LOG_FORMAT must be text or json, not \"{other}\""),
    };
    let ratio = variable("OTEL_TRACES_SAMPLER_ARG")
        .map_or(Some(1.0), |it| it.parse().ok().filter(|it| (0.0..=1.0).contains(it)));
    let filter =
        EnvFilter::try_from_default_env().unwrap_or_else(|_| EnvFilter::new(default_filter));
    let filter = filter.add_directive(format!("{PROGRESS}=info").parse()?);
    let log = tracing_subscriber::fmt::layer()
        .with_writer(std::io::stderr)
        .with_span_events(FmtSpan::CLOSE);
    let mut layers: Vec<Box<dyn Layer<Registry> + Send + Sync>> = vec![match is_json {
        true => log.json().flatten_event(true).with_span_list(false).with_filter(filter).boxed(),
        false => log.with_ansi(std::io::stderr().is_terminal()).with_filter(filter).boxed(),
    }];
    let failure = exporter().and_then(|exporter| exporter.map(|it| layers.push(it)).err());
    Registry::default().with(layers).init();
    if let Some(error) = failure {
        tracing::warn!(error = format!("{error:#}"), "could not export traces");
    }
    let sample_ratio = match tracing::span_enabled!(target: trace::TARGET, Level::INFO) {
        true => ratio.context("OTEL_TRACES_SAMPLER_ARG must be a number between 0 and 1")?,
        false => 0.0,
    };
    OPTIONS.get_or_init(|| Options { is_json, sample_ratio });
    Ok(())
}

/// Returns the layer that exports spans, if a collector is configured. A machine may set the
/// variables for other programs, so an unusable value does not stop the start.
fn exporter() -> Option<Result<Box<dyn Layer<Registry> + Send + Sync>>> {
    let base = || {
        variable("OTEL_EXPORTER_OTLP_ENDPOINT")
            .map(|it| format!("{}/v1/traces", it.trim_end_matches('/')))
    };
    let url = variable("OTEL_EXPORTER_OTLP_TRACES_ENDPOINT").or_else(base)?;
    #[cfg(feature = "otlp")]
    let layer =
        otlp::layer(&url, variable("OTEL_SERVICE_NAME").unwrap_or_else(|| "cortexdb".to_owned()));
    #[cfg(not(feature = "otlp"))]
    let layer: Result<_> = Err(anyhow::anyhow!("this build lacks the cargo feature otlp"));
    Some(layer.context(url))
}

/// Decides whether a statement is traced.
#[inline]
pub(crate) fn is_sampled() -> bool {
    OPTIONS.get().is_some_and(|it| it.sample_ratio > 0.0 && rand::random_bool(it.sample_ratio))
}

pub fn is_json() -> bool {
    OPTIONS.get().is_some_and(|it| it.is_json)
}

pub(crate) fn log_progress(message: &str) {
    tracing::info!(target: PROGRESS, "{message}");
}
