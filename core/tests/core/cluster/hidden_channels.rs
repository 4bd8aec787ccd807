//! Keeps bulk sync from repairing a replica, for tests of the rules that must hold before such a repair.

use super::Cluster;
use bytes::Bytes;
use wukong_core::ids::SlotId;
use wukong_core::link::bulk_sync::{SyncMsg, SyncResponse};
use wukong_proto::peer::{ItemKind, decode_frame, encode_frame};

impl Cluster {
    /// If `hides_channels` is set, filters the bulk sync responses in a frame for node `to`. A leader without messages
    /// finds no channels, so it regards all replicas as in sync. Any other leader gets no response.
    pub(super) fn hide_channels(&mut self, to: usize, bytes: Bytes) -> Bytes {
        self.hides_channels =
            self.hides_channels && self.slot_report(SlotId(0)).is_none_or(|r| r.voters_out.is_empty());
        let Some(Ok(mut frame)) = self.hides_channels.then(|| decode_frame(&bytes)) else { return bytes };
        let mut is_changed = false;
        frame.items.retain_mut(|item| {
            let Some(ItemKind::BulkSync(sync)) = &mut item.kind else { return true };
            let mut msg: SyncMsg = postcard::from_bytes(&sync.body).unwrap();
            if let SyncMsg::Response(_, SyncResponse::Heads { rows, .. }) = &mut msg {
                rows.clear();
            }
            (sync.body, is_changed) = (postcard::to_extend(&msg, Vec::new()).unwrap().into(), true);
            !matches!(msg, SyncMsg::Response(..)) || self.log_rows(to).is_empty()
        });
        if is_changed { encode_frame(&frame) } else { bytes }
    }
}
