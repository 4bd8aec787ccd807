//! Models which users have access to a channel (decisions D21).

use super::verdict::is_visitor;
use super::{Maybe, Model};
use crate::history::{ChannelIx, History};
use wukong_api::ids::channel::{SYSTEM_UID, base_id, base_key};
use wukong_api::ids::{ChannelKey, channel_type};
use wukong_api::store::lists::ListKind;

/// Returns the users whom the id of the channel `key` names: both users of a two-party channel, or the visitor.
pub(super) fn named_users(key: &ChannelKey) -> Vec<&str> {
    let id = base_id(&key.id);
    match key.kind {
        channel_type::PERSON | channel_type::AGENT => id.split('@').collect(),
        channel_type::CUSTOMER_SERVICE => id.rsplit_once('|').map(|(visitor, _)| visitor).into_iter().collect(),
        channel_type::VISITORS => vec![id],
        _ => Vec::new(),
    }
}

impl Model {
    /// Returns whether `uid` may have been allowed to read `channel` in `from..=to`.
    #[must_use]
    pub fn has_access(&self, h: &History, channel: ChannelIx, uid: &str, (from, to): (u64, u64)) -> Maybe {
        let key = &base_key(&h.channels[channel as usize].key);
        // A temporary channel gets its member list before its first message.
        let is_private = !named_users(key).is_empty() || self.temp_members.contains_key(&key.id);
        let may_be_unlisted = !self.strict && !is_private && key.kind != channel_type::INFO;
        let is_unlisted = Maybe::from_bool(may_be_unlisted).and(self.exists(key, from, to).not());
        // The command channel of a data or live channel is never open.
        let can_be_open = Maybe::from_bool(h.channels[channel as usize].origin.is_none());
        let is_open = can_be_open.and(self.is_open_to(key, uid, (from, to)));
        self.takes_part(key, uid, (from, to)).or(is_unlisted).or(is_open)
    }

    /// Returns whether channels of the type `kind` work without a record. They also ignore `ban` and `disband`.
    pub(super) const fn is_implicit(&self, kind: u8) -> bool {
        use channel_type::{AGENT, CUSTOMER_SERVICE, INFO, VISITORS};
        !self.strict && matches!(kind, CUSTOMER_SERVICE | INFO | VISITORS | AGENT)
    }

    /// Returns whether the allow list of the channel `key` may have been empty or have listed `uid` in `from..=to`.
    pub(super) fn passes_allow_list(&self, key: &ChannelKey, uid: &str, (from, to): (u64, u64)) -> Maybe {
        let list = self.lists.get(&(key.clone(), ListKind::Allowed));
        list.map_or(Maybe::YES, |list| list.is_empty(from, to).or(list.contains(uid, from, to)))
    }

    /// Returns whether `uid` may have been allowed to read `key` as a non-member in `from..=to` (semantics 5.11.1).
    fn is_open_to(&self, key: &ChannelKey, uid: &str, (from, to): (u64, u64)) -> Maybe {
        let admits_user = match key.kind {
            _ if self.strict && is_visitor(uid) => return Maybe::NO,
            channel_type::INFO => self.passes_allow_list(key, uid, (from, to)),
            channel_type::DATA | channel_type::LIVE => self.flag(key, |flags| flags.allow_stranger, from, to),
            _ => return Maybe::NO,
        };
        let is_closed = self.flag(key, |flags| flags.ban || flags.disband, from, to);
        let is_usable =
            Maybe::from_bool(self.is_implicit(key.kind)).or(self.exists(key, from, to).and(is_closed.not()));
        admits_user.and(is_usable).and(self.on_list(key, ListKind::Denied, uid, from, to).not())
    }

    /// Returns whether a live membership row certainly let `uid` read the channel `key` in `during`. A non-member can
    /// have a row for an info channel, and keeps the row if the channel closes.
    #[must_use]
    pub fn row_gives_access(&self, key: &ChannelKey, uid: &str, during: (u64, u64)) -> bool {
        key.kind != channel_type::INFO || self.takes_part(key, uid, during).is_certain()
    }

    /// Returns whether `uid` may have been allowed to keep a conversation for the channel `key` in `during`.
    fn takes_part(&self, key: &ChannelKey, uid: &str, during: (u64, u64)) -> Maybe {
        if ["", SYSTEM_UID].contains(&uid) {
            return Maybe::YES;
        }
        let is_reader = if key.kind == channel_type::INFO { self.is_open_to(key, uid, during) } else { Maybe::NO };
        self.is_named_or_member(key, uid, during).or(is_reader)
    }

    /// Returns whether the id of the channel `key` names `uid`, or `uid` may have been a member in `from..=to`.
    #[must_use]
    pub fn is_named_or_member(&self, key: &ChannelKey, uid: &str, (from, to): (u64, u64)) -> Maybe {
        if named_users(key).contains(&uid) {
            return Maybe::YES;
        }
        match (key.kind, self.temp_members.get(&key.id)) {
            (channel_type::PERSON | channel_type::AGENT, _) => Maybe::NO,
            (_, Some(members)) => Maybe::from_bool(members.iter().any(|member| member.as_str() == uid)),
            _ => self.is_member(key, uid, from, to),
        }
    }

    /// Removes the cursor changes of users who did not take part in the channel. All list changes must be known.
    pub(super) fn drop_cursor_changes_of_outsiders(&mut self) {
        let mut rows = std::mem::take(&mut self.rows);
        for ((uid, key), changes) in &mut rows {
            changes.retain_mut(|change| change.restrict_cursor_move(|during| self.takes_part(key, uid, during)));
        }
        rows.retain(|_, changes| !changes.is_empty());
        self.rows = rows;
    }
}
