//! Edits and recalls messages through the HTTP API.

use super::{base64, with_fields};
use crate::support::Api;
use crate::support::backup::post;
use serde_json::{Value, json};

/// Name of the webhook event for edited and recalled messages.
pub const UPDATE: &str = "msg.update";

/// Returns the content epoch that the server reports in its response headers.
pub fn content_epoch(api: &Api) -> String {
    api.get("/restore").header("x-wk-content-epoch").expect("the content epoch is missing").to_owned()
}

/// A stored message, as its sender knows it.
#[derive(Clone, Debug)]
pub struct EditableMessage {
    /// The request fields that identify the message.
    locator: Value,
    /// The number of edits so far.
    version: u64,
}

impl EditableMessage {
    /// Posts `body` to `/message/send`.
    #[track_caller]
    pub fn send(api: &Api, body: &Value) -> Self {
        let locator = json!({
            "login_uid": body["from_uid"],
            "channel_id": body["channel_id"],
            "channel_type": body["channel_type"],
            "message_id": post(api, "/message/send", body)["data"]["message_id"].to_string(),
        });
        Self { locator, version: 0 }
    }

    /// Returns the body of the next `/message/update` request.
    pub fn edit_request(&self, api: &Api, payload: &str) -> Value {
        let fields = json!({
            "expected_version": self.version.to_string(),
            "expected_content_epoch": content_epoch(api),
            "request_id": format!("edit-{}", self.version),
            "payload": base64(payload),
        });
        with_fields(&self.locator, fields)
    }

    /// Replaces the payload, and asserts that the request succeeds.
    #[track_caller]
    pub fn edit(&mut self, api: &Api, payload: &str) {
        post(api, "/message/update", &self.edit_request(api, payload));
        self.version += 1;
    }

    /// Recalls the message, and asserts that the request succeeds.
    #[track_caller]
    pub fn recall(&self, api: &Api) {
        post(api, "/message/recall", &self.locator);
    }
}
