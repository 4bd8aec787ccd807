//! Reactions to messages (http-api 4.14). Each command that changes a [`Reaction`] also changes the [`ReactionCounts`]
//! of its message, so that history needs two rows per message.

use super::attributes::{SetAttribute, decode, log_of_message};
use super::command::{AppliedChange, ApplyResult, Outcome, ReadRows};
use crate::keys::{self, table};
use crate::retention::{Deletions, SeqSet};
use crate::rows::codec::{message, row};
use crate::rows::{CorruptRow, GenerationRow, RowFormat};
use crate::tables::changes::FeedHead;
use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec;
use alloc::vec::Vec;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use wukong_base::error::ErrorCode;
use wukong_base::ids::{ChannelKey, SlotId};
use wukong_proto::Text;

// All replicas must compute the same rows, so a change of these limits needs a new command type.

/// Maximum of [`ReactionCounts::users`].
pub const REACTING_USERS_MAX: u64 = 1_000;
/// Maximum number of different reactions to one message.
pub const EMOJIS_MAX: usize = 20;

/// The reaction of one user to one message.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reaction {
    /// Empty if the user has cleared the reaction.
    pub emoji: Text,
    /// The time of the last change in Unix milliseconds.
    pub updated_at_ms: u64,
    /// The position in the log's feed of reactions.
    pub position: u64,
}

row!(Reaction { 1 emoji, 2 updated_at_ms, 3 position });

/// The totals of the reactions to one message.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReactionCounts {
    /// The number of [`Reaction`] rows, including cleared ones.
    pub users: u64,
    /// Each emoji with its number of users, in the order of first use.
    pub emojis: Vec<(Text, u64)>,
}

row!(ReactionCounts { 1 users, 2 emojis });

impl ReactionCounts {
    /// Counts one more use of `emoji`, unless it is empty.
    pub fn add(&mut self, emoji: &Text) {
        match self.emojis.iter_mut().find(|(listed, _)| listed == emoji) {
            Some((_, count)) => *count = count.saturating_add(1),
            None => self.emojis.extend((!emoji.is_empty()).then(|| (emoji.clone(), 1))),
        }
    }

    fn subtract(&mut self, emoji: &Text) {
        self.emojis.retain_mut(|(listed, count)| {
            *count = count.saturating_sub(u64::from(*listed == *emoji));
            *count > 0
        });
    }
}

/// Sets or clears a reaction (type 130). A refusal is an [`Outcome::Updated`] with an error.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SetReaction {
    /// The channel that owns the log.
    pub channel: ChannelKey,
    /// The generation of the log.
    pub generation: u64,
    /// The seq of the message.
    pub seq: u64,
    /// The user who reacts.
    pub uid: Text,
    /// The new value of [`Reaction::emoji`].
    pub emoji: Text,
    /// The time of the proposal in Unix milliseconds.
    pub now_ms: u64,
}

message!(SetReaction { 1 channel, 2 generation, 3 seq, 4 uid, 5 emoji, 6 now_ms });

impl SetAttribute for Box<SetReaction> {
    type Table = table::reaction::Rows;
    const TYPE: u16 = 130;

    fn key(&self, slot: SlotId) -> Bytes {
        keys::reaction(slot, self.generation, self.seq, &self.uid)
    }

    fn other_keys(&self, slot: SlotId) -> Vec<Bytes> {
        let counts = keys::reaction_counts(slot, self.generation, self.seq);
        vec![keys::generation_row(slot, &self.channel), keys::deletions(slot, self.generation), counts]
    }

    fn change(&self, at: (SlotId, u64), row: &mut Reaction, others: &ReadRows) -> Result<ApplyResult, CorruptRow> {
        let &SetReaction { ref channel, generation, seq, ref emoji, .. } = &**self;
        let (slot, _) = at;
        let [generation_row, deletions, counts] = others else { return Err(CorruptRow) };
        let refuse = |code| Ok(ApplyResult::new(Outcome::Updated(Err(code)), Vec::new()));
        let Some(generation_row) = log_of_message((generation, seq), generation_row, deletions)? else {
            return refuse(ErrorCode::MessageNotFound);
        };
        if row.emoji == *emoji {
            return Ok(ApplyResult::done(Vec::new()));
        }
        let mut counts = decode::<ReactionCounts>(counts)?.unwrap_or_default();
        counts.users = counts.users.saturating_add(u64::from(row.position == 0));
        counts.subtract(&row.emoji);
        counts.add(emoji);
        if counts.users > REACTING_USERS_MAX || counts.emojis.len() > EMOJIS_MAX {
            return refuse(ErrorCode::TooManyReactions);
        }
        row.emoji = emoji.clone();
        row.updated_at_ms = self.now_ms;
        let mut written = vec![table::reaction_counts::put(slot, generation, seq, &counts)];
        let deletions = decode::<Deletions>(deletions)?.unwrap_or_else(|| Deletions::empty(channel));
        if deletions.has_reactions {
            return Ok(ApplyResult::done(written));
        }
        // An empty deletion makes the reads of this log load its `Deletions` row.
        let deletions = Deletions { has_reactions: true, ..deletions };
        let generation_row = GenerationRow { has_deletions: true, ..generation_row };
        written.push(table::deletions::put(slot, generation, &deletions));
        written.push(table::generation_row::put(slot, channel, &generation_row));
        let channel = channel.clone();
        let seqs = SeqSet::default();
        let queued_ids = Vec::new();
        let applied_change = Some(AppliedChange::Deletions { channel, generation, seqs, queued_ids });
        Ok(ApplyResult { applied_change, ..ApplyResult::done(written) })
    }
}

/// Returns the keys of the counts and the feed head that depend on the row at `key`, if that is a reaction.
fn dependents(slot: SlotId, key: &Bytes) -> Option<[Bytes; 2]> {
    let (generation, seq, _) = (key.get(2) == Some(&table::REACTION)).then(|| table::reaction::parse(key))??;
    Some([keys::reaction_counts(slot, generation, seq), keys::log_feed(slot, generation, table::REACTION)])
}

/// Returns the further keys that the erasure of the rows at `erased` must read.
pub(super) fn dependent_keys(slot: SlotId, erased: &[Bytes]) -> BTreeSet<Bytes> {
    erased.iter().filter_map(|key| dependents(slot, key)).flatten().collect()
}

/// Returns the writes that take erased reactions out of the counts. `keys` include the [`dependent_keys`].
///
/// A feed entry would have to name the erased user, so the feed's cursors become invalid instead.
pub(super) fn uncount((slot, index): (SlotId, u64), keys: &[Bytes], rows: &ReadRows) -> BTreeMap<Bytes, Option<Bytes>> {
    let stored = BTreeMap::from_iter(keys.iter().zip(rows));
    let mut written = BTreeMap::new();
    for (key, row) in &stored {
        let Some(([counts_key, head_key], row)) = dependents(slot, key).zip(row.as_ref()) else { continue };
        let current = |key: &Bytes| written.get(key).or_else(|| stored.get(key).copied()).cloned().flatten();
        let counts = decode::<ReactionCounts>(&current(&counts_key));
        let head = decode(&current(&head_key));
        // A corrupt row must not prevent an erasure.
        if let Ok(Some(mut counts)) = counts {
            counts.users = counts.users.saturating_sub(1);
            counts.subtract(&Reaction::decode(row).unwrap_or_default().emoji);
            written.insert(counts_key, (counts.users > 0).then(|| counts.to_bytes()));
        }
        if let Ok(Some(head)) = head {
            written.insert(head_key, Some(FeedHead { start: index, ..head }.to_bytes()));
        }
    }
    written
}
