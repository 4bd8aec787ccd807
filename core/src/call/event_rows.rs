//! Finds and removes rows of message events that the deletion of a message does not cover.
//!
//! The command that deletes a message also deletes its event row. Stream sessions remain, because they can be in
//! another slot than their message. So do the event rows of a deleted channel.

use super::rows::{Scan, table_range};
use super::{CallEnv, Execute, StepResult, respond};
use crate::api::retention::{EventRowCount, EventRowScan};
use crate::ids::{ChannelKey, kind};
use crate::store::events::{MessageEvents, StreamSession};
use crate::store::keys::{self, table};
use crate::store::rows::RowFormat;
use crate::tables::Command;
use crate::tables::events::EventCommand;
use alloc::vec::Vec;
use bytes::Bytes;

impl Execute for EventRowScan {
    fn start(self, env: &mut CallEnv<'_>) -> StepResult {
        let slot = env.led_slot(self.slot)?;
        let table = if self.sessions { table::STREAM } else { table::EVENTS };
        let range = match &self.channel {
            Some(channel) => keys::message_rows_range(slot, table, channel),
            None => table_range(slot, table),
        };
        let previous = Bytes::from([&keys::singleton(slot, table)[..], &self.after[..]].concat());
        env.load(Scan::for_deletion(env, range).after(Some(previous))).then(move |env, page| {
            let selected = page.rows.iter().filter(|(key, row)| is_selected(&self, key, row));
            let purged: Vec<Bytes> = selected.map(|(key, _)| key.slice(2..)).collect();
            let response = EventRowCount { count: purged.len() as u64, next: page.next.map(|key| key.slice(3..)) };
            if purged.is_empty() || self.dry_run {
                return respond(response);
            }
            let command = EventCommand::Purge { keys: purged, up_to_generation: u64::MAX };
            env.propose(slot, Command::Events(command))?.then_respond(response)
        })
    }
}

/// Returns `true` if the scan selects the row. A row that cannot be decoded is selected by its key alone.
fn is_selected(scan: &EventRowScan, key: &Bytes, row: &Bytes) -> bool {
    let uid = &scan.uid;
    let names_user = |channel: ChannelKey| {
        let is_addressee = scan.sessions && kind::is_two_party(channel.kind) && channel.id == *uid;
        is_addressee || kind::participants(&channel).chain(kind::visitor(&channel)).any(|user| user == &**uid)
    };
    let sender = if scan.sessions {
        StreamSession::decode(row).unwrap_or_default().from_uid
    } else {
        MessageEvents::decode(row).unwrap_or_default().from_uid
    };
    uid.is_empty() || sender == *uid || keys::parse_message_row(key).is_some_and(names_user)
}
