//! Calls `wkhook.WebhookService` with the client that `build.rs` generates from `proto/protobuf/webhook.proto`
//! (webhooks-and-config 1.4).

use super::endpoint::{Call, CallFailure, Endpoint};
use super::limits::RESPONSE_BYTES_MAX;
use bytes::Bytes;
use http_body_util::BodyExt;
use reqwest::header::HeaderMap;
use std::error::Error;
use std::task::{Context, Poll};
use tonic::body::Body;
use tonic::codegen::{Service, http};
use tonic::metadata::MetadataMap;
use tonic::{Code, Extensions, Request, Status};
use wkhook::webhook_service_client::WebhookServiceClient;
use wkhook::{EventReq, EventStatus};
use wukong_net::grpc::sanitize_response;

mod wkhook {
    tonic::include_proto!("wkhook");
}

/// Makes one gRPC call with the metadata `headers`, and returns the `data` of the response.
pub async fn call(endpoint: &Endpoint, headers: HeaderMap, call: Call) -> Result<Bytes, CallFailure> {
    let message = EventReq { event: call.event.unwrap_or_default().to_owned(), data: call.body.into() };
    let request = Request::from_parts(MetadataMap::from_headers(headers), Extensions::new(), message);
    let client = WebhookServiceClient::with_origin(Transport(endpoint.client.clone()), endpoint.address.uri.clone());
    let response = client.max_decoding_message_size(RESPONSE_BYTES_MAX).send_webhook(request).await;
    let response = response.map_err(|status| to_failure(&status))?.into_inner();
    if response.status() == EventStatus::Success {
        return Ok(response.data);
    }
    let failure = CallFailure::new(format!("EventResp.status is {}, expected 1 (success)", response.status));
    Err(CallFailure { response_body: response.data, ..failure })
}

fn to_failure(status: &Status) -> CallFailure {
    // A status has a source only if tonic created it from a local error. Its code then did not come from the backend.
    match status.source().map(|error| error.downcast_ref::<CallFailure>().ok_or(error)) {
        Some(Ok(failure)) => failure.clone(),
        Some(Err(error)) => CallFailure::from_error("failed to read the response", error),
        None => CallFailure {
            unavailable: status.code() == Code::Unavailable,
            response_body: status.message().to_owned().into(),
            ..CallFailure::new(format!("gRPC status {:?}", status.code()))
        },
    }
}

/// Sends the requests of the gRPC client with the same TLS settings, timeouts and failure classes as calls over HTTP.
struct Transport(reqwest::Client);

impl Service<http::Request<Body>> for Transport {
    type Response = http::Response<Body>;
    type Error = CallFailure;
    type Future = tonic::codegen::BoxFuture<Self::Response, CallFailure>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), CallFailure>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        let (head, body) = request.into_parts();
        let request = self.0.post(head.uri.to_string()).headers(head.headers);
        Box::pin(async move {
            let body = body.collect().await.map_err(|e| CallFailure::from_error("failed to build the request", &e))?;
            let response = super::endpoint::send(request.body(body.to_bytes()), true).await?;
            Ok(sanitize_response::<reqwest::Body>(response.into()))
        })
    }
}
