//! Counts and lists the readers of a message (http-api 7.9).
//!
//! The call reads the message, which also checks the caller's access. It then scans the channel's receipts page by
//! page, and looks up the readers of each page in the member list. The receipts of former members stay stored, so that
//! a receipt does not move back when its user rejoins.

use crate::api::{ReadReceipts, ReceiptPage, UserReceipt};
use crate::call::retention::decode_page;
use crate::call::{
    CORRUPT, CallEnv, CallState, Execute, StateBox, StepResult, into_rows, invalid_channel, limits, resolve_channel,
    respond,
};
use crate::error::{ErrorCode, Refusal};
use crate::ids::ChannelKey;
use crate::ids::channel::CMD_SUFFIX;
use crate::map::BTreeSet;
use crate::shard_msg::{ReadJob, ReadKind, ReadResponse};
use crate::store::access::{AccessInput, Action, Actor, authorize};
use crate::store::lists::{ChannelRecord, ListEntryRow, ListKind};
use crate::store::rows::RowFormat;
use crate::store::{Family, Query, QueryResult, keys};
use crate::tables::receipts::{ReceiptRow, parse_receipt_key, receipt_range};
use alloc::boxed::Box;
use alloc::vec;
use alloc::vec::Vec;
use wukong_proto::Text;

/// The state of a [`ReadReceipts`] call.
#[derive(Clone, Debug)]
struct ReceiptQuery {
    channel: ChannelKey,
    /// The seq of the message, or 0 for all receipts.
    seq: u64,
    /// The maximum number of readers to list.
    limit: usize,
    /// Whether this is the first page, which counts all readers.
    is_counting: bool,
    /// The user who is not a reader: the message's sender, or the caller if `seq` is 0.
    omitted_uid: Text,
    /// The message's audience. Empty if all members can see the message.
    audience: BTreeSet<Text>,
    /// The uid after which the next load of receipts starts, or `None` if all receipts are loaded.
    after: Option<Text>,
    /// The number of receipts loaded so far.
    scanned: usize,
    /// The readers whose entries in the member list are being loaded. Empty while receipts are being loaded.
    candidates: Vec<UserReceipt>,
    /// The last known generation of the member list, or 0 before the first lookup.
    members_generation: u64,
    page: ReceiptPage,
}

impl Execute for ReadReceipts {
    fn start(self, env: &mut CallEnv<'_>, call: u64) -> StepResult {
        if !env.ctx.config.read_receipts {
            return Err(Self::DISABLED);
        }
        let Self { locator, seq, after, limit, floor } = self;
        let channel = resolve_channel(&locator.login_uid, &locator.channel_id, locator.channel_type)?;
        let kind = match seq {
            0 => ReadKind::END,
            _ => ReadKind::Find { seqs: vec![seq], ids: Vec::new(), client_msg_nos: Vec::new(), from_uid: Text::EMPTY },
        };
        if channel.id.ends_with(CMD_SUFFIX) {
            return Err(invalid_channel());
        }
        let job = ReadJob {
            floor,
            ..env.job_for(Action::ReadReceipts, (call, 0), channel.clone(), &locator.login_uid, kind)
        };
        let query = ReceiptQuery {
            channel,
            seq,
            limit: if limit == 0 { limits::READERS_DEFAULT } else { limits::READERS_MAX.min(limit as usize) },
            is_counting: after.is_empty(),
            omitted_uid: locator.login_uid,
            audience: BTreeSet::new(),
            after: Some(after),
            scanned: 0,
            candidates: Vec::new(),
            members_generation: 0,
            page: ReceiptPage::default(),
        };
        env.authorize(call, vec![job], query)
    }
}

impl ReceiptQuery {
    /// Loads the next page of receipts, or responds if no more are needed or allowed.
    fn load_receipts(mut self: Box<Self>, env: &mut CallEnv<'_>, call: u64) -> StepResult {
        let needs_more = self.is_counting || self.page.next.is_none();
        let Some(after) = self.after.take().filter(|_| needs_more) else { return respond(self.page) };
        if self.scanned >= limits::RECEIPT_SCAN_MAX {
            self.page.is_count_partial = self.is_counting;
            self.page.next.get_or_insert(after);
            return respond(self.page);
        }
        let (from, to) = receipt_range(env.slot_of(&self.channel.id), &self.channel, &after);
        let rows_max = env.ctx.config.page_sizes.rows.min((limits::RECEIPT_SCAN_MAX - self.scanned) as u32);
        let bytes_max = limits::SYNC_BYTES_MAX;
        env.load(call, [Query::Range { family: Family::Meta, from, to, rows_max, bytes_max, reverse: false }]);
        self.wait()
    }

    fn on_receipts(&mut self, env: &mut CallEnv<'_>, results: Option<Vec<QueryResult>>) -> Result<(), Refusal> {
        let (rows, more) = decode_page::<_, ReceiptRow>(results, parse_receipt_key)?;
        self.after = rows.last().filter(|_| more).map(|((_, uid), _)| uid.clone());
        self.scanned += rows.len();
        env.ctx.counters.receipts.receipts_scanned += rows.len() as u64;
        for ((_, uid), ReceiptRow { read_seq, read_at_ms }) in rows {
            let sees_message = self.audience.is_empty() || self.audience.contains(&uid);
            if read_seq >= self.seq && uid != self.omitted_uid && sees_message {
                self.candidates.push(UserReceipt { uid, read_seq, read_at_ms });
            }
        }
        Ok(())
    }

    /// Loads the channel record and the candidates' entries in the member list, from one snapshot.
    fn load_members(self: Box<Self>, env: &mut CallEnv<'_>, call: u64) -> StepResult {
        let slot = env.slot_of(&self.channel.id);
        let entry = |uid| keys::list_entry(slot, &self.channel, ListKind::Members, self.members_generation, uid);
        let keys = self.candidates.iter().map(|reader| entry(&reader.uid)).chain([keys::record(slot, &self.channel)]);
        env.load(call, keys.map(|key| Query::Get { family: Family::Meta, key }));
        self.wait()
    }

    /// Adds the candidates who are members to the response. Keeps all candidates for another lookup if the member list
    /// has a different generation than the load has assumed.
    fn on_members(&mut self, env: &CallEnv<'_>, results: Option<Vec<QueryResult>>) -> Result<(), Refusal> {
        let mut rows = into_rows(results)?;
        let record = rows.pop().flatten().map(|row| ChannelRecord::decode(&row)).transpose().map_err(|_| CORRUPT)?;
        let generation = record.as_ref().map_or(0, |record| record.list(ListKind::Members).generation);
        if core::mem::replace(&mut self.members_generation, generation) != generation {
            return Ok(());
        }
        for (reader, entry) in self.candidates.drain(..).zip(rows) {
            let member = entry.map(|row| ListEntryRow::decode(&row)).transpose().map_err(|_| CORRUPT)?;
            let (record, entries) = (Some(record.as_ref()), Some([member, None, None].into()));
            let input = AccessInput { record, entries, ..env.ctx.config.access_input(&self.channel) };
            // A member has not read the messages up to that member's floor.
            let seq = if self.seq == 0 { reader.read_seq } else { self.seq };
            if !authorize(Actor::User(&reader.uid), &input, Action::Receive).is_ok_and(|floor| seq > floor) {
                continue;
            }
            self.page.count += u64::from(self.is_counting);
            if self.page.readers.len() < self.limit {
                self.page.readers.push(reader);
            } else {
                self.page.next = self.page.readers.last().map(|last| last.uid.clone());
            }
        }
        Ok(())
    }
}

impl CallState for ReceiptQuery {
    fn on_read(mut self: Box<Self>, env: &mut CallEnv<'_>, call: u64, _: u32, read: Box<ReadResponse>) -> StepResult {
        read.result.clone()?;
        if read.is_outsider() {
            return Err(ReadReceipts::NOT_A_MEMBER);
        }
        if self.seq > 0 {
            let message = read.records.first().ok_or(ErrorCode::MessageNotFound)?;
            self.omitted_uid = message.from_uid.detached();
            self.audience = message.audience().iter().cloned().collect();
        }
        self.load_receipts(env, call)
    }

    fn on_rows(mut self: Box<Self>, env: &mut CallEnv<'_>, call: u64, results: Option<Vec<QueryResult>>) -> StepResult {
        if self.candidates.is_empty() {
            self.on_receipts(env, results)?;
        } else {
            self.on_members(env, results)?;
        }
        if self.candidates.is_empty() { self.load_receipts(env, call) } else { self.load_members(env, call) }
    }
}
