//! The flags and the lists of channels, as the backend changes them (http-api 6).

use super::{INVALID, Reply, Result, Rule, expect, limit, require};
use crate::model::execution::Model;
use crate::model::state::{Channel, Conversation, Log, Member};
use std::collections::{BTreeMap, BTreeSet};
use wukong_api::api::{
    ApiRequest, BlockUsers, ChangeList, Disband, ListChange, ListPage, ReadChannel, ReadList, SendBanVersion,
    SetChannel, SetSendBan,
};
use wukong_api::error::ErrorCode;
use wukong_api::ids::access_rules::HistoryVisibility;
use wukong_api::ids::channel::person_key;
use wukong_api::ids::{ChannelKey, channel_type, kind};
use wukong_api::store::lists::{ChannelFlags, ChannelRecord, ListKind};
use wukong_proto::Text;

impl Channel {
    fn set_flags(&mut self, flags: ChannelFlags) {
        let send_ban = if flags.keep_send_ban { self.flags.send_ban } else { flags.send_ban };
        self.send_ban_version += u64::from(send_ban != self.flags.send_ban);
        let history = flags.history.or(self.flags.history);
        self.flags = ChannelFlags { send_ban, keep_send_ban: false, history, ..flags };
        self.exists = true;
    }

    pub(super) fn expect_record(&self, record: &ChannelRecord, flags: ChannelFlags) -> Result {
        expect("the flags", record.flags, flags)?;
        let counts = ListKind::ALL.map(|list| self.list(list).len() as u64);
        expect("the lengths of the lists", record.lists.map(|list| list.count), counts)?;
        expect("the owner and admins", record.roles.as_ref().map_or(&[][..], |roles| &roles.holders), &self.holders)?;
        expect("is_announcement", record.is_announcement, self.is_announcement)?;
        expect("send_ban_version", record.send_ban_version, self.send_ban_version)
    }

    pub(super) fn expect_page(&self, page: &ListPage, list: ListKind, after: &Text, limit: u32) -> Result {
        let mut uids = self.list(list).into_iter().filter(|uid| *uid > after);
        let expected = Vec::from_iter(uids.by_ref().take(limit.clamp(1, 10_000) as usize));
        expect("the uids", page.entries.iter().map(|entry| &entry.uid).collect(), expected)?;
        expect("more", page.more, uids.next().is_some())
    }
}

/// The state of a channel that new members start with.
#[derive(Clone, Copy)]
pub(super) struct Admission {
    last_seq: u64,
    floor: u64,
    call: Option<usize>,
}

impl Admission {
    fn member(self) -> Member {
        Member { floor: self.floor, added_by: self.call, ..Member::default() }
    }
}

impl Model<'_> {
    pub(super) fn default_history(&self) -> HistoryVisibility {
        if self.h.history_joined { HistoryVisibility::Joined } else { HistoryVisibility::All }
    }

    pub(super) fn admission(&self, key: &ChannelKey) -> Admission {
        let last_seq = self.get::<Log>(key).len() as u64;
        let floor = self.derive(|m| {
            let channel = m.get::<Channel>(key);
            let has_ended = m.h.strict && channel.flags.disband && channel.has_had_members;
            let hides_history = channel.flags.history.unwrap_or(m.default_history()) == HistoryVisibility::Joined;
            if hides_history || has_ended { last_seq } else { channel.floor.max(channel.later_floor) }
        });
        Admission { last_seq, floor, call: self.h.requests.calls.element_offset(self.call()) }
    }

    /// Adds members. The existing messages count as read for them.
    pub(super) fn add_members(&self, key: &ChannelKey, channel: &mut Channel, uids: &[&Text], admission: Admission) {
        channel.has_had_members = true;
        for uid in uids {
            if !channel.members.contains_key(*uid) {
                channel.members.insert((*uid).clone(), admission.member());
                self.join(uid, key, admission.last_seq, true);
            }
        }
    }

    /// Returns whether `uid` is neither banned nor muted, and could therefore manage the group `key`.
    pub(super) fn can_own(&self, uid: &Text, key: &ChannelKey) -> bool {
        self.derive(|m| m.check_bans(uid).is_ok() && !m.is_muted(&m.get::<Channel>(key), uid))
    }

    /// Returns the oldest admin, or else the oldest member, for whom `is_eligible` holds.
    fn oldest(&self, channel: &Channel, is_eligible: impl Fn(&Text) -> bool) -> Option<Text> {
        channel.holders.iter().find(|uid| is_eligible(uid)).cloned().or_else(|| {
            // The servers' clocks decide which call was the earliest. Within one call, the uids decide.
            let members = channel.members.iter().filter(|(uid, _)| !channel.holders.contains(uid) && is_eligible(uid));
            let firsts = BTreeMap::from_iter(members.rev().map(|(uid, member)| (member.added_by, uid.clone())));
            let index = self.choose(firsts.len().max(1));
            firsts.into_values().nth(index)
        })
    }

    /// Returns the member of `channel` who follows the owner: if possible, one who can use the role and who stays.
    fn successor(&self, key: &ChannelKey, channel: &Channel) -> Option<Text> {
        let removed = match &self.call().request {
            ApiRequest::ChangeList(ChangeList { change: ListChange::Remove(uids), .. }) => &uids[..],
            _ => &[],
        };
        let eligible = self.oldest(channel, |uid| !removed.contains(uid) && self.can_own(uid, key));
        eligible.or_else(|| self.oldest(channel, |_| true))
    }

    /// Removes members with their roles, and replaces the owner if necessary.
    pub(super) fn remove_members(&self, key: &ChannelKey, channel: &mut Channel, uids: &[&Text]) {
        let remove = |channel: &mut Channel| {
            channel.members.retain(|uid, _| !uids.contains(&uid));
            channel.holders.retain(|uid| !uids.contains(&uid));
        };
        let holders = channel.holders.clone();
        remove(channel);
        // An admin takes over unchecked at feature level 1, and if the roles change during the call.
        let may_skip_check = || self.h.requests.has_upgrade || self.could(|m| m.get::<Channel>(key).holders != holders);
        if holders.first().is_some_and(|owner| uids.contains(&owner))
            && (channel.holders.is_empty() || !may_skip_check() || self.either())
        {
            // The choice precedes the removal, so it can miss a concurrent change.
            let mut earlier = Channel::clone(&self.get(key));
            remove(&mut earlier);
            let chosen = self.successor(key, &earlier).filter(|uid| channel.members.contains_key(uid));
            if let Some(successor) = chosen.or_else(|| self.successor(key, channel)) {
                channel.holders.retain(|uid| *uid != successor);
                channel.holders.insert(0, successor);
            }
        }
        channel.end_offers_without_role();
        uids.iter().for_each(|uid| self.leave(uid, key));
    }

    fn replace_members(&self, key: &ChannelKey, channel: &mut Channel, uids: &[&Text], admission: Admission) {
        channel.has_had_members = true;
        // The server ends these conversations in the background, unless the users are added again before that.
        if channel.members.keys().any(|uid| !uids.contains(&uid)) && self.either() {
            channel.members.keys().filter(|uid| !uids.contains(uid)).for_each(|uid| self.leave(uid, key));
        }
        channel.members.retain(|uid, _| uids.contains(&uid));
        channel.holders.retain(|uid| uids.contains(&uid));
        channel.end_offers_without_role();
        for uid in uids {
            channel.members.entry((*uid).clone()).or_insert_with(|| admission.member());
            self.join(uid, key, admission.last_seq, false);
        }
    }

    fn join(&self, uid: &Text, key: &ChannelKey, last_seq: u64, is_added: bool) {
        let is_named = kind::names(key, uid);
        self.update_eventually((uid, key), move |c: &mut Conversation| {
            if c.is_live != Some(true) && !(is_named && last_seq > 0) {
                *c = Conversation { read_seq: last_seq, deleted_to: c.deleted_to, ..Conversation::default() };
            } else if is_added {
                c.read_seq = c.read_seq.max(last_seq);
                c.is_read_seq_in_feed = false;
            }
            c.is_live = Some(true);
            c.has_joined = true;
        });
    }

    fn leave(&self, uid: &Text, key: &ChannelKey) {
        if !kind::names(key, uid) {
            self.update_eventually((uid, key), |c: &mut Conversation| c.is_live = Some(false));
        }
    }
}

impl Rule for SetChannel {
    fn apply(&self, m: &Model<'_>, _: Reply<'_, Self>) -> Result {
        let Self { channel: key, flags } = self;
        limit(key.id.len(), 255)?;
        if flags.ban && key.kind == channel_type::PERSON {
            m.end_registrations(&key.id, |_| true);
        }
        // With strict rules, the members of a new group must not read a disbanded one that had the same ID.
        let may_hide = m.h.strict && !flags.disband && !kind::is_two_party(key.kind);
        let floor = if may_hide && m.get::<Channel>(key).flags.disband { m.get::<Log>(key).len() as u64 } else { 0 };
        let flags = *flags;
        m.update(key, move |channel: &mut Channel| {
            channel.floor = channel.floor.max(if channel.flags.disband { floor } else { 0 });
            channel.set_flags(flags);
        });
        Ok(())
    }
}

impl Rule for Disband {
    fn apply(&self, m: &Model<'_>, _: Reply<'_, Self>) -> Result {
        m.update(&self.channel, |channel: &mut Channel| channel.flags.disband = channel.exists);
        Ok(())
    }
}

impl Rule for SetSendBan {
    fn apply(&self, m: &Model<'_>, reply: Reply<'_, Self>) -> Result {
        m.modify(&self.channel, |channel: &mut Channel| {
            if self.channel.kind != channel_type::PERSON {
                require(channel.exists, ErrorCode::ChannelNotFound)?;
                require(!channel.flags.disband, ErrorCode::ChannelDisbanded)?;
            }
            let is_expected = self.expected_version.is_none_or(|version| version == channel.send_ban_version);
            require(is_expected, ErrorCode::SendBanConflict)?;
            if channel.flags.send_ban != self.send_ban {
                channel.set_flags(ChannelFlags { send_ban: self.send_ban, ..channel.flags });
            }
            reply.expect("the version", |version| *version, SendBanVersion(channel.send_ban_version))
        })
    }
}

impl Rule for ReadChannel {
    fn apply(&self, m: &Model<'_>, reply: Reply<'_, Self>) -> Result {
        let channel = m.get::<Channel>(&self.channel);
        let record = reply.get()?;
        expect("the existence", record.is_some(), channel.exists)?;
        record.as_ref().map_or(Ok(()), |record| channel.expect_record(record, channel.flags))
    }
}

impl Rule for ChangeList {
    fn apply(&self, m: &Model<'_>, _: Reply<'_, Self>) -> Result {
        let (ListChange::Add(uids) | ListChange::Remove(uids) | ListChange::Set(uids)) = &self.change;
        let uids = Vec::from_iter(BTreeSet::from_iter(uids.iter().filter(|uid| !uid.trim().is_empty())));
        uids.iter().try_for_each(|uid| limit(uid.len(), 120))?;
        let batches = Vec::from_iter(uids.chunks(m.h.page_sizes.command_uids as usize));
        // Only a replacement is atomic, except that its first batch creates the channel.
        if let ListChange::Set(_) = self.change {
            let create = ChangeList { list: ListKind::Denied, change: ListChange::Add(Vec::new()), ..self.clone() };
            let steps = [(self, &uids[..]), (&create, &[])];
            return m.for_each(&steps[..batches.len().clamp(1, 2)], |(change, uids)| change_list(m, change, uids));
        }
        require(!uids.is_empty(), INVALID)?;
        m.for_each(&batches, |uids| change_list(m, self, uids))
    }
}

fn change_list(m: &Model<'_>, ChangeList { channel: key, list, change }: &ChangeList, uids: &[&Text]) -> Result {
    let adds_members = *list == ListKind::Members && !matches!(change, ListChange::Remove(_));
    let admission = adds_members.then(|| m.admission(key));
    m.modify(key, |channel: &mut Channel| {
        channel.exists = true;
        let is_banned = |uid: &Text| channel.users.get(uid).is_some_and(|user| user.is_banned);
        let admitted = Vec::from_iter(uids.iter().copied().filter(|uid| !is_banned(uid)));
        let entries = if *list == ListKind::Denied { &mut channel.denied } else { &mut channel.allowed };
        match (change, admission) {
            (ListChange::Add(_), Some(admission)) => m.add_members(key, channel, &admitted, admission),
            (_, Some(admission)) => m.replace_members(key, channel, &admitted, admission),
            _ if *list == ListKind::Members => m.remove_members(key, channel, uids),
            (ListChange::Add(_), None) => entries.extend(uids.iter().copied().cloned()),
            (ListChange::Remove(_), None) => entries.retain(|uid| !uids.contains(&uid)),
            (ListChange::Set(_), None) => *entries = uids.iter().copied().cloned().collect(),
        }
        Ok(())
    })
}

impl Rule for ReadList {
    fn apply(&self, m: &Model<'_>, reply: Reply<'_, Self>) -> Result {
        m.get::<Channel>(&self.channel).expect_page(reply.get()?, self.list, &self.after, self.limit)
    }
}

impl Rule for BlockUsers {
    fn apply(&self, m: &Model<'_>, _: Reply<'_, Self>) -> Result {
        limit(self.uids.len(), 100)?;
        m.modify(&person_key(&self.uid), |user: &mut Channel| {
            let count = user.denied.len();
            user.exists = true;
            user.denied.extend(self.uids.iter().cloned());
            Ok(require(user.denied.len() <= count.max(1_000), ErrorCode::TooManyBlocked)?)
        })
    }
}
