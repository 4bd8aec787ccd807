//! Tells users that their messages were read. The channel's slot has already selected the messages, so that a large
//! group causes few notifications (`tables/receipts.rs`).
//!
//! The receipt is durable and notifications are best effort, so a failed read does not fail the call.

use crate::call::{CallEnv, CallState, StateBox, StepResult, limits, respond, wait};
use crate::channel::hint_users;
use crate::error::Refusal;
use crate::ids::access;
use crate::ids::{ChannelKey, kind};
use crate::shard_msg::{ContactMetadata, ReadKind, ReadResponse};
use crate::store::access::Action;
use crate::store::retention::SeqSet;
use alloc::boxed::Box;
use alloc::vec::Vec;
use wukong_proto::Text;
use wukong_proto::hints::Hint;

/// Notifies the other user of a direct chat, or the senders of the messages `seqs` in a group. Then ends the call.
pub(super) fn start(env: &mut CallEnv<'_>, call: u64, reader: Text, channel: ChannelKey, seqs: &SeqSet) -> StepResult {
    if let Some((a, b)) = kind::pair(&channel) {
        let Some(peer) = [a, b].into_iter().find(|uid| **uid != *reader).map(Text::from) else { return respond(()) };
        env.check_contact(call, &peer, &reader, false);
        return wait(CheckReader { channel, peer, read_seq: seqs.last() });
    }
    let kind = ReadKind::Window {
        start: seqs.last(),
        end: seqs.runs().first().map_or(0, |run| run.start.saturating_sub(1)),
        limit: limits::RECEIPT_MESSAGES_MAX,
        pull_up: false,
        bytes: limits::RECEIPT_READ_BYTES,
    };
    env.read(call, 0, channel.clone(), &reader, kind);
    wait(FindSenders { reader, channel, seqs: seqs.clone() })
}

/// The state of a call that checks whether the other user of a direct chat has blocked the reader.
#[derive(Clone, Debug)]
struct CheckReader {
    channel: ChannelKey,
    peer: Text,
    read_seq: u64,
}

impl CallState for CheckReader {
    fn on_contact(
        self: Box<Self>,
        env: &mut CallEnv<'_>,
        call: u64,
        reader: &Text,
        found: ContactMetadata,
    ) -> StepResult {
        if found.denied || found.unreadable || found.retry_later {
            return respond(());
        }
        check_senders(env, call, self.channel, reader.clone(), alloc::vec![(self.peer, self.read_seq)])
    }
}

/// Notifies those of `senders` who may read the channel's receipts.
fn check_senders(
    env: &mut CallEnv<'_>,
    call: u64,
    channel: ChannelKey,
    reader: Text,
    senders: Vec<(Text, u64)>,
) -> StepResult {
    if senders.is_empty() {
        return respond(());
    }
    let job = |(part, (uid, _)): (u32, &(Text, u64))| {
        env.job_for(Action::ReadReceipts, (call, part), channel.clone(), uid, ReadKind::END)
    };
    let jobs = (0..).zip(&senders).map(job).collect();
    env.authorize(call, jobs, CheckSenders { channel, reader, pending: senders.len(), senders })
}

/// The state of a call that reads the messages `seqs` to learn their senders.
#[derive(Clone, Debug)]
struct FindSenders {
    reader: Text,
    channel: ChannelKey,
    seqs: SeqSet,
}

impl CallState for FindSenders {
    fn on_read(self: Box<Self>, env: &mut CallEnv<'_>, call: u64, _: u32, response: Box<ReadResponse>) -> StepResult {
        let Self { reader, channel, seqs } = *self;
        let mut senders: Vec<(Text, u64)> = Vec::new();
        for record in response.records.iter().rev().filter(|record| seqs.contains(record.seq)) {
            let sender = &record.from_uid;
            if *sender != reader && !access::is_backend(sender) && senders.iter().all(|(uid, _)| uid != sender) {
                senders.push((sender.detached(), record.seq));
            }
        }
        senders.truncate(limits::RECEIPT_SENDERS_MAX);
        check_senders(env, call, channel, Text::EMPTY, senders)
    }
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

impl CallState for CheckSenders {
    fn on_contact_failed(&self, _: Refusal) -> StepResult {
        respond(())
    }

    fn on_read(mut self: Box<Self>, env: &mut CallEnv<'_>, _: u64, part: u32, read: Box<ReadResponse>) -> StepResult {
        let is_allowed = read.result.is_ok() && !read.is_outsider();
        if let Some((sender, read_seq)) =
            self.senders.get(part as usize).filter(|(_, seq)| is_allowed && *seq > read.floor).cloned()
        {
            env.ctx.counters.receipts.receipt_notifications += 1;
            hint_users(env.ctx, &self.channel, &[sender], &Hint::MessageRead { read_seq, uid: self.reader.clone() });
        }
        self.pending -= 1;
        if self.pending == 0 { respond(()) } else { self.wait() }
    }
}
