//! Finds and removes rows of message events that the deletion of a message does not cover.
//!
//! The command that deletes a message also deletes its event row. Stream sessions remain, because they can be in
//! another slot than their message. So do the event rows of a deleted channel.

use super::retention::page_query;
use super::{AwaitOutcome, CallEnv, CallState, Execute, StepResult, respond, wait};
use crate::api::retention::{EventRowCount, EventRowScan};
use crate::error::Refusal;
use crate::ids::{ChannelKey, kind};
use crate::store::QueryResult;
use crate::store::events::{MessageEvents, StreamSession};
use crate::store::keys::{self, table};
use crate::store::rows::RowFormat;
use crate::tables::Command;
use crate::tables::events::EventCommand;
use alloc::boxed::Box;
use alloc::vec::Vec;
use bytes::Bytes;

impl Execute for EventRowScan {
    fn start(self, env: &mut CallEnv<'_>, call: u64) -> StepResult {
        let slot = env.led_slot(self.slot)?;
        let table = if self.sessions { table::STREAM } else { table::EVENTS };
        let (first, to) = match &self.channel {
            Some(channel) => keys::message_rows_range(slot, table, channel),
            None => (keys::singleton(slot, table), keys::table_end(slot, table)),
        };
        let previous = Bytes::from([&keys::singleton(slot, table)[..], &self.after[..]].concat());
        let page = page_query(env, keys::after(&previous).clamp(first, to.clone()), to);
        env.load(call, [page]);
        wait(self)
    }
}

impl CallState for EventRowScan {
    /// Counts the selected rows of the loaded page, and proposes their removal.
    fn on_rows(self: Box<Self>, env: &mut CallEnv<'_>, call: u64, results: Option<Vec<QueryResult>>) -> StepResult {
        let (rows, more) = QueryResult::page(results).map_err(Refusal::Store)?;
        let selected = rows.iter().filter(|(key, row)| is_selected(&self, key, row));
        let purged: Vec<Bytes> = selected.map(|(key, _)| key.slice(2..)).collect();
        let next = rows.last().filter(|_| more).map(|(key, _)| key.slice(3..));
        let response = EventRowCount { count: purged.len() as u64, next };
        if purged.is_empty() || self.dry_run {
            return respond(response);
        }
        let command = EventCommand::Purge { keys: purged, up_to_generation: u64::MAX };
        env.propose(call, self.slot, Command::Events(command))?;
        wait(AwaitOutcome(response))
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
