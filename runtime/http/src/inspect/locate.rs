//! In which channel a message lies, for somebody who has only its id or its `client_msg_no`.

use super::limits::{FOUND_MAX, SEARCHED_MAX};
use super::{Read, decode, row, rows};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use wukong_api::error::StoreFault;
use wukong_api::ids::{ChannelNo, SlotId};
use wukong_api::store::keys::{self, table};
use wukong_api::store::retention::Deletions;
use wukong_api::store::rows::{ChannelHead, DedupRow, Place};
use wukong_api::store::{Family, Snapshot};

/// What is known of a message.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Wanted {
    Id(i64),
    ClientMsgNo(String),
}

/// Where such messages lie, as the API shows it.
#[derive(Debug, Serialize, Deserialize)]
pub struct Located {
    pub items: Vec<Value>,
    /// No limit ended the search.
    pub complete: bool,
}

struct Search<'a> {
    store: &'a dyn Snapshot,
    found: Located,
    channels_left: usize,
}

pub fn locate(store: &dyn Snapshot, slots: &[SlotId], wanted: &Wanted) -> Read<Located> {
    let mut search =
        Search { store, found: Located { items: Vec::new(), complete: true }, channels_left: SEARCHED_MAX };
    for &slot in slots {
        match wanted {
            Wanted::Id(id) => {
                if let Some(place) = row::<Place>(store, Family::Index, &keys::message_id(slot, *id))? {
                    search.slot(slot, |no| Ok(Vec::from_iter((no == place.channel_no).then_some((place.seq, *id)))))?;
                }
            }
            Wanted::ClientMsgNo(number) => search.slot(slot, |no| {
                let same =
                    rows(store, Family::Index, keys::dedup_range(slot, no, &number.as_str().into()), FOUND_MAX + 1)?;
                same.iter().map(|(_, value)| decode(value).map(|d: DedupRow| (d.seq, d.message_id))).collect()
            })?,
        }
    }
    Ok(search.found)
}

impl Search<'_> {
    /// Asks `hits` for seqs and message ids in each channel of a slot. Only the heads know which number belongs to which channel.
    fn slot(&mut self, slot: SlotId, hits: impl Fn(ChannelNo) -> Read<Vec<(u64, i64)>>) -> Read<()> {
        let heads = (keys::single(slot, table::HEAD), keys::table_end(slot, table::HEAD));
        for (key, head) in rows(self.store, Family::Raft, heads, self.channels_left + 1)? {
            if self.channels_left == 0 {
                self.found.complete = false;
                break;
            }
            self.channels_left -= 1;
            let head: ChannelHead = decode(&head)?;
            for (seq, id) in hits(head.channel_no)? {
                // The rows of a deleted message stay until it is pruned.
                let deleted = row::<Deletions>(self.store, Family::Meta, &keys::deletions(slot, head.generation))?;
                if deleted.is_some_and(|deleted| deleted.seqs.contains(seq)) {
                    continue;
                }
                if self.found.items.len() == FOUND_MAX {
                    (self.found.complete, self.channels_left) = (false, 0);
                    break;
                }
                let channel = keys::parse_channel(&key).ok_or(StoreFault::Corrupt)?;
                self.found.items.push(json!({
                    "channel_id": channel.id.as_str(), "channel_type": channel.kind, "message_seq": seq, "message_idstr": id.to_string(),
                }));
            }
        }
        Ok(())
    }
}
