//! A user's read position, settings and receipts in one conversation (semantics 6.3, http-api 7).

use super::messages::View;
use super::{INVALID, Reply, Result, Rule, ensure, expect, require};
use crate::model::execution::Model;
use crate::model::state::{Channel, Conversation, Log, Receipts, Settings};
use std::collections::{BTreeMap, BTreeSet};
use wukong_api::api::{
    ActivateConversation, ApiResponse, ConversationSettingsRow, CursorMove, Floor, MarkRead, MarkReadAsUser,
    MoveCursor, NotifyLevel, ReadConversationFloor, ReadConversationSettings, ReadReceipts, RecordReceipt,
    SetConversationSettings, SyncConversationSettings, SyncReadState,
};
use wukong_api::error::ErrorCode;
use wukong_api::ids::access::resolve;
use wukong_api::ids::channel::CMD_SUFFIX;
use wukong_api::ids::{ChannelKey, channel_type, kind};
use wukong_api::store::access::Action;
use wukong_proto::{Actor, Text};

impl Conversation {
    /// Returns the seq up to which the user has read. A reply counts as reading, unless the user has marked the
    /// conversation as unread since.
    pub fn position(&self, view: &View) -> u64 {
        let replied_to = if view.own_seq > self.marked_seq { view.own_seq } else { 0 };
        self.read_seq.max(self.deleted_to).max(replied_to).min(view.last_seq)
    }

    pub fn unread(&self, view: &View) -> u64 {
        let position = self.position(view);
        let count = view.messages.iter().filter(|message| message.seq > position && message.counts()).count();
        let is_marked = self.marked_seq.min(view.last_seq) > position.max(view.deleted_to);
        (count as u64).max(is_marked.into())
    }

    /// Compares an unread count, which the server may have taken at another moment than it has read the messages.
    pub(super) fn expect_unread(&self, view: &View, actual: u64) -> Result {
        let expected = self.unread(view);
        ensure(actual.abs_diff(expected) <= view.expiring, format_args!("the unread count {expected}, not {actual}"))
    }
}

impl Settings {
    pub fn of(row: &ConversationSettingsRow) -> Self {
        Self { notify: row.notify, mute_until: row.mute_until, pinned: row.pinned }
    }

    /// Returns whether a message causes no notification.
    pub fn is_muted(&self, m: &Model<'_>, is_mention: bool) -> bool {
        let is_wanted = self.notify == NotifyLevel::All || (self.notify == NotifyLevel::Mentions && is_mention);
        let until_ms = self.mute_until.saturating_mul(1_000);
        !is_wanted || (until_ms > 0 && !m.has_passed((until_ms, until_ms)))
    }
}

/// Resolves the channel of a conversation. Returns `None` if the user may not have that conversation.
fn open(m: &Model<'_>, uid: &Text, id: &str, kind: u8) -> Result<Option<ChannelKey>> {
    let key = resolve(uid, id, kind)?;
    require(!key.id.ends_with(CMD_SUFFIX), INVALID)?;
    Ok(m.authorize_user(uid, &key, Action::KeepConversation).is_ok().then_some(key))
}

/// Changes a conversation, and creates it if necessary. Has no effect if the user has left the channel.
fn change(m: &Model<'_>, uid: &Text, key: &ChannelKey, change: impl Fn(&mut Conversation) + 'static) {
    m.update((uid, key), move |c: &mut Conversation| {
        if *c.is_live.get_or_insert(true) {
            let read_seq = c.read_seq;
            change(c);
            c.is_read_seq_in_feed |= c.read_seq != read_seq;
        }
    });
}

fn move_cursor(m: &Model<'_>, uid: &Text, key: &ChannelKey, to: CursorMove, seq_max: u64) {
    let last_seq = m.get::<Log>(key).len() as u64;
    let rewind = |seq: u64, marked_seq: u64| {
        change(m, uid, key, move |c| {
            c.read_seq = seq.max(c.deleted_to);
            c.marked_seq = marked_seq;
        });
    };
    let hide = |seq: u64| {
        m.update((uid, key), move |c: &mut Conversation| {
            c.is_live = c.is_live.or((seq > 0).then_some(true));
            c.deleted_to = c.deleted_to.max(seq);
            c.is_activated = false;
        });
    };
    match to {
        CursorMove::Clear => mark_read(m, uid, key, last_seq.min(seq_max)),
        CursorMove::Unread(0) => rewind(last_seq, 0),
        CursorMove::Unread(count) => {
            let reader = Actor::from_login_uid(uid.clone());
            let view = m.view(&reader, key, m.authorize(&reader, key, Action::KeepConversation), 0);
            let oldest = view.messages.iter().rev().filter(|message| message.counts()).nth(count as usize - 1);
            rewind(oldest.map_or(0, |message| message.seq - 1), view.last_seq);
        }
        CursorMove::ReadTo(seq) => rewind(seq.min(last_seq), 0),
        CursorMove::Delete => hide(last_seq),
        CursorMove::DeleteTo(seq) => hide(seq.min(last_seq)),
    }
}

fn mark_read(m: &Model<'_>, uid: &Text, key: &ChannelKey, seq: u64) {
    change(m, uid, key, move |c| {
        c.read_seq = c.read_seq.max(seq);
        c.marked_seq = 0;
    });
    if !m.privacy(uid).hides_receipts {
        record_receipt(m, uid, key, seq);
    }
}

fn record_receipt(m: &Model<'_>, uid: &Text, key: &ChannelKey, seq: u64) {
    // A public channel must not reveal its readers.
    if seq > 0 && !matches!(key.kind, channel_type::TEMP | channel_type::LIVE | channel_type::INFO) {
        let uid = uid.clone();
        m.update(key, move |receipts: &mut Receipts| {
            receipts.entry(uid.clone()).and_modify(|old| *old = seq.max(*old)).or_insert(seq);
        });
    }
}

impl Rule for MoveCursor {
    fn apply(&self, m: &Model<'_>, _: Reply<'_, Self>) -> Result {
        if let Some(key) = open(m, &self.uid, &self.channel_id, self.channel_type)? {
            move_cursor(m, &self.uid, &key, self.to, u64::MAX);
        }
        Ok(())
    }
}

impl Rule for MarkRead {
    fn apply(&self, m: &Model<'_>, _: Reply<'_, Self>) -> Result {
        if let Some(key) = open(m, &self.uid, &self.channel_id, self.channel_type)? {
            move_cursor(m, &self.uid, &key, CursorMove::Clear, self.seq);
        }
        Ok(())
    }
}

impl Rule for MarkReadAsUser {
    fn apply(&self, m: &Model<'_>, _: Reply<'_, Self>) -> Result {
        let MarkRead { uid, channel_id, channel_type: key_type, seq } = &self.read;
        let key = resolve(uid, channel_id, *key_type)?;
        let is_info = key.kind == channel_type::INFO;
        if open(m, uid, channel_id, *key_type)?.is_none() {
            let is_implicit = is_info || kind::is_two_party(key.kind) || kind::visitor(&key).is_some();
            // The server looks up the record after it has rejected the user.
            let is_known = is_implicit || m.derive(|m| m.get::<Channel>(&key).exists);
            return Ok(require(is_known, ErrorCode::ChannelNotAccessible)?);
        }
        if !(is_info || kind::names(&key, uid)) || !m.get::<Log>(&key).is_empty() {
            move_cursor(m, uid, &key, CursorMove::Clear, *seq);
        }
        Ok(())
    }
}

impl Rule for RecordReceipt {
    fn apply(&self, m: &Model<'_>, reply: Reply<'_, Self>) -> Result {
        let has_access = m.authorize_user(&self.uid, &self.channel, Action::KeepConversation).is_ok();
        let last_seq = has_access.then(|| m.get::<Log>(&self.channel).len() as u64);
        record_receipt(m, &self.uid, &self.channel, self.seq.min(last_seq.unwrap_or(0)));
        reply.expect("the last seq", |seq| *seq, last_seq)
    }
}

impl Rule for ActivateConversation {
    fn apply(&self, m: &Model<'_>, _: Reply<'_, Self>) -> Result {
        if let Some(key) = open(m, &self.uid, &self.channel_id, self.channel_type)? {
            change(m, &self.uid, &key, |c| c.is_activated = true);
        }
        Ok(())
    }
}

impl Rule for ReadConversationFloor {
    fn apply(&self, m: &Model<'_>, reply: Reply<'_, Self>) -> Result {
        let conversation = m.get::<Conversation>((self.locator.actor.login_uid(), &self.locator.resolve()?));
        expect("the floor", *reply.get()?, Floor(conversation.deleted_to))
    }
}

impl Rule for SetConversationSettings {
    fn apply(&self, m: &Model<'_>, _: Reply<'_, Self>) -> Result {
        let key = open(m, &self.uid, &self.channel.id, self.channel.kind)?.ok_or(ErrorCode::ChannelNotAccessible)?;
        let patch = self.patch;
        m.update((&self.uid, &key), move |settings: &mut Settings| {
            settings.notify = patch.notify.unwrap_or(settings.notify);
            settings.mute_until = patch.mute_until.unwrap_or(settings.mute_until);
            settings.pinned = patch.pinned.unwrap_or(settings.pinned);
        });
        Ok(())
    }
}

impl Rule for ReadConversationSettings {
    fn apply(&self, m: &Model<'_>, reply: Reply<'_, Self>) -> Result {
        let rows = reply.get()?;
        expect("the number of rows", rows.len(), self.channels.len())?;
        m.for_each(&Vec::from_iter(self.channels.iter().zip(rows).take(10)), |(channel, row)| {
            let key = resolve(&self.uid, &channel.id, channel.kind).unwrap_or_default();
            expect("the settings", Settings::of(row), *m.get((&self.uid, &key)))
        })
    }
}

/// Checks a page of a user's feed. `entries` returns the channels and values that a response lists.
///
/// Each listed value must be current. After the last page, that also holds for the values of the earlier pages, and for
/// the default value of a channel that no page has listed.
fn check_feed<T: Copy + Default>(
    m: &Model<'_>,
    uid: &Text,
    (reset_required, more): (bool, bool),
    entries: impl Fn(&ApiResponse) -> Vec<(&ChannelKey, T)>,
    check: impl Fn(&ChannelKey, T, bool) -> Result,
) -> Result {
    expect("reset_required", reset_required, m.call().previous.is_none())?;
    let mut known = BTreeMap::new();
    for (age, response) in m.chain().filter_map(|call| call.response.as_ref()).enumerate() {
        for (channel, value) in entries(response) {
            known.entry(resolve(uid, &channel.id, channel.kind)?).or_insert((value, age == 0));
        }
    }
    for key in m.conversation_channels() {
        known.entry(key).or_insert((T::default(), false));
    }
    known.retain(|_, (_, is_listed)| *is_listed || !(more || reset_required));
    m.for_each(&Vec::from_iter(known), |(key, (value, is_listed))| check(key, *value, *is_listed))
}

impl Rule for SyncConversationSettings {
    fn apply(&self, m: &Model<'_>, reply: Reply<'_, Self>) -> Result {
        fn entries(response: &ApiResponse) -> Vec<(&ChannelKey, Settings)> {
            let ApiResponse::SettingsChanges(page) = response else { return Vec::new() };
            page.conversations.iter().map(|(channel, row)| (channel, Settings::of(row))).collect()
        }
        let page = reply.get()?;
        check_feed(m, &self.uid, (page.reset_required, page.more), entries, |key, known, _| {
            expect(&format!("for {} the settings", key.id), known, *m.get((&self.uid, key)))
        })
    }
}

impl Rule for SyncReadState {
    fn apply(&self, m: &Model<'_>, reply: Reply<'_, Self>) -> Result {
        fn entries(response: &ApiResponse) -> Vec<(&ChannelKey, (u64, u64))> {
            let ApiResponse::ReadStateChanges(page) = response else { return Vec::new() };
            page.conversations
                .iter()
                .map(|(channel, read_seq, deleted_to)| (channel, (*read_seq, *deleted_to)))
                .collect()
        }
        let page = reply.get()?;
        check_feed(m, &self.page.uid, (page.reset_required, page.more), entries, |key, known, is_listed| {
            let c = m.get::<Conversation>((&self.page.uid, key));
            let has_read_seq = (is_listed && c.is_live == Some(true)) || c.is_read_seq_in_feed;
            let expected = (if has_read_seq { c.read_seq } else { known.0 }, c.deleted_to);
            expect(&format!("for {} the read and deleted seqs", key.id), known, expected)
        })
    }
}

/// Returns the receipts of a channel. The server reads them page by page, so each of them may be from another moment.
///
/// The response selects the seq of a `listed` user. For any other user, it only matters whether the seq is high enough,
/// so the lowest and the highest one cover all cases.
fn paged_receipts(m: &Model<'_>, key: &ChannelKey, listed: &BTreeMap<&Text, u64>) -> Receipts {
    let versions = m.get_all::<Receipts>(key);
    let uids = BTreeSet::from_iter(versions.iter().flat_map(|receipts| receipts.keys()));
    let seq_of = |uid: &Text| {
        let seqs = BTreeSet::from_iter(versions.iter().map(|receipts| receipts.get(uid).copied()));
        let reported = listed.get(uid).copied().filter(|seq| seqs.contains(&Some(*seq)));
        reported.or_else(|| *if seqs.len() > 1 && m.either() { seqs.first() } else { seqs.last() }?)
    };
    uids.into_iter().filter_map(|uid| Some((uid.clone(), seq_of(uid)?))).collect()
}

impl Rule for ReadReceipts {
    fn apply(&self, m: &Model<'_>, reply: Reply<'_, Self>) -> Result {
        let key = self.locator.resolve()?;
        let actor = &self.locator.actor;
        require(!key.id.ends_with(CMD_SUFFIX), INVALID)?;
        let view = m.view(actor, &key, m.authorize(actor, &key, Action::ReadReceipts), self.floor).require_access()?;
        let message = view.by_seq(self.seq);
        require(self.seq == 0 || message.is_some(), ErrorCode::MessageNotFound)?;
        let page = reply.get()?;
        let listed = BTreeMap::from_iter(page.readers.iter().map(|reader| (&reader.uid, reader.read_seq)));
        let receipts = paged_receipts(m, &key, &listed);
        let is_reader = |uid: &Text, read_seq: u64| {
            // The server looks up the members page by page.
            let member_floor = |m: &Model<'_>| {
                let channel = m.get::<Channel>(&key);
                let member = channel.members.get(uid).filter(|_| !kind::is_two_party(key.kind));
                member.map(|member| channel.floor.max(member.floor))
            };
            let floor = if kind::names(&key, uid) { Some(0) } else { m.derive(member_floor) };
            let seq = message.map_or(read_seq, |message| message.seq);
            let is_other = message.map_or(!actor.is_user(uid), |m| m.from_uid != *uid && m.is_visible_to(uid));
            is_other && read_seq >= seq && floor.is_some_and(|floor| seq > floor)
        };
        let readers = Vec::from_iter(receipts.iter().filter(|(uid, seq)| **uid > self.after && is_reader(uid, **seq)));
        let limit = if self.limit == 0 { 100 } else { self.limit.min(1_000) as usize };
        let actual = Vec::from_iter(page.readers.iter().map(|reader| (&reader.uid, &reader.read_seq)));
        expect("the readers", &actual[..], &readers[..limit.min(readers.len())])?;
        expect("the count", page.count, if self.after.is_empty() { readers.len() as u64 } else { 0 })?;
        ensure(page.next.is_some() == (readers.len() > limit), format_args!("another `next`"))
    }
}
