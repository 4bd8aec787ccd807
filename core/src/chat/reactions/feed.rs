//! Reads a channel's feed of reactions: first its entries, then their messages, and then the visible reactions.

use super::{SummaryRead, can_have_reactions};
use crate::api::{ChangeCursor, ChangedReaction, ReactionPage, ReadReactions};
use crate::call::{CORRUPT, CallEnv, Execute, StepResult, live_generation, respond};
use crate::chat::messages::updates::{check_access, find};
use crate::shard_msg::{ReadJob, ReadKind, ReadResponse};
use crate::store::tables::changes::{ChangePage, FeedRead};
use crate::tables::table;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use wukong_proto::Text;

#[derive(Clone, Debug)]
struct Entry {
    position: u64,
    seq: u64,
    uid: Text,
}

impl Execute for ReadReactions {
    fn start(self, env: &mut CallEnv<'_>) -> StepResult {
        let Self { query } = self;
        let channel = query.locator.resolve()?;
        let slot = env.led_slot_of(&channel.id)?;
        env.load(table::generation_row::get(slot, &channel)).while_leading(slot).then(move |env, row| {
            let generation = live_generation(row);
            let limit = query.page_size() as u32;
            let feed = FeedRead::of_log(slot, (&channel, generation), table::REACTION, query.cursor, limit);
            env.load(&feed).while_leading(slot).then(move |env, rows| {
                let last_position = rows.head.last;
                let ChangePage { entries, next, more, is_reset } = feed.page(env.ctx.config.content_epoch, rows);
                let latest = ChangeCursor { position: last_position, ..next };
                let mut page = ReactionPage { next, latest, more, reset_required: is_reset, ..ReactionPage::default() };
                let parse =
                    |(position, key)| table::reaction::parse(&key).map(|(_, seq, uid)| Entry { position, seq, uid });
                let mut entries: Vec<Entry> = entries.into_iter().map(parse).collect::<Option<_>>().ok_or(CORRUPT)?;
                let job = env.read_job(0, channel.clone(), &query.locator.actor, read_kind(&entries));
                env.read(ReadJob { floor: query.floor, ..job }).then(move |env, mut read| {
                    check_access(&read)?;
                    if read.reactions_generation != generation {
                        // These seqs belong to a new log.
                        read.records.clear();
                    }
                    if let Some(index) = first_unread(&entries, &read) {
                        page.next.position = entries[index].position.saturating_sub(1);
                        page.more = true;
                        entries.truncate(index);
                    }
                    let summaries = SummaryRead::new(env, &channel, query.locator.actor, &read);
                    finish(env, page, entries, &read, summaries)
                })
            })
        })
    }
}

/// Returns the read of the messages, in the order of their first entries. An empty read still checks the access.
fn read_kind(entries: &[Entry]) -> ReadKind {
    let mut seen = BTreeSet::new();
    let seqs = Vec::from_iter(entries.iter().map(|entry| entry.seq).filter(|seq| seen.insert(*seq)));
    if seqs.is_empty() { ReadKind::END } else { find(seqs, Vec::new()) }
}

/// Returns the index of the first entry whose message may be missing because `read` has reached its size limit.
fn first_unread(entries: &[Entry], read: &ReadResponse) -> Option<usize> {
    let last = read.records.last().filter(|_| read.full)?;
    Some(entries.iter().position(|entry| entry.seq == last.seq)? + 1).filter(|index| *index < entries.len())
}

fn finish(
    env: &mut CallEnv<'_>,
    page: ReactionPage,
    mut entries: Vec<Entry>,
    read: &ReadResponse,
    summaries: SummaryRead,
) -> StepResult {
    let ids = BTreeMap::from_iter(read.records.iter().filter(|r| can_have_reactions(r)).map(|r| (r.seq, r.message_id)));
    entries.retain(|entry| ids.contains_key(&entry.seq));
    if entries.is_empty() {
        return respond(page);
    }
    let slot = env.led_slot(summaries.slot)?;
    let queries = entries.iter().map(|entry| table::reaction::get(slot, summaries.generation, entry.seq, &entry.uid));
    env.load(Vec::from_iter(queries)).while_leading(slot).then(move |env, rows| {
        let changes = Vec::from_iter(entries.into_iter().zip(rows).filter_map(|(Entry { seq, uid, .. }, row)| {
            Some(ChangedReaction { message_id: *ids.get(&seq)?, seq, uid, reaction: row? })
        }));
        summaries.then(env, move |_, summaries| respond(ReactionPage { changes, summaries, ..page }))
    })
}
