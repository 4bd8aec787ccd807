//! The JSON form of a *placeholder*: a deleted message without content, which stands for a seq that has no message for
//! the reader (semantics 6.6.9).

use wukong_api::api::Placeholders;
use wukong_types::messages::Message;

/// One element of the `messages` array of a page.
#[derive(Debug)]
pub enum PageItem<M> {
    /// A stored message.
    Message(M),
    /// The seq of a placeholder.
    Placeholder(u64),
}

/// Merges `messages` with the seqs of `placeholders`, in ascending seq order. `seq_of` returns the seq of a message. If
/// there are no placeholders, the order of `messages` is kept.
pub fn merge<M>(
    messages: impl IntoIterator<Item = M>,
    seq_of: impl Fn(&M) -> u64,
    placeholders: &Placeholders,
) -> Vec<PageItem<M>> {
    let mut seqs = placeholders.seqs.runs().iter().cloned().flatten().peekable();
    let mut items = Vec::new();
    for message in messages {
        while let Some(seq) = seqs.next_if(|seq| *seq < seq_of(&message)) {
            items.push(PageItem::Placeholder(seq));
        }
        items.push(PageItem::Message(message));
    }
    items.extend(seqs.map(PageItem::Placeholder));
    items
}

/// Creates the placeholder for `seq`, which is one of `placeholders`. All values depend only on the channel and the
/// seq.
#[must_use]
pub fn placeholder_json(placeholders: &Placeholders, channel_type: u8, seq: u64) -> Message<'_> {
    let channel_id = placeholders.channel_id.as_str();
    Message {
        message_idstr: "0".to_owned(),
        // Unique across channels, because the databases of the mobile SDKs have a unique index on this field.
        client_msg_no: format!("placeholder:{channel_type}:{seq}:{channel_id}").into(),
        message_seq: seq,
        channel_id: channel_id.into(),
        channel_type,
        // With `timestamp`, marks the placeholder as expired. The TangSengDaoDao backend ignores `is_deleted` in
        // this response, but sets that field itself for an expired message.
        expire: 1,
        timestamp: 0,
        is_deleted: Some(1),
        ..Message::default()
    }
}
