//! Converts a shard's hook call into a request to a backend, and the response into a `HookResult`.

use super::bodies::BodyOptions;
use super::checks;
use super::endpoint::{Call, CallFailure, Endpoint};
use crate::event_names::{BEFORE_SEND, CHECK_TOKEN};
use crate::{CallFuture, HookCaller};
use bytes::Bytes;
use reqwest::StatusCode;
use serde_json::Value;
use sha2::{Digest, Sha256};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use wukong_api::api::hooks::{HookCall, HookItem, HookPayload, HookResult};
use wukong_api::ids::FeedKind;
use wukong_proto::ReasonCode;

/// Makes the hook calls to one backend address.
pub struct Backend {
    pub endpoint: Endpoint,
    body_options: BodyOptions,
    /// Random bytes that make the call ids (the `x-call-id` header) differ between server runs and between backends.
    salt: [u8; 16],
    call_counter: AtomicU64,
}

impl Backend {
    pub fn new(endpoint: Endpoint, body_options: BodyOptions) -> Result<Self, getrandom::Error> {
        let mut salt = [0; 16];
        getrandom::fill(&mut salt)?;
        Ok(Self { endpoint, body_options, salt, call_counter: AtomicU64::new(0) })
    }

    /// Returns a new unique value for the `x-call-id` header. It is used for calls that the backend does not need to
    /// deduplicate, such as checks and test events.
    fn next_call_id(&self) -> String {
        let number = self.call_counter.fetch_add(1, Ordering::Relaxed);
        call_id(Sha256::new_with_prefix(self.salt).chain_update(number.to_be_bytes()))
    }

    fn failure_result(&self, failure: &CallFailure) -> HookResult {
        let text = self.endpoint.describe_failure(failure).into();
        if failure.unavailable { HookResult::Unavailable(text) } else { HookResult::Failed(text) }
    }

    /// Sends a JSON request and returns the response body.
    pub async fn query(&self, event: Option<&'static str>, request: Value) -> Result<Bytes, CallFailure> {
        let id = self.next_call_id();
        self.endpoint.call(Call { event, id, body: request.to_string().into_bytes(), needs_response_body: true }).await
    }

    /// Sends the events of a feed to the webhook. The call id is a hash of the content. A retry of the same events
    /// therefore has the same id, and the backend can detect the duplicate.
    async fn notify(&self, kind: FeedKind, items: Vec<HookItem>) -> Result<HookResult, CallFailure> {
        let body = self
            .body_options
            .encode_body(&items)
            .map_err(|e| CallFailure::new(format!("failed to encode the request body: {e}")))?;
        let mut hash = Sha256::new_with_prefix(kind.event());
        match kind {
            // The message ids identify the content and are much cheaper to hash than the payloads.
            FeedKind::Stored => {
                for item in items {
                    if let HookItem::Stored { record, .. } = item {
                        hash.update(record.message_id.to_be_bytes());
                    }
                }
            }
            // Connection ids are reused after a restart, so a new login can have the same body as an old one. The salt
            // keeps the new login from looking like a retry.
            FeedKind::Status => hash = hash.chain_update(self.salt).chain_update(&body),
            FeedKind::Offline | FeedKind::Stream | FeedKind::Updated | FeedKind::Members | FeedKind::Reports => {
                hash.update(&body)
            }
        }
        let call = Call { event: Some(kind.event()), id: call_id(hash), body, needs_response_body: false };
        self.endpoint.call(call).await.map(|_| HookResult::Accepted)
    }
}

/// Formats the first 32 hex digits of `hash` as a call id.
fn call_id(hash: Sha256) -> String {
    base16ct::lower::encode_string(&hash.finalize()[..16])
}

impl HookCaller for Backend {
    fn call(self: Arc<Self>, call: HookCall) -> CallFuture {
        Box::pin(async move {
            let result = match call.payload {
                HookPayload::Notify { feed, items } => self.notify(feed.kind, items).await,
                HookPayload::CheckSend(send) => {
                    let is_v3 = self.body_options.v3_before_send;
                    let request =
                        if is_v3 { checks::v3_send_check_request(&send) } else { checks::send_check_request(&send) };
                    match self.query(Some(BEFORE_SEND), request).await {
                        // Treat 413 as a denial, not as a failed check. If fail-open is configured, a message whose
                        // check fails is accepted. A sender could then bypass the check by sending a message that is
                        // too large for the backend.
                        Err(CallFailure { status: Some(StatusCode::PAYLOAD_TOO_LARGE), .. }) => {
                            Ok(HookResult::Denied(ReasonCode::NOT_ALLOW_SEND))
                        }
                        response => response
                            .or_else(checks::denial_from_client_error)
                            .and_then(|body| checks::send_check_result(body, is_v3)),
                    }
                }
                HookPayload::CheckToken(login) => {
                    let response = self
                        .query(Some(CHECK_TOKEN), checks::token_check_request(&login))
                        .await
                        .or_else(checks::denial_from_client_error);
                    // The response body may contain the token, which not even the debug log may show.
                    response
                        .and_then(checks::token_check_result)
                        .map_err(|f| CallFailure { response_body: Bytes::new(), ..f })
                }
            };
            // The response body may quote a message. Dead letters and the log would keep it after an erasure.
            result.unwrap_or_else(|failure| {
                tracing::debug!(error = %self.endpoint.describe_failure(&failure), "backend call failed");
                self.failure_result(&CallFailure { response_body: Bytes::new(), ..failure })
            })
        })
    }

    fn send_test_event(self: Arc<Self>, event: &'static str) -> Option<CallFuture> {
        let call =
            Call { event: Some(event), id: self.next_call_id(), body: b"[]".to_vec(), needs_response_body: false };
        Some(Box::pin(async move {
            self.endpoint
                .call(call)
                .await
                .map_or_else(|failure| self.failure_result(&failure), |_| HookResult::Accepted)
        }))
    }
}
