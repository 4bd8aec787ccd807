//! Pushes and their acknowledgments (semantics 5.9).
//!
//! A *push* carries chat messages from the shard that leads a channel to the leader of the recipients' slots. That
//! leader forwards them to the *owners*: the shards that hold the recipients' connections. A slot's leader can change
//! or be unreachable, so the outcome of a push is reported per slot.

use super::{ChannelRef, Deliveries};
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::ops::{Deref, Range};
use serde::{Deserialize, Serialize, Serializer};
use smallvec::SmallVec;
use wukong_base::ids::{Address, Epoch, Feed, SlotId};
use wukong_proto::Text;
use wukong_store::hooks::OfflineRecipient;

/// The recipients of a push, by slot. The two slots of a person channel need no allocation.
pub type PushRecipients = SmallVec<[SlotRecipients; 2]>;

/// The slots that a [`PushAck`] applies to.
pub type PushSlots = SmallVec<[SlotId; 8]>;

/// Messages of one channel for the users of some slots. One node leads all of these slots.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Push {
    /// The id that each [`PushAck`] must carry.
    pub id: PushId,
    /// The channel's slot, and the epoch in which the sending shard leads that slot. The epoch is 0 if the sending
    /// shard does not lead the slot. The target shard uses it to detect a push from a previous leader.
    pub source: (SlotId, Epoch),
    /// The recipients, grouped by slot.
    #[serde(with = "small_vec")]
    pub recipients: PushRecipients,
    /// The messages to deliver.
    #[serde(with = "wukong_base::shared")]
    pub deliveries: Deliveries,
}

impl Push {
    /// Moves the recipients that match `predicate` into a new push of the same messages. Returns `None` if there are no
    /// such recipients.
    pub fn split_off(&mut self, mut predicate: impl FnMut(&SlotRecipients) -> bool) -> Option<Self> {
        let first = self.recipients.iter().position(&mut predicate)?;
        let (recipients, rest): (_, PushRecipients) = self.recipients.drain(first..).partition(predicate);
        self.recipients.extend(rest);
        Some(Self { recipients, deliveries: self.deliveries.clone(), ..*self })
    }
}

/// Identifies the push that a [`PushAck`] belongs to.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct PushId {
    /// The channel that receives the acks.
    pub reply_to: Address<ChannelRef>,
    /// The number that the channel assigned to the push.
    pub number: u64,
    /// The id of this attempt. It increases whenever the channel's shard sends a push. A large push is sent in several
    /// pages, and the id also increases with each page.
    pub attempt: u64,
}

/// The recipients of a push in one slot.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct SlotRecipients {
    /// The slot that the recipients belong to.
    pub slot: SlotId,
    /// The only epoch of `slot` in which the push is accepted. This keeps pushes in order: once this epoch has ended,
    /// all later pushes that specify it are rejected too.
    pub epoch: Epoch,
    /// Whether the recipients may already have received these messages.
    pub redelivered: bool,
    /// The users to deliver to.
    pub uids: Uids,
}

/// A part of a reference-counted list of uids.
///
/// All slots of a channel share one list. With a list per slot, a push to a group would cause a cache miss per slot.
#[derive(Clone, Debug, Deserialize)]
#[serde(from = "DecodedUids")]
pub struct Uids(Storage);

#[derive(Clone, Debug)]
enum Storage {
    /// The usual case in a person channel. It needs no list and no reference count. A shared list never has this form.
    One(Text),
    /// `id` is the value of [`Uids::id`], or 0.
    Part { list: Arc<[Text]>, range: Range<u32>, id: u64 },
}

impl Uids {
    fn from_list(id: u64, list: Arc<[Text]>) -> Self {
        Self(Storage::Part { range: 0..list.len() as u32, list, id })
    }

    /// Copies `uids` into one buffer. Unless `id` is 0, the result is a *shared* list, which other shards recognize in
    /// later pushes. Its uids must be sorted and not empty, and the creating shard must never use `id` again.
    #[must_use]
    pub fn shared(id: u64, uids: &[Text]) -> Self {
        let buffer = Text::from(uids.iter().map(Text::as_str).collect::<String>().as_str());
        let all = buffer.as_str();
        let mut end = 0_usize;
        let copies = uids.iter().map(|uid| {
            end += uid.len();
            buffer.slice_ref(&all[end - uid.len()..end])
        });
        Self::from_list(id, copies.collect())
    }

    /// Returns the id of a shared list, and `None` for any other list.
    #[must_use]
    pub fn id(&self) -> Option<u64> {
        match self.0 {
            Storage::One(_) => None,
            Storage::Part { id, .. } => (id != 0).then_some(id),
        }
    }

    /// Removes the uids and keeps the id, for a receiver that has a copy of this shared list.
    pub const fn make_reference(&mut self) {
        if let Storage::Part { range, .. } = &mut self.0 {
            range.end = range.start;
        }
    }

    /// Returns the approximate memory used by the uids, in bytes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.iter().map(|uid| size_of::<Text>() + uid.len()).sum()
    }

    /// Removes and returns the first `count` uids, or all of them if there are fewer.
    #[must_use]
    pub fn split_to(&mut self, count: usize) -> Self {
        let count = count.min(self.len());
        let Storage::Part { list, range, .. } = &mut self.0 else {
            let empty = Self::from(Vec::<Text>::new());
            return if count == 0 { empty } else { core::mem::replace(self, empty) };
        };
        let start = range.start;
        range.start += count as u32;
        Self(if count == 1 {
            Storage::One(list[start as usize].clone())
        } else {
            Storage::Part { list: Arc::clone(list), range: start..range.start, id: 0 }
        })
    }
}

impl Deref for Uids {
    type Target = [Text];

    #[inline]
    fn deref(&self) -> &[Text] {
        match &self.0 {
            Storage::One(uid) => core::slice::from_ref(uid),
            Storage::Part { list, range, .. } => &list[range.start as usize..range.end as usize],
        }
    }
}

impl FromIterator<Text> for Uids {
    fn from_iter<I: IntoIterator<Item = Text>>(uids: I) -> Self {
        Self::from_list(0, uids.into_iter().collect())
    }
}

impl From<Vec<Text>> for Uids {
    fn from(uids: Vec<Text>) -> Self {
        uids.into_iter().collect()
    }
}

/// The id and the list of [`Uids`]. The uids of a person channel need no temporary allocation.
#[derive(Deserialize)]
struct DecodedUids(u64, #[serde(with = "small_vec")] SmallVec<[Text; 2]>);

impl From<DecodedUids> for Uids {
    fn from(DecodedUids(id, uids): DecodedUids) -> Self {
        match uids.as_slice() {
            [uid] if id == 0 => Self(Storage::One(uid.clone())),
            all => Self::from_list(id, Arc::from(all)),
        }
    }
}

impl Serialize for Uids {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        (self.id().unwrap_or(0), &**self).serialize(serializer)
    }
}

/// The outcome of a push for some of its slots. Each slot of the push appears in at most one ack. The ack can be lost
/// if a link between nodes closes.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct PushAck {
    /// The id of the push.
    pub id: PushId,
    /// The slots that `outcome` applies to.
    #[serde(with = "small_vec")]
    pub slots: PushSlots,
    /// The outcome for these slots.
    pub outcome: PushOutcome,
    /// The recipients of an accepted push who were offline. Each is paired with a hook feed (a stream of events for a
    /// webhook or plugin) that counts this recipient as offline.
    pub offline: Vec<(Feed, OfflineRecipient)>,
}

/// The outcome of a push in one slot, as reported in a [`PushAck`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum PushOutcome {
    /// The owners of all recipients' connections have received the messages.
    Accepted,
    /// The target shard does not lead the slot in the requested epoch. Nothing was delivered.
    Moved,
    /// The delivery was not confirmed, for example because the target shard lost the leadership. Some connections may
    /// have received the messages.
    Unknown,
}

/// Serializes a `SmallVec` like a `Vec`.
mod small_vec {
    use super::{Deserialize, Serialize, SmallVec};
    use serde::{Deserializer, Serializer};

    pub fn serialize<T: Serialize, S: Serializer>(items: &[T], serializer: S) -> Result<S::Ok, S::Error> {
        items.serialize(serializer)
    }

    pub fn deserialize<'de, A, D>(deserializer: D) -> Result<SmallVec<A>, D::Error>
    where
        A: smallvec::Array<Item: Deserialize<'de>>,
        D: Deserializer<'de>,
    {
        wukong_base::shared::read_small_vec::<A::Item, A, D>(deserializer, core::convert::identity)
    }
}
