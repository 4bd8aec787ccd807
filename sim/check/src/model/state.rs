//! The tables of the model. Each type is one table, and its comment names the key.

use crate::history::requests::StoredMessage;
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;
use wukong_api::api::account::{JwtId, LoginToken};
use wukong_api::api::notifications::NotificationTarget;
use wukong_api::api::{NotifyLevel, Profile, Role};
use wukong_api::ids::ChannelKey;
use wukong_api::store::lists::{ChannelFlags, ListKind};
use wukong_api::store::reports::Report;
use wukong_proto::Text;

/// The settings and lists of a channel, by base channel. The row under a user's person key has those of the user.
#[derive(Clone, Default, PartialEq)]
pub(super) struct Channel {
    /// Whether any request has created the channel.
    pub exists: bool,
    pub flags: ChannelFlags,
    pub members: BTreeMap<Text, Member>,
    pub has_had_members: bool,
    pub denied: BTreeSet<Text>,
    pub allowed: BTreeSet<Text>,
    /// The owner, and then the admins in the order of their promotion.
    pub holders: Vec<Text>,
    pub is_announcement: bool,
    /// The last seq of an earlier, disbanded group with the same ID.
    pub floor: u64,
    /// The last seq that stays hidden from new members, although a user has changed the history to `all`.
    pub later_floor: u64,
    pub send_ban_version: u64,
    pub profile: Profile,
    pub users: BTreeMap<Text, GroupUser>,
    /// The invitation of each user, which may have become invalid.
    pub offers: BTreeMap<Text, Offer>,
    /// The links, oldest first. They may have become unusable.
    pub links: Vec<Link>,
}

/// The earliest and the latest value of a time in Unix milliseconds, or `None` for a time that has passed.
pub(super) type Deadline = Option<(u64, u64)>;

/// The state of a user in a group that outlasts the membership.
#[derive(Clone, Copy, Default, PartialEq)]
pub(super) struct GroupUser {
    pub has_left: bool,
    pub is_banned: bool,
    pub muted_until: Deadline,
}

/// An invitation.
#[derive(Clone, PartialEq)]
pub(super) struct Offer {
    pub inviter: Text,
    pub is_ownership: bool,
    pub expires: Deadline,
}

/// A link of a group.
#[derive(Clone, PartialEq)]
pub(super) struct Link {
    pub secret: Text,
    /// `None` for the backend.
    pub creator: Option<Text>,
    pub expires: Deadline,
    pub uses: u32,
}

/// The users whose invitations a user has accepted, by uid.
#[derive(Clone, Default, PartialEq)]
pub(super) struct AcceptedInviters(pub BTreeSet<Text>);

/// An entry of a member list.
#[derive(Clone, Default, PartialEq)]
pub(super) struct Member {
    /// The seq up to which the history is hidden from the member.
    pub floor: u64,
    /// The index of the call that has added the member. It is `None` only in the default value.
    pub added_by: Option<usize>,
    /// The user who has added the member, if that user certainly was not a contact.
    pub unsolicited_by: Option<Text>,
}

impl Channel {
    pub fn role_of(&self, uid: &Text) -> Role {
        match self.holders.iter().position(|holder| holder == uid) {
            None => Role::Member,
            Some(0) => Role::Owner,
            Some(_) => Role::Admin,
        }
    }

    /// Ends the invitations and links of the users who have lost the necessary role.
    pub fn end_offers_without_role(&mut self) {
        let Self { holders, offers, links, .. } = self;
        offers.retain(|_, Offer { inviter, is_ownership, .. }| {
            holders.first() == Some(inviter) || (!*is_ownership && holders.contains(inviter))
        });
        links.retain(|link| link.creator.as_ref().is_none_or(|uid| holders.contains(uid)));
    }

    /// Returns the uids of a list in ascending order.
    pub fn list(&self, list: ListKind) -> Vec<&Text> {
        match list {
            ListKind::Members => self.members.keys().collect(),
            ListKind::Denied => self.denied.iter().collect(),
            ListKind::Allowed => self.allowed.iter().collect(),
        }
    }
}

/// The messages of a channel as they were sent, by channel. The seq of the first one is 1.
pub(super) type Log = Vec<Arc<StoredMessage>>;

/// The seqs of the deleted messages, by channel.
pub(super) type Deleted = BTreeSet<u64>;

/// The edited and recalled messages by seq, by channel.
pub(super) type Updates = BTreeMap<u64, Rc<Update>>;

/// The current version of an edited or recalled message.
#[derive(Clone, Default, PartialEq, Eq)]
pub(super) struct Update {
    /// The `request_id` and the payload of each edit. The first one has created version 1.
    pub edits: Vec<(Text, Bytes)>,
    pub is_recalled: bool,
    /// Whether the backend has edited the message.
    pub is_moderated: bool,
}

impl Update {
    pub fn version(&self) -> u64 {
        self.edits.len() as u64 + u64::from(self.is_recalled)
    }
}

/// The emoji of each reaction by seq and uid, by channel. A cleared reaction has no entry.
pub(super) type Reactions = BTreeMap<(u64, Text), Text>;

/// The IDs of the pinned messages, oldest pin first, by channel.
pub(super) type Pins = Vec<i64>;

/// The reports that a user has made, by uid. The key of a report is the channel and the ID of its message, or the
/// reported user's person key and 0. `None` is a resolved report.
pub(super) type Reports = BTreeMap<(ChannelKey, i64), Option<Report>>;

/// The highest seq that each user has marked as read, by channel.
pub(super) type Receipts = BTreeMap<Text, u64>;

/// A user's position in a channel, by uid and channel.
#[derive(Clone, Default, PartialEq)]
pub(super) struct Conversation {
    /// `Some(false)` after the user has left, and `None` before the user has joined or opened the channel.
    pub is_live: Option<bool>,
    /// Whether a member list has ever included the user.
    pub has_joined: bool,
    pub read_seq: u64,
    pub deleted_to: u64,
    /// The last seq at the time when the user marked the conversation as unread, or 0.
    pub marked_seq: u64,
    pub is_activated: bool,
    /// Whether the user's other devices must learn `read_seq` from the feed. `false` if a join has set it.
    pub is_read_seq_in_feed: bool,
}

/// A user's settings of a conversation, by uid and channel.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(super) struct Settings {
    pub notify: NotifyLevel,
    /// The end of the mute in Unix seconds, or 0.
    pub mute_until: u64,
    pub pinned: bool,
}

/// The credentials of a user, by uid.
#[derive(Clone, Default, PartialEq)]
pub(super) struct Credentials {
    /// The token of each device type.
    pub tokens: BTreeMap<u8, Text>,
    /// The device types that were ever logged out. `None` stands for all.
    pub logouts: BTreeSet<Option<u8>>,
    /// The JWTs of the devices that were ended. The workload has too few JWTs to reach the limit.
    pub revoked_jwts: BTreeSet<JwtId>,
}

impl Credentials {
    /// Returns whether a generated JWT is revoked. It was issued at the time 0 or in the far future.
    pub fn revokes(&self, jwt: JwtId) -> bool {
        let applies = |logout: &Option<u8>| logout.zip(jwt.device_flag).is_none_or(|(a, b)| a == b);
        self.revoked_jwts.contains(&jwt) || (jwt.issued_ms == 0 && self.logouts.iter().any(applies))
    }
}

/// Whether a deleted account waits for its erasure, by uid.
#[derive(Clone, Default, PartialEq)]
pub(super) struct Deletion {
    pub is_pending: bool,
}

/// Whether the directory has recorded a login of a user, by uid.
#[derive(Clone, Copy, Default, PartialEq)]
pub(super) struct HasLoggedIn(pub bool);

/// The daily usage of a user, by uid.
#[derive(Clone, Default, PartialEq)]
pub(super) struct Usage {
    pub groups: u32,
    pub uploaded_bytes: u64,
}

/// The devices that get a user's notifications in the order of their addresses, by uid. The workload has too few
/// devices to reach the limit. Each device comes with the token of its registration, unless the backend has made it.
pub(super) type Targets = Vec<(NotificationTarget, Option<LoginToken>)>;

/// The system accounts. The table has one row.
pub(super) type SystemAccounts = BTreeSet<Text>;

/// An attachment or an avatar, by its ID.
#[derive(Clone, Default, PartialEq)]
pub(super) struct File {
    /// `false` before the upload, and after a sweep has revoked the file.
    pub exists: bool,
    pub channel: ChannelKey,
    pub uploader: Text,
    pub is_avatar: bool,
    pub content_type: Text,
    pub name: Text,
}

/// A setting group, by its name.
#[derive(Clone, Default, PartialEq)]
pub(super) struct SettingGroup {
    pub version: u64,
    pub values: BTreeMap<Text, Bytes>,
}

/// The number of messages that the retention rule of a channel keeps, by channel.
pub(super) type RetainedCount = Option<u64>;
