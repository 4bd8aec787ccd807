//! Tells users that their messages were read. The channel's slot has already selected the messages, so that a large
//! group causes few notifications (`tables/receipts.rs`).
//!
//! The receipt is durable and notifications are best effort, so they run as a spawned call.

use super::limits;
use crate::call::{CallEnv, StepResult, respond, wait};
use crate::channel::hint_users;
use crate::ids::{ChannelKey, access, kind};
use crate::shard_msg::{Access, ContactMetadata, ReadJob, ReadKind};
use crate::store::access::Action;
use crate::store::retention::SeqSet;
use alloc::vec::Vec;
use wukong_proto::Text;
use wukong_proto::hints::Hint;

/// Each sender to notify, with the seq of that sender's newest message among those that were read.
type Senders = Vec<(Text, u64)>;

/// The messages of a channel that a user has read.
#[derive(Clone, Debug)]
pub(super) struct ReadMessages {
    pub reader: Text,
    pub channel: ChannelKey,
    /// Whether this shard has committed the receipt as the leader, so that its reads need no confirmation.
    pub is_leader: bool,
}

impl ReadMessages {
    fn job(&self, env: &CallEnv<'_>, action: Action, part: u32, uid: &Text, kind: ReadKind) -> ReadJob {
        ReadJob { skips_confirmation: self.is_leader, ..env.user_job(action, part, self.channel.clone(), uid, kind) }
    }

    /// Notifies the other user of a direct chat, or the senders of the messages `seqs` in a group.
    pub fn notify(self, env: &mut CallEnv<'_>, seqs: SeqSet) -> StepResult {
        if let Some((a, b)) = kind::pair(&self.channel) {
            let Some(peer) = [a, b].into_iter().find(|uid| **uid != *self.reader).map(Text::from) else {
                return respond(());
            };
            return self.notify_peer(env, peer, seqs.last());
        }
        let kind = ReadKind::Window {
            start: seqs.last(),
            end: seqs.runs().first().map_or(0, |run| run.start.saturating_sub(1)),
            limit: limits::RECEIPT_MESSAGES_MAX,
            pull_up: false,
            bytes: limits::RECEIPT_READ_BYTES,
        };
        env.send_read(self.job(env, Action::Read, 0, &self.reader, kind));
        wait::ANY_READ.then(move |env, (_, response)| {
            let mut senders = Senders::new();
            for record in response.records.iter().rev().filter(|record| seqs.contains(record.seq)) {
                let sender = &record.from_uid;
                if *sender != self.reader && !access::is_backend(sender) && senders.iter().all(|(uid, _)| uid != sender)
                {
                    senders.push((sender.detached(), record.seq));
                }
            }
            senders.truncate(limits::RECEIPT_SENDERS_MAX);
            // The notifications of a group name no reader.
            Self { reader: Text::EMPTY, ..self }.check_senders(env, senders)
        })
    }

    /// Notifies the other user of a direct chat, unless that user has blocked the reader.
    fn notify_peer(self, env: &mut CallEnv<'_>, peer: Text, read_seq: u64) -> StepResult {
        if env.has_default_contact_rules(&peer) {
            return self.check_senders(env, alloc::vec![(peer, read_seq)]);
        }
        let cache_version = env.ctx.contact_version(&peer);
        env.check_contact(&peer, &self.reader, false);
        wait::CONTACT.then(move |env, (_, found)| {
            env.ctx.cache_contact(&peer, ContactMetadata { cache_version, ..found });
            if found.denied || found.unreadable || found.retry_later {
                return respond(());
            }
            self.check_senders(env, alloc::vec![(peer, read_seq)])
        })
    }

    /// Notifies those of `senders` who may read the channel's receipts.
    fn check_senders(self, env: &mut CallEnv<'_>, senders: Senders) -> StepResult {
        let mut jobs = Vec::new();
        for (part, (uid, _)) in (0..).zip(&senders) {
            let mut job = self.job(env, Action::ReadReceipts, part, uid, ReadKind::END);
            if let Access::Unchecked(check) = &mut job.access
                && kind::counterpart(&self.channel, uid).is_some_and(|other| env.has_default_contact_rules(other))
            {
                check.contact = Some(ContactMetadata::default().contact());
            }
            jobs.push(job);
        }
        env.authorize_all(jobs, move |_, sent: Result<(), _>| {
            let pending = if sent.is_ok() { senders.len() } else { 0 };
            self.notify_allowed(senders, pending)
        })
    }

    /// Waits for the `pending` checks of `senders`.
    fn notify_allowed(self, senders: Senders, pending: usize) -> StepResult {
        if pending == 0 {
            return respond(());
        }
        wait::ANY_READ.then(move |env, (part, read)| {
            let is_allowed = read.result.is_ok() && !read.is_outsider();
            if let Some((sender, read_seq)) =
                senders.get(part as usize).filter(|(_, seq)| is_allowed && *seq > read.floor).cloned()
            {
                env.ctx.counters.receipts.receipt_notifications += 1;
                let hint = Hint::MessageRead { read_seq, uid: self.reader.clone() };
                hint_users(env.ctx, &self.channel, &[sender], &hint);
            }
            self.notify_allowed(senders, pending - 1)
        })
    }
}
