//! The last messages of a conversation, asked from the HTTP API.

use serde_json::Value;
use wukong_client::{Api, ApiError, Channel, History, Message};

use super::Args;

/// The last messages, oldest first.
///
/// # Errors
/// The API is not there or does not answer as specified.
pub async fn last(args: &Args, channel: &Channel) -> Result<Vec<Message>, ApiError> {
    let api = Api::new(&args.http).with_manager_token(&args.manager_token);
    let page = api.history(&args.uid, channel, History::Newest, args.history).await?;
    Ok(page.messages)
}

/// The text of a payload; whatever else it is, as far as it can be shown.
#[must_use]
pub fn text_of(payload: &[u8]) -> String {
    let text = match serde_json::from_slice::<Value>(payload) {
        Ok(Value::Object(object)) => match object.get("content").and_then(Value::as_str) {
            Some(content) => content.to_owned(),
            None => Value::Object(object).to_string(),
        },
        _ => String::from_utf8_lossy(payload).into_owned(),
    };
    printable(&text)
}

/// Nobody else may steer our terminal.
#[must_use]
pub fn printable(text: &str) -> String {
    text.chars().map(|c| if c.is_control() { ' ' } else { c }).collect()
}

/// The time of day in UTC.
#[must_use]
pub fn clock(at: i64) -> String {
    let second = at.rem_euclid(86_400);
    format!("{:02}:{:02}:{:02}", second / 3600, second / 60 % 60, second % 60)
}

#[cfg(test)]
mod tests {
    use super::*;
    use wukong_client::text_payload;

    #[test]
    fn texts() {
        assert_eq!(text_of(&text_payload("hi \"你好\"")), "hi \"你好\"");
        assert_eq!(text_of(br#"{"type":2,"url":"x"}"#), r#"{"type":2,"url":"x"}"#);
        assert_eq!(text_of(b"plain\x1b[2J"), "plain [2J");
        assert_eq!(text_of(b"17"), "17");
        assert_eq!(clock(1_700_000_001), "22:13:21");
    }
}
