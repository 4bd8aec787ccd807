//! Conversations: a user's membership rows beside what their channels hold (http-api 7, semantics 6.3, 6.4).
//!
//! All rows are read, page by page. While they fit the answer, their channels are read at once. When there are more, the newest message
//! of each channel is looked at first, and the channels with the newest ones stay.
//!
//! An answer has room for so many bytes, whatever its messages are: each conversation gets its part of what is left when it is read.

use super::several::{Several, last_key, page};
use super::{DAMAGED, Machines, Next, Step, Task, not_served, pages, points};
use crate::api::{ApiAnswer, Conversation, ConversationSync};
use crate::ctx::Ctx;
use crate::error::Refusal;
use crate::ids::{ChannelKey, channel, channel_type, kind};
use crate::limits;
use crate::mail::{ReadAnswer, Want};
use crate::mutants::Mutant;
use crate::store::keys::{self, table};
use crate::store::rows::{Format, Membership};
use crate::store::{Family, Found, Query, Record};
use alloc::boxed::Box;
use alloc::vec::Vec;
use bytes::Bytes;
use core::cmp::Reverse;
use wukong_proto::Text;

/// Older than any message.
const NOTHING: (u64, i64) = (0, 0);

/// One row that is being read.
#[derive(Clone, Debug)]
struct Row {
    channel: ChannelKey,
    client_id: Text,
    membership: Membership,
    /// The client's own last seq of this channel.
    client_seq: Option<u64>,
    /// When the newest message that is shown came, `NOTHING` if none is; unknown before it was looked at.
    newest: Option<(u64, i64)>,
    answer: Option<Box<ReadAnswer>>,
    /// Bytes that it may bring, while it is being read.
    part: usize,
}

impl Row {
    const fn new(channel: ChannelKey, client_id: Text, membership: Membership) -> Self {
        Self { channel, client_id, membership, client_seq: None, newest: None, answer: None, part: 0 }
    }
}

/// What is asked for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Asked {
    /// The conversations with the newest messages.
    Newest,
    /// Exactly these, in this order, whatever they hold.
    Listed,
    /// The names of all channels.
    Channels,
    /// So many names, in the order of their rows.
    Page(usize),
}

/// What the reads under way are for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    /// To see which rows stay: those from this one on were not looked at.
    Looking(usize),
    Reading,
}

/// A list of conversations on its way.
#[derive(Clone, Debug)]
pub(super) struct Sync {
    query: ConversationSync,
    asked: Asked,
    rows: Vec<Row>,
    /// The last row that was read, if there are more.
    behind: Option<Bytes>,
    phase: Phase,
    reads: Several,
    /// Of the messages read so far.
    bytes: usize,
    /// Of the parts of those that are being read.
    promised: usize,
    /// There was no room for conversations that are as old.
    cut: Option<(u64, i64)>,
}

pub(super) fn sync(m: &mut Machines<'_>, call: u64, mut query: ConversationSync) -> Step {
    query.msg_count = query.msg_count.min(limits::CONVERSATION_MESSAGES_MAX);
    query.last_seqs.sort_unstable();
    channel::check_uid(&query.uid).map_err(Refusal::invalid)?;
    if query.msg_count < 1 {
        return Ok(Next::Answer(ApiAnswer::Conversations(Vec::new())));
    }
    let sync = Sync::new(query, Asked::Newest, Vec::new());
    if sync.span(m).0 > limits::CONVERSATIONS_PAGED_MAX {
        return Ok(Next::Answer(ApiAnswer::Conversations(Vec::new())));
    }
    sync.load(m, call)
}

pub(super) fn channels(m: &mut Machines<'_>, call: u64, uid: Text) -> Step {
    channel::check_uid(&uid).map_err(Refusal::invalid)?;
    let query = ConversationSync { uid, msg_count: 1, ..ConversationSync::default() };
    Sync::new(query, Asked::Channels, Vec::new()).load(m, call)
}

pub(super) fn channels_behind(
    m: &mut Machines<'_>,
    call: u64,
    uid: Text,
    after: Option<&ChannelKey>,
    limit: u32,
) -> Step {
    channel::check_uid(&uid).map_err(Refusal::invalid)?;
    let behind = after.map(|channel| keys::membership(m.slot_of(&uid), &uid, channel));
    let most = limit.clamp(1, limits::LIST_PAGE_MAX + 1) as usize;
    let query = ConversationSync { uid, ..ConversationSync::default() };
    Sync { behind, ..Sync::new(query, Asked::Page(most), Vec::new()) }.load(m, call)
}

pub(super) fn by_channels(m: &mut Machines<'_>, call: u64, uid: Text, channels: &[(Text, u8)], msg_count: i64) -> Step {
    channel::check_uid(&uid).map_err(Refusal::invalid)?;
    if channels.len() > limits::FIND_MAX {
        return Err(Refusal::invalid("at most 1000 channels may be asked for at once"));
    }
    let slot = m.slot_of(&uid);
    if !m.slots.leads(slot) {
        return Err(Refusal::Busy);
    }
    let msg_count = if msg_count <= 0 { limits::BY_CHANNELS_MESSAGES } else { msg_count };
    let msg_count = msg_count.min(limits::CONVERSATION_MESSAGES_MAX);
    let mut rows = Vec::new();
    for (client_id, kind) in channels {
        let channel = channel::read_form(&uid, client_id, *kind).map_err(|_| not_served())?;
        rows.push(Row::new(channel, client_id.clone(), Membership::default()));
    }
    if rows.is_empty() {
        return Ok(Next::Answer(ApiAnswer::Conversations(Vec::new())));
    }
    let get = |row: &Row| Query::Get { family: Family::Meta, key: keys::membership(slot, &uid, &row.channel) };
    m.load(call, rows.iter().map(get).collect::<Vec<_>>());
    let query = ConversationSync { uid, msg_count, ..ConversationSync::default() };
    Ok(Next::Wait(Task::Conversations(Box::new(Sync::new(query, Asked::Listed, rows)))))
}

impl Sync {
    fn new(query: ConversationSync, asked: Asked, rows: Vec<Row>) -> Self {
        let (phase, reads) = (Phase::Looking(0), Several::default());
        Self { query, asked, rows, behind: None, phase, reads, bytes: 0, promised: 0, cut: None }
    }

    /// The next page of the user's rows.
    fn load(self, m: &mut Machines<'_>, call: u64) -> Step {
        let rows = page(m, table::MEMBERSHIP, &self.query.uid, self.behind.as_ref())?;
        m.load(call, [rows]);
        Ok(Next::Wait(Task::Conversations(Box::new(self))))
    }

    /// Rows were read.
    pub fn on_rows(mut self: Box<Self>, m: &mut Machines<'_>, call: u64, found: Option<Vec<Found>>) -> Step {
        if self.asked == Asked::Listed {
            for (row, stored) in self.rows.iter_mut().zip(points(found)?) {
                let m = stored.map(|r| Membership::decode(&r)).transpose().map_err(|_| DAMAGED)?;
                row.membership = m.filter(|m| m.live).unwrap_or_default();
            }
            return self.read(m, call);
        }
        let (found, more) = pages(found)?.pop().ok_or(DAMAGED)?;
        self.behind = last_key(m, &found, more)?;
        for (key, row) in found {
            let channel = keys::parse_membership(&key, &self.query.uid).ok_or(DAMAGED)?;
            let membership = Membership::decode(&row).map_err(|_| DAMAGED)?;
            if !membership.live || !kind::of(channel.kind).listed {
                continue;
            }
            let row = match self.asked {
                Asked::Channels | Asked::Page(_) => Some(Row::new(channel, Text::default(), membership)),
                _ => admit_row(&self.query, channel, membership),
            };
            self.rows.extend(row);
        }
        let Asked::Page(most) = self.asked else { return self.sift(m, call) };
        if self.rows.len() < most && self.behind.is_some() {
            return self.load(m, call);
        }
        let channels = self.rows.into_iter().take(most).map(|row| row.channel).collect();
        Ok(Next::Answer(ApiAnswer::Channels(channels)))
    }

    /// Of the conversations by their newest messages: how many come before the answer, and how many it may hold.
    fn span(&self, m: &Machines<'_>) -> (usize, usize) {
        if self.query.page <= 0 {
            return (0, m.ctx.config.conversations_max as usize);
        }
        let size = if self.query.page_size <= 0 { 100 } else { self.query.page_size.min(500) } as usize;
        let skip = usize::try_from(self.query.page - 1).unwrap_or(usize::MAX).saturating_mul(size);
        (skip, size)
    }

    /// A page of rows is there: while more were read than the answer may hold, those with the newest messages stay.
    fn sift(mut self: Box<Self>, m: &mut Machines<'_>, call: u64) -> Step {
        let (skip, take) = self.span(m);
        let skip = m.ctx.plant(Mutant::ConversationsPageLate, skip, skip + usize::from(skip > 0));
        if self.rows.len() > take && self.rows.iter().any(|row| row.newest.is_none()) {
            // Those that stayed stand before those of this page.
            let known = self.rows.iter().take_while(|row| row.newest.is_some()).count();
            (self.phase, self.reads) = (Phase::Looking(known), Several::default());
            self.ask(m, call);
            return Ok(Next::Wait(Task::Conversations(self)));
        }
        if self.behind.is_some() {
            return self.load(m, call);
        }
        if self.rows.len() > take || skip > 0 {
            self.rows.sort_unstable_by_key(|row| Reverse(row.newest));
            self.rows = self.rows.into_iter().skip(skip).take(take).collect();
        }
        self.read(m, call)
    }

    /// All rows were looked at: what has nothing to show takes nobody's place.
    fn looked(mut self: Box<Self>, m: &mut Machines<'_>, call: u64) -> Step {
        if self.asked == Asked::Newest {
            self.rows.retain(|row| row.newest != Some(NOTHING));
        }
        let (skip, take) = self.span(m);
        let kept = skip + take;
        if self.rows.len() > kept {
            self.rows.select_nth_unstable_by_key(kept, |row| Reverse(row.newest));
            self.rows.truncate(kept);
        }
        self.sift(m, call)
    }

    /// The rows are those of the answer: their channels are read.
    fn read(mut self: Box<Self>, m: &mut Machines<'_>, call: u64) -> Step {
        if self.asked == Asked::Channels {
            let mut channels: Vec<ChannelKey> = self.rows.into_iter().map(|row| row.channel).collect();
            channels.sort_unstable();
            return Ok(Next::Answer(ApiAnswer::Channels(channels)));
        }
        if self.rows.is_empty() {
            return Ok(Next::Answer(ApiAnswer::Conversations(Vec::new())));
        }
        (self.phase, self.reads) = (Phase::Reading, Several::default());
        self.ask(m, call);
        Ok(Next::Wait(Task::Conversations(self)))
    }

    /// Channels are read, as many as may be at once.
    fn ask(&mut self, m: &mut Machines<'_>, call: u64) {
        let first = if let Phase::Looking(first) = self.phase { first } else { 0 };
        while let Some(at) = self.reads.next(&m.ctx.config.pages, self.rows.len() - first) {
            let row = &self.rows[first + at];
            let listed = self.asked == Asked::Listed;
            let from = if listed { floor(&row.membership) + 1 } else { lower_bound(&self.query, row) };
            let from = m.ctx.plant(Mutant::DeletedShown, from, 0);
            let count = self.query.msg_count as u64;
            let (part, channel) = ((first + at) as u32, row.channel.clone());
            if self.phase != Phase::Reading {
                m.read(call, part, channel, &self.query.uid, Want::Latest { from, count });
                continue;
            }
            let read_to = row.membership.read_seq.max(floor(&row.membership));
            // What else a channel holds can be read there.
            let left = limits::CONVERSATION_BYTES_MAX.saturating_sub(self.bytes + self.promised);
            let bytes = left / (self.rows.len() - at);
            (self.promised, self.rows[at].part) = (self.promised + bytes, bytes);
            let want = Want::Newest { from, count, read_to, bytes: bytes as u32 };
            m.read_with_events(call, part, channel, &self.query.uid, want);
        }
    }

    /// Keeps what was read of a channel, as far as there is room.
    fn keep(&mut self, at: usize, answer: Box<ReadAnswer>) -> Result<(), Refusal> {
        let Some(row) = self.rows.get_mut(at) else { return Ok(()) };
        self.promised -= core::mem::take(&mut row.part);
        if self.cut.is_some_and(|cut| answer.records.last().is_some_and(|r| r.came() <= cut)) {
            return Ok(());
        }
        self.bytes += answer.bytes();
        row.answer = Some(answer);
        if self.bytes <= limits::CONVERSATION_NEWEST_BYTES {
            return Ok(());
        }
        self.bytes -= self.rows.iter_mut().filter_map(|row| row.answer.as_deref_mut()).map(drop_older).sum::<usize>();
        while self.bytes > limits::CONVERSATION_NEWEST_BYTES {
            // Nobody would see that something lacks that they named, or that is on no page.
            if self.asked == Asked::Listed || self.query.page > 0 {
                return Err(Refusal::invalid(
                    "the newest messages of these conversations are too long for one answer: ask for fewer at once",
                ));
            }
            if !self.drop_oldest() {
                break;
            }
        }
        Ok(())
    }

    /// Of all that were read, the conversation with the oldest newest message goes, if there is one.
    fn drop_oldest(&mut self) -> bool {
        let newest = |row: &Row| Some(row.answer.as_ref()?.records.last()?.came());
        let read = self.rows.iter_mut().filter_map(|row| Some((newest(row)?, row)));
        let Some((came, row)) = read.min_by_key(|(came, _)| *came) else { return false };
        self.cut = self.cut.max(Some(came));
        self.bytes -= row.answer.take().map_or(0, |answer| answer.bytes());
        true
    }

    /// One channel was read. A partial list would look complete: one that cannot be read fails the call.
    pub fn on_read(mut self: Box<Self>, m: &mut Machines<'_>, call: u64, part: u32, answer: Box<ReadAnswer>) -> Step {
        answer.result.clone()?;
        self.reads.answered(answer.bytes());
        if self.phase == Phase::Reading {
            self.keep(part as usize, answer)?;
        } else if let Some(row) = self.rows.get_mut(part as usize) {
            row.newest = Some(answer.records.last().map_or(NOTHING, Record::came));
        }
        self.ask(m, call);
        let first = if let Phase::Looking(first) = self.phase { first } else { 0 };
        if !self.reads.done(self.rows.len() - first) {
            return Ok(Next::Wait(Task::Conversations(self)));
        }
        if self.phase != Phase::Reading {
            return self.looked(m, call);
        }
        let Self { query, rows, asked, .. } = *self;
        let mut list: Vec<Conversation> = rows.into_iter().filter_map(|row| conversation(m.ctx, &query, row)).collect();
        if asked == Asked::Newest {
            list.retain(|c| !c.recents.is_empty());
            list.sort_unstable_by_key(|c| Reverse(c.recents.first().map(Record::came)));
        }
        Ok(Next::Answer(ApiAnswer::Conversations(list)))
    }
}

/// The bytes of messages that are left out, with what became of them.
fn drop_older(answer: &mut ReadAnswer) -> usize {
    let before = answer.bytes();
    let older = answer.records.len().saturating_sub(1);
    for record in answer.records.drain(..older) {
        answer.events.remove(&record.message_id);
    }
    before - answer.bytes()
}

/// A row that takes part in the answer, with its client form (http-api 7.1 steps 3 and 6).
fn admit_row(query: &ConversationSync, channel: ChannelKey, membership: Membership) -> Option<Row> {
    let client_id = match channel.kind {
        channel_type::PERSON => Text::from(channel::peer(&channel.id, &query.uid)?),
        // An agent's user named it by its own uid, but reads go by the pair (http-api 2.6).
        _ => channel.id.clone(),
    };
    if &*client_id == channel::SYSTEM_UID {
        return None;
    }
    let client_seq = last_seq(query, &client_id, channel.kind);
    if query.exclude_types.contains(&channel.kind) && client_seq.is_none() {
        return None;
    }
    Some(Row { client_seq, ..Row::new(channel, client_id, membership) })
}

/// What the client holds of a channel; the list is sorted.
fn last_seq(query: &ConversationSync, client_id: &Text, kind: u8) -> Option<u64> {
    let at = query.last_seqs.partition_point(|(c, k, _)| (c, *k) < (client_id, kind));
    query.last_seqs.get(at).filter(|(c, k, _)| c == client_id && *k == kind).map(|(_, _, seq)| *seq)
}

/// The lowest seq wanted of a channel (http-api 7.1 step 4).
fn lower_bound(query: &ConversationSync, row: &Row) -> u64 {
    let from = match row.client_seq {
        Some(seq) if seq > 0 => seq.saturating_add(1),
        _ if query.version > 0 || query.only_unread => row.membership.read_seq + 1,
        _ => 0,
    };
    from.max(floor(&row.membership) + 1)
}

/// Nothing at or below it is visible or counted (semantics 6.3.2).
pub(super) fn floor(m: &Membership) -> u64 {
    m.join_seq.saturating_sub(1).max(m.deleted_to)
}

fn conversation(ctx: &Ctx, query: &ConversationSync, row: Row) -> Option<Conversation> {
    let answer = row.answer?;
    let last = answer.last;
    let own_newest = answer.records.last().is_some_and(|m| m.from_uid == query.uid && m.seq == last);
    let own = if own_newest { last } else { answer.own_last };
    let own = ctx.plant(Mutant::UnreadCountsOwn, own, 0);
    let read_to = row.membership.read_seq.max(own).max(floor(&row.membership)).min(last);
    let mut recents = answer.records;
    recents.reverse();
    Some(Conversation {
        channel_id: row.client_id,
        stored_id: row.channel.id,
        channel_type: row.channel.kind,
        unread: (last - read_to).saturating_sub(answer.hidden),
        read_to,
        recents,
        events: answer.events,
    })
}
