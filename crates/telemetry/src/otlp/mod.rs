//! Sends spans to an OpenTelemetry collector, as OTLP over HTTP with JSON.
//!
//! A thread sends batches. Spans that do not fit into its queue are dropped, so a slow collector
//! never delays a statement.

mod collector;

use std::{
    fmt,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use anyhow::Result;
use cortex_shard_api::trace;
use serde_json::{Value, json};
use tokio::sync::mpsc;
use tracing::{
    Level,
    field::{Field, Visit},
    span,
};
use tracing_subscriber::{Layer, Registry, filter::Targets, layer::Context, registry::LookupSpan};

use self::collector::Collector;

const QUEUED_MAX: usize = 8192;
const BATCH_MAX: usize = 1024;
/// The time for which spans are collected after a batch that was not full.
const BATCH_PAUSE: Duration = Duration::from_millis(200);
const SEND_TIMEOUT: Duration = Duration::from_secs(10);

// Values of OTLP's enums.
const KIND_SERVER: u8 = 2;
const KIND_CLIENT: u8 = 3;
const STATUS_ERROR: u8 = 2;

/// Returns a layer that exports the spans of statements to `url`.
pub(crate) fn layer(url: &str, service: String) -> Result<Box<dyn Layer<Registry> + Send + Sync>> {
    let collector = Collector::new(url)?;
    let (sender, spans) = mpsc::channel(QUEUED_MAX);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    std::thread::Builder::new()
        .name("otlp".to_owned())
        .spawn(move || runtime.block_on(send_all(collector, service, spans)))?;
    Ok(Exporter(sender).with_filter(Targets::new().with_target(trace::TARGET, Level::INFO)).boxed())
}

/// An open span in OTLP's form.
struct Exported(Value);

fn now() -> String {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_nanos().to_string()
}

impl Exported {
    fn attribute(&mut self, key: &str, value: Value) {
        if let Some(attributes) = self.0["attributes"].as_array_mut() {
            attributes.push(json!({ "key": key, "value": value }));
        }
    }
}

impl Visit for Exported {
    fn record_str(&mut self, field: &Field, text: &str) {
        let value = json!({ "stringValue": text });
        match field.name() {
            "trace_id" => self.0["traceId"] = text.into(),
            "span_id" => self.0["spanId"] = text.into(),
            "parent_id" => self.0["parentSpanId"] = text.into(),
            "name" => self.0["name"] = text.into(),
            "side" => {
                self.0["kind"] = if text == "gateway" { KIND_CLIENT } else { KIND_SERVER }.into()
            }
            "query" => {
                self.attribute("db.system.name", json!({ "stringValue": "postgresql" }));
                self.attribute("db.query.text", value);
            }
            "sqlstate" => {
                self.0["status"] = json!({ "code": STATUS_ERROR });
                self.attribute("db.response.status_code", value);
            }
            other => self.attribute(&format!("cortexdb.{other}"), value),
        }
    }

    fn record_i64(&mut self, field: &Field, value: i64) {
        self.attribute(
            &format!("cortexdb.{}", field.name()),
            json!({ "intValue": value.to_string() }),
        );
    }

    fn record_u64(&mut self, field: &Field, value: u64) {
        self.record_i64(field, value.cast_signed());
    }

    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        self.record_str(field, &format!("{value:?}"));
    }
}

struct Exporter(mpsc::Sender<Value>);

impl<S: tracing::Subscriber + for<'a> LookupSpan<'a>> Layer<S> for Exporter {
    fn on_new_span(
        &self,
        attributes: &span::Attributes<'_>,
        id: &span::Id,
        context: Context<'_, S>,
    ) {
        let mut exported =
            Exported(json!({ "kind": KIND_SERVER, "startTimeUnixNano": now(), "attributes": [] }));
        attributes.record(&mut exported);
        if let Some(span) = context.span(id) {
            span.extensions_mut().insert(exported);
        }
    }

    fn on_record(&self, id: &span::Id, values: &span::Record<'_>, context: Context<'_, S>) {
        if let Some(span) = context.span(id)
            && let Some(exported) = span.extensions_mut().get_mut::<Exported>()
        {
            values.record(exported);
        }
    }

    fn on_close(&self, id: span::Id, context: Context<'_, S>) {
        if let Some(Exported(mut span)) =
            context.span(&id).and_then(|it| it.extensions_mut().remove())
        {
            span["endTimeUnixNano"] = now().into();
            let _ = self.0.try_send(span);
        }
    }
}

async fn send_all(mut collector: Collector, service: String, mut queue: mpsc::Receiver<Value>) {
    // Processes in containers all have the same ID.
    let host = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
    let resource = json!({ "attributes": [
        { "key": "service.name", "value": { "stringValue": service } },
        { "key": "host.name", "value": { "stringValue": host.trim() } },
        { "key": "process.pid", "value": { "intValue": std::process::id().to_string() } },
    ] });
    let (mut spans, mut has_failed) = (Vec::new(), false);
    while queue.recv_many(&mut spans, BATCH_MAX).await > 0 {
        let body = json!({ "resourceSpans": [{ "resource": resource, "scopeSpans": [{ "scope": { "name": "cortexdb" }, "spans": spans }] }] });
        let sent = tokio::time::timeout(SEND_TIMEOUT, collector.post(body.to_string())).await;
        let sent = sent.unwrap_or_else(|elapsed| Err(elapsed.into()));
        // One line per outage.
        if let (Err(error), false) = (&sent, has_failed) {
            let (url, error) = (&collector.url, format!("{error:#}"));
            tracing::warn!(%url, error, "could not export traces; dropping them");
        }
        has_failed = sent.is_err();
        if spans.len() < BATCH_MAX {
            tokio::time::sleep(BATCH_PAUSE).await;
        }
        spans.clear();
    }
}
