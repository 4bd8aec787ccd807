//! Spans for a collector of OpenTelemetry. They are made here and not by a layer of `tracing`, whose spans begin when they are made:
//! these tell of times that are past.

use super::limits::{EXPORT_ANSWER_MAX, EXPORT_TIMEOUT};
use super::{Row, trace_id};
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
use wukong_hooks::webhook::{self, Address, Poster};

/// The HTTP client of the span exporter.
#[derive(Debug)]
struct ExportClient(Poster);

#[tonic::async_trait]
impl HttpClient for ExportClient {
    async fn send_bytes(&self, request: Request<Bytes>) -> Result<Response<Bytes>, HttpError> {
        self.0.send(request, EXPORT_ANSWER_MAX).await
    }
}

pub(super) struct Collector {
    exporter: SpanExporter,
    address: Address,
}

impl Collector {
    pub fn new(address: Address, service_name: &str, webhooks: &webhook::Settings) -> Result<Self, String> {
        let poster = Poster::new(address.clone(), webhooks, EXPORT_TIMEOUT)?;
        let mut exporter = SpanExporter::builder()
            .with_http()
            .with_endpoint(poster.url())
            .with_http_client(ExportClient(poster))
            // Between two tries it would put the thread to sleep, which is that of the HTTP API.
            .with_retry_policy(RetryPolicy::disabled())
            .build()
            .map_err(|e| format!("spans cannot be exported: {e}. Look at trace.endpoint and the variables OTEL_*."))?;
        exporter.set_resource(&Resource::builder().with_service_name(service_name.to_owned()).build());
        Ok(Self { exporter, address })
    }

    pub async fn export(&self, rows: &[Row]) -> Result<(), String> {
        let exported = self.exporter.export(rows.iter().map(span).collect()).await;
        exported.map_err(|e| format!("trace.endpoint {} does not take them: {e}", self.address))
    }
}

/// The span `sent` has the message id for its own, so every node knows the parent of its spans. These reach back to the SEND, where its
/// time is known.
fn span(row: &Row) -> SpanData {
    let root = SpanId::from_bytes(row.message_idstr.parse::<i64>().unwrap_or(0).to_be_bytes());
    let is_root = row.step == "sent" && root != SpanId::INVALID;
    let (id, parent) =
        if is_root { (root, SpanId::INVALID) } else { (RandomIdGenerator::default().new_span_id(), root) };
    let time = |us| SystemTime::UNIX_EPOCH + Duration::from_micros(us);
    let fault = row.details.get(if row.step == "refused" { "reason" } else { "error" }).and_then(Value::as_str);
    SpanData {
        span_context: SpanContext::new(trace_id(&row.client_msg_no), id, TraceFlags::SAMPLED, false, TraceState::NONE),
        parent_span_id: parent,
        parent_span_is_remote: false,
        span_kind: if is_root { SpanKind::Server } else { SpanKind::Internal },
        name: row.step.clone().into(),
        start_time: time(row.at_us.saturating_sub(row.after_us.unwrap_or(0).into())),
        end_time: time(row.at_us),
        attributes: json!(row).as_object().into_iter().flatten().filter_map(attribute).collect(),
        dropped_attributes_count: 0,
        events: SpanEvents::default(),
        links: SpanLinks::default(),
        status: fault.filter(|why| !why.is_empty()).map_or(Status::Unset, |why| Status::error(why.to_owned())),
        instrumentation_scope: InstrumentationScope::builder("wukongim").build(),
    }
}

fn attribute((name, value): (&String, &Value)) -> Option<KeyValue> {
    let value: opentelemetry::Value = match value {
        _ if ["step", "at_ms", "at_us", "after_us"].contains(&name.as_str()) => return None,
        Value::Bool(yes) => (*yes).into(),
        Value::String(text) if !text.is_empty() => text.clone().into(),
        other => other.as_i64()?.into(),
    };
    Some(KeyValue::new(name.clone(), value))
}
