//! Finds the channel that contains a message, given only the message ID or the `client_msg_no`.

use super::limits::{MATCHES_MAX, SEARCHED_CHANNELS_MAX};
use super::{ReadResult, decode, get_row, scan_rows};
use serde::{Deserialize, Serialize};
use wukong_api::error::StoreFault;
use wukong_api::ids::{ChannelNo, SlotId};
use wukong_api::store::keys::{self, table};
use wukong_api::store::retention::Deletions;
use wukong_api::store::rows::{ChannelHead, DedupRow, MessageLocation};
use wukong_api::store::{Family, Snapshot};
use wukong_types::inspect::{LocateResult, LocatedMessage};

/// Identifies the message to search for.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum MessageQuery {
    /// The message ID that the server assigned.
    Id(i64),
    /// The `client_msg_no` that the sender chose. Several messages can have the same one.
    ClientMsgNo(String),
}

struct MessageSearch<'a> {
    store: &'a dyn Snapshot,
    result: LocateResult,
    /// The number of channels that may still be searched.
    channels_left: usize,
}

/// Searches `slots` for messages that match `query` and are not deleted.
pub fn locate(store: &dyn Snapshot, slots: &[SlotId], query: &MessageQuery) -> ReadResult<LocateResult> {
    let mut search = MessageSearch {
        store,
        result: LocateResult { items: Vec::new(), complete: true },
        channels_left: SEARCHED_CHANNELS_MAX,
    };
    for &slot in slots {
        match query {
            MessageQuery::Id(id) => {
                if let Some(location) = get_row::<MessageLocation>(store, Family::Index, &keys::message_id(slot, *id))?
                {
                    search.search_slot(slot, |channel_no| {
                        Ok(Vec::from_iter((channel_no == location.channel_no).then_some((location.seq, *id))))
                    })?;
                }
            }
            MessageQuery::ClientMsgNo(client_msg_no) => search.search_slot(slot, |channel_no| {
                let dedup_rows = scan_rows(
                    store,
                    Family::Index,
                    keys::dedup_range(slot, channel_no, &client_msg_no.as_str().into()),
                    MATCHES_MAX + 1,
                )?;
                dedup_rows.iter().map(|(_, value)| decode(value).map(|d: DedupRow| (d.seq, d.message_id))).collect()
            })?,
        }
    }
    Ok(search.result)
}

impl MessageSearch<'_> {
    /// Calls `find_in_channel` for each channel of a slot. That function returns `(seq, message ID)` pairs, which are
    /// added to the result unless the message is deleted.
    ///
    /// The rows of the message ID and `client_msg_no` indexes identify a channel only by its node-local number
    /// (`ChannelNo`). Only a channel's head row, which summarizes its log, links that number to the channel's ID. This
    /// method therefore scans the slot's head rows.
    fn search_slot(
        &mut self,
        slot: SlotId,
        find_in_channel: impl Fn(ChannelNo) -> ReadResult<Vec<(u64, i64)>>,
    ) -> ReadResult<()> {
        let head_range = keys::table_range(slot, table::HEAD);
        for (key, head) in scan_rows(self.store, Family::Raft, head_range, self.channels_left + 1)? {
            if self.channels_left == 0 {
                self.result.complete = false;
                break;
            }
            self.channels_left -= 1;
            let head: ChannelHead = decode(&head)?;
            for (seq, id) in find_in_channel(head.channel_no)? {
                // A deleted message keeps its index rows until they are pruned in the background, so check the
                // channel's deletions.
                let deleted = get_row::<Deletions>(self.store, Family::Meta, &keys::deletions(slot, head.generation))?;
                if deleted.is_some_and(|deleted| deleted.seqs.contains(seq)) {
                    continue;
                }
                if self.result.items.len() == MATCHES_MAX {
                    self.result.complete = false;
                    self.channels_left = 0;
                    break;
                }
                let channel = keys::parse_channel(&key).ok_or(StoreFault::Corrupt)?;
                let channel_id = channel.id.to_string();
                let channel_type = channel.kind;
                let message_idstr = id.to_string();
                self.result.items.push(LocatedMessage { channel_id, channel_type, message_seq: seq, message_idstr });
            }
        }
        Ok(())
    }
}
