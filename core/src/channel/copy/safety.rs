//! Checks the three rules that make a copy safe (see `mod.rs`).

use crate::channel::Channels;
use crate::ctx::Ctx;
use crate::ids::{Epoch, SlotId};
use crate::instrument::DiskFact;
use crate::link::bulk_sync::LogPart;
use crate::store::rows::{ChannelHead, EpochMarkerRow, RowFormat};
use crate::store::{QueryResult, keys};

/// Checks that `part` comes from a quiesced log of which the target's log is a prefix. `results` start with the
/// source's head row, dirty row and epoch markers.
pub(super) fn check_source(part: &LogPart, results: [Option<QueryResult>; 4]) {
    let [head, dirty, markers, _] = results;
    let head = QueryResult::decode_row::<ChannelHead>(head).ok().flatten().unwrap_or_default();
    assert!(matches!(dirty, Some(QueryResult::Point(None))), "the source of a copy is dirty");
    assert!(
        head.generation == part.generation && part.last_seq <= head.distributed,
        "a copy has undistributed entries"
    );
    assert_eq!(part.is_last, part.end() == head.end, "a copy does not end with the source's log");
    let (markers, _) = markers.and_then(|page| page.into_page().ok()).unwrap_or_default();
    let mut has_epoch = part.prev.epoch == Epoch(0);
    for (key, row) in markers {
        let (Some(epoch), Ok(marker)) = (keys::parse_log_seq(&key), EpochMarkerRow::decode(&row)) else { continue };
        has_epoch |= epoch == part.prev.epoch.0;
        assert!(epoch <= part.prev.epoch.0 || marker.at >= part.prev.index, "a copy continues a diverged log");
    }
    assert!(has_epoch, "a copy continues an epoch that its source does not have");
}

impl Channels {
    /// Checks that writing `part` only appends to a quiesced log that no Raft group uses.
    pub(super) fn check_target(&self, ctx: &mut Ctx, slot: SlotId, part: &LogPart) {
        let key = &part.channel;
        debug_assert!(self.copies.locked.contains_key(key) && self.find(key).is_none(), "a log has two writers");
        ctx.instruments.claim("appends a copy", slot, || DiskFact::QuiescedAt(key.clone(), part.generation, part.prev));
    }

    /// Returns whether a copy to the channel at `index` is in progress, so that its rows may not be durable.
    pub(in crate::channel) fn is_copy_target(&self, index: u32) -> bool {
        self.slab.get(index as usize).is_some_and(|channel| self.copies.locked.contains_key(&channel.key))
    }
}
