//! Sets up the log and the export of traces, from environment variables.
//!
//! # Subsystems
//!
//! - **Logs and traces**: the log format, spans of statements and shard requests, and their export.
//!   - `crates/telemetry/src/`
//!   - `crates/shard-api/src/trace.rs`

mod moved_targets;
#[cfg(feature = "otlp")]
mod otlp;
pub mod parent;
mod sampler;

use std::{
    fmt::Display,
    io::{self, IsTerminal, Write},
    sync::OnceLock,
};

use anyhow::{Context, Result, bail};
use cortex_limits::simulation;
use cortex_shard_api::trace;
use tracing::Level;
use tracing_subscriber::{
    EnvFilter, Layer, Registry, fmt::format::FmtSpan, layer::SubscriberExt, util::SubscriberInitExt,
};

use self::sampler::Sampler;

/// The target of progress messages in a JSON log.
const PROGRESS: &str = "progress";

struct Options {
    is_json: bool,
    /// `None` if no layer wants spans, or no statement is traced.
    sampler: Option<Sampler>,
}

static OPTIONS: OnceLock<Options> = OnceLock::new();

fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|it| !it.is_empty())
}

/// Reads a variable whose letter case and surrounding whitespace do not matter.
fn keyword(name: &str) -> Option<String> {
    variable(name).map(|it| it.trim().to_ascii_lowercase())
}

/// Installs the subscriber of the process. `default_filter` applies unless `RUST_LOG` is set.
pub fn init(default_filter: &str) -> Result<()> {
    let is_json = match variable("CORTEX_LOG_FORMAT").map(|it| it.to_ascii_lowercase()).as_deref() {
        None | Some("text") => false,
        Some("json") => true,
        Some(other) => bail!("CORTEX_LOG_FORMAT must be text or json, not \"{other}\""),
    };
    let filter =
        std::env::var(EnvFilter::DEFAULT_ENV).unwrap_or_else(|_| default_filter.to_owned());
    let filter = EnvFilter::try_new(moved_targets::with_moved_targets(&filter))
        .unwrap_or_else(|_| EnvFilter::new(default_filter));
    let filter = filter.add_directive(format!("{PROGRESS}=info").parse()?);
    // Each retry would log a rejected certificate, which the request's own error reports.
    let filter = filter.add_directive("rustls_platform_verifier=off".parse()?);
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
    if let Some(value) = keyword("OTEL_SDK_DISABLED").filter(|it| it != "true" && it != "false") {
        tracing::warn!("ignoring OTEL_SDK_DISABLED: \"{value}\" is neither true nor false");
    }
    let (name, argument) = (keyword("OTEL_TRACES_SAMPLER"), keyword("OTEL_TRACES_SAMPLER_ARG"));
    let sampler = match tracing::span_enabled!(target: trace::TARGET, Level::INFO) {
        true => Sampler::new(name.as_deref(), argument.as_deref()),
        false => None,
    };
    OPTIONS.get_or_init(|| Options { is_json, sampler });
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
    let exporters = keyword("OTEL_TRACES_EXPORTER").unwrap_or_else(|| "otlp".to_owned());
    if exporters == "none" || keyword("OTEL_SDK_DISABLED").as_deref() == Some("true") {
        return None;
    }
    if !exporters.split(',').any(|it| it.trim() == "otlp") {
        return Some(Err(anyhow::anyhow!(
            "OTEL_TRACES_EXPORTER must be otlp or none, not \"{exporters}\""
        )));
    }
    #[cfg(feature = "otlp")]
    let layer =
        otlp::layer(&url, variable("OTEL_SERVICE_NAME").unwrap_or_else(|| "cortexdb".to_owned()));
    #[cfg(not(feature = "otlp"))]
    let layer: Result<_> = Err(anyhow::anyhow!("this build lacks the cargo feature otlp"));
    Some(layer.context(url))
}

/// Decides whether a statement is traced.
#[inline]
pub fn is_sampled(parent: Option<parent::Parent>) -> bool {
    sampler().is_some_and(|it| it.samples(parent.map(|it| it.is_sampled)))
}

/// Returns true if any statement may be traced.
pub fn is_tracing() -> bool {
    sampler().is_some()
}

fn sampler() -> Option<&'static Sampler> {
    OPTIONS.get()?.sampler.as_ref()
}

pub fn is_json() -> bool {
    OPTIONS.get().is_some_and(|it| it.is_json)
}

pub(crate) fn log_progress(message: &str) {
    tracing::info!(target: PROGRESS, "{message}");
}

/// Prints a progress message for the operator. Ignores write errors, such as a closed terminal.
pub fn say(line: impl Display) {
    match simulation::system() {
        Some(system) => system.say(&line.to_string()),
        None if is_json() => log_progress(line.to_string().trim()),
        None => drop(writeln!(io::stderr(), "{line}")),
    }
}
