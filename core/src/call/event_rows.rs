//! Finds and removes rows of message events that the deletion of a message does not cover.
//!
//! The command that deletes a message also deletes its event row. The following rows remain:
//!
//! - The event rows of a deleted channel.
//! - Legacy event rows (see [`crate::store::events`]) whose message never existed or was deleted by an older version.
//! - Stream sessions, which can be in another slot than their message.

use super::retention::{page_query, respond};
use super::{CORRUPT, CallEnv, CallState, NextAction, StepResult, check_outcome};
use crate::api::retention::{EventRowScan, RetentionResponse};
use crate::error::Refusal;
use crate::ids::{ChannelKey, kind};
use crate::shard_msg::Invalidation;
use crate::store::events::{MessageEvents, StreamSession};
use crate::store::keys::{self, table};
use crate::store::rows::{Assignment, RowFormat};
use crate::store::{Family, Query, QueryResult};
use crate::tables::events::EventCommand;
use crate::tables::{Command, Outcome};
use alloc::boxed::Box;
use alloc::vec::Vec;
use bytes::Bytes;

/// The state of a call that scans event rows or stream sessions.
#[derive(Clone, Debug)]
pub(super) struct EventRowsCall {
    scan: EventRowScan,
    /// `true` if the call has just deleted `scan.channel`. It then removes the rows of the deleted generations, and
    /// scans all pages before it responds.
    is_channel_deletion: bool,
    /// The number of selected rows in the current page.
    count: u64,
    /// The position after the current page, or `None` if that page is the last one.
    next: Option<Bytes>,
}

/// Starts to scan one page for a retention request.
pub(super) fn start(env: &mut CallEnv<'_>, call: u64, scan: EventRowScan) -> NextAction {
    Box::new(EventRowsCall { scan, is_channel_deletion: false, count: 0, next: None }).load(env, call)
}

/// Removes the event rows of a channel that the call has deleted.
pub(super) fn purge_deleted_channel(env: &mut CallEnv<'_>, call: u64, channel: ChannelKey) -> NextAction {
    let scan = EventRowScan { slot: env.slot_of(&channel.id), channel: Some(channel), ..EventRowScan::default() };
    Box::new(EventRowsCall { scan, is_channel_deletion: true, count: 0, next: None }).load(env, call)
}

impl EventRowsCall {
    fn load(self: Box<Self>, env: &mut CallEnv<'_>, call: u64) -> NextAction {
        let EventRowScan { slot, sessions, channel, after, .. } = &self.scan;
        let table = if *sessions { table::STREAM } else { table::EVENTS };
        let (first, to) = match channel {
            Some(channel) => keys::message_rows_range(*slot, table, channel),
            None => (keys::singleton(*slot, table), keys::table_end(*slot, table)),
        };
        let previous = Bytes::from([&keys::singleton(*slot, table)[..], &after[..]].concat());
        let from = keys::after(&previous).clamp(first, to.clone());
        let deleted_channel = channel.as_ref().filter(|_| self.is_channel_deletion);
        let assignment =
            deleted_channel.map(|key| Query::Get { family: Family::Meta, key: keys::assignment(*slot, key) });
        let page = page_query(env, from, to);
        env.load(call, core::iter::once(page).chain(assignment));
        NextAction::Wait(CallState::EventRows(self))
    }

    /// Returns `true` if the scan selects the row. A row that cannot be decoded is selected by its key alone.
    fn is_selected(&self, key: &Bytes, row: &Bytes, up_to_generation: u64) -> bool {
        let uid = &self.scan.uid;
        let names_user = |channel: ChannelKey| {
            let is_addressee = self.scan.sessions && kind::is_two_party(channel.kind) && channel.id == *uid;
            is_addressee
                || kind::participants(&channel, false).chain(kind::visitor(&channel)).any(|user| user == &**uid)
        };
        let (sender, generation) = if self.scan.sessions {
            (StreamSession::decode(row).unwrap_or_default().from_uid, 0)
        } else {
            let events = MessageEvents::decode(row).unwrap_or_default();
            (events.from_uid, events.generation)
        };
        generation <= up_to_generation
            && (uid.is_empty() || sender == *uid || keys::parse_message_row(key).is_some_and(names_user))
    }

    /// Converts a failure after a channel deletion into an unknown outcome, because the channel is already deleted.
    fn refusal(&self, refusal: Refusal) -> Refusal {
        if self.is_channel_deletion { Refusal::Timeout } else { refusal }
    }

    pub fn on_rows(
        mut self: Box<Self>,
        env: &mut CallEnv<'_>,
        call: u64,
        results: Option<Vec<QueryResult>>,
    ) -> StepResult {
        match self.purge_page(env, call, results) {
            Ok(true) => Ok(NextAction::Wait(CallState::EventRows(self))),
            Ok(false) => self.finish_page(env, call),
            Err(refusal) => Err(self.refusal(refusal)),
        }
    }

    /// Counts the selected rows of a loaded page. Returns `true` if it has proposed their removal.
    fn purge_page(
        &mut self,
        env: &mut CallEnv<'_>,
        call: u64,
        results: Option<Vec<QueryResult>>,
    ) -> Result<bool, Refusal> {
        let fault = Refusal::Store(QueryResult::fault(results.as_deref()));
        let mut results = results.filter(|all| all.iter().all(QueryResult::is_readable)).ok_or(fault)?.into_iter();
        let (rows, more) = results.next().ok_or(CORRUPT)?.into_page().map_err(Refusal::Store)?;
        let up_to_generation = if self.is_channel_deletion {
            let assignment = QueryResult::decode_row::<Assignment>(results.next()).map_err(|_| CORRUPT)?;
            assignment.unwrap_or_default().last_stale_generation()
        } else {
            u64::MAX
        };
        let selected = rows.iter().filter(|(key, row)| self.is_selected(key, row, up_to_generation));
        let mut purged: Vec<Bytes> = selected.map(|(key, _)| key.slice(2..)).collect();
        self.count = purged.len() as u64;
        self.next = rows.last().filter(|_| more).map(|(key, _)| key.slice(3..));
        if purged.is_empty() || self.scan.dry_run {
            return Ok(false);
        }
        if self.scan.sessions {
            // A legacy event row does not name its sender. In a group, the session with the same key does.
            let legacy_row = |key: &Bytes| Bytes::from([&[table::EVENTS][..], &key[1..]].concat());
            purged.extend(purged.iter().map(legacy_row).collect::<Vec<_>>());
        }
        env.propose(call, self.scan.slot, Command::Events(EventCommand::Purge { keys: purged, up_to_generation }))?;
        Ok(true)
    }

    pub fn on_applied(self: Box<Self>, env: &mut CallEnv<'_>, call: u64, outcome: &Outcome) -> StepResult {
        check_outcome(outcome).map_err(|refusal| self.refusal(refusal))?;
        self.finish_page(env, call)
    }

    fn finish_page(mut self: Box<Self>, env: &mut CallEnv<'_>, call: u64) -> StepResult {
        if !self.is_channel_deletion {
            return respond(RetentionResponse::EventRows { count: self.count, next: self.next });
        }
        if let Some(after) = self.next.take() {
            self.scan.after = after;
            return Ok(self.load(env, call));
        }
        // Wait until no former leader of the slot can use its cached data. Until then, such a leader could treat a
        // resent message as a duplicate of an entry in the deleted log, and acknowledge it.
        Ok(env.invalidate(call, self.scan.slot, &Invalidation::FormerLeader))
    }
}
