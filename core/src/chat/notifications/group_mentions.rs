//! Stores the mentions of all members in their group's slot, and finds those of a user's groups.

use super::blocks::DenyList;
use super::limits;
use super::prepare::Candidates;
use crate::api::notifications::{MENTIONED_GROUPS_MAX, ReadGroupMentions, RecordGroupMentions};
use crate::call::step::Step;
use crate::call::{CallEnv, Execute, StepResult, respond};
use crate::chat::conversations::grants_access;
use crate::chat::conversations::user_scan::user_scan;
use crate::ids::channel::person_key;
use crate::ids::{ChannelKey, SlotId, kind};
use crate::map::BTreeMap;
use crate::store::keys::table;
use crate::store::rows::Membership;
use crate::tables::Command;
use crate::tables::notifications::AddGroupMentions;
use alloc::vec;
use alloc::vec::Vec;
use bytes::Bytes;
use core::cmp::Reverse;
use wukong_proto::Text;

impl Execute for RecordGroupMentions {
    fn start(self, env: &mut CallEnv<'_>) -> StepResult {
        let Self { channel, seqs } = self;
        let slot = env.slot_of(&channel.id);
        env.propose(slot, Command::GroupMentions(AddGroupMentions { channel, seqs }))?.then_respond(())
    }
}

impl Execute for ReadGroupMentions {
    fn start(self, env: &mut CallEnv<'_>) -> StepResult {
        let slot = env.led_slot(self.slot)?;
        let rows = Vec::from_iter(self.channels.iter().map(|(channel, _)| table::group_mentions::get(slot, channel)));
        env.load(rows).while_leading(slot).then(move |_, rows| {
            let mut mentions = Vec::new();
            for ((channel, read_to), row) in self.channels.into_iter().zip(rows) {
                let unread = row.unwrap_or_default().seqs.into_iter().filter(|seq| *seq > read_to);
                mentions.extend(unread.map(|seq| (channel.clone(), seq)));
            }
            respond(mentions)
        })
    }
}

/// Adds the mentions of all in the user's groups after the key `after` to `found`, unless the user has marked them as
/// read. Passes the result to `next`. The seqs of each conversation are in descending order.
pub(super) fn scan_groups(
    env: &mut CallEnv<'_>,
    uid: Text,
    after: Option<Bytes>,
    mut found: Vec<Candidates>,
    next: impl Step<Vec<Candidates>>,
) -> StepResult {
    let slot = env.slot_of(&uid);
    let rows = (table::record::get(slot, &person_key(&uid)), user_scan(env, table::MEMBERSHIP, &uid, after.as_ref())?);
    env.load(rows).while_leading(slot).then(move |env, (record, page)| {
        let deny_list = DenyList::of(record.as_ref());
        let rows = page.parse(table::membership::Rows)?.into_iter().map(|((_, channel), row)| (channel, row));
        let groups = BTreeMap::from_iter(
            rows.filter(|(channel, row)| !kind::is_two_party(channel.kind) && grants_access(&uid, channel, row)),
        );
        let after = page.next;
        let requests = requests_by_slot(env, &groups);
        env.call_at_leaders(requests, move |env, responses: Vec<Vec<(ChannelKey, u64)>>| {
            for (channel, seq) in responses.into_iter().flatten() {
                if let Some(Candidates { seqs, .. }) = found.iter_mut().find(|known| known.channel == channel) {
                    seqs.push(seq);
                    seqs.sort_unstable_by_key(|seq| Reverse(*seq));
                    seqs.dedup();
                } else if found.len() < limits::LISTED_MENTIONS_MAX {
                    let membership = groups.get(&channel).cloned().ok_or_else(|| env.unexpected_result())?;
                    let uid = uid.clone();
                    found.push(Candidates { uid, channel, membership, seqs: vec![seq], done_seq: 0, deny_list });
                }
            }
            if after.is_some() { scan_groups(env, uid, after, found, next) } else { next(env, found) }
        })
    })
}

fn requests_by_slot(env: &CallEnv<'_>, groups: &BTreeMap<ChannelKey, Membership>) -> Vec<(SlotId, ReadGroupMentions)> {
    let mut by_slot: BTreeMap<SlotId, Vec<(ChannelKey, u64)>> = BTreeMap::new();
    for (channel, row) in groups {
        by_slot.entry(env.slot_of(&channel.id)).or_default().push((channel.clone(), row.read_seq.max(row.deleted_to)));
    }
    let chunks = by_slot.iter().flat_map(|(slot, all)| all.chunks(MENTIONED_GROUPS_MAX).map(|chunk| (*slot, chunk)));
    chunks.map(|(slot, chunk)| (slot, ReadGroupMentions { slot, channels: chunk.to_vec() })).collect()
}
