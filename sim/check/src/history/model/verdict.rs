//! Computes the reason codes that the server may return for a SEND (semantics 4.4, 4.6), given the time range in which
//! the server checked the sender's permissions.

use super::{Maybe, Model};
use crate::history::{BACKEND, History, IntentIx, SendDefect};
use std::collections::BTreeSet;
use wukong_api::ids::kind::{ChannelClass, class};
use wukong_api::ids::{ChannelKey, channel_type as t};
use wukong_api::store::lists::ListKind;
use wukong_proto::ReasonCode;

/// The reason codes that a SEND may receive, collected by evaluating the server's checks in order.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PossibleReasons {
    /// The possible reason codes. Includes `SUCCESS` if the SEND may be accepted.
    pub reasons: BTreeSet<ReasonCode>,
    /// Whether an earlier check certainly decided the outcome, so that later checks are unreachable.
    decided: bool,
}

impl PossibleReasons {
    /// Adds a check that rejects the SEND with `reason`. `fails` says whether the check may have failed.
    fn check(&mut self, fails: Maybe, reason: ReasonCode) {
        if !self.decided && fails.yes {
            self.reasons.insert(reason);
        }
        self.decided |= !fails.no;
    }

    /// Adds a rule that accepts the SEND and skips the remaining checks. `holds` says whether the rule may have
    /// applied.
    fn pass(&mut self, holds: Maybe) {
        if !self.decided && holds.yes {
            self.reasons.insert(ReasonCode::SUCCESS);
        }
        self.decided |= !holds.no;
    }

    /// Returns whether `reason` is one of the possible reason codes.
    #[must_use]
    pub fn allows(&self, reason: ReasonCode) -> bool {
        self.reasons.contains(&reason)
    }
}

/// Returns whether `uid` belongs to a visitor. The uid of a visitor ends with `___vstr`.
#[must_use]
pub fn is_visitor(uid: &str) -> bool {
    uid.ends_with("___vstr")
}

impl Model {
    /// Returns the reason codes that the message `intent` may receive if the server checked the sender's permissions
    /// between `from` and `to`.
    #[must_use]
    pub fn possible_reasons(&self, h: &History, intent: IntentIx, from: u64, to: u64) -> PossibleReasons {
        let i = &h.intents[intent as usize];
        let mut v = PossibleReasons::default();
        let defect_reason = match i.defect {
            SendDefect::Signature => Some(ReasonCode::PAYLOAD_DECODE_ERROR),
            SendDefect::ChannelId => Some(ReasonCode::CHANNEL_ID_ERROR),
            SendDefect::ChannelType => Some(ReasonCode::NOT_SUPPORT_CHANNEL_TYPE),
            SendDefect::Size => Some(ReasonCode::NOT_ALLOW_SEND),
            SendDefect::None | SendDefect::Conflict => None,
        };
        let Some(channel) = i.channel.filter(|_| defect_reason.is_none()) else {
            v.check(Maybe::YES, defect_reason.unwrap_or(ReasonCode::CHANNEL_ID_ERROR));
            return v;
        };
        let c = &h.channels[h.origin(channel) as usize];
        let key = &c.key;
        let uid = &h.users[i.from as usize];
        let unchecked = i.device == BACKEND && !i.check_permissions;
        if !unchecked {
            // A user's own flags, such as a ban, are stored on the person channel whose ID is the uid.
            let user_channel = ChannelKey { id: uid.clone(), kind: t::PERSON };
            let banned = self.flag(&user_channel, |f| f.ban, from, to);
            if i.check_permissions {
                v.check(banned, ReasonCode::BAN);
            } else if !h.hooks.interceptors.is_empty() {
                // A ban closes the user's connections. It also stops a message that waits for an interceptor.
                v.check(Maybe { no: true, ..banned }, ReasonCode::BAN);
            }
            let own = key.kind == t::VISITORS || (key.kind == t::CUSTOMER_SERVICE && c.users.contains(&i.from));
            v.check(Maybe::from_bool(is_visitor(uid) && !own), ReasonCode::NOT_ALLOW_SEND);
            v.check(self.flag(&user_channel, |f| f.send_ban, from, to), ReasonCode::SEND_BAN);
            if self.strict && class(key.kind) == ChannelClass::Group {
                let is_listed =
                    self.is_member(key, uid, from, to).or(self.on_list(key, ListKind::Denied, uid, from, to));
                v.check(is_listed.or(self.is_system(uid, from, to)).not(), ReasonCode::SUBSCRIBER_NOT_EXIST);
            }
        }
        if !self.is_implicit(key.kind) {
            v.check(self.flag(key, |f| f.ban, from, to), ReasonCode::BAN);
            v.check(self.flag(key, |f| f.disband, from, to), ReasonCode::DISBAND);
        }
        // A backend send without `check_permissions` skips the remaining checks.
        v.pass(Maybe::from_bool(unchecked));
        v.pass(self.is_system(uid, from, to));
        if key.kind != t::PERSON {
            v.check(self.flag(key, |f| f.send_ban, from, to), ReasonCode::SEND_BAN);
        }
        self.check_sender(h, i.from, c, (from, to), &mut v);
        v
    }

    /// Adds the checks that depend on the channel type, such as membership and the deny and allow lists.
    fn check_sender(
        &self,
        h: &History,
        from_user: u32,
        c: &crate::history::Channel,
        (from, to): (u64, u64),
        v: &mut PossibleReasons,
    ) {
        let key = &c.key;
        let uid = &h.users[from_user as usize];
        let is_named = c.users.contains(&from_user);
        // The lists of a user also apply to the user's own person channel.
        let other = c.users.iter().copied().find(|u| *u != from_user).or((key.kind == t::PERSON).then_some(from_user));
        let other = other.map(|user| ChannelKey { id: h.users[user as usize].clone(), kind: t::PERSON });
        let is_to_system = other.as_ref().map_or(Maybe::NO, |other| self.is_system(&other.id, from, to));
        v.check(Maybe::from_bool(key.kind == t::AGENT && !is_named), ReasonCode::NOT_ALLOW_SEND);
        if !matches!(key.kind, t::PERSON | t::TEMP) && !self.is_implicit(key.kind) {
            let needs_no_record = Maybe::from_bool(key.kind == t::AGENT).and(is_to_system);
            v.check(self.exists(key, from, to).or(needs_no_record).not(), ReasonCode::CHANNEL_NOT_EXIST);
        }
        let is_member = self.is_member(key, uid, from, to);
        if key.kind != t::PERSON {
            v.check(self.on_list(key, ListKind::Denied, uid, from, to), ReasonCode::IN_BLACKLIST);
            if !is_named {
                v.check(is_member.or(self.accepts_non_members(key, from, to)).not(), ReasonCode::SUBSCRIBER_NOT_EXIST);
                v.check(self.passes_allow_list(key, uid, (from, to)).not(), ReasonCode::NOT_IN_WHITELIST);
            }
        }
        v.pass(is_to_system);
        if let Some(other) = &other {
            v.check(self.on_list(other, ListKind::Denied, uid, from, to), ReasonCode::IN_BLACKLIST);
            let allowed = self.on_list(other, ListKind::Allowed, uid, from, to);
            let whitelist_only =
                self.flag(other, |f| f.whitelist_only, from, to).and(Maybe::from_bool(other.id != *uid));
            v.check(whitelist_only.and(allowed.not()), ReasonCode::NOT_IN_WHITELIST);
            if self.person_whitelist {
                let is_staff = Maybe::from_bool(matches!(key.kind, t::CUSTOMER_SERVICE | t::VISITORS)).and(is_member);
                let allow_stranger = self.flag(other, |f| f.allow_stranger, from, to);
                v.check(allowed.or(allow_stranger).or(is_staff).not(), ReasonCode::NOT_IN_WHITELIST);
            }
            if self.strict && key.kind == t::PERSON {
                v.check(self.flag(other, |f| f.ban, from, to), ReasonCode::BAN);
            }
        }
        v.pass(Maybe::YES);
    }

    /// Returns whether channels of the type `kind` work without a record. They also ignore `ban` and `disband`.
    const fn is_implicit(&self, kind: u8) -> bool {
        !self.strict && matches!(kind, t::CUSTOMER_SERVICE | t::INFO | t::VISITORS | t::AGENT)
    }

    /// Returns whether the allow list of the channel `key` may have been empty or have listed `uid` in `from..=to`.
    fn passes_allow_list(&self, key: &ChannelKey, uid: &str, (from, to): (u64, u64)) -> Maybe {
        let list = self.lists.get(&(key.clone(), ListKind::Allowed));
        list.map_or(Maybe::YES, |list| list.is_empty(from, to).or(list.contains(uid, from, to)))
    }

    /// Returns whether non-members may have been allowed to send to the channel `key` in `from..=to`.
    fn accepts_non_members(&self, key: &ChannelKey, from: u64, to: u64) -> Maybe {
        match key.kind {
            t::CUSTOMER_SERVICE | t::INFO if !self.strict => Maybe::YES,
            t::INFO => self.flag(key, |f| f.allow_comments, from, to),
            t::DATA | t::LIVE => self.flag(key, |f| f.allow_comments && f.allow_stranger, from, to),
            _ => Maybe::NO,
        }
    }
}
