//! The pushes that belong to no channel, and the IDs of all pushes.

use crate::ids::ShardAddr;
use crate::map::BTreeSet;
use crate::shard_msg::Delivery;
use alloc::collections::VecDeque;
use alloc::sync::Arc;
use alloc::vec::Vec;
use wukong_proto::Text;

/// The push state that the channels and the API calls of a shard share.
///
/// An API call can send a *push without a channel* directly to a list of users. The push carries a hint, or a
/// command message (`sync_once`) that is not stored.
#[derive(Clone, Debug, Default)]
pub struct SharedPushes {
    /// Pushes without a channel that have not been sent yet, with their recipients.
    pub unsent: VecDeque<(Vec<Text>, Arc<Delivery>)>,
    /// Total size of `unsent` in bytes.
    pub unsent_bytes: usize,
    /// The shards for which no push without a channel is admitted, because their backlog would delay other shards.
    pub backlogged_shards: BTreeSet<ShardAddr>,
    last_attempt_id: u64,
}

impl SharedPushes {
    /// Returns a new ID for a push or a log read. IDs are unique within the shard, so a late response cannot match a
    /// newer request.
    pub const fn next_attempt_id(&mut self) -> u64 {
        self.last_attempt_id += 1;
        self.last_attempt_id
    }
}
