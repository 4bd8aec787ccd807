//! Sends notifications to APNs, FCM and Huawei through gorush, which holds the vendors' keys.

use super::content::Content;
use super::limits::TTL_SECS;
use super::service::{PushService, SendError};
use serde_json::{Value, json};
use wukong_api::api::notifications::{NotificationTarget, Platform};
use wukong_util::clock::wall_ms;

/// Parts of the errors with which APNs and FCM report an uninstalled app, in lowercase.
const EXPIRED: [&str; 4] = ["unregistered", "notregistered", "expiredtoken", "requested entity was not found"];
/// Parts of the errors for an invalid token. A wrong setting of gorush causes them too, so the target is kept.
const REJECTED: [&str; 4] = ["baddevicetoken", "devicetokennotfortopic", "not a valid fcm", "senderid mismatch"];

/// Sends one notification to `url`. `topic` is the bundle ID of the iOS app.
pub(super) async fn send(
    service: &PushService,
    (url, topic): (String, Option<&str>),
    target: &NotificationTarget,
    content: &Content,
) -> Result<(), SendError> {
    let id = content.collapse_id(target);
    let data = json!(Content { title: None, body: None, ..content.clone() });
    let mut notification = match target.platform {
        Platform::Ios => json!({
            "platform": 1, "data": data, "topic": topic, "badge": content.badge, "collapse_id": id, "thread-id": id,
            "push_type": "alert", "sound": "default", "mutable_content": true,
            "expiration": wall_ms() / 1_000 + TTL_SECS,
        }),
        Platform::Huawei => json!({"platform": 3, "huawei_data": data.to_string()}),
        Platform::Android | Platform::Web => json!({
            "platform": 2, "data": data,
            "android": {"priority": "high", "ttl": format!("{TTL_SECS}s"), "notification": {"tag": id}},
        }),
    };
    notification["tokens"] = json!([target.address]);
    notification["title"] = json!(content.title);
    notification["message"] = content.body.as_deref().unwrap_or("New message").into();
    let body = json!({"notifications": [notification]}).to_string();
    let response =
        service.exchange(service.client.post(url).header("content-type", "application/json").body(body)).await?;

    let response: Value = serde_json::from_slice(&response).unwrap_or_default();
    if response["counts"].as_u64().unwrap_or(0) == 0 {
        let remedy = "check notifications.gorushUrl, and enable the platform in gorush";
        return Err(SendError::Failed(format!(
            "gorush has ignored a notification for {:?}; {remedy}",
            target.platform
        )));
    }
    // The request has one token, so a failure need not name it.
    let failure = response["logs"].as_array().into_iter().flatten().find(|log| log["type"] == "failed-push");
    let Some(error) = failure.map(|log| log["error"].as_str().unwrap_or_default()) else { return Ok(()) };
    let is_any = |parts: &[&str]| parts.iter().any(|part| error.to_ascii_lowercase().contains(*part));
    let text = error.replace(target.address.as_str(), "TOKEN");
    if is_any(&EXPIRED) {
        return Err(SendError::Expired);
    }
    Err(if is_any(&REJECTED) { SendError::Rejected(text) } else { SendError::Failed(text) })
}
