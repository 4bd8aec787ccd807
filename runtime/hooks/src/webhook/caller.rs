//! From a call of the core to a request, and from its end to the core's answer.

use super::bodies::Style;
use super::endpoint::{Call, Endpoint, Failure};
use super::questions;
use crate::event_names::{BEFORE_SEND, CHECK_TOKEN};
use crate::{Answering, Caller};
use bytes::Bytes;
use hyper::StatusCode;
use serde_json::Value;
use sha2::{Digest, Sha256};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use wukong_api::api::hooks::{Asked, HookAnswer, HookCall, Item};
use wukong_api::ids::FeedKind;
use wukong_proto::ReasonCode;

/// A back end at one address.
pub struct BackEnd {
    pub endpoint: Endpoint,
    style: Style,
    /// Differs between processes and between receivers.
    salt: [u8; 16],
    questions: AtomicU64,
}

impl BackEnd {
    pub fn new(endpoint: Endpoint, style: Style) -> Result<Self, getrandom::Error> {
        let mut salt = [0; 16];
        getrandom::fill(&mut salt)?;
        Ok(Self { endpoint, style, salt, questions: AtomicU64::new(0) })
    }

    /// No question is asked twice, so each has an id of its own.
    fn new_id(&self) -> String {
        let number = self.questions.fetch_add(1, Ordering::Relaxed);
        call_id(Sha256::new_with_prefix(self.salt).chain_update(number.to_be_bytes()))
    }

    fn failed(&self, failure: &Failure) -> HookAnswer {
        let text = self.endpoint.explain(failure).into();
        if failure.unavailable { HookAnswer::Unavailable(text) } else { HookAnswer::Failed(text) }
    }

    pub async fn ask(&self, event: Option<&'static str>, question: Value) -> Result<Bytes, Failure> {
        let id = self.new_id();
        self.endpoint.call(Call { event, id, body: question.to_string().into_bytes(), wants_answer: true }).await
    }

    async fn tell(&self, kind: FeedKind, items: Vec<Item>) -> Result<HookAnswer, Failure> {
        let body = self.style.body(&items).map_err(|e| Failure::new(format!("the body cannot be written: {e}")))?;
        let mut hash = Sha256::new_with_prefix(kind.event());
        match kind {
            // Ids say as much as payloads, for a fraction of the work.
            FeedKind::Stored => {
                for item in items {
                    if let Item::Stored { record, .. } = item {
                        hash.update(record.message_id.to_be_bytes());
                    }
                }
            }
            // Ids of connections come again after a restart, and a new login must not look like a repetition.
            FeedKind::Status => hash = hash.chain_update(self.salt).chain_update(&body),
            FeedKind::Offline | FeedKind::Stream => hash.update(&body),
        }
        let call = Call { event: Some(kind.event()), id: call_id(hash), body, wants_answer: false };
        self.endpoint.call(call).await.map(|_| HookAnswer::Accepted)
    }
}

fn call_id(hash: Sha256) -> String {
    format!("{:.32x}", hash.finalize())
}

impl Caller for BackEnd {
    fn call(self: Arc<Self>, call: HookCall) -> Answering {
        Box::pin(async move {
            let ended = match call.what {
                Asked::Tell { feed, items } => self.tell(feed.kind, items).await,
                Asked::Send(send) => {
                    match self.ask(Some(BEFORE_SEND), questions::of_send(&send)).await {
                        // The sender chooses the length, and a failure might let the message pass.
                        Err(Failure { status: Some(StatusCode::PAYLOAD_TOO_LARGE), .. }) => {
                            Ok(HookAnswer::Denied(ReasonCode::NOT_ALLOW_SEND))
                        }
                        answer => answer.or_else(questions::refusal).and_then(questions::send_answer),
                    }
                }
                Asked::Token(login) => {
                    let answer =
                        self.ask(Some(CHECK_TOKEN), questions::of_token(&login)).await.or_else(questions::refusal);
                    // What it said may hold the token.
                    answer.and_then(questions::token_answer).map_err(|f| Failure { said: Bytes::new(), ..f })
                }
            };
            ended.unwrap_or_else(|failure| self.failed(&failure))
        })
    }

    fn test(self: Arc<Self>, event: &'static str) -> Option<Answering> {
        let call = Call { event: Some(event), id: self.new_id(), body: b"[]".to_vec(), wants_answer: false };
        Some(Box::pin(async move {
            self.endpoint.call(call).await.map_or_else(|failure| self.failed(&failure), |_| HookAnswer::Accepted)
        }))
    }
}
