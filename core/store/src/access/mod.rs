//! The authorization function, which decides whether an actor may perform an action in a channel.
//!
//! [`authorize`] reads no storage. If it needs data that its [`AccessInput`] lacks, it names that data, and the caller
//! loads it and calls again. docs/reference/permissions.md is generated from this function.
//!
//! A user is *named* if the channel id contains the user's uid (see [`kind::names`]). A user's *floor* is the seq up to
//! which the channel's messages are hidden from that user.

mod rules;

use crate::lists::{ChannelRecord, ListEntryRow};
use rules::UserRules;
use serde::{Deserialize, Serialize};
use wukong_base::ids::access_rules::AccessRules;
use wukong_base::ids::{ChannelKey, channel, kind};
use wukong_proto::{Actor, ReasonCode};

/// An operation in a channel that needs permission.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Action {
    /// Sending a message.
    Send,
    /// Being a recipient of a message, such as in an offline webhook.
    Receive,
    /// Following an open channel with SUB.
    Subscribe,
    /// Reading messages, their events or the update feed.
    Read,
    /// Keeping a conversation for the channel, and moving its read position.
    KeepConversation,
    /// Learning who has read a message.
    ReadReceipts,
    /// Replacing the content of a message. The caller checks who has sent the message.
    Edit,
    /// Removing one's own reaction. Recalling one's own message needs no permission.
    Recall,
    /// Having the backend delete or change any message on the actor's behalf.
    Moderate,
}

impl Action {
    /// Returns whether the decision can depend on [`AccessInput::contact`].
    #[must_use]
    pub const fn uses_contact(self) -> bool {
        match self {
            Self::Send | Self::Edit | Self::Recall | Self::ReadReceipts => true,
            Self::Receive | Self::Subscribe | Self::Read | Self::KeepConversation | Self::Moderate => false,
        }
    }
}

/// The entries of one user in the lists of a channel.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ListEntries {
    /// The [`ListEntryRow::floor`] of a member. `None` if the user is not on the member list.
    pub member_floor: Option<u64>,
    /// Whether the user is on the deny list.
    pub denied: bool,
    /// Whether the user is on the allow list.
    pub allowed: bool,
    /// The [`ListEntryRow::muted_until_ms`] of a member, and otherwise 0.
    pub muted_until_ms: u64,
}

impl From<[Option<ListEntryRow>; 3]> for ListEntries {
    /// Converts the rows of a user, in the order of `ListKind::ALL`.
    fn from([member, denied, allowed]: [Option<ListEntryRow>; 3]) -> Self {
        let muted_until_ms = member.map_or(0, |row| row.muted_until_ms);
        let member_floor = member.map(|row| row.floor);
        Self { member_floor, denied: denied.is_some(), allowed: allowed.is_some(), muted_until_ms }
    }
}

/// How the channel's [counterpart](kind::counterpart), who is another user, treats the actor (semantics 4.6.4).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Contact {
    /// The counterpart is a system account, whose lists do not apply.
    SystemAccount,
    /// The actor is on the counterpart's allow list, or the counterpart has the flag `allow_stranger`.
    Allowed,
    /// The counterpart has no setting that concerns the actor.
    Unlisted,
    /// The counterpart has the flag `whitelist_only`, and the actor is not on the allow list.
    NotAllowed,
    /// The actor is on the counterpart's deny list.
    Denied,
}

/// The settings and the stored data on which a decision depends. An outer `None` means that the data is not loaded.
#[derive(Clone, Copy, Debug)]
pub struct AccessInput<'a> {
    /// The channel, in stored form. A command channel has the record and the lists of its base channel.
    pub channel: &'a ChannelKey,
    /// The server's access settings.
    pub rules: &'a AccessRules,
    /// Whether every user accepts only senders on the allow list, unless that user has the flag `allow_stranger`.
    pub person_whitelist: bool,
    /// The channel's record. The inner `None` means that the backend has not created the channel.
    pub record: Option<Option<&'a ChannelRecord>>,
    /// The actor's entries in the channel's lists.
    pub entries: Option<ListEntries>,
    /// The result of looking up the actor in the counterpart's lists.
    pub contact: Option<Contact>,
    /// The time on the steady clock, in Unix milliseconds. It matters only if `entries` has a mute.
    pub now_ms: u64,
}

impl<'a> AccessInput<'a> {
    /// Creates an input without stored data.
    #[must_use]
    pub const fn new(channel: &'a ChannelKey, rules: &'a AccessRules, person_whitelist: bool) -> Self {
        Self { channel, rules, person_whitelist, record: None, entries: None, contact: None, now_ms: 0 }
    }
}

/// The reason why [`authorize`] did not allow an action.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AccessError {
    /// The action is forbidden. The value is the reason code for a client.
    Rejected(ReasonCode),
    /// The decision needs [`field@AccessInput::record`].
    NeedsRecord,
    /// The decision needs [`field@AccessInput::entries`].
    NeedsEntries,
    /// The decision needs [`AccessInput::contact`].
    NeedsContact,
}

/// Decides whether `actor` may perform `action`. Returns the actor's floor if the action concerns stored messages, and
/// 0 otherwise.
///
/// A user's own ban and send ban concern no channel. The login and the connection enforce them. A system
/// account sends and edits as [`Actor::Backend`].
///
/// # Errors
///
/// Fails if the action is forbidden, or if `input` lacks data.
#[inline]
pub fn authorize(actor: &Actor, input: &AccessInput<'_>, action: Action) -> Result<u64, AccessError> {
    match actor {
        Actor::Backend => authorize_backend(input, action).map(|()| 0),
        Actor::User(uid) => authorize_user(uid, input, action),
    }
}

/// Decides like [`authorize`] for the user `uid`.
///
/// # Errors
///
/// Fails if the action is forbidden, or if `input` lacks data.
#[inline]
pub fn authorize_user(uid: &str, input: &AccessInput<'_>, action: Action) -> Result<u64, AccessError> {
    let user =
        UserRules { input, uid, class: kind::class(input.channel.kind), is_named: kind::names(input.channel, uid) };
    let floor = match action {
        Action::Send | Action::Edit => return user.send().map(|()| 0),
        Action::Subscribe => return user.subscribe().map(|()| 0),
        Action::Receive => user.receive(),
        Action::Read => user.read(),
        Action::KeepConversation => user.keep_conversation(),
        Action::ReadReceipts => user.read_receipts(),
        Action::Recall => user.recall(),
        Action::Moderate => user.moderate(),
    }?;
    // A command channel has its own seqs. A new member's command cursor skips the older commands.
    Ok(if input.channel.id.ends_with(channel::CMD_SUFFIX) { 0 } else { floor })
}

fn authorize_backend(input: &AccessInput<'_>, action: Action) -> Result<(), AccessError> {
    match action {
        Action::Send => input.require_active(),
        Action::Edit => input.require_not_disbanded(),
        // The backend must be able to remove illegal content, even from a disbanded group.
        Action::Recall | Action::Moderate => Ok(()),
        Action::Receive | Action::Subscribe | Action::Read | Action::KeepConversation | Action::ReadReceipts => Ok(()),
    }
}
