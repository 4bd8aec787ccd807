//! Models which users have access to a channel (decisions D21).

use super::{Maybe, Model};
use crate::history::{ChannelIx, History};
use wukong_api::ids::channel::{SYSTEM_UID, base_id, base_key};
use wukong_api::ids::{ChannelKey, channel_type};
use wukong_api::store::lists::ListKind;

/// Returns the users whom the id of the channel `key` names: both users of a two-party channel, or the visitor.
fn named_users(key: &ChannelKey) -> Vec<&str> {
    let id = base_id(&key.id);
    match key.kind {
        channel_type::PERSON | channel_type::AGENT => id.split('@').collect(),
        channel_type::CUSTOMER_SERVICE => id.split_once('|').map(|(visitor, _)| visitor).into_iter().collect(),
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
        let is_unlisted = if is_private { Maybe::NO } else { self.exists(key, from, to).not() };
        self.takes_part(key, uid, (from, to)).or(is_unlisted).or(self.is_open(h, channel, (from, to)))
    }

    /// Returns whether `channel` may have been open to all readers in `from..=to` (semantics 5.11.1).
    fn is_open(&self, h: &History, channel: ChannelIx, (from, to): (u64, u64)) -> Maybe {
        let c = &h.channels[channel as usize];
        if c.origin.is_some() || !matches!(c.key.kind, channel_type::DATA | channel_type::LIVE) {
            return Maybe::NO;
        }
        let has_level = if h.has_upgrade { Maybe::ANY } else { Maybe::YES };
        let allow_list = self.lists.get(&(c.key.clone(), ListKind::Allowed));
        let is_closed = self.flag(&c.key, |flags| flags.ban || flags.disband, from, to);
        let allows_all = self.flag(&c.key, |flags| flags.allow_stranger, from, to).and(is_closed.not());
        has_level.and(allows_all).and(allow_list.map_or(Maybe::YES, |list| list.is_empty(from, to)))
    }

    /// Returns whether `uid` may have been allowed to keep a conversation for the channel `key` in `from..=to`.
    fn takes_part(&self, key: &ChannelKey, uid: &str, (from, to): (u64, u64)) -> Maybe {
        if ["", SYSTEM_UID].contains(&uid) || key.kind == channel_type::INFO || named_users(key).contains(&uid) {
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
