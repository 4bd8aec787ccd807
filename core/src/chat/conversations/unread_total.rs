//! The API call that adds up a user's unread counts (http-api 7.15). A stored total would cost a write per recipient of
//! each message, so the call reads the user's channels.

use super::limits;
use super::unread::{newest_read, unread_count};
use super::user_scan::{ParallelReads, memberships, user_scan};
use super::{grants_access, listed_channel_id};
use crate::api::{CountUnread, UnreadTotal};
use crate::call::{CallEnv, Execute, StepResult, respond, wait};
use crate::error::Refusal;
use crate::ids::ChannelKey;
use crate::store::access::Action;
use crate::store::keys::table;
use crate::store::rows::Membership;
use crate::time::Instant;
use alloc::boxed::Box;
use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use bytes::Bytes;
use wukong_proto::Text;

/// The state of the call.
#[derive(Clone, Debug, Default)]
struct CountUnreadCall {
    uid: Text,
    muted: BTreeSet<ChannelKey>,
    /// The conversations to count.
    rows: Vec<(ChannelKey, Membership)>,
    reads: ParallelReads,
    total: UnreadTotal,
    /// The time from which a channel without a leader is omitted.
    give_up_at: Instant,
}

impl Execute for CountUnread {
    fn start(self, env: &mut CallEnv<'_>) -> StepResult {
        let give_up_at = env.ctx.now.mono + limits::LIST_LEADER_WAIT;
        let call = Box::new(CountUnreadCall { uid: self.uid, give_up_at, ..CountUnreadCall::default() });
        if self.include_muted { call.scan_memberships(env, None) } else { call.scan_settings(env, None) }
    }
}

impl CountUnreadCall {
    fn scan_settings(mut self: Box<Self>, env: &mut CallEnv<'_>, after: Option<Bytes>) -> StepResult {
        env.load(user_scan(env, table::CONVERSATION_SETTINGS, &self.uid, after.as_ref())?).then(move |env, page| {
            for ((_, channel), settings) in page.parse(table::conversation_settings::Rows)? {
                self.muted.extend(settings.is_muted(env.ctx.now.wall.0).then_some(channel));
            }
            if page.next.is_some() { self.scan_settings(env, page.next) } else { self.scan_memberships(env, None) }
        })
    }

    fn scan_memberships(mut self: Box<Self>, env: &mut CallEnv<'_>, after: Option<Bytes>) -> StepResult {
        env.load(user_scan(env, table::MEMBERSHIP, &self.uid, after.as_ref())?).then(move |env, page| {
            for (channel, row) in memberships(&page)? {
                let is_listed =
                    grants_access(&self.uid, &channel, &row) && listed_channel_id(&self.uid, &channel).is_some();
                if is_listed && !self.muted.contains(&channel) {
                    self.rows.push((channel, row));
                }
            }
            let rows_max = env.ctx.config.conversations_max as usize;
            self.total.is_partial = self.rows.len() > rows_max;
            if page.next.is_some() && !self.total.is_partial {
                return self.scan_memberships(env, page.next);
            }
            self.rows.truncate(rows_max);
            self.read_channels(env)
        })
    }

    fn read_channels(mut self: Box<Self>, env: &mut CallEnv<'_>) -> StepResult {
        while let Some(index) = self.reads.start_next(&env.ctx.config.page_sizes, self.rows.len()) {
            let (channel, row) = &self.rows[index];
            // The log of a conversation that is read is not loaded.
            let skipped = row.deleted_to.max(if row.marked_seq > 0 { 0 } else { row.read_seq });
            let job = env.user_job(
                Action::Read,
                index as u32,
                channel.clone(),
                &self.uid,
                newest_read(row, skipped + 1, 1, 0),
            );
            env.send_read_by(job.with_membership_row(), self.give_up_at);
        }
        if self.reads.is_done(self.rows.len()) {
            return respond(self.total);
        }
        wait::ANY_READ.then(move |env, (part, response)| {
            self.reads.on_completed();
            let (_, row) = self.rows.get(part as usize).ok_or_else(|| env.unexpected_result())?;
            match response.result.clone() {
                Ok(()) if response.is_outsider() || response.records.is_empty() => {}
                Ok(()) => {
                    let unread = unread_count(&self.uid, row, &response);
                    self.total.unread = self.total.unread.saturating_add(unread);
                    self.total.conversations += u64::from(unread > 0);
                }
                Err(Refusal::Busy | Refusal::Timeout) => self.total.is_partial = true,
                Err(refusal) => return Err(refusal),
            }
            self.read_channels(env)
        })
    }
}
