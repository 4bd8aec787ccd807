//! The placeholders in a page of messages (semantics 6.6.9).

use serde::{Deserialize, Serialize};
use wukong_proto::Text;
use wukong_store::retention::SeqSet;

/// The seqs in a page that have no message for the reader. The HTTP API returns a *placeholder*, which is a deleted
/// message without content, for each of them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Placeholders {
    /// The seqs. There are at most `limits::PLACEHOLDERS_MAX` of them.
    pub seqs: SeqSet,
    /// The channel id under which the reader's client stores the channel: the other user's uid for a person channel.
    /// Empty if `seqs` is empty.
    pub channel_id: Text,
}
