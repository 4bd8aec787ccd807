//! Counts and removes the rows of streamed messages during an erasure: the event rows, which hold the streamed text,
//! and the stream sessions, which name the sender.
//!
//! The deletion of a message removes its event row. An erasure also scans the tables themselves, because some rows
//! belong to no message, such as those of a deleted channel.

use super::Retention;
use super::scans::sum_scans;
use wukong_api::api::retention::{EventRowCount, EventRowScan};
use wukong_api::error::Refusal;
use wukong_api::ids::{ChannelKey, SlotId, channel, kind, slot_of};
use wukong_proto::Text;

impl Retention {
    /// Returns the scans that cover the rows of a channel.
    pub(super) fn channel_row_scans(&self, key: &ChannelKey) -> Vec<EventRowScan> {
        let scan = |sessions, id: Text, uid: &str| EventRowScan {
            slot: slot_of(&id, self.slots),
            sessions,
            channel: Some(ChannelKey { id, kind: key.kind }),
            uid: uid.into(),
            ..EventRowScan::default()
        };
        let mut scans = vec![
            scan(false, key.id.clone(), ""),
            scan(false, channel::command_id(&key.id), ""),
            scan(true, key.id.clone(), ""),
        ];
        // A session is stored under the channel id that the sender used, which is the uid of the other participant.
        if let Some((a, b)) = kind::pair(key) {
            scans.push(scan(true, b.into(), a));
            scans.extend((a != b).then(|| scan(true, a.into(), b)));
        }
        scans
    }

    /// Returns the scans that cover the rows of a user's messages, and of channels whose id contains the uid.
    pub(super) fn user_row_scans(&self, uid: &Text) -> Vec<EventRowScan> {
        let scan = |slot, sessions| EventRowScan { slot, sessions, uid: uid.clone(), ..EventRowScan::default() };
        (0..self.slots).map(SlotId).flat_map(|slot| [scan(slot, false), scan(slot, true)]).collect()
    }

    /// Removes the rows that `scans` select and returns their number. A dry run only counts them.
    pub(super) async fn purge_event_rows(&self, scans: &[EventRowScan], dry_run: bool) -> Result<u64, Refusal> {
        let scans: Vec<_> = scans.iter().map(|scan| self.run_row_scan(scan, dry_run)).collect();
        sum_scans(scans).await
    }

    /// Runs all steps of one scan, and returns the number of rows that it has selected.
    async fn run_row_scan(&self, scan: &EventRowScan, dry_run: bool) -> Result<u64, Refusal> {
        let (mut total, mut position) = (0, Some(bytes::Bytes::new()));
        while let Some(after) = position {
            let EventRowCount { count, next } =
                self.call_with_retries(EventRowScan { after, dry_run, ..scan.clone() }).await?;
            (total, position) = (total + count, next);
        }
        Ok(total)
    }
}
