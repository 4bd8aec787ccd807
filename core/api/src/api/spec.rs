//! The traits that define an API request, the properties that it declares, and validation helpers for all requests.

use super::{ApiRequest, ApiResponse};
use crate::limits;
use wukong_base::error::Refusal;
use wukong_base::ids::{ShardId, ShardMap, SlotId, access, channel, slot_of};
use wukong_proto::Text;

/// The result of validating a request. The error is [`Refusal::Invalid`] for the first invalid field.
pub type CheckResult = Result<(), Refusal>;

/// The definition of an API request. The table in `requests.rs` implements this trait.
pub trait RequestSpec: Validate + Into<ApiRequest> + Clone + Send + Sync + 'static {
    /// The data of a successful response.
    type Response: ResponseData;

    /// Returns the feature level that has introduced the request. Below that level, the shard that receives the request
    /// responds with [`Refusal::FeatureLevelTooLow`] and does not forward it.
    fn min_level(&self) -> u16 {
        wukong_store::levels::FIRST_LEVEL
    }

    /// Returns where the request is executed, and how it may be forwarded and retried.
    fn properties(&self) -> Properties<'_>;
}

/// The validation of an API request.
pub trait Validate {
    /// Validates the request without reading stored data. The shard calls this before it executes the request, because
    /// it does not trust its callers. The length of every value that becomes part of a storage key must be limited.
    ///
    /// # Errors
    /// Returns [`Refusal::Invalid`] for the first invalid field.
    fn check(&self) -> CheckResult;

    /// Converts a request from outside the server into the form that shards expect, and validates it. The HTTP layer
    /// calls this before a shard spends time on the request.
    ///
    /// # Errors
    /// Returns [`Refusal::Invalid`] for the first invalid field.
    fn normalize_and_check(&mut self) -> CheckResult {
        self.check()
    }
}

/// A type that a successful [`ApiResponse`] carries.
pub trait ResponseData: Into<ApiResponse> + Send + 'static {
    /// Returns the data of `response`, or `None` if it is a refusal or carries another type.
    fn from_response(response: ApiResponse) -> Option<Self>;

    /// Returns the size of the messages and events in the data, in bytes.
    fn bytes(&self) -> usize;
}

/// Whether a request may be retried when its outcome is unknown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RetryPolicy {
    /// The request may be executed any number of times and in any order.
    AnyOrder,
    /// The request may be retried, because retries are deduplicated and it takes effect at most once. Later requests
    /// must not overtake it.
    InOrder,
    /// The request must not be retried, because it could take effect twice.
    Never,
}

/// The value that selects the slot or shard of a request.
#[derive(Clone, Copy, Debug)]
pub enum Target<'a> {
    /// The slot that a uid, or a channel id in stored form, hashes to.
    Key(&'a str),
    /// The slot of a channel, given as the uid of a user, the channel id as that user writes it, and the channel type.
    Channel(&'a str, &'a str, u8),
    /// The slot of the temporary channel whose members are these users.
    TempChannel(&'a [Text]),
    /// A slot by its number. The slot may not exist.
    Slot(SlotId),
    /// A shard of the node that receives the request. Such a request belongs to slot 0.
    Shard(ShardId),
    /// The cluster slot.
    ClusterSlot,
}

impl Target<'_> {
    fn slot(self, slots: u16) -> SlotId {
        match self {
            Self::Key(key) => slot_of(key, slots),
            Self::Channel(uid, id, kind) => match access::resolve(uid, id, kind) {
                Ok(key) => slot_of(&key.id, slots),
                Err(_) => slot_of(uid, slots),
            },
            Self::TempChannel(uids) => slot_of(channel::temp_channel_id(uids), slots),
            Self::Slot(slot) => slot,
            Self::Shard(_) => SlotId(0),
            Self::ClusterSlot => SlotId(slots),
        }
    }
}

/// The [`Properties::bytes_max`] of a request that reads no messages.
pub(super) const NO_MESSAGES: usize = 0;

/// The routing, retry and admission rules of one request (cluster-and-raft 4.24). There is no default: each request
/// starts from the function that describes what it does.
#[derive(Clone, Copy, Debug)]
pub struct Properties<'a> {
    /// The value that selects the request's slot or shard.
    pub target: Target<'a>,
    /// `true` if the leader of the target slot serves the request, `false` if the shard that receives it does.
    pub is_forwarded: bool,
    /// Whether the request is rejected while disk space is low.
    pub is_write: bool,
    /// Whether the request may be sent again when its response is lost.
    pub retry_policy: RetryPolicy,
    /// Whether the slot's leader must confirm its leadership before it serves the request. This is necessary if the
    /// response depends on the slot's tables, because a deposed leader could have stale rows.
    pub reads_slot: bool,
    /// An upper bound on the memory, in bytes, that messages occupy while the request executes. The bound covers the
    /// response and the storage reads in flight.
    pub bytes_max: usize,
}

impl Properties<'_> {
    /// Marks a write that may also respond from the slot's tables, without a commit.
    pub(super) const fn reading_slot(self) -> Self {
        Self { reads_slot: true, ..self }
    }

    pub(super) const fn with_retry(self, retry_policy: RetryPolicy) -> Self {
        Self { retry_policy, ..self }
    }
}

/// Describes a request that always commits a log entry. The commit proves the leadership.
pub(super) const fn write(target: Target<'_>) -> Properties<'_> {
    Properties { is_write: true, reads_slot: false, ..cleanup(target) }
}

/// Describes a [`write()`] that an erasure needs, so that it must work while disk space is low.
pub(super) const fn removal(target: Target<'_>) -> Properties<'_> {
    Properties { is_write: false, ..write(target) }
}

/// Describes a request that reads and changes the slot's tables, and must work while disk space is low.
pub(super) const fn cleanup(target: Target<'_>) -> Properties<'_> {
    read_slot(target, NO_MESSAGES).with_retry(RetryPolicy::Never)
}

/// Describes an idempotent request whose response depends on the slot's tables.
pub(super) const fn read_slot(target: Target<'_>, bytes_max: usize) -> Properties<'_> {
    let retry_policy = RetryPolicy::AnyOrder;
    Properties { target, is_forwarded: true, is_write: false, retry_policy, reads_slot: true, bytes_max }
}

/// Describes a request that reads only a channel's log. The channel confirms its own leadership.
pub(super) const fn read_log(target: Target<'_>, bytes_max: usize) -> Properties<'_> {
    Properties { reads_slot: false, ..read_slot(target, bytes_max) }
}

/// Describes a request that the receiving shard serves itself, and that must work while disk space is low.
pub(super) const fn local(target: Target<'_>) -> Properties<'_> {
    Properties { is_forwarded: false, ..read_log(target, NO_MESSAGES) }
}

impl ApiRequest {
    /// Returns the shard of this node that must receive the request. `slots` is the total number of slots, and `map` is
    /// the shard map of this process. If another node leads the request's slot, the returned shard forwards the request
    /// to that leader.
    #[must_use]
    pub fn target_shard(&self, slots: u16, map: ShardMap) -> ShardId {
        match self.properties().target {
            Target::Shard(shard) => ShardId(shard.0 % map.shards.max(1)),
            target => map.shard_of(target.slot(slots)),
        }
    }

    /// Returns the slot whose leader serves the request, or `None` if the shard that received the request serves it.
    /// The result is also `None` if the request names a slot that does not exist. `slots` is the total number of slots.
    #[must_use]
    pub fn serving_slot(&self, slots: u16) -> Option<SlotId> {
        let Properties { target, is_forwarded, .. } = self.properties();
        is_forwarded.then(|| target.slot(slots)).filter(|slot| slot.0 < slots)
    }
}

pub(super) const fn invalid(reason: &'static str) -> CheckResult {
    Err(Refusal::invalid(reason))
}

pub(super) fn is_blank(text: &Text) -> bool {
    text.trim().is_empty()
}

pub(super) fn check_uid(uid: &Text) -> CheckResult {
    channel::check_uid(uid).map_err(Refusal::from)
}

/// Checks a sender's uid. An empty uid is valid and means the system uid.
pub(super) fn check_sender(uid: &Text) -> CheckResult {
    if uid.is_empty() || *uid == *channel::SYSTEM_UID { Ok(()) } else { check_uid(uid) }
}

/// Checks that a channel id in stored form fits in a storage key.
pub(super) fn check_stored_id(id: &Text) -> CheckResult {
    if id.len() > limits::LINK_CHANNEL_ID_MAX { invalid("invalid channel_id or channel_type") } else { Ok(()) }
}

/// Checks that the uid or channel id after which a page starts fits in a storage key.
pub(super) fn check_cursor(after: &Text) -> CheckResult {
    check_stored_id(after).or(invalid("after must be the `next` value of the previous page"))
}
