//! The allow list for the commands and system messages that users send (docs/operations/security.md).

use super::{ChannelKey, channel, kind};
use alloc::string::String;
use alloc::vec;
use alloc::vec::Vec;
use serde::{Deserialize, Serialize};
use wukong_proto::content::{COMMAND_TYPE, SYSTEM_TYPES, content_type, field_text, read_fields};

/// The command of a typing indicator.
const TYPING: &str = "typing";

/// The treatment of a payload that a user may send.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UserContent {
    /// A message that is no command.
    Message,
    /// A typing indicator. It is never stored, because its recipients would have to read it later.
    Typing,
    /// Any other command.
    Command,
}

/// The commands and system messages that users may send.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ContentRules {
    /// The allowed values of a command's field `cmd`.
    pub commands: Vec<String>,
    /// The content types that are allowed without any further check.
    pub content_types: Vec<i32>,
}

impl Default for ContentRules {
    fn default() -> Self {
        Self { commands: vec![TYPING.into()], content_types: Vec::new() }
    }
}

impl ContentRules {
    /// Classifies a `payload` for the stored channel `key`. Returns `None` if `sender` may not send it. Every message
    /// to a command channel counts as a command.
    #[must_use]
    pub fn classify(&self, sender: &str, key: &ChannelKey, payload: &[u8]) -> Option<UserContent> {
        let number = content_type(payload).ok()?;
        let is_listed = number.is_some_and(|number| self.content_types.contains(&number));
        if !is_listed && number.is_some_and(|number| SYSTEM_TYPES.contains(&number)) {
            return None;
        }
        if number != Some(COMMAND_TYPE) && !key.id.ends_with(channel::CMD_SUFFIX) {
            return Some(UserContent::Message);
        }
        let Ok([Some(name), param]) = read_fields(payload, ["cmd", "param"]) else {
            return is_listed.then_some(UserContent::Command);
        };
        let name = field_text(name);
        let is_allowed = is_listed
            || (self.commands.iter().any(|allowed| *allowed == name)
                && has_true_origin(sender, key, payload)
                && param.is_none_or(|json| !json.starts_with('{') || has_true_origin(sender, key, json.as_bytes())));
        is_allowed.then_some(if name == TYPING { UserContent::Typing } else { UserContent::Command })
    }

    /// Returns whether users can store a message that has the content type of commands.
    #[must_use]
    pub fn allows_stored_commands(&self) -> bool {
        self.commands.iter().any(|name| name != TYPING) || self.content_types.contains(&COMMAND_TYPE)
    }
}

/// Returns whether the JSON `object` names no other sender and no other channel. The mobile SDKs pass these fields of a
/// command to the app, instead of those of the RECV.
fn has_true_origin(sender: &str, key: &ChannelKey, object: &[u8]) -> bool {
    let Ok(fields) = read_fields(object, ["from_uid", "channel_id", "channel_type"]) else { return false };
    let [from_uid, channel_id, channel_type] = fields.map(|field| field.map(field_text));
    let is_channel =
        |id: &str| id == channel::base_id(&key.id) || kind::pair(key).is_some_and(|(a, b)| id == a || id == b);
    from_uid.is_none_or(|uid| uid == sender)
        && channel_id.is_none_or(|id| is_channel(&id))
        && channel_type.is_none_or(|text| !text.starts_with(['0', '+']) && text.parse() == Ok(key.kind))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_listed_commands_and_system_types_are_allowed() {
        let rules = ContentRules { content_types: vec![1500], ..ContentRules::default() };
        // The results are for a message without and with `sync_once`.
        for (payload, expected) in [
            ("hello", [true, false]),
            (r#"{"type":999,"cmd":"other"}"#, [true, false]),
            (r#"{"type":2001}"#, [true, false]),
            (r#"{"type":1000,"cmd":"typing"}"#, [false; 2]),
            (r#"{"type":2000}"#, [false; 2]),
            (r#"{"type":1500}"#, [true; 2]),
            (r#"{"type":99}"#, [false; 2]),
            (r#"{"type":99,"cmd":"typing"}"#, [true; 2]),
            (r#"{"type":99,"cmd":"other","cmd":"typing"}"#, [false; 2]),
            ("{type:1}", [false; 2]),
        ] {
            let allows =
                |id: &str| rules.classify("ann", &ChannelKey { id: id.into(), kind: 2 }, payload.as_bytes()).is_some();
            assert_eq!(["g", "g____cmd"].map(allows), expected, "{payload}");
        }
    }

    #[test]
    fn command_cannot_claim_another_sender_or_channel() {
        let key = ChannelKey { id: "bob@ann____cmd".into(), kind: 1 };
        for (claims, expected) in [
            (r#""from_uid":"ann","channel_id":"ann","channel_type":1"#, true),
            (r#""from_uid":"bob""#, false),
            (r#""from_uid":"bob","from_uid":"ann""#, false),
            (r#""channel_id":"cleo""#, false),
            (r#""channel_type":2"#, false),
        ] {
            for fields in [claims.into(), alloc::format!(r#""param":{{{claims}}}"#)] {
                let payload = alloc::format!(r#"{{"type":99,"cmd":"typing",{fields}}}"#);
                let content = ContentRules::default().classify("ann", &key, payload.as_bytes());
                assert_eq!(content, expected.then_some(UserContent::Typing), "{payload}");
            }
        }
    }
}
