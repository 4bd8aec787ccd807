//! Tells users that their messages were read. The channel's slot has already selected the messages, so that a large
//! group causes few notifications (`tables/receipts.rs`).
//!
//! The receipt is durable and notifications are best effort, so a failed read does not fail the call.

use super::limits;
use crate::call::{CallEnv, StepResult, respond, wait};
use crate::channel::hint_users;
use crate::ids::{ChannelKey, access, kind};
use crate::shard_msg::ReadKind;
use crate::store::access::Action;
use crate::store::retention::SeqSet;
use alloc::vec::Vec;
use wukong_proto::Text;
use wukong_proto::hints::Hint;

/// Notifies the other user of a direct chat, or the senders of the messages `seqs` in a group. Then ends the call.
pub(super) fn start(env: &mut CallEnv<'_>, reader: Text, channel: ChannelKey, seqs: SeqSet) -> StepResult {
    if let Some((a, b)) = kind::pair(&channel) {
        let Some(peer) = [a, b].into_iter().find(|uid| **uid != *reader).map(Text::from) else { return respond(()) };
        env.check_contact(&peer, &reader, false);
        return wait::CONTACT.then(move |env, (_, found)| {
            if found.denied || found.unreadable || found.retry_later {
                return respond(());
            }
            check_senders(env, channel, reader, alloc::vec![(peer, seqs.last())])
        });
    }
    let kind = ReadKind::Window {
        start: seqs.last(),
        end: seqs.runs().first().map_or(0, |run| run.start.saturating_sub(1)),
        limit: limits::RECEIPT_MESSAGES_MAX,
        pull_up: false,
        bytes: limits::RECEIPT_READ_BYTES,
    };
    env.send_read(env.user_job(Action::Read, 0, channel.clone(), &reader, kind));
    wait::ANY_READ.then(move |env, (_, response)| {
        let mut senders: Vec<(Text, u64)> = Vec::new();
        for record in response.records.iter().rev().filter(|record| seqs.contains(record.seq)) {
            let sender = &record.from_uid;
            if *sender != reader && !access::is_backend(sender) && senders.iter().all(|(uid, _)| uid != sender) {
                senders.push((sender.detached(), record.seq));
            }
        }
        senders.truncate(limits::RECEIPT_SENDERS_MAX);
        check_senders(env, channel, Text::EMPTY, senders)
    })
}

/// Notifies those of `senders` who may read the channel's receipts.
fn check_senders(env: &mut CallEnv<'_>, channel: ChannelKey, reader: Text, senders: Vec<(Text, u64)>) -> StepResult {
    if senders.is_empty() {
        return respond(());
    }
    let job = |(part, (uid, _)): (u32, &(Text, u64))| {
        env.user_job(Action::ReadReceipts, part, channel.clone(), uid, ReadKind::END)
    };
    let jobs = (0..).zip(&senders).map(job).collect();
    let checks = CheckSenders { channel, reader, pending: senders.len(), senders };
    env.authorize_all(jobs, move |_, sent| if sent.is_ok() { checks.notify_allowed() } else { respond(()) })
}

/// The state of a call that authorizes the senders.
#[derive(Clone, Debug)]
struct CheckSenders {
    channel: ChannelKey,
    /// The reader whom the notifications name. Empty in a group.
    reader: Text,
    /// Each sender, with the seq of that sender's newest message among those that were read.
    senders: Vec<(Text, u64)>,
    /// The number of checks in flight.
    pending: usize,
}

impl CheckSenders {
    fn notify_allowed(mut self) -> StepResult {
        wait::ANY_READ.then(move |env, (part, read)| {
            let is_allowed = read.result.is_ok() && !read.is_outsider();
            if let Some((sender, read_seq)) =
                self.senders.get(part as usize).filter(|(_, seq)| is_allowed && *seq > read.floor).cloned()
            {
                env.ctx.counters.receipts.receipt_notifications += 1;
                hint_users(
                    env.ctx,
                    &self.channel,
                    &[sender],
                    &Hint::MessageRead { read_seq, uid: self.reader.clone() },
                );
            }
            self.pending -= 1;
            if self.pending == 0 { respond(()) } else { self.notify_allowed() }
        })
    }
}
