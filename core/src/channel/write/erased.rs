//! Caches the seqs of a channel's erased messages, for the duplicate check (semantics 6.9).
//!
//! The dedup key of a deleted message stays in the dedup cache and, until the message is pruned, on disk. After an
//! ordinary deletion, a SEND with that key is a resend and must not bring the message back. After an *erasure* of the
//! channel or of the sender, a SEND with that key is a new message.
//!
//! Only a channel that has deletions loads the set. It does so before it admits its first SEND as the leader, and again
//! after each erasure.

use crate::channel::{Channel, ChannelLoad, Channels};
use crate::ctx::Ctx;
use crate::ids::ChannelKey;
use crate::router::Router;
use crate::store::retention::SeqSet;
use crate::store::{Family, Query, QueryResult, keys};
use alloc::vec::Vec;

/// The erased seqs of the current log of one channel.
#[derive(Clone, Debug, Default)]
pub(super) struct ErasedSeqs {
    /// The seqs as of the last load.
    seqs: SeqSet,
    /// The generation of the log that `seqs` belongs to.
    generation: u64,
    /// `true` if the stored set has not changed since the last load started.
    is_current: bool,
    /// `true` while a load is in flight.
    is_loading: bool,
}

impl Channel {
    /// Returns `true` if the message at `seq` was erased.
    pub(super) fn is_erased(&self, seq: u64) -> bool {
        self.write
            .erased
            .as_ref()
            .is_some_and(|e| e.generation == self.replica.head().row().generation && e.seqs.contains(seq))
    }

    /// Returns `true` if [`Self::is_erased`] is up to date. Otherwise loads the erased seqs, and admission must wait.
    pub(super) fn ensure_erased_loaded(&mut self, ctx: &mut Ctx, index: u32) -> bool {
        if !self.replica.head().has_deletions() {
            return true;
        }
        let generation = self.replica.head().row().generation;
        let erased = self.write.erased.get_or_insert_default();
        let is_outdated = !erased.is_current || erased.generation != generation;
        if is_outdated && !erased.is_loading {
            if core::mem::replace(&mut erased.generation, generation) != generation {
                erased.seqs = SeqSet::default();
            }
            erased.is_current = true;
            erased.is_loading = true;
            let query = Query::Get { family: Family::Meta, key: keys::erased(self.slot, generation) };
            ctx.load(ChannelLoad::Erased { index, activation: self.activation }, [query]);
        }
        !erased.is_loading
    }
}

impl super::WriteState {
    /// Makes the next SEND load the erased seqs again.
    pub(in crate::channel) fn invalidate_erased(&mut self) {
        self.erased.iter_mut().for_each(|erased| erased.is_current = false);
    }
}

impl Channels {
    /// Handles an erasure in the channel `key` after the slot has applied it.
    pub fn on_messages_erased(&mut self, key: &ChannelKey) {
        if let Some(index) = self.by_key.get(key) {
            self.slab[*index as usize].write.invalidate_erased();
        }
    }

    /// Resumes admission after the erased seqs were loaded. If the load failed, rejects the queued SENDs.
    pub(in crate::channel) fn on_erased_loaded(
        &mut self,
        ctx: &mut Router,
        index: u32,
        activation: u64,
        results: Option<Vec<QueryResult>>,
    ) {
        let Some(erased) = self.get(index, activation).and_then(|channel| channel.write.erased.as_mut()) else {
            return;
        };
        let row = QueryResult::decode_row::<SeqSet>(results.and_then(|results| results.into_iter().next()));
        erased.is_loading = false;
        erased.is_current = erased.is_current && row.is_ok();
        let result = row.map(|seqs| erased.seqs = seqs.unwrap_or_default()).map_err(drop);
        self.resume_admission(ctx, index, result);
    }
}
