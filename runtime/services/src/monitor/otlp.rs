//! Exports timeline steps (the recorded processing steps of a message) as spans to an OpenTelemetry collector, using
//! OTLP over HTTP.
//!
//! The spans are built directly instead of through a `tracing` layer. A `tracing` span starts when it is created, but
//! these spans describe past events.

use super::limits::{EXPORT_RESPONSE_BYTES_MAX, EXPORT_TIMEOUT};
use super::{MonitorError, trace_id};
use bytes::Bytes;
use hyper::{Request, Response};
use opentelemetry::trace::{SpanContext, SpanKind, Status, TraceState};
use opentelemetry::{InstrumentationScope, KeyValue, SpanId, TraceFlags};
use opentelemetry_http::{HttpClient, HttpError};
use opentelemetry_otlp::{RetryPolicy, SpanExporter, WithExportConfig, WithHttpConfig};
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::trace::{IdGenerator, RandomIdGenerator, SpanData, SpanEvents, SpanExporter as _, SpanLinks};
use serde_json::{Value, json};
use std::time::{Duration, SystemTime};
use wukong_hooks::webhook::{self, Address, HttpSender};
use wukong_types::timeline::TimelineRow;

/// The HTTP client of the span exporter.
#[derive(Debug)]
struct ExportClient(HttpSender);

#[tonic::async_trait]
impl HttpClient for ExportClient {
    async fn send_bytes(&self, request: Request<Bytes>) -> Result<Response<Bytes>, HttpError> {
        self.0.send(request, EXPORT_RESPONSE_BYTES_MAX).await
    }
}

/// Sends spans to the collector configured in `trace.endpoint`.
pub(super) struct Collector {
    exporter: SpanExporter,
    address: Address,
}

impl Collector {
    pub fn new(address: Address, service_name: &str, webhooks: &webhook::Settings) -> Result<Self, MonitorError> {
        let sender =
            HttpSender::new(address.clone(), webhooks, EXPORT_TIMEOUT).map_err(|e| MonitorError::Exporter(e.into()))?;
        let mut exporter = SpanExporter::builder()
            .with_http()
            .with_endpoint(sender.url())
            .with_http_client(ExportClient(sender))
            // Retries are disabled, because the exporter would block the HTTP API's thread while it sleeps between
            // attempts.
            .with_retry_policy(RetryPolicy::disabled())
            .build()
            .map_err(|e| MonitorError::Exporter(e.into()))?;
        exporter.set_resource(&Resource::builder().with_service_name(service_name.to_owned()).build());
        Ok(Self { exporter, address })
    }

    pub async fn export(&self, rows: &[TimelineRow]) -> Result<(), MonitorError> {
        let result = self.exporter.export(rows.iter().map(to_span).collect()).await;
        result.map_err(|e| MonitorError::Export(self.address.to_string(), e))
    }
}

/// Converts a timeline step to a span.
///
/// The `sent` step becomes the root span, and its span ID is the message ID. All other spans of the message are
/// children of the root span, so every node can derive their parent ID from the message ID.
///
/// A span starts at the time of the SEND and ends at the time of its step. If the time of the SEND is unknown, the span
/// has no duration.
fn to_span(row: &TimelineRow) -> SpanData {
    let root = SpanId::from_bytes(row.message_idstr.parse::<i64>().unwrap_or(0).to_be_bytes());
    let is_root = row.step == "sent" && root != SpanId::INVALID;
    let (id, parent) =
        if is_root { (root, SpanId::INVALID) } else { (RandomIdGenerator::default().new_span_id(), root) };
    let time = |us| SystemTime::UNIX_EPOCH + Duration::from_micros(us);
    let error = if row.step == "refused" { row.details.reason.as_deref() } else { row.details.error.as_deref() };
    SpanData {
        span_context: SpanContext::new(trace_id(&row.client_msg_no), id, TraceFlags::SAMPLED, false, TraceState::NONE),
        parent_span_id: parent,
        parent_span_is_remote: false,
        span_kind: if is_root { SpanKind::Server } else { SpanKind::Internal },
        name: row.step.clone().into(),
        start_time: time(row.at_us.saturating_sub(row.since_send_us.unwrap_or(0).into())),
        end_time: time(row.at_us),
        attributes: json!(row).as_object().into_iter().flatten().filter_map(to_attribute).collect(),
        dropped_attributes_count: 0,
        events: SpanEvents::default(),
        links: SpanLinks::default(),
        status: error
            .filter(|message| !message.is_empty())
            .map_or(Status::Unset, |message| Status::error(message.to_owned())),
        instrumentation_scope: InstrumentationScope::builder("wukongim").build(),
    }
}

/// Converts a JSON field of a step to a span attribute. Returns `None` for the fields that become the span's name or
/// times, and for values other than booleans, integers and non-empty strings.
fn to_attribute((name, value): (&String, &Value)) -> Option<KeyValue> {
    let value: opentelemetry::Value = match value {
        _ if ["step", "at_ms", "at_us", "since_send_us"].contains(&name.as_str()) => return None,
        Value::Bool(flag) => (*flag).into(),
        Value::String(text) if !text.is_empty() => text.clone().into(),
        other => other.as_i64()?.into(),
    };
    Some(KeyValue::new(name.clone(), value))
}
