//! The permissions of users in a channel (docs/reference/permissions.md).

use super::require;
use crate::model::execution::Model;
use crate::model::state::{Channel, SystemAccounts};
use std::rc::Rc;
use wukong_api::api::Role;
use wukong_api::ids::channel::{CMD_SUFFIX, SYSTEM_UID, base_key, person_key};
use wukong_api::ids::kind::ChannelClass::{self, Agent, CustomerService, Group, Info, Person, Room, Temp, Visitors};
use wukong_api::ids::{ChannelKey, kind};
use wukong_api::store::access::Action;
use wukong_proto::{Actor, ReasonCode, Text};

/// The seq up to which the history is hidden from a user who has access, or the reason why the user has none.
pub(in crate::model) type Access = Result<u64, ReasonCode>;

impl Model<'_> {
    pub fn is_system_account(&self, uid: &str) -> bool {
        uid == SYSTEM_UID || self.get::<SystemAccounts>(()).contains(&Text::from(uid))
    }

    /// Returns the flags, lists and profile of a user.
    pub fn user(&self, uid: &str) -> Rc<Channel> {
        self.get(&person_key(&uid.into()))
    }

    /// Rejects a user who may not send anywhere.
    pub fn check_bans(&self, uid: &str) -> Result<(), ReasonCode> {
        let flags = self.user(uid).flags;
        require(!flags.ban, ReasonCode::BAN).and(require(!flags.send_ban, ReasonCode::SEND_BAN))
    }

    /// Checks that `owner` accepts messages from `uid`. `is_assigned` is `true` for the staff of a support channel.
    pub fn reach(&self, uid: &Text, owner: &str, is_assigned: bool) -> Result<(), ReasonCode> {
        if self.is_system_account(owner) {
            return Ok(());
        }
        let is_self = **uid == *owner;
        let owner = self.user(owner);
        require(!owner.denied.contains(uid), ReasonCode::IN_BLACKLIST)?;
        let is_open = owner.flags.allow_stranger || !self.h.person_whitelist || is_assigned;
        let needs_entry = !is_open || (owner.flags.whitelist_only && !is_self);
        require(owner.allowed.contains(uid) || !needs_entry, ReasonCode::NOT_IN_WHITELIST)
    }

    /// Decides an action of `actor`. The system uid acts as the backend.
    pub fn authorize(&self, actor: &Actor, key: &ChannelKey, action: Action) -> Access {
        let uid = actor.login_uid();
        let is_backend = uid.is_empty() || *uid == *SYSTEM_UID;
        if is_backend && !matches!(action, Action::Send | Action::Edit) {
            return Ok(0);
        }
        let rules = Rules { m: self, uid, key, class: kind::class(key.kind), channel: self.get(&base_key(key)) };
        let floor = match action {
            Action::Send if is_backend => rules.require_active().map(|()| 0),
            Action::Edit if is_backend => rules.require_not_disbanded().map(|()| 0),
            Action::Send => rules.send().map(|()| 0),
            Action::Edit => rules.edit().map(|()| 0),
            Action::Subscribe => rules.subscribe().map(|()| 0),
            Action::Receive => rules.receive(),
            Action::Read => rules.read(),
            Action::KeepConversation => rules.keep_conversation(),
            Action::ReadReceipts => rules.read_receipts(),
            Action::Recall => rules.recall(),
            Action::Moderate => rules.moderate(),
        }?;
        Ok(if key.id.ends_with(CMD_SUFFIX) { 0 } else { floor })
    }

    /// Decides an action of the user `uid`.
    pub fn authorize_user(&self, uid: &Text, key: &ChannelKey, action: Action) -> Access {
        self.authorize(&Actor::from_login_uid(uid.clone()), key, action)
    }

    /// Decides an action that adds content. A system account has the rights of the backend for such actions.
    pub fn authorize_author(&self, actor: &Actor, key: &ChannelKey, action: Action) -> Result<(), ReasonCode> {
        let is_trusted = actor.uid().is_none_or(|uid| self.is_system_account(uid));
        self.authorize(if is_trusted { &Actor::Backend } else { actor }, key, action).map(drop)
    }
}

/// The rules for one user in one state of a channel.
struct Rules<'a> {
    m: &'a Model<'a>,
    uid: &'a Text,
    key: &'a ChannelKey,
    class: ChannelClass,
    channel: Rc<Channel>,
}

impl Rules<'_> {
    fn is_named(&self) -> bool {
        kind::names(self.key, self.uid)
    }

    fn is_member(&self) -> bool {
        self.channel.members.contains_key(self.uid)
    }

    fn is_allowed(&self) -> bool {
        self.channel.allowed.is_empty() || self.channel.allowed.contains(self.uid)
    }

    /// Returns whether this is one of the channel types for which upstream has no record and no flags.
    fn is_implicit(&self) -> bool {
        !self.m.h.strict && matches!(self.class, Agent | CustomerService | Visitors | Info)
    }

    fn require_not_disbanded(&self) -> Result<(), ReasonCode> {
        require(!self.channel.flags.disband || self.is_implicit(), ReasonCode::DISBAND)
    }

    fn require_active(&self) -> Result<(), ReasonCode> {
        require(!self.channel.flags.ban || self.is_implicit(), ReasonCode::BAN).and(self.require_not_disbanded())
    }

    fn reach_counterpart(&self) -> Result<(), ReasonCode> {
        let owner = kind::counterpart(self.key, self.uid);
        owner.map_or(Ok(()), |owner| self.m.reach(self.uid, owner, !self.is_named() && self.is_member()))
    }

    fn send(&self) -> Result<(), ReasonCode> {
        let Self { m, uid, key, class, ref channel } = *self;
        let is_strict = m.h.strict;
        let is_denied = channel.denied.contains(uid);
        require(kind::passes_visitor_rule(key, uid), ReasonCode::NOT_ALLOW_SEND)?;
        // An outsider must not learn the state of a private group.
        require(class != Group || !is_strict || self.is_member() || is_denied, ReasonCode::SUBSCRIBER_NOT_EXIST)?;
        self.require_active()?;
        if class == Person {
            return self.reach_counterpart();
        }
        require(!channel.flags.send_ban, ReasonCode::SEND_BAN)?;
        require(class != Agent || self.is_named(), ReasonCode::NOT_ALLOW_SEND)?;
        let is_for_bot = || class == Agent && kind::counterpart(key, uid).is_some_and(|bot| m.is_system_account(bot));
        require(channel.exists || class == Temp || self.is_implicit() || is_for_bot(), ReasonCode::CHANNEL_NOT_EXIST)?;
        require(!is_denied, ReasonCode::IN_BLACKLIST)?;
        if !self.is_named() {
            let is_open = match class {
                CustomerService => !is_strict,
                Info => !is_strict || channel.flags.allow_comments,
                Room => channel.flags.allow_stranger && channel.flags.allow_comments,
                _ => false,
            };
            require(is_open || self.is_member(), ReasonCode::SUBSCRIBER_NOT_EXIST)?;
            let muted_until = channel.users.get(uid).filter(|_| self.is_member()).and_then(|user| user.muted_until);
            require(!m.is_before(muted_until), ReasonCode::IN_BLACKLIST)?;
            require(self.is_allowed(), ReasonCode::NOT_IN_WHITELIST)?;
            require(!channel.is_announcement || channel.role_of(uid) != Role::Member, ReasonCode::NOT_ALLOW_SEND)?;
        }
        self.reach_counterpart()
    }

    fn edit(&self) -> Result<(), ReasonCode> {
        require(kind::passes_visitor_rule(self.key, self.uid), ReasonCode::NOT_ALLOW_SEND)?;
        self.m.check_bans(self.uid)?;
        self.send()
    }

    fn receive(&self) -> Access {
        if self.is_named() {
            return Ok(0);
        }
        let member = self.channel.members.get(self.uid).filter(|_| !matches!(self.class, Person | Agent));
        member.map(|member| self.channel.floor.max(member.floor)).ok_or(ReasonCode::SUBSCRIBER_NOT_EXIST)
    }

    fn subscribe(&self) -> Result<(), ReasonCode> {
        require(matches!(self.class, Info | Room), ReasonCode::NOT_SUPPORT_CHANNEL_TYPE)?;
        self.require_active()?;
        require(self.channel.exists || self.is_implicit(), ReasonCode::CHANNEL_NOT_EXIST)?;
        require(!self.channel.denied.contains(self.uid), ReasonCode::IN_BLACKLIST)?;
        let is_open = if self.class == Info { self.is_allowed() } else { self.channel.flags.allow_stranger };
        require(is_open && !(self.m.h.strict && kind::is_visitor(self.uid)), ReasonCode::NOT_IN_WHITELIST)
    }

    fn read(&self) -> Access {
        let is_for_members = self.class == Room && self.key.id.ends_with(CMD_SUFFIX);
        if !is_for_members && self.subscribe().is_ok() { Ok(self.channel.floor) } else { self.read_as_participant() }
    }

    /// Like `receive`, but without strict rules any user may read a group that the backend has never created.
    fn read_as_participant(&self) -> Access {
        let names_no_user = matches!(self.class, Group | Temp | Room)
            || (self.class == CustomerService && kind::visitor(self.key).is_none());
        if names_no_user && !self.m.h.strict && !self.channel.exists { Ok(0) } else { self.receive() }
    }

    fn keep_conversation(&self) -> Access {
        if self.class == Info { self.read() } else { self.receive() }
    }

    fn read_receipts(&self) -> Access {
        let floor = self.keep_conversation()?;
        self.require_not_disbanded()?;
        self.reach_counterpart().map(|()| floor)
    }

    /// A muted user may remove a reaction, and a blocked one may not.
    fn recall(&self) -> Access {
        let floor = self.read()?;
        self.require_active()?;
        require(self.reach_counterpart() != Err(ReasonCode::IN_BLACKLIST), ReasonCode::IN_BLACKLIST).map(|()| floor)
    }

    fn moderate(&self) -> Access {
        let floor = if self.class == Info && !self.m.h.strict { self.read() } else { self.read_as_participant() }?;
        self.require_not_disbanded().map(|()| floor)
    }
}
