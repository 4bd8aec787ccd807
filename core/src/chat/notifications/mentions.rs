//! Lists the conversations in which a user has an unread mention.

use super::blocks::{DenyList, blockable_sender};
use super::group_mentions::scan_groups;
use super::limits;
use super::prepare::{Candidates, newest_mention};
use crate::api::notifications::ListMentions;
use crate::call::{CallEnv, Execute, StepResult, respond, wait};
use crate::chat::conversations::grants_access;
use crate::chat::conversations::unread::{newest_read, read_position};
use crate::chat::conversations::user_scan::{ParallelReads, user_scan};
use crate::ids::ChannelKey;
use crate::ids::channel::person_key;
use crate::shard_msg::ReadKind;
use crate::store::Record;
use crate::store::access::Action;
use crate::store::keys::table;
use alloc::collections::BTreeSet;
use alloc::vec;
use alloc::vec::Vec;
use bytes::Bytes;
use wukong_proto::Text;

impl Execute for ListMentions {
    fn start(self, env: &mut CallEnv<'_>) -> StepResult {
        scan_mentions(env, self.uid, None, Vec::new())
    }
}

/// Adds the mentions after the key `after` to `found`, unless the user has marked them as read.
fn scan_mentions(env: &mut CallEnv<'_>, uid: Text, after: Option<Bytes>, mut found: Vec<Candidates>) -> StepResult {
    let slot = env.slot_of(&uid);
    env.load(user_scan(env, table::NOTIFICATION_STATE, &uid, after.as_ref())?).then(move |env, page| {
        let mut states = page.parse(table::notification_state::Rows)?;
        let next = page.next;
        states.retain(|(_, state)| state.mentioned_seq > 0);
        if states.is_empty() {
            return continue_scan(env, uid, next, found);
        }
        let rows = Vec::from_iter(states.iter().map(|((_, channel), _)| table::membership::get(slot, &uid, channel)));
        let rows = env.load((table::record::get(slot, &person_key(&uid)), rows));
        rows.while_leading(slot).then(move |env, (record, rows)| {
            let deny_list = DenyList::of(record.as_ref());
            for (((uid, channel), state), row) in states.into_iter().zip(rows) {
                let row = row.filter(|row| state.mentioned_seq > row.read_seq.max(row.deleted_to));
                if let Some(membership) = row.filter(|row| grants_access(&uid, &channel, row)) {
                    let seqs = vec![state.mentioned_seq];
                    found.push(Candidates { uid, channel, membership, seqs, done_seq: 0, deny_list });
                }
            }
            continue_scan(env, uid, next, found)
        })
    })
}

fn continue_scan(env: &mut CallEnv<'_>, uid: Text, next: Option<Bytes>, mut found: Vec<Candidates>) -> StepResult {
    if next.is_some() && found.len() < limits::LISTED_MENTIONS_MAX {
        return scan_mentions(env, uid, next, found);
    }
    found.truncate(limits::LISTED_MENTIONS_MAX);
    if env.ctx.feature_level() < 2 {
        return start_checks(env, found);
    }
    scan_groups(env, uid, None, found, start_checks)
}

/// Checks the newest recorded mention of each conversation in `found`.
fn start_checks(env: &mut CallEnv<'_>, mut found: Vec<Candidates>) -> StepResult {
    let share = limits::MENTIONS_FALLBACK_SCAN / found.len().max(1) as u64;
    for mention in &mut found {
        mention.done_seq = mention.seqs[0].saturating_sub(share + 1);
    }
    let mentions =
        found.into_iter().map(|candidates| Mention { candidates, is_read: false, exists: false, sender: None });
    check_mentions(env, mentions.collect(), ParallelReads::default())
}

/// The recorded mention of one conversation, and its state in the channel.
#[derive(Clone, Debug)]
struct Mention {
    /// Holds the seqs of the recorded mentions, newest first. The other fields describe the newest one.
    candidates: Candidates,
    is_read: bool,
    /// Whether the user may see the message, and it is neither recalled nor the user's own.
    exists: bool,
    /// The sender of the message, if the user can block that sender.
    sender: Option<Text>,
}

/// Reads the user's read position (even parts) and the message (odd parts) of all `mentions` concurrently.
fn check_mentions(env: &mut CallEnv<'_>, mut mentions: Vec<Mention>, mut reads: ParallelReads) -> StepResult {
    while let Some(part) = reads.start_next(&env.ctx.config.page_sizes, 2 * mentions.len()) {
        let Candidates { uid, channel, membership, seqs, .. } = &mentions[part / 2].candidates;
        let kind = match part % 2 {
            0 => newest_read(membership, seqs[0], 1, 0),
            _ => ReadKind::Find {
                seqs: vec![seqs[0]],
                ids: Vec::new(),
                client_msg_nos: Vec::new(),
                from_uid: Text::EMPTY,
            },
        };
        env.send_read(env.user_job(Action::Receive, part as u32, channel.clone(), uid, kind));
    }
    if reads.is_done(2 * mentions.len()) {
        mentions.retain(|mention| !mention.is_read);
        return check_senders(env, mentions);
    }
    wait::ANY_READ.then(move |env, (part, response)| {
        reads.on_completed();
        response.result.clone()?;
        let mention = mentions.get_mut(part as usize / 2).ok_or_else(|| env.unexpected_result())?;
        let Candidates { uid, membership, seqs, .. } = &mention.candidates;
        match part % 2 {
            0 => mention.is_read = seqs[0] <= read_position(uid, membership, &response),
            _ => {
                let message = response.records.iter().find(|record| !record.is_recalled() && record.from_uid != *uid);
                mention.exists = message.is_some();
                mention.sender = message.and_then(|message| blockable_sender(env, message)).cloned();
            }
        }
        check_mentions(env, mentions, reads)
    })
}

/// Treats the mentions from blocked senders like those that are gone.
fn check_senders(env: &mut CallEnv<'_>, mut mentions: Vec<Mention>) -> StepResult {
    let Some(Candidates { uid, deny_list, .. }) = mentions.last().map(|mention| mention.candidates.clone()) else {
        return replace_missing(env, mentions, Vec::new());
    };
    let senders = mentions.iter().filter_map(|mention| mention.sender.clone()).collect();
    deny_list.find(env, &uid, senders, move |env, blocked: BTreeSet<Text>| {
        for mention in &mut mentions {
            mention.exists &= mention.sender.as_ref().is_none_or(|sender| !blocked.contains(sender));
        }
        replace_missing(env, mentions, Vec::new())
    })
}

/// Responds with `unread` and the mentions in `rest`. A mention that is gone is replaced by an earlier one, if any.
/// That search can read many large messages, so it covers one conversation at a time. Only groups have mentions, and
/// their ids are the same in client form.
fn replace_missing(env: &mut CallEnv<'_>, mut rest: Vec<Mention>, mut unread: Vec<(ChannelKey, u64)>) -> StepResult {
    while let Some(Mention { candidates, exists, .. }) = rest.pop() {
        let uid = candidates.uid.clone();
        let channel = candidates.channel.clone();
        let recorded_seqs = candidates.seqs.clone();
        if !exists {
            return candidates.read_unread(env, move |env, mut messages: Vec<Record>| {
                messages.retain(|message| message.from_uid != uid);
                let newest = recorded_seqs.iter().filter_map(|seq| newest_mention(&uid, *seq, &messages)).max();
                unread.extend(newest.map(|seq| (channel, seq)));
                replace_missing(env, rest, unread)
            });
        }
        unread.push((channel, recorded_seqs[0]));
    }
    respond(unread)
}
