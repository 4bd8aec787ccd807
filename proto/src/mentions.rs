//! Reads the field `"mention":{"all":1,"uids":["bob"]}`, which the SDKs add to a payload.

use crate::text::Text;
use alloc::vec::Vec;
use serde::Deserialize;
use serde_json::Value;

/// Maximum number of users whom one message mentions. Further uids are ignored.
pub const MENTIONS_MAX: usize = 50;

/// The users whom a message mentions.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Mentions {
    /// Whether the sender wants to mention all members.
    pub all: bool,
    /// The uids as the sender wrote them. They may be invalid.
    pub uids: Vec<Text>,
}

#[derive(Deserialize)]
struct Payload {
    #[serde(default)]
    mention: Value,
}

impl Mentions {
    /// Returns the mentions in `payload`. A payload of any other form has none.
    #[must_use]
    pub fn parse(payload: &[u8]) -> Self {
        let Ok(Payload { mention }) = serde_json::from_slice::<Payload>(payload) else { return Self::default() };
        let uids = mention["uids"].as_array().into_iter().flatten().filter_map(Value::as_str);
        let all = mention["all"].as_bool().unwrap_or(mention["all"].as_u64() == Some(1));
        Self { all, uids: uids.take(MENTIONS_MAX).map(Text::from).collect() }
    }
}
