//! Pushes in a cluster, where the leader of a recipient's slot can change or be out of reach (semantics 5.9).

use super::{ChannelRef, Deliveries};
use alloc::sync::Arc;
use alloc::vec::Vec;
use serde::{Deserialize, Serialize};
use wukong_base::ids::{Address, Epoch, Feed, SlotId};
use wukong_proto::Text;
use wukong_store::hooks::OfflineRecipient;

/// Messages of one channel for the users of some slots, all led by one node.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct SlotPush {
    pub id: PushId,
    /// The channel's slot, and the epoch in which the sender leads it; 0 if it does not.
    pub source: (SlotId, Epoch),
    pub recipients: Vec<SlotRecipients>,
    #[serde(with = "wukong_base::shared")]
    pub deliveries: Deliveries,
}

/// By which a channel knows what a [`Receipt`] is for.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct PushId {
    pub reply_to: Address<ChannelRef>,
    pub number: u64,
    /// Rises with every push or page that leaves the channel's shard.
    pub attempt: u64,
}

/// The recipients of a push in one slot.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct SlotRecipients {
    pub slot: SlotId,
    /// It is taken in this epoch only. Epochs do not come back, so whatever follows a refused push is refused, too.
    pub epoch: Epoch,
    /// They may have had these messages.
    pub redelivered: bool,
    #[serde(with = "wukong_base::shared")]
    pub uids: Arc<[Text]>,
}

/// What became of some shares of a push. Each share is in exactly one receipt, unless a link ends.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct PushAck {
    pub id: PushId,
    pub slots: Vec<SlotId>,
    pub outcome: PushOutcome,
    /// Who of an accepted push was not online, as each feed counts that.
    pub offline: Vec<(Feed, OfflineRecipient)>,
}

/// See [`Receipt`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum PushOutcome {
    /// The owners of all connections have it.
    Accepted,
    /// The slot is not led there in that epoch, and nobody was given anything.
    Moved,
    /// Some connections may have it.
    Unknown,
}
