//! Keeps bulk sync from repairing a replica, for tests of the rules that must hold before such a repair.

use super::Cluster;
use super::leases::slot_leader;
use bytes::Bytes;
use wukong_core::ids::SlotId;
use wukong_core::link::bulk_sync::{SyncMsg, SyncResponse};
use wukong_proto::peer::{Group, ItemKind, decode_frame, encode_frame};

/// Filters the bulk sync responses in a frame for node `to`, until slot 0 starts a barrier. A leader without messages
/// finds no channels, so it regards all replicas as in sync. Any other leader gets no response.
pub fn hide_channels(c: &mut Cluster, to: usize, bytes: Bytes) -> Bytes {
    if c.slot_report(SlotId(0)).is_some_and(|r| !r.voters_out.is_empty()) {
        c.frame_filter = None;
        return bytes;
    }
    let Ok(mut frame) = decode_frame(&bytes) else { return bytes };
    let mut is_changed = false;
    frame.items.retain_mut(|item| {
        let Some(ItemKind::BulkSync(sync)) = &mut item.kind else { return true };
        let mut msg: SyncMsg = postcard::from_bytes(&sync.body).unwrap();
        if let SyncMsg::Response(_, SyncResponse::Heads { rows, .. }) = &mut msg {
            rows.clear();
        }
        sync.body = postcard::to_extend(&msg, Vec::new()).unwrap().into();
        is_changed = true;
        !matches!(msg, SyncMsg::Response(..)) || c.log_rows(to).is_empty()
    });
    if is_changed { encode_frame(&frame) } else { bytes }
}

/// Removes all bulk sync messages from a frame, so that no pass completes.
pub fn drop_bulk_sync(_: &mut Cluster, _: usize, bytes: Bytes) -> Bytes {
    let Ok(mut frame) = decode_frame(&bytes) else { return bytes };
    let count = frame.items.len();
    frame.items.retain(|item| !matches!(item.kind, Some(ItemKind::BulkSync(_))));
    if frame.items.len() < count { encode_frame(&frame) } else { bytes }
}

/// Like [`hide_channels`], but also drops the Raft messages of channels for node 0 unless that node leads slot 0.
pub fn hide_channels_from_follower(c: &mut Cluster, to: usize, bytes: Bytes) -> Bytes {
    let bytes = hide_channels(c, to, bytes);
    let is_hidden = to == 0 && slot_leader(c, SlotId(0)) != Some(0);
    let Some(mut frame) = decode_frame(&bytes).ok().filter(|_| is_hidden) else { return bytes };
    let count = frame.items.len();
    frame.items.retain(|item| match &item.kind {
        Some(ItemKind::Group(item)) => !matches!(item.group, Some(Group::Channel(_))),
        _ => true,
    });
    if frame.items.len() < count { encode_frame(&frame) } else { bytes }
}
