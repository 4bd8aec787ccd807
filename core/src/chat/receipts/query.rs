//! Counts and lists the readers of a message (http-api 7.9).
//!
//! The call reads the message, which also checks the caller's access. It then scans the channel's receipts page by
//! page, and looks up the readers of each page in the member list. The receipts of former members stay stored, so that
//! a receipt does not move back when its user rejoins.

use super::limits;
use crate::api::{ReadReceipts, ReceiptPage, UserReceipt};
use crate::call::rows::Scan;
use crate::call::{CallEnv, Execute, StepResult, invalid_channel, respond};
use crate::error::ErrorCode;
use crate::ids::ChannelKey;
use crate::ids::channel::CMD_SUFFIX;
use crate::map::BTreeSet;
use crate::shard_msg::{ReadJob, ReadKind};
use crate::store::access::{AccessInput, Action, authorize_user};
use crate::store::keys::table;
use crate::store::lists::ListKind;
use crate::tables::receipts::{ReceiptRow, receipt_range};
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
    /// The last known generation of the member list, or 0 before the first lookup.
    members_generation: u64,
    page: ReceiptPage,
}

impl Execute for ReadReceipts {
    fn start(self, env: &mut CallEnv<'_>) -> StepResult {
        if !env.ctx.config.read_receipts {
            return Err(Self::DISABLED);
        }
        let Self { locator, seq, after, limit, floor } = self;
        let channel = locator.resolve()?;
        let kind = match seq {
            0 => ReadKind::END,
            _ => ReadKind::Find { seqs: vec![seq], ids: Vec::new(), client_msg_nos: Vec::new(), from_uid: Text::EMPTY },
        };
        if channel.id.ends_with(CMD_SUFFIX) {
            return Err(invalid_channel());
        }
        let job = ReadJob { floor, ..env.job_for(Action::ReadReceipts, 0, channel.clone(), &locator.actor, kind) };
        let mut query = ReceiptQuery {
            channel,
            seq,
            limit: if limit == 0 { limits::READERS_DEFAULT } else { limits::READERS_MAX.min(limit as usize) },
            is_counting: after.is_empty(),
            omitted_uid: locator.actor.login_uid().clone(),
            audience: BTreeSet::new(),
            after: Some(after),
            scanned: 0,
            members_generation: 0,
            page: ReceiptPage::default(),
        };
        env.authorize(job, move |env, read| {
            if read.is_outsider() {
                return Err(Self::NOT_A_MEMBER);
            }
            if seq > 0 {
                let message = read.records.first().ok_or(ErrorCode::MessageNotFound)?;
                query.omitted_uid = message.from_uid.detached();
                query.audience = message.audience().iter().cloned().collect();
            }
            query.load_receipts(env)
        })
    }
}

impl ReceiptQuery {
    /// Loads the next page of receipts, or responds if no more are needed or allowed.
    fn load_receipts(mut self, env: &mut CallEnv<'_>) -> StepResult {
        let needs_more = self.is_counting || self.page.next.is_none();
        let Some(after) = self.after.take().filter(|_| needs_more) else { return respond(self.page) };
        if self.scanned >= limits::RECEIPT_SCAN_MAX {
            self.page.is_count_partial = self.is_counting;
            self.page.next.get_or_insert(after);
            return respond(self.page);
        }
        let range = receipt_range(env.slot_of(&self.channel.id), &self.channel, &after);
        let rows_max = env.ctx.config.page_sizes.rows.min((limits::RECEIPT_SCAN_MAX - self.scanned) as u32);
        env.load(Scan::new(range, rows_max)).then(move |env, page| {
            let rows = page.parse(table::receipt::Rows)?;
            self.after = page.next.and(rows.last()).map(|((_, uid), _)| uid.clone());
            self.scanned += rows.len();
            env.ctx.counters.receipts.receipts_scanned += rows.len() as u64;
            let mut candidates = Vec::new();
            for ((_, uid), ReceiptRow { read_seq, read_at_ms }) in rows {
                let sees_message = self.audience.is_empty() || self.audience.contains(&uid);
                if read_seq >= self.seq && uid != self.omitted_uid && sees_message {
                    candidates.push(UserReceipt { uid, read_seq, read_at_ms });
                }
            }
            if candidates.is_empty() { self.load_receipts(env) } else { self.add_members(env, candidates) }
        })
    }

    /// Adds the candidates who are members to the response, and continues with the next page of receipts.
    fn add_members(mut self, env: &mut CallEnv<'_>, candidates: Vec<UserReceipt>) -> StepResult {
        let slot = env.slot_of(&self.channel.id);
        let entry = |uid: &str| table::members::get(slot, &self.channel, self.members_generation, uid);
        let entries = Vec::from_iter(candidates.iter().map(|reader| entry(&reader.uid)));
        env.load((table::record::get(slot, &self.channel), entries)).then(move |env, (record, rows)| {
            let generation = record.as_ref().map_or(0, |record| record.list(ListKind::Members).generation);
            if core::mem::replace(&mut self.members_generation, generation) != generation {
                // The entries belong to another generation of the member list.
                return self.add_members(env, candidates);
            }
            for (reader, member) in candidates.into_iter().zip(rows) {
                let record = Some(record.as_ref());
                let entries = Some([member, None, None].into());
                let input = AccessInput { record, entries, ..env.ctx.config.access_input(&self.channel) };
                // A member has not read the messages up to that member's floor.
                let seq = if self.seq == 0 { reader.read_seq } else { self.seq };
                if !authorize_user(&reader.uid, &input, Action::Receive).is_ok_and(|floor| seq > floor) {
                    continue;
                }
                self.page.count += u64::from(self.is_counting);
                if self.page.readers.len() < self.limit {
                    self.page.readers.push(reader);
                } else {
                    self.page.next = self.page.readers.last().map(|last| last.uid.clone());
                }
            }
            self.load_receipts(env)
        })
    }
}
