//! The API call that adds up a user's unread counts (http-api 7.15).
//!
//! A stored total would cost a write per recipient of each message. Instead, the user's slot caches the last count of
//! each conversation (`slot/unread_cache.rs`). The call asks the leaders which of these channels have changed, and
//! counts only those again.

use super::limits;
use super::unread::{count_read, unread_count};
use super::user_scan::{ParallelReads, memberships, user_scan};
use super::versions::Probes;
use super::{grants_access, listed_id};
use crate::api::{CountUnread, UnreadTotal};
use crate::call::{CallEnv, Execute, StepResult, respond, wait};
use crate::channel::ChangeFilter;
use crate::error::Refusal;
use crate::ids::ChannelKey;
use crate::map::BTreeMap;
use crate::shard_msg::ChangeProbe;
use crate::slot::{CountedConversation, ReadPositions, UserConversations};
use crate::store::access::Action;
use crate::store::keys::table;
use crate::tables::conversations::settings::ConversationSettingsRow;
use crate::time::Instant;
use alloc::boxed::Box;
use alloc::vec::Vec;
use bytes::Bytes;

/// The state of the call.
#[derive(Clone, Debug)]
struct CountUnreadCall {
    request: CountUnread,
    /// The Unix time in milliseconds that decides which conversations are muted.
    now_ms: u64,
    /// The user's settings, while the membership rows are scanned.
    settings: BTreeMap<ChannelKey, ConversationSettingsRow>,
    user: UserConversations,
    /// The indexes of the conversations to add up.
    counted: Vec<usize>,
    /// The indexes of the conversations to read.
    changed: Vec<usize>,
    reads: ParallelReads,
    /// Whether the user has more conversations than one call adds up.
    is_truncated: bool,
    has_unavailable: bool,
    /// The time from which a channel without a leader is omitted.
    give_up_at: Instant,
}

impl Execute for CountUnread {
    fn start(self, env: &mut CallEnv<'_>) -> StepResult {
        let slot = env.led_slot_of(&self.uid)?;
        let cached = env.slots.check_out_conversations(&env.ctx.config, (slot, &self.uid), env.call);
        let mut call = Box::new(CountUnreadCall {
            request: self,
            now_ms: env.ctx.now.wall.0,
            settings: BTreeMap::new(),
            user: UserConversations::default(),
            counted: Vec::new(),
            changed: Vec::new(),
            reads: ParallelReads::default(),
            is_truncated: false,
            has_unavailable: false,
            give_up_at: env.leader_deadline(limits::LIST_LEADER_WAIT),
        });
        match cached.filter(|user| !user.is_truncated || call.exceeds_limit(env, user)) {
            Some(user) => {
                env.ctx.counters.slot.unread_cache_hits += 1;
                call.user = user;
                call.probe(env)
            }
            None => call.scan_settings(env, None),
        }
    }
}

impl CountUnreadCall {
    fn counts(&self, conversation: &CountedConversation) -> bool {
        self.request.include_muted || !conversation.settings.is_muted(self.now_ms)
    }

    /// Returns whether `user` has more conversations to add up than one call may read.
    fn exceeds_limit(&self, env: &CallEnv<'_>, user: &UserConversations) -> bool {
        let counted = user.conversations.iter().filter(|conversation| self.counts(conversation));
        counted.count() > env.ctx.config.conversations_max as usize
    }

    fn scan_settings(mut self: Box<Self>, env: &mut CallEnv<'_>, after: Option<Bytes>) -> StepResult {
        let scan = user_scan(env, table::CONVERSATION_SETTINGS, &self.request.uid, after.as_ref())?;
        env.load(scan).then(move |env, page| {
            let rows = page.parse(table::conversation_settings::Rows)?;
            self.settings.extend(rows.into_iter().map(|((_, channel), settings)| (channel, settings)));
            if page.next.is_some() { self.scan_settings(env, page.next) } else { self.scan_memberships(env, None) }
        })
    }

    fn scan_memberships(mut self: Box<Self>, env: &mut CallEnv<'_>, after: Option<Bytes>) -> StepResult {
        env.load(user_scan(env, table::MEMBERSHIP, &self.request.uid, after.as_ref())?).then(move |env, page| {
            let uid = self.request.uid.clone();
            for (channel, row) in memberships(&page)? {
                if grants_access(&uid, &channel, &row) && listed_id(&uid, &channel).is_some() {
                    self.user.conversations.push(CountedConversation {
                        slot: env.slot_of(&channel.id),
                        bucket: ChangeFilter::bucket_of(&channel),
                        positions: ReadPositions::of(&row),
                        settings: self.settings.remove(&channel).unwrap_or_default(),
                        unread: 0,
                        mark: None,
                        // The id shares the buffer of the row's key.
                        channel: ChannelKey { id: channel.id.detached(), kind: channel.kind },
                    });
                }
            }
            if page.next.is_some() && !self.exceeds_limit(env, &self.user) {
                return self.scan_memberships(env, page.next);
            }
            self.user.is_truncated = page.next.is_some();
            self.user.conversations.sort_unstable_by(|a, b| a.channel.cmp(&b.channel));
            self.user.conversations.shrink_to_fit();
            self.probe(env)
        })
    }

    /// Selects the conversations to add up, and finds those whose last count may be outdated.
    fn probe(mut self: Box<Self>, env: &mut CallEnv<'_>) -> StepResult {
        let conversations = &self.user.conversations;
        let mut counted = Vec::from_iter((0..conversations.len()).filter(|index| self.counts(&conversations[*index])));
        self.is_truncated = counted.len() > env.ctx.config.conversations_max as usize;
        counted.truncate(env.ctx.config.conversations_max as usize);
        let mut probes = Probes::default();
        for (id, index) in (0..).zip(&counted) {
            if let CountedConversation { slot, bucket, mark: Some(mark), .. } = self.user.conversations[*index] {
                probes.push(slot, ChangeProbe { id, bucket, mark });
            }
        }
        self.counted = counted;
        let give_up_at = self.give_up_at;
        probes.send(env, give_up_at, move |env, unchanged: Vec<u32>| {
            let mut changed = Vec::from_iter(self.counted.iter().copied().map(Some));
            for id in unchanged {
                *changed.get_mut(id as usize).ok_or_else(|| env.unexpected_result())? = None;
            }
            self.changed = changed.into_iter().flatten().collect();
            self.read_channels(env)
        })
    }

    fn read_channels(mut self: Box<Self>, env: &mut CallEnv<'_>) -> StepResult {
        while let Some(part) = self.reads.start_next(&env.ctx.config.page_sizes, self.changed.len()) {
            let CountedConversation { channel, positions, .. } = &self.user.conversations[self.changed[part]];
            let row = positions.to_membership();
            // The log of a conversation that is read is not loaded.
            let skipped = row.deleted_to.max(if row.marked_seq > 0 { 0 } else { row.read_seq });
            let kind = count_read(env, &row, skipped + 1);
            let job = env.user_job(Action::Read, part as u32, channel.clone(), &self.request.uid, kind);
            env.send_read_by(job.with_membership_row(), self.give_up_at);
        }
        if self.reads.is_done(self.changed.len()) {
            return self.finish(env);
        }
        wait::ANY_READ.then(move |env, (part, response)| {
            // Only a count is known to have a small response.
            if env.ctx.can_batch_reads() && response.result.is_ok() {
                self.reads.on_response(response.bytes());
            } else {
                self.reads.on_completed();
            }
            let index = *self.changed.get(part as usize).ok_or_else(|| env.unexpected_result())?;
            let unread = match response.result.clone() {
                Ok(()) if response.is_outsider() || response.records.is_empty() => 0,
                Ok(()) => {
                    let row = self.user.conversations[index].positions.to_membership();
                    unread_count(&self.request.uid, &row, &response)
                }
                Err(Refusal::Busy | Refusal::Timeout) => {
                    self.has_unavailable = true;
                    0
                }
                Err(refusal) => return Err(refusal),
            };
            let conversation = &mut self.user.conversations[index];
            conversation.unread = unread;
            conversation.mark = response.mark.filter(|_| response.result.is_ok());
            self.read_channels(env)
        })
    }

    fn finish(self, env: &mut CallEnv<'_>) -> StepResult {
        let mut total = UnreadTotal { is_partial: self.is_truncated || self.has_unavailable, ..UnreadTotal::default() };
        for unread in self.counted.iter().map(|index| self.user.conversations[*index].unread) {
            total.unread = total.unread.saturating_add(unread);
            total.conversations += u64::from(unread > 0);
        }
        let uid = &self.request.uid;
        let slot = env.slot_of(uid);
        env.slots.return_conversations(&env.ctx.config, (slot, uid), env.call, self.user);
        // A badge that is too low is worse than none, which leaves the previous one.
        if self.has_unavailable && env.is_page_item() { Err(Refusal::Busy) } else { respond(total) }
    }
}
