//! The messages that a reader sees, and the requests that read them (http-api 4.5 to 4.10, 5).

use super::access::Access;
use super::{Failure, INVALID, Reply, Result, Rule, ensure, expect, limit, require};
use crate::history::requests::StoredMessage;
use crate::model::execution::Model;
use crate::model::state::{Deleted, Log, Update, Updates};
use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::Arc;
use wukong_api::api::{
    Authorize, ChannelLocator, EventRequest, EventSync, FindMessages, Floor, LastMessage, MessagePage, MessageSync,
};
use wukong_api::error::{ErrorCode, Refusal};
use wukong_api::ids::access::{has_backend_rights, resolve};
use wukong_api::ids::{ChannelKey, channel};
use wukong_api::store::Record;
use wukong_api::store::access::Action;
use wukong_api::store::updates::RECALLED_PAYLOAD;
use wukong_proto::{Actor, Text};

/// A message with its current version.
#[derive(Clone)]
pub(in crate::model) struct Message {
    pub stored: Arc<StoredMessage>,
    pub update: Rc<Update>,
    /// The updates of the channel at each moment of the call.
    concurrent_updates: Rc<[Rc<Updates>]>,
}

impl std::ops::Deref for Message {
    type Target = Record;

    fn deref(&self) -> &Record {
        &self.stored.record
    }
}

impl Message {
    pub fn content(&self) -> &[u8] {
        let newest = self.update.edits.last().map_or(&self.payload, |(_, payload)| payload);
        if self.update.is_recalled { RECALLED_PAYLOAD } else { newest }
    }

    /// Returns whether the message is included in unread counts.
    pub fn counts(&self) -> bool {
        !self.is_silent && !self.update.is_recalled
    }

    /// Returns whether the message can have reactions and a pin.
    pub fn is_referable(&self) -> bool {
        !self.update.is_recalled && !self.flags.sync_once()
    }

    /// Returns whether `record` is a version that this message had at some moment of the call.
    fn had_version(&self, record: &Record) -> bool {
        let mut versions = self.concurrent_updates.iter().map(|all| all.get(&self.seq).cloned().unwrap_or_default());
        versions.any(|update| Self { update, ..self.clone() }.expect_same(record).is_ok())
    }

    /// Compares a returned record with this message.
    pub fn expect_same(&self, record: &Record) -> Result {
        let identity = |r: &Record| (r.seq, r.message_id, r.from_uid.clone(), r.client_msg_no.clone(), r.expire);
        expect("the message", identity(record), identity(self))?;
        expect("the audience", record.audience(), self.audience())?;
        let version = (self.seq, self.update.version(), self.update.is_recalled);
        expect("the seq, version and recall", (record.seq, record.version(), record.is_recalled()), version)?;
        ensure(record.payload == self.content(), format_args!("the payload {}", self.content().escape_ascii()))
    }
}

/// A channel's log as one reader sees it.
pub(in crate::model) struct View {
    pub has_access: bool,
    pub floor: u64,
    pub last_seq: u64,
    /// The highest seq that the reader has sent, even if that message is deleted.
    pub own_seq: u64,
    /// The seq up to which all messages are deleted or below the floor.
    pub deleted_to: u64,
    /// The visible messages in ascending order.
    pub messages: Vec<Message>,
    /// Whether a page can be shorter than its limit, because it skips expired messages or has large ones.
    pub has_short_pages: bool,
    /// The number of messages that expire during the call, so that a part of the response may still have them.
    pub expiring: u64,
}

impl View {
    pub fn require_access(self) -> Result<Self> {
        require(self.has_access, ErrorCode::ChannelNotAccessible)?;
        Ok(self)
    }

    pub fn by_seq(&self, seq: u64) -> Option<&Message> {
        self.messages.binary_search_by_key(&seq, |message| message.seq).ok().map(|index| &self.messages[index])
    }

    pub fn by_id(&self, id: i64) -> Option<&Message> {
        self.messages.iter().find(|message| message.message_id == id)
    }

    /// Checks that `record` is a visible message.
    pub fn expect_visible(&self, record: &Record) -> Result<&Message> {
        let message = self.by_seq(record.seq);
        let message = message.ok_or_else(|| Failure::Mismatch(format!("no message with seq {}", record.seq)))?;
        message.expect_same(record).map(|()| message)
    }
}

/// Compares returned records with messages.
pub(super) fn expect_messages<'a>(records: &[&Record], messages: impl IntoIterator<Item = &'a Message>) -> Result {
    let messages = Vec::from_iter(messages);
    expect("the seqs", Vec::from_iter(records.iter().map(|r| r.seq)), messages.iter().map(|m| m.seq).collect())?;
    // The edits of several messages are loaded in pages, so their versions may be from different moments.
    messages.iter().zip(records).try_for_each(|(message, record)| {
        message.expect_same(record).or_else(|error| require(records.len() > 1 && message.had_version(record), error))
    })
}

/// Returns the bounds of the time at which a message expires, in Unix milliseconds. `None` means never.
fn expiry_ms(stored: &StoredMessage) -> Option<(u64, u64)> {
    let (earliest, latest) = stored.timestamp_ms;
    let lifetime_ms = u64::from(stored.record.expire) * 1_000;
    (lifetime_ms > 0).then_some((earliest + lifetime_ms, latest + lifetime_ms))
}

impl Model<'_> {
    /// Reads a channel with the given access. A user without access sees only the messages addressed to that user.
    pub fn view(&self, reader: &Actor, key: &ChannelKey, access: Access, floor: u64) -> View {
        let log = self.get::<Log>(key);
        let deleted = self.get::<Deleted>(key);
        let updates = self.get::<Updates>(key);
        let floor = floor.max(access.unwrap_or(0));
        let last_seq = log.len() as u64;
        let own = log.iter().rfind(|stored| reader.is_user(&stored.record.from_uid));
        let mut view = View {
            has_access: access.is_ok(),
            floor,
            last_seq,
            own_seq: own.map_or(0, |stored| stored.record.seq),
            deleted_to: (floor.min(last_seq)..last_seq).find(|seq| !deleted.contains(&(seq + 1))).unwrap_or(last_seq),
            messages: Vec::new(),
            has_short_pages: false,
            expiring: 0,
        };
        let original = Rc::default();
        let concurrent_updates = Rc::<[_]>::from(self.get_all::<Updates>(key));
        for stored in log.iter().filter(|stored| stored.record.seq > floor && !deleted.contains(&stored.record.seq)) {
            let record = &stored.record;
            let is_visible = match record.audience() {
                [] => view.has_access,
                _ => has_backend_rights(reader) || record.is_visible_to(reader.login_uid()),
            };
            let expiry = expiry_ms(stored).filter(|_| is_visible);
            let has_expired = expiry.is_some_and(|expiry| self.has_passed(expiry));
            view.expiring += u64::from(expiry.is_some_and(|expiry| self.overlaps_call(expiry)));
            let update = updates.get(&record.seq).unwrap_or(&original).clone();
            let message = Message { stored: stored.clone(), update, concurrent_updates: concurrent_updates.clone() };
            view.has_short_pages |= has_expired || record.payload.len().max(message.content().len()) > 100_000;
            view.messages.extend((is_visible && !has_expired).then_some(message));
        }
        view
    }

    /// Reads a channel as `reader`. `floor` hides further messages.
    pub fn read(&self, reader: &Actor, key: &ChannelKey, floor: u64) -> View {
        self.view(reader, key, self.authorize(reader, key, Action::Read), floor)
    }
}

fn expect_reactions(m: &Model<'_>, page: &MessagePage, reader: &Actor, key: &ChannelKey) -> Result {
    let referable = page.messages.iter().filter(|record| !record.is_recalled() && !record.flags.sync_once());
    m.expect_summaries(&page.reactions, reader, key, referable.map(|record| record.seq))
}

impl Rule for MessageSync {
    fn apply(&self, m: &Model<'_>, reply: Reply<'_, Self>) -> Result {
        let key = resolve(self.actor.login_uid(), &self.channel_id, self.channel_type)?;
        let page = reply.get()?;
        let view = m.read(&self.actor, &key, self.floor);
        let is_ascending = self.pull_up && (self.start, self.end) != (0, 0);
        let seqs = match (self.start, self.end) {
            (0, 0) => 1..=view.last_seq,
            (start, 0) if is_ascending => start..=view.last_seq,
            (start, end) if is_ascending => start..=view.last_seq.min(end - 1),
            (start, end) => end.saturating_add(1)..=start.min(view.last_seq),
        };
        let selected = Vec::from_iter(view.messages.iter().filter(|message| seqs.contains(&message.seq)));
        let limit = if self.limit <= 0 { 100 } else { self.limit.min(10_000) as usize };
        let count = if view.has_short_pages { page.messages.len().clamp(1, limit) } else { limit }.min(selected.len());
        let returned = if is_ascending { &selected[..count] } else { &selected[selected.len() - count..] };
        expect_messages(&Vec::from_iter(&page.messages), returned.iter().copied())?;
        let is_complete = count < limit && !view.has_short_pages;
        ensure(page.more || count == selected.len(), format_args!("`more`, because further messages match"))?;
        ensure(!page.more || !is_complete, format_args!("no `more` in a short page"))?;
        ensure(page.deleted_to <= view.deleted_to, format_args!("deleted_to {} or less", view.deleted_to))?;
        // A client requests a gap in its history only once, so it gets a placeholder for each seq that it cannot read.
        let has_placeholders = self.start > 0 && self.end > 0 && view.has_access;
        let is_gap = |seq: &u64| has_placeholders && *seq > 0 && seqs.contains(seq) && view.by_seq(*seq).is_none();
        let placeholders = &page.placeholders.seqs;
        let surplus = placeholders.runs().iter().cloned().flatten().find(|seq| !is_gap(seq));
        expect("a wrong placeholder", surplus, None)?;
        let between = returned.first().map_or(1, |first| first.seq)..=returned.last().map_or(0, |last| last.seq);
        let mut covered = if is_complete { seqs.clone() } else { between };
        expect("a missing placeholder", covered.find(|seq| is_gap(seq) && !placeholders.contains(*seq)), None)?;
        expect_reactions(m, page, &self.actor, &key)
    }
}

/// Returns whether each of `records` is in one of several `answers`, and all that these have in common is in `records`.
fn is_mixture(records: &[&Record], answers: &[Vec<Message>]) -> bool {
    let is_possible = |record: &Record| {
        answers.iter().flatten().any(|message| message.seq == record.seq && message.expect_same(record).is_ok())
    };
    let is_complete = |seq: u64| {
        let count = records.iter().filter(|record| record.seq == seq).count();
        answers.iter().any(|answer| answer.iter().filter(|message| message.seq == seq).count() <= count)
    };
    let [first, _, ..] = answers else { return false };
    BTreeSet::from_iter(first.iter().map(|message| message.seq)).into_iter().all(is_complete)
        && records.iter().all(|record| is_possible(record))
}

impl Rule for FindMessages {
    fn apply(&self, m: &Model<'_>, reply: Reply<'_, Self>) -> Result {
        limit(self.seqs.len() + self.ids.len() + self.client_msg_nos.len(), 1_000)?;
        let key = self.locator.resolve()?;
        let page = reply.get()?;
        let find = |m: &Model<'_>| {
            let view = m.read(&self.locator.actor, &key, 0);
            let by_number = |no: &Text| Vec::from_iter(view.messages.iter().filter(|m| m.client_msg_no == *no));
            let mut found = Vec::from_iter(self.seqs.iter().filter_map(|seq| view.by_seq(*seq)));
            found.extend(self.ids.iter().filter_map(|id| view.by_id(*id)));
            found.extend(self.client_msg_nos.iter().flat_map(by_number));
            found.retain(|message| self.from_uid.is_empty() || message.from_uid == self.from_uid);
            found.truncate(if page.more && view.has_short_pages { page.messages.len().max(1) } else { usize::MAX });
            Vec::from_iter(found.into_iter().cloned())
        };
        let mut found = find(m);
        let mut records = Vec::from_iter(&page.messages);
        // The messages of different senders with the same `client_msg_no` have no order.
        if !self.client_msg_nos.is_empty() {
            found.sort_by_key(|message| message.seq);
            records.sort_by_key(|record| record.seq);
        }
        // Messages are loaded in batches, so those that change or expire during the call may be from different moments.
        expect_messages(&records, &found)
            .or_else(|error| is_mixture(&records, &m.possible(m.context.window, find)).then_some(()).ok_or(error))?;
        expect_reactions(m, page, &self.locator.actor, &key)
    }
}

impl Rule for LastMessage {
    fn apply(&self, m: &Model<'_>, reply: Reply<'_, Self>) -> Result {
        let view = m.read(&self.locator.actor, &self.locator.resolve()?, 0);
        let page = reply.get()?;
        let newest = view.messages.last();
        expect("the last seq", page.end, if view.has_access { view.last_seq } else { newest.map_or(0, |m| m.seq) })?;
        expect_messages(&Vec::from_iter(&page.messages), newest)
    }
}

impl Rule for Authorize {
    fn apply(&self, m: &Model<'_>, reply: Reply<'_, Self>) -> Result {
        let floor = m.authorize(&self.locator.actor, &self.locator.resolve()?, self.action).map_err(|_| INVALID)?;
        expect("the floor", *reply.get()?, Floor(floor))
    }
}

/// Returns whether `reader` sees a message or a command of the channel that `matches` and is not recalled.
fn can_stream(m: &Model<'_>, reader: &Actor, key: &ChannelKey, matches: impl Fn(&Record) -> bool) -> bool {
    let commands = ChannelKey { id: channel::command_id(&key.id), kind: key.kind };
    let has_message = |key| m.read(reader, key, 0).messages.iter().any(|m| matches(m) && !m.update.is_recalled);
    has_message(key) || has_message(&commands)
}

/// The `stream_events` oracle checks the content of the lanes. The model checks only which messages have any.
impl Rule for EventRequest {
    fn apply(&self, m: &Model<'_>, reply: Reply<'_, Self>) -> Result {
        if reply.0.is_none() {
            let refusals = [Refusal::MessageNotFound, Refusal::MessageGone, Refusal::StreamClosed, INVALID];
            return Err(refusals[m.choose(refusals.len())].clone().into());
        }
        let from_uid = &reply.get()?.from_uid;
        let key = channel::stored_key(from_uid, &self.channel_id, self.channel_type).map_err(|_| INVALID)?;
        let is_target = |record: &Record| record.client_msg_no == self.client_msg_no && record.from_uid == *from_uid;
        require(can_stream(m, &Actor::Backend, &key, is_target), Refusal::MessageGone)?;
        ensure(self.from_uid.is_empty() || self.from_uid == *from_uid, format_args!("the sender of the request"))
    }
}

impl Rule for EventSync {
    fn apply(&self, m: &Model<'_>, reply: Reply<'_, Self>) -> Result {
        let key = match &self.actor {
            Actor::Backend => channel::stored_key_for_read(&self.from_uid, &self.channel_id, self.channel_type).ok(),
            actor => ChannelLocator::new(actor.clone(), self.channel_id.clone(), self.channel_type).resolve().ok(),
        };
        let key = key.ok_or(INVALID)?;
        let has_number = |record: &Record| record.client_msg_no == self.client_msg_no;
        let is_ambiguous = m.get::<Log>(&key).iter().filter(|stored| has_number(&stored.record)).count() > 1;
        require(!is_ambiguous || m.either(), INVALID)?;
        let lanes = &reply.get()?.lanes;
        let shows_private = self.include_private && has_backend_rights(&self.actor);
        ensure(shows_private || !lanes.iter().any(|lane| lane.is_private()), format_args!("no private lane"))?;
        ensure(lanes.is_empty() || can_stream(m, &self.actor, &key, has_number), format_args!("no lanes"))
    }
}
