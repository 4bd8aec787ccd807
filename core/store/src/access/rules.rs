//! The rule of each action (semantics 4.6, 5.11). No match on [`ChannelClass`] has a default arm, so that a new class
//! does not compile without a decision for every action.

use super::{AccessError, AccessInput, Contact, ListEntries};
use crate::lists::{ChannelFlags, ChannelRecord, ListKind};
use crate::roles::Role;
use wukong_base::ids::channel::CMD_SUFFIX;
use wukong_base::ids::kind;
use wukong_base::ids::kind::ChannelClass::{self, Agent, CustomerService, Group, Info, Person, Room, Temp, Visitors};
use wukong_proto::ReasonCode;

type Result<T = ()> = core::result::Result<T, AccessError>;

const fn require(condition: bool, reason: ReasonCode) -> Result {
    if condition { Ok(()) } else { Err(AccessError::Rejected(reason)) }
}

impl AccessInput<'_> {
    fn record(&self) -> Result<Option<&ChannelRecord>> {
        self.record.ok_or(AccessError::NeedsRecord)
    }

    /// Returns the channel's flags, without `ban` and `disband` if these do not apply to its type.
    fn flags(&self) -> Result<ChannelFlags> {
        let Some(&ChannelRecord { flags, .. }) = self.record()? else { return Ok(ChannelFlags::default()) };
        let can_close = match kind::class(self.channel.kind) {
            Person | Group | Temp | Room => true,
            Agent | CustomerService | Visitors | Info => self.rules.strict,
        };
        Ok(ChannelFlags { ban: flags.ban && can_close, disband: flags.disband && can_close, ..flags })
    }

    /// Rejects a banned or disbanded channel.
    pub(super) fn require_active(&self) -> Result {
        require(!self.flags()?.ban, ReasonCode::BAN)?;
        self.require_not_disbanded()
    }

    pub(super) fn require_not_disbanded(&self) -> Result {
        require(!self.flags()?.disband, ReasonCode::DISBAND)
    }

    /// Returns whether the backend has created the channel, or users may use its type without that.
    fn exists(&self) -> Result<bool> {
        Ok(self.record()?.is_some() || self.rules.implicit_channel_types.contains(&self.channel.kind))
    }

    fn has_entries(&self, list: ListKind) -> Result<bool> {
        Ok(self.record()?.is_some_and(|record| record.list(list).count > 0))
    }

    /// Returns entries whose field for `list` is valid. An empty list needs no load.
    fn entries(&self, list: ListKind) -> Result<ListEntries> {
        if self.has_entries(list)? { self.entries.ok_or(AccessError::NeedsEntries) } else { Ok(ListEntries::default()) }
    }

    fn is_member(&self) -> Result<bool> {
        Ok(self.entries(ListKind::Members)?.member_floor.is_some())
    }

    fn is_denied(&self) -> Result<bool> {
        Ok(self.entries(ListKind::Denied)?.denied)
    }

    fn is_muted(&self) -> Result<bool> {
        Ok(self.entries(ListKind::Members)?.muted_until_ms > self.now_ms)
    }

    /// Returns `false` if the channel has an allow list that omits the user.
    fn passes_allow_list(&self) -> Result<bool> {
        Ok(!self.has_entries(ListKind::Allowed)? || self.entries(ListKind::Allowed)?.allowed)
    }

    fn channel_floor(&self) -> Result<u64> {
        Ok(self.record()?.map_or(0, |record| record.floors.all_users))
    }
}

/// The rules for one user in one channel. A method that returns a number returns the user's floor.
pub(super) struct UserRules<'a> {
    pub input: &'a AccessInput<'a>,
    pub uid: &'a str,
    pub class: ChannelClass,
    /// Whether the channel id names the user.
    pub is_named: bool,
}

impl UserRules<'_> {
    pub fn send(&self) -> Result {
        let input = self.input;
        require(kind::passes_visitor_rule(input.channel, self.uid), ReasonCode::NOT_ALLOW_SEND)?;
        // The later checks would tell an outsider whether the group exists, and in which state it is.
        let is_private = self.class == Group && input.rules.strict;
        require(!is_private || input.is_member()? || input.is_denied()?, ReasonCode::SUBSCRIBER_NOT_EXIST)?;
        input.require_active()?;
        if self.class == Person {
            // A person channel has no lists and no send ban of its own.
            require(self.is_named, ReasonCode::CHANNEL_ID_ERROR)?;
            return self.reach_counterpart();
        }
        let flags = input.flags()?;
        require(!flags.send_ban, ReasonCode::SEND_BAN)?;
        self.require_destination()?;
        require(!input.is_denied()?, ReasonCode::IN_BLACKLIST)?;
        if !self.is_named {
            let accepts_non_members = match self.class {
                CustomerService => !input.rules.strict,
                Info => !input.rules.strict || flags.allow_comments,
                Room => flags.allow_stranger && flags.allow_comments,
                Person | Agent | Visitors | Group | Temp => false,
            };
            require(accepts_non_members || input.is_member()?, ReasonCode::SUBSCRIBER_NOT_EXIST)?;
            require(accepts_non_members || !input.is_muted()?, ReasonCode::IN_BLACKLIST)?;
            require(input.passes_allow_list()?, ReasonCode::NOT_IN_WHITELIST)?;
            let is_silenced = input.record()?.is_some_and(|r| r.is_announcement && r.role_of(self.uid) == Role::Member);
            require(!is_silenced, ReasonCode::NOT_ALLOW_SEND)?;
        }
        self.reach_counterpart()
    }

    /// Rejects a message to a channel that does not exist for this user.
    fn require_destination(&self) -> Result {
        let exists = match self.class {
            Person | Temp => true,
            Agent => {
                require(self.is_named, ReasonCode::NOT_ALLOW_SEND)?;
                self.input.exists()? || self.input.contact == Some(Contact::SystemAccount)
            }
            CustomerService | Visitors | Info | Group | Room => self.input.exists()?,
        };
        require(exists, ReasonCode::CHANNEL_NOT_EXIST)
    }

    fn contact(&self) -> Result<Contact> {
        let without_counterpart =
            || kind::counterpart(self.input.channel, self.uid).is_none().then_some(Contact::Allowed);
        self.input.contact.or_else(without_counterpart).ok_or(AccessError::NeedsContact)
    }

    /// Applies the counterpart's deny list and allow list.
    fn reach_counterpart(&self) -> Result {
        // The backend has assigned the members of a support channel to its visitor.
        let accepts_unlisted = !self.input.person_whitelist || (!self.is_named && self.input.is_member()?);
        match self.contact()? {
            Contact::SystemAccount | Contact::Allowed => Ok(()),
            Contact::Unlisted => require(accepts_unlisted, ReasonCode::NOT_IN_WHITELIST),
            Contact::NotAllowed => Err(AccessError::Rejected(ReasonCode::NOT_IN_WHITELIST)),
            Contact::Denied => Err(AccessError::Rejected(ReasonCode::IN_BLACKLIST)),
        }
    }

    /// Allows named users and members. The deny list only mutes them.
    pub fn receive(&self) -> Result<u64> {
        let member_floor = match self.class {
            _ if self.is_named => return Ok(0),
            Person | Agent => None,
            CustomerService | Visitors | Info | Group | Temp | Room => {
                self.input.entries(ListKind::Members)?.member_floor
            }
        };
        let member_floor = member_floor.ok_or(AccessError::Rejected(ReasonCode::SUBSCRIBER_NOT_EXIST))?;
        Ok(member_floor.max(self.input.channel_floor()?))
    }

    /// Allows the users who may follow the channel without being members.
    pub fn subscribe(&self) -> Result {
        let input = self.input;
        let is_open = match self.class {
            Info => input.passes_allow_list()?,
            // Backends mute a room with its allow list, so that list does not remove the viewers.
            Room => input.flags()?.allow_stranger,
            Person | Agent | CustomerService | Visitors | Group | Temp => {
                return Err(AccessError::Rejected(ReasonCode::NOT_SUPPORT_CHANNEL_TYPE));
            }
        };
        input.require_active()?;
        require(input.exists()?, ReasonCode::CHANNEL_NOT_EXIST)?;
        require(!input.is_denied()?, ReasonCode::IN_BLACKLIST)?;
        // An anonymous visitor could otherwise read everything that is meant for signed-in users.
        require(is_open && !(input.rules.strict && kind::is_visitor(self.uid)), ReasonCode::NOT_IN_WHITELIST)
    }

    pub fn read(&self) -> Result<u64> {
        // The stored commands of a room are for its members.
        if self.class == Room && self.input.channel.id.ends_with(CMD_SUFFIX) {
            return self.read_as_participant();
        }
        match self.subscribe() {
            Err(AccessError::Rejected(_)) => self.read_as_participant(),
            viewer => viewer.and_then(|()| self.input.channel_floor()),
        }
    }

    /// Allows the recipients. If the channel was never created and names no user, only the backend knows who belongs to
    /// it. Unless the rules are strict, the backend is then trusted to have checked the user.
    fn read_as_participant(&self) -> Result<u64> {
        let has_known_users = match self.class {
            Person | Agent | Visitors | Info => true,
            CustomerService => kind::visitor(self.input.channel).is_some(),
            Group | Temp | Room => false,
        };
        if has_known_users || self.input.rules.strict || self.input.record()?.is_some() {
            self.receive()
        } else {
            Ok(0)
        }
    }

    pub fn keep_conversation(&self) -> Result<u64> {
        match self.class {
            Info => self.read(),
            Person | Agent | CustomerService | Visitors | Group | Temp | Room => self.receive(),
        }
    }

    /// A receipt shows when a user was online, so it is hidden from those who may not reach that user.
    pub fn read_receipts(&self) -> Result<u64> {
        let floor = self.keep_conversation()?;
        self.input.require_not_disbanded()?;
        self.reach_counterpart().map(|()| floor)
    }

    /// A muted user may still remove a reaction. A blocked user may not, because that would reach the counterpart.
    pub fn recall(&self) -> Result<u64> {
        let floor = self.read()?;
        self.input.require_active()?;
        require(self.contact()? != Contact::Denied, ReasonCode::IN_BLACKLIST).map(|()| floor)
    }

    pub fn moderate(&self) -> Result<u64> {
        let floor = match self.class {
            Info if !self.input.rules.strict => self.read()?,
            Person | Agent | CustomerService | Visitors | Info | Group | Temp | Room => self.read_as_participant()?,
        };
        self.input.require_not_disbanded().map(|()| floor)
    }
}
