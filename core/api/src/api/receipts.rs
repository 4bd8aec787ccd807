//! API requests about read receipts (http-api 7.8, 7.9). A user's *receipt* is the highest seq that the user has ever
//! marked as read in a channel. Unlike the read cursor, it never moves back, and other users can see it.

use super::ChannelLocator;
use super::spec::{CheckResult, Validate, check_sender, check_stored_id, check_uid, invalid};
use crate::limits;
use alloc::vec::Vec;
use serde::{Deserialize, Serialize};
use wukong_base::error::{ErrorCode, Refusal};
use wukong_base::ids::channel::CMD_SUFFIX;
use wukong_base::ids::{ChannelKey, ConnRef, access};
use wukong_proto::Text;

/// Advances a user's read cursor and receipt (`POST /conversations/read`, http-api 7.8).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MarkRead {
    /// The user who has read the messages.
    pub uid: Text,
    /// The channel id, in client form.
    pub channel_id: Text,
    /// The channel type.
    pub channel_type: u8,
    /// The seq of the last read message. A seq beyond the end of the channel means its last seq.
    pub seq: u64,
}

impl Validate for MarkRead {
    fn check(&self) -> CheckResult {
        check_uid(&self.uid)?;
        if self.seq == 0 { invalid("message_seq is required: give the seq of the last read message") } else { Ok(()) }
    }
}

/// A [`MarkRead`] that the user has sent, through the client API or a connection.
///
/// A user can invent any number of channels that need no membership, such as direct chats. The request therefore
/// changes nothing if such a channel has never had a message. It fails with [`ErrorCode::ChannelNotAccessible`] for a
/// channel that is closed to users (http-api 22).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MarkReadAsUser {
    /// The request.
    pub read: MarkRead,
    /// The rate above which the user's requests fail with `RATE_LIMIT`. With 0, this request is not counted.
    pub requests_per_second: u32,
    /// The connection that has sent the request, or `None` for the client API. If the user authority does not know it
    /// as logged in, the request fails with [`Refusal::Busy`], because its owner may have missed a logout.
    pub conn: Option<ConnRef>,
}

impl MarkReadAsUser {
    /// Returns the channel in stored form.
    ///
    /// # Errors
    /// Fails if the channel is invalid, or closed to the user in any state.
    pub fn resolve(&self) -> Result<ChannelKey, Refusal> {
        access::resolve_own(&self.read.uid, &self.read.channel_id, self.read.channel_type)
    }
}

impl Validate for MarkReadAsUser {
    fn check(&self) -> CheckResult {
        self.resolve().and_then(|_| self.read.check())
    }
}

/// Advances a user's receipt, and notifies the users whose messages were read. This is the part of [`MarkRead`] that
/// runs in the channel's slot. The response is the channel's last seq, or `None` if the user has no access to it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordReceipt {
    /// The user who has read the messages.
    pub uid: Text,
    /// The channel, in stored form.
    pub channel: ChannelKey,
    /// See [`MarkRead::seq`].
    pub seq: u64,
}

impl Validate for RecordReceipt {
    fn check(&self) -> CheckResult {
        if self.channel.id.ends_with(CMD_SUFFIX) {
            return invalid("a command channel has no receipts");
        }
        check_uid(&self.uid).and(check_stored_id(&self.channel.id))
    }
}

/// Counts and lists the readers of a message (`POST /channel/receipts`, http-api 7.9). Fails with
/// [`ErrorCode::MessageNotFound`] if the requesting user cannot see that message.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReadReceipts {
    /// The channel, and the user for whom it is read.
    pub locator: ChannelLocator,
    /// The seq of the message, whose sender is omitted. 0 selects all receipts except that of the requesting user.
    pub seq: u64,
    /// [`ReceiptPage::next`] of the previous page, or empty for the first page.
    pub after: Text,
    /// The maximum number of readers to list. 0 means 100, and values above 1,000 mean 1,000.
    pub limit: u32,
    /// The seq up to which the caller wants all messages to be hidden, in addition to the user's own floor.
    pub floor: u64,
}

impl ReadReceipts {
    /// The refusal of a node that does not record receipts.
    pub const DISABLED: Refusal = Refusal::Coded(ErrorCode::ReceiptsDisabled);
    /// The refusal for a user who does not take part in the channel.
    pub const NOT_A_MEMBER: Refusal = Refusal::Coded(ErrorCode::ChannelNotAccessible);

    /// Creates a request for the first page of the receipts of the whole channel.
    #[must_use]
    pub const fn new(locator: ChannelLocator) -> Self {
        Self { locator, seq: 0, after: Text::EMPTY, limit: 0, floor: 0 }
    }
}

impl Validate for ReadReceipts {
    fn check(&self) -> CheckResult {
        if self.after.len() > limits::UID_MAX {
            return invalid("cursor must be the next_cursor of the previous page");
        }
        check_sender(self.locator.actor.login_uid())
    }
}

/// One page of the readers of a message.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReceiptPage {
    /// The number of readers on all pages. Only the first page counts them; on later pages, the value is 0.
    pub count: u64,
    /// Whether `count` is only a lower bound, because the channel has more receipts than one call examines.
    pub is_count_partial: bool,
    /// The readers, in ascending order of their uids.
    pub readers: Vec<UserReceipt>,
    /// The uid after which the next page starts, or `None` on the last page.
    pub next: Option<Text>,
}

/// The receipt of one user.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UserReceipt {
    /// The user who has read the messages.
    pub uid: Text,
    /// The highest seq that the user has marked as read.
    pub read_seq: u64,
    /// The time at which the user marked `read_seq` as read, in Unix milliseconds.
    pub read_at_ms: u64,
}
