//! Validates a peer's message against the slot, the epoch or the request that it belongs to. The link has already
//! checked the sizes and the order within each part.

use super::heads::key_order;
use crate::ids::{ChannelKey, Epoch, SlotId, slot_of};
use crate::link::bulk_sync::{CopyCursor, HeadSummary, LogPart, SyncRequest};

/// The slot that a message belongs to.
#[derive(Clone, Copy, Debug)]
pub(super) struct SlotScope {
    /// The ID of the slot.
    pub slot: SlotId,
    /// The number of slots in the cluster.
    pub slot_count: u16,
    /// The epoch of the slot's leader.
    pub epoch: Epoch,
}

/// Returns whether `a` comes before `b`. A missing bound counts as in order.
fn is_before(a: Option<&ChannelKey>, b: Option<&ChannelKey>) -> bool {
    a.zip(b).is_none_or(|(a, b)| key_order(a) < key_order(b))
}

impl SlotScope {
    /// Returns whether `channel` hashes to this slot.
    pub fn contains(self, channel: &ChannelKey) -> bool {
        slot_of(&channel.id, self.slot_count) == self.slot
    }

    /// Returns whether `part` may be stored. No leader could append to a log from a later epoch than the slot's.
    fn accepts(self, part: &LogPart) -> bool {
        self.contains(&part.channel) && part.end().epoch <= self.epoch
    }

    /// Returns whether the range of `request` is in order, and whether all its parts may be stored.
    pub fn is_valid_request(self, request: &SyncRequest) -> bool {
        match request {
            SyncRequest::ListHeads { after, upto, .. } => is_before(after.as_ref(), upto.as_ref()),
            SyncRequest::Write(parts) => parts.iter().all(|part| self.accepts(part)),
            SyncRequest::Row(channel, _) => self.contains(channel),
            SyncRequest::Read(_) | SyncRequest::GetHeads { .. } | SyncRequest::Verify { .. } => true,
        }
    }

    /// Returns whether `rows` are in order and were requested, and whether a page that ends at `end` advances the scan.
    pub fn is_valid_page(self, request: &SyncRequest, rows: &[HeadSummary], end: Option<&ChannelKey>) -> bool {
        let mut channels = rows.iter().map(|row| &row.channel);
        let is_ordered = channels.clone().is_sorted_by(|a, b| key_order(a) < key_order(b));
        match request {
            SyncRequest::ListHeads { after, upto, .. } => {
                let is_in_range = |channel: &ChannelKey, last: Option<&ChannelKey>| {
                    is_before(after.as_ref(), Some(channel)) && last.is_none_or(|l| key_order(channel) <= key_order(l))
                };
                is_ordered
                    && end.map_or(upto.is_none(), |end| is_in_range(end, upto.as_ref()))
                    && channels.all(|channel| self.contains(channel) && is_in_range(channel, end))
            }
            SyncRequest::GetHeads { channels: requested, .. } => {
                is_ordered && end.is_none() && channels.all(|channel| requested.contains(channel))
            }
            SyncRequest::Read(_) | SyncRequest::Write(_) | SyncRequest::Verify { .. } | SyncRequest::Row(..) => false,
        }
    }

    /// Returns whether `part` starts at `cursor` and advances the copy.
    pub fn is_valid_part(self, cursor: &CopyCursor, part: &LogPart) -> bool {
        (&part.channel, part.generation, part.prev) == (&cursor.channel, cursor.generation, cursor.prev)
            && (part.is_last || part.end() > part.prev)
            && self.accepts(part)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::Position;
    use crate::link::bulk_sync::HeadStatus;
    use alloc::vec;
    use alloc::vec::Vec;

    const SCOPE: SlotScope = SlotScope { slot: SlotId(0), slot_count: 1, epoch: Epoch(3) };

    fn key(id: &str) -> ChannelKey {
        ChannelKey { id: id.into(), kind: 2 }
    }

    fn list(after: &str, upto: &str) -> SyncRequest {
        SyncRequest::ListHeads { after: Some(key(after)), upto: Some(key(upto)), applied_min: 0 }
    }

    #[test]
    fn inverted_range_is_rejected() {
        assert!(SCOPE.is_valid_request(&list("b", "e")));
        assert!(!SCOPE.is_valid_request(&list("e", "b")));
    }

    #[test]
    fn page_must_be_ordered_within_its_range_and_advance() {
        let is_valid = |ids: &[&str], end: Option<&str>| {
            let (generation, status) = (1, HeadStatus::Quiesced);
            let row = |id: &&str| HeadSummary { channel: key(id), generation, end: Position::default(), status };
            let rows: Vec<HeadSummary> = ids.iter().map(row).collect();
            SCOPE.is_valid_page(&list("b", "e"), &rows, end.map(key).as_ref())
        };
        assert!(is_valid(&["c", "d"], Some("d")) && is_valid(&[], Some("e")));
        assert!(!is_valid(&["d", "c"], Some("e")) && !is_valid(&["b"], Some("e")) && !is_valid(&["e"], Some("d")));
        assert!(!is_valid(&[], Some("b")) && !is_valid(&[], Some("f")) && !is_valid(&[], None));
    }

    #[test]
    fn part_must_continue_its_cursor_in_a_known_epoch() {
        let cursor = CopyCursor { channel: key("a"), generation: 1, prev: Position::default() };
        let part = LogPart {
            channel: key("a"),
            generation: 1,
            prev: cursor.prev,
            last_seq: 0,
            markers: vec![(Epoch(3), 0)],
            rows: Vec::new(),
            is_last: false,
        };
        assert!(SCOPE.is_valid_part(&cursor, &part));
        assert!(!SlotScope { slot: SlotId(1), ..SCOPE }.is_valid_part(&cursor, &part));
        assert!(!SCOPE.is_valid_part(&cursor, &LogPart { channel: key("b"), ..part.clone() }));
        assert!(!SCOPE.is_valid_part(&cursor, &LogPart { markers: Vec::new(), ..part.clone() }));
        let future = LogPart { markers: vec![(Epoch(4), 0)], ..part };
        assert!(!SCOPE.is_valid_part(&cursor, &future) && !SCOPE.is_valid_request(&SyncRequest::Write(vec![future])));
    }
}
