//! Reasons that a SEND may be given (semantics 4.4, 4.6), over the span in which it was judged.

use super::{Maybe, Model};
use crate::history::{BACK_END, History, IntentIx, Wrong};
use std::collections::BTreeSet;
use wukong_api::ids::{ChannelKey, channel_type as t};
use wukong_api::store::lists::List;
use wukong_proto::ReasonCode;

/// Reasons in the order of the checks, as far as they may be reached.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Verdict {
    pub may: BTreeSet<ReasonCode>,
    over: bool,
}

impl Verdict {
    /// A check that refuses when `fails` holds.
    fn check(&mut self, fails: Maybe, reason: ReasonCode) {
        if !self.over && fails.yes {
            self.may.insert(reason);
        }
        self.over |= !fails.no;
    }

    /// A rule under which what follows is not asked.
    fn pass(&mut self, holds: Maybe) {
        if !self.over && holds.yes {
            self.may.insert(ReasonCode::SUCCESS);
        }
        self.over |= !holds.no;
    }

    #[must_use]
    pub fn allows(&self, reason: ReasonCode) -> bool {
        self.may.contains(&reason)
    }
}

/// Whether a uid is a visitor's.
#[must_use]
pub fn is_visitor(uid: &str) -> bool {
    uid.ends_with("___vstr")
}

impl Model {
    /// What an intent of a channel may have been told when it was judged between `from` and `to`.
    #[must_use]
    pub fn verdict(&self, h: &History, intent: IntentIx, from: u64, to: u64) -> Verdict {
        let i = &h.intents[intent as usize];
        let mut v = Verdict::default();
        let wrong = match i.wrong {
            Wrong::Signature => Some(ReasonCode::PAYLOAD_DECODE_ERROR),
            Wrong::ChannelId => Some(ReasonCode::CHANNEL_ID_ERROR),
            Wrong::ChannelType => Some(ReasonCode::NOT_SUPPORT_CHANNEL_TYPE),
            Wrong::Size => Some(ReasonCode::NOT_ALLOW_SEND),
            Wrong::Nothing | Wrong::Conflict => None,
        };
        let Some(channel) = i.channel.filter(|_| wrong.is_none()) else {
            v.check(Maybe::YES, wrong.unwrap_or(ReasonCode::CHANNEL_ID_ERROR));
            return v;
        };
        let c = &h.channels[h.origin(channel) as usize];
        let (key, uid) = (&c.key, &h.users[i.from as usize]);
        let device = i.device == BACK_END && !i.checked;
        if !device {
            let person = ChannelKey { id: uid.clone(), kind: t::PERSON };
            if i.checked {
                v.check(self.flag(&person, |f| f.ban, from, to), ReasonCode::BAN);
            }
            let own = key.kind == t::VISITORS || (key.kind == t::CUSTOMER_SERVICE && c.users.contains(&i.from));
            v.check(Maybe::is(is_visitor(uid) && !own), ReasonCode::NOT_ALLOW_SEND);
            v.check(self.flag(&person, |f| f.send_ban, from, to), ReasonCode::SEND_BAN);
        }
        if !matches!(key.kind, t::CUSTOMER_SERVICE | t::INFO | t::VISITORS | t::AGENT) {
            v.check(self.flag(key, |f| f.ban, from, to), ReasonCode::BAN);
            v.check(self.flag(key, |f| f.disband, from, to), ReasonCode::DISBAND);
        }
        // Who was named by the back end itself is asked nothing more.
        v.pass(Maybe::is(device));
        v.pass(self.is_system(uid, from, to));
        if key.kind != t::PERSON {
            v.check(self.flag(key, |f| f.send_ban, from, to), ReasonCode::SEND_BAN);
        }
        self.sender_rule(h, i.from, c, (from, to), &mut v);
        v
    }

    fn sender_rule(
        &self,
        h: &History,
        from_user: u32,
        c: &crate::history::Channel,
        (from, to): (u64, u64),
        v: &mut Verdict,
    ) {
        let (key, uid) = (&c.key, &h.users[from_user as usize]);
        match key.kind {
            t::CUSTOMER_SERVICE | t::INFO => {}
            t::AGENT => v.check(Maybe::is(!c.users.contains(&from_user)), ReasonCode::NOT_ALLOW_SEND),
            t::PERSON => {
                let peer = c.users.iter().copied().find(|u| *u != from_user).unwrap_or(from_user);
                let receiver = ChannelKey { id: h.users[peer as usize].clone(), kind: t::PERSON };
                v.pass(self.is_system(&receiver.id, from, to));
                v.check(self.on(&receiver, List::Denied, uid, from, to), ReasonCode::IN_BLACKLIST);
                let allowed = self.on(&receiver, List::Allowed, uid, from, to);
                let closed = self.flag(&receiver, |f| f.whitelist_only, from, to).and(Maybe::is(peer != from_user));
                v.check(closed.and(allowed.not()), ReasonCode::NOT_IN_WHITELIST);
                if self.whitelist {
                    let anybody = self.flag(&receiver, |f| f.allow_stranger, from, to);
                    v.check(allowed.or(anybody).not(), ReasonCode::NOT_IN_WHITELIST);
                }
            }
            _ => {
                v.pass(Maybe::is(key.kind == t::VISITORS && c.users.contains(&from_user)));
                if !matches!(key.kind, t::TEMP | t::VISITORS) {
                    v.check(self.exists(key, from, to).not(), ReasonCode::CHANNEL_NOT_EXIST);
                }
                v.check(self.on(key, List::Denied, uid, from, to), ReasonCode::IN_BLACKLIST);
                v.check(self.member(key, uid, from, to).not(), ReasonCode::SUBSCRIBER_NOT_EXIST);
                let allowed = self.lists.get(&(key.clone(), List::Allowed));
                if let Some(allowed) = allowed {
                    let barred = allowed.empty(from, to).not().and(allowed.on(uid, from, to).not());
                    v.check(barred, ReasonCode::NOT_IN_WHITELIST);
                }
            }
        }
        v.pass(Maybe::YES);
    }
}
