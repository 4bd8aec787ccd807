//! Sends notifications to APNs, FCM and Huawei through gorush, which holds the vendors' keys.

use super::attempts::OutgoingNotification;
use super::content::Content;
use super::limits::TTL_SECS;
use super::service::{PushService, SendError, SendResult};
use serde_json::{Value, json};
use wukong_api::api::notifications::Platform;
use wukong_util::clock::wall_ms;

/// Parts of the errors with which APNs and FCM report an uninstalled app, in lowercase.
const EXPIRED: [&str; 4] = ["unregistered", "notregistered", "expiredtoken", "requested entity was not found"];
/// Parts of the errors for an invalid token. A wrong setting of gorush causes them too, so the target is kept.
const REJECTED: [&str; 4] = ["baddevicetoken", "devicetokennotfortopic", "not a valid fcm", "senderid mismatch"];

/// Sends notifications for one platform to `url`, and returns the result of each. `topic` is the iOS app's bundle ID.
pub(super) async fn send(
    service: &PushService,
    (url, topic): (String, Option<&str>),
    batch: &[OutgoingNotification],
) -> Vec<SendResult> {
    let notifications = Vec::from_iter(batch.iter().enumerate().map(|(index, sent)| notification(index, sent, topic)));
    let body = json!({"notifications": notifications}).to_string();
    let request = service.client.post(url).header("content-type", "application/json").body(body);
    let response: Value = match service.exchange(request).await {
        Ok(response) => serde_json::from_slice(&response).unwrap_or_default(),
        Err(error) => return vec![Err(error); batch.len()],
    };
    if response["counts"].as_u64().unwrap_or(0) == 0 {
        let platform = batch[0].registration.target.platform;
        let remedy = "check notifications.gorushUrl, and enable the platform in gorush";
        let text = format!("gorush has ignored a notification for {platform:?}; {remedy}");
        return vec![Err(SendError::Failed(text)); batch.len()];
    }
    results(&Vec::from_iter(batch.iter().map(|sent| sent.registration.target.address.as_str())), &response)
}

fn notification(
    index: usize,
    OutgoingNotification { registration, content, .. }: &OutgoingNotification,
    topic: Option<&str>,
) -> Value {
    let target = &registration.target;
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
    notification["notif_id"] = index.to_string().into();
    notification
}

/// Returns the result for each of the request's `tokens`. The `response` lists only the failures.
fn results(tokens: &[&str], response: &Value) -> Vec<SendResult> {
    let mut results = vec![Ok(()); tokens.len()];
    for log in response["logs"].as_array().into_iter().flatten().filter(|log| log["type"] == "failed-push") {
        let error = log["error"].as_str().unwrap_or_default();
        let is_any = |parts: &[&str]| parts.iter().any(|part| error.to_ascii_lowercase().contains(*part));
        let candidates = candidates(tokens, log);
        let text = candidates.iter().fold(error.to_owned(), |text, index| text.replace(tokens[*index], "TOKEN"));
        // A failure that may belong to another device must not end a registration.
        let error = match candidates.len() {
            1 if is_any(&EXPIRED) => SendError::Expired,
            1 if is_any(&REJECTED) => SendError::Rejected(text),
            _ => SendError::Failed(text),
        };
        candidates.into_iter().for_each(|index| results[index] = Err(error.clone()));
    }
    results
}

/// Returns the indexes of the `tokens` that a failure may belong to. By default, gorush masks both ends of its token.
fn candidates(tokens: &[&str], log: &Value) -> Vec<usize> {
    if let Some(index) = log["notif_id"].as_str().and_then(|id| id.parse().ok()).filter(|index| *index < tokens.len()) {
        return vec![index];
    }
    let logged = log["token"].as_str().unwrap_or_default();
    let matches = |token: &str| {
        token.len() == logged.len()
            && token.bytes().zip(logged.bytes()).all(|(byte, seen)| seen == byte || seen == b'*')
    };
    let matching = Vec::from_iter((0..tokens.len()).filter(|index| matches(tokens[*index])));
    if matching.is_empty() { Vec::from_iter(0..tokens.len()) } else { matching }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failure_ends_a_registration_only_if_it_names_one_device() {
        let results_of = |mut log: Value| {
            log["type"] = "failed-push".into();
            log["error"] = "Unregistered".into();
            results(&["a-phone-1", "a-table-1", "b-phone-2"], &json!({"counts": 3, "logs": [log]}))
        };
        let failed = || Err(SendError::Failed("Unregistered".into()));
        let expired = || Err(SendError::Expired);
        assert_eq!(results_of(json!({"notif_id": "2", "token": "**phone**"})), [Ok(()), Ok(()), expired()]);
        assert_eq!(results_of(json!({"token": "**table**"})), [Ok(()), expired(), Ok(())]);
        assert_eq!(results_of(json!({"token": "**phone**"})), [failed(), Ok(()), failed()]);
        assert_eq!(results_of(json!({"notif_id": "3"})), [failed(), failed(), failed()]);
    }
}
