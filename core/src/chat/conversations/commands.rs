//! Sync and acknowledgment of command messages (semantics 6.5). A *command* is a message with the `sync_once` flag.
//! (The [`Command`] type is unrelated: it is an entry in a slot's Raft log.)
//!
//! Sending a command writes no row per recipient. Instead, a user has one *command cursor* per channel, which is the
//! last seq (sequence number) that the user has acknowledged. A *sync* is an API call that reads the commands above the
//! cursor in each of the user's channels. Before it responds, the sync stores the last returned seq of each channel in
//! the user's [`UnackedCmdMsgs`] row. When the user acknowledges the sync, the cursors advance to the seqs in that
//! row. The acknowledgment of one device does not hide commands from the other known devices (semantics 6.5.7).

use super::grants_access;
use super::limits;
use super::user_scan::{ParallelReads, memberships, user_scan};
use crate::api::{CommandAck, CommandPage, CommandSync, Events};
use crate::call::rows::{Page, RawGet};
use crate::call::{CallEnv, Execute, StepResult, respond, wait};
use crate::chat::notifications::blocks::{DenyList, blockable_sender};
use crate::error::Refusal;
use crate::ids::{ChannelKey, channel, channel_type, kind};
use crate::map::BTreeMap;
use crate::shard_msg::{ReadJob, ReadKind, ReadResponse};
use crate::store::Record;
use crate::store::access::Action;
use crate::store::events::MessageEvents;
use crate::store::keys::{self, table};
use crate::store::lists::{CmdMsgCursor, UnackedCmdMsgs};
use crate::store::rows::RowFormat;
use crate::tables::Command;
use crate::tables::users::UserCommand;
use alloc::boxed::Box;
use alloc::vec::Vec;
use bytes::Bytes;
use wukong_proto::Text;

/// The state of a command sync, which scans the user's channels page by page and returns the oldest unacknowledged
/// commands.
#[derive(Clone, Debug)]
struct CommandSyncCall {
    uid: Text,
    device: Option<u64>,
    /// The channels of the current page that may have commands, each with the user's cursor.
    channels: Vec<(ChannelKey, CmdMsgCursor)>,
    /// The last key of the current page. `None` before the first page is loaded and on the last page.
    after_key: Option<Bytes>,
    reads: ParallelReads,
    oldest: OldestCommands,
    /// Whether the [`UnackedCmdMsgs`] row must be written even if this sync returns no commands, because it has the
    /// positions of an earlier sync, or does not list the device as the most recent one.
    must_write: bool,
    deny_list: DenyList,
    /// The groups of the current page that have commands of senders whom the user may have blocked. Each has its index
    /// in `channels`, and the seq at which its next read starts.
    unchecked: Vec<(usize, u64)>,
    /// The number of further reads that the sync may make because a read has found only blocked commands.
    extra_reads_left: usize,
    /// Whether the reads of a group have ended among blocked commands, because no further read was left.
    has_unread_commands: bool,
}

/// Maps each uid and device to the call number of its newest sync. A sync is recorded here once it has selected the
/// commands to return. Call numbers increase in the order in which the calls start.
///
/// The client has most likely abandoned any call that is older than the recorded sync. An older sync must therefore not
/// overwrite the [`UnackedCmdMsgs`] row, and an older acknowledgment must not use the row. Otherwise the cursors would
/// skip commands that the client never received.
#[derive(Clone, Debug, Default)]
pub struct NewestSyncs(BTreeMap<(Text, Option<u64>), u64>);

impl NewestSyncs {
    /// Forgets each sync once no older call is pending. `oldest_pending` is the number of the oldest pending call, or
    /// `None` if no call is pending.
    pub fn prune(&mut self, oldest_pending: Option<u64>) {
        self.0.retain(|_, call| oldest_pending.is_some_and(|oldest| oldest < *call));
    }

    fn has_newer_sync(&self, uid: &Text, device: Option<u64>, call: u64) -> bool {
        self.0.get(&(uid.clone(), device)).is_some_and(|newest_call| *newest_call > call)
    }
}

impl Execute for CommandSync {
    fn start(self, env: &mut CallEnv<'_>) -> StepResult {
        let Self { uid, limit, device } = self;
        let limit = if limit == 0 { limits::COMMANDS_DEFAULT } else { limit.min(limits::COMMANDS_MAX) } as usize;
        let sync = CommandSyncCall {
            uid,
            channels: Vec::new(),
            after_key: None,
            reads: ParallelReads::default(),
            oldest: OldestCommands { limit, ..OldestCommands::default() },
            must_write: false,
            deny_list: DenyList::default(),
            unchecked: Vec::new(),
            extra_reads_left: limits::BLOCKED_COMMAND_READS_MAX,
            has_unread_commands: false,
            device,
        };
        Box::new(sync).load_page(env)
    }
}

impl CommandSyncCall {
    /// Loads the next page of the user's memberships and command cursors. With the first page, also loads the
    /// [`UnackedCmdMsgs`] row.
    fn load_page(mut self: Box<Self>, env: &mut CallEnv<'_>) -> StepResult {
        let scan = |table| user_scan(env, table, &self.uid, self.after_key.as_ref());
        let scans = (scan(table::MEMBERSHIP)?, scan(table::COMMAND_CURSOR)?);
        let slot = env.slot_of(&self.uid);
        let unacked = self.after_key.is_none().then(|| RawGet(keys::unacked_commands(slot, &self.uid)));
        let record = table::record::get(slot, &channel::person_key(&self.uid));
        env.load(((scans, record), Vec::from_iter(unacked))).then(move |env, (((rows, cursors), record), unacked)| {
            self.deny_list = DenyList::of(record.as_ref());
            if let Some(row) = unacked.first() {
                let row = row.as_ref().map(UnackedCmdMsgs::decode).transpose().map(Option::unwrap_or_default);
                self.must_write = !row.is_ok_and(|row| row.clone().with_returned(self.device, Vec::new()) == row);
            }
            self.select_channels(rows, cursors)?;
            self.read_channels(env)
        })
    }

    /// Selects the channels that may have commands, from a page of membership rows and a page of cursors.
    fn select_channels(&mut self, mut rows: Page, mut cursors: Page) -> Result<(), Refusal> {
        // After the 3-byte prefix (slot and table), the keys of both tables have the same format and order. The two
        // pages may end at different channels, so use only the rows up to the lower end key. The rows after that key
        // are loaded again with the next page.
        let page_ends = [rows.next.take(), cursors.next.take()];
        self.after_key = page_ends.into_iter().flatten().min_by(|a, b| a[3..].cmp(&b[3..]));
        if let Some(end) = &self.after_key {
            rows.rows.retain(|(key, _)| key[3..] <= end[3..]);
            cursors.rows.retain(|(key, _)| key[3..] <= end[3..]);
        }
        let cursors = cursors.parse(table::command_cursor::Rows)?;
        let positions = BTreeMap::from_iter(cursors.into_iter().map(|((_, channel), cursor)| (channel, cursor)));
        let mut candidates: BTreeMap<ChannelKey, CmdMsgCursor> = BTreeMap::new();
        for (channel, membership) in memberships(&rows)? {
            if grants_access(&self.uid, &channel, &membership) && channel.kind != channel_type::LIVE {
                candidates.insert(channel.clone(), positions.get(&channel).cloned().unwrap_or_default());
            }
        }
        // A user who is named in the channel ID, such as either user of a person channel, can receive commands without
        // having a membership row. The user's cursor row is then enough to include the channel.
        let is_participant = |c: &ChannelKey| kind::participants(c).any(|p| *p == *self.uid);
        candidates
            .extend(positions.into_iter().filter(|(c, cursor)| is_participant(c) || cursor.is_bound == Some(true)));
        self.channels = candidates.into_iter().filter(|(_, cursor)| cursor.is_bound != Some(false)).collect();
        self.reads = ParallelReads::default();
        Ok(())
    }

    /// Returns the read of the commands from the seq `start` in the channel with this index in `channels`.
    fn read_job(&self, env: &CallEnv<'_>, index: usize, start: u64) -> ReadJob {
        let (channel, cursor) = &self.channels[index];
        let command_channel = ChannelKey { id: channel::command_id(&channel.id), kind: channel.kind };
        let limit = self.oldest.limit as u64;
        let kind = ReadKind::Window { start, end: 0, limit, pull_up: true, bytes: limits::COMMAND_READ_BYTES };
        let job = env.user_job(Action::Read, index as u32, command_channel, &self.uid, kind);
        // A binding grants no access. All other channels are listed because the user's rows grant access.
        let job = if cursor.is_bound.is_some() { job } else { job.with_membership_row() };
        ReadJob { events: true, ..job }
    }

    /// Reads the remaining channels of the current page, then loads the next page.
    fn read_channels(mut self: Box<Self>, env: &mut CallEnv<'_>) -> StepResult {
        while let Some(index) = self.reads.start_next(&env.ctx.config.page_sizes, self.channels.len()) {
            let acked_seq = self.channels[index].1.position_of(self.device);
            env.send_read(self.read_job(env, index, acked_seq + 1));
        }
        if self.reads.is_done(self.channels.len()) {
            return self.read_unchecked(env);
        }
        wait::ANY_READ.then(move |env, (part, response)| {
            // Fail the whole call, because a skipped channel would look like a channel without commands.
            response.result.clone()?;
            self.reads.on_response(response.bytes());
            let (channel, cursor) = self.channels.get(part as usize).ok_or_else(|| env.unexpected_result())?;
            let may_be_blocked = !self.deny_list.is_empty()
                && !kind::is_two_party(channel.kind)
                && response.records.iter().any(|record| blockable_sender(env, record).is_some());
            if may_be_blocked {
                self.unchecked.push((part as usize, cursor.position_of(self.device) + 1));
            } else if !response.is_outsider() {
                // An outsider is no longer on the member list, but the membership row is not updated yet.
                self.oldest.add(channel, *response);
            }
            self.read_channels(env)
        })
    }

    /// Reads the `unchecked` groups again, one at a time, and omits the commands of blocked senders. Then loads the
    /// next page.
    fn read_unchecked(mut self: Box<Self>, env: &mut CallEnv<'_>) -> StepResult {
        let Some((index, start)) = self.unchecked.pop() else {
            return if self.after_key.is_some() { self.load_page(env) } else { self.finish(env) };
        };
        env.read(self.read_job(env, index, start)).then(move |env, mut response| {
            if response.is_outsider() {
                return self.read_unchecked(env);
            }
            let uid = self.uid.clone();
            let commands = core::mem::take(&mut response.records);
            let deny_list = self.deny_list;
            deny_list.filter(env, &uid, commands, move |env, commands: Vec<Record>| {
                // A client takes an empty response for the end of its commands.
                if commands.is_empty() && response.full && self.extra_reads_left > 0 {
                    self.extra_reads_left -= 1;
                    self.unchecked.push((index, response.scanned.1 + 1));
                } else {
                    self.has_unread_commands |= commands.is_empty() && response.full;
                    // The last read may have found nothing, but the cursor must pass the skipped commands.
                    let scanned = if response.scanned.1 == 0 { (start - 1, start - 1) } else { response.scanned };
                    self.oldest.add(&self.channels[index].0, ReadResponse { records: commands, scanned, ..*response });
                }
                self.read_unchecked(env)
            })
        })
    }

    /// Selects the commands to return. The response is sent only after the [`UnackedCmdMsgs`] row is committed, so
    /// that the client can still acknowledge the commands after a server crash.
    fn finish(self, env: &mut CallEnv<'_>) -> StepResult {
        let mut page = CommandPage { commands: Vec::new(), events: Events::new() };
        let mut up_to = self.oldest.finish(&mut page.commands, &mut page.events);
        if self.device.is_some() {
            up_to.truncate(limits::DEVICE_SYNC_CHANNELS_MAX);
        }
        if env.chat.newest_syncs.has_newer_sync(&self.uid, self.device, env.call) {
            // Respond without writing the `UnackedCmdMsgs` row. The result is the same as if this sync had finished
            // first and the newer sync had then overwritten the row.
            return respond(page);
        }
        let next = if up_to.is_empty() && !self.must_write {
            respond(page)
        } else {
            let is_incomplete = page.commands.is_empty() && self.has_unread_commands;
            let skipped = is_incomplete.then(|| up_to.clone());
            let uid = self.uid.clone();
            let device = self.device;
            let command = UserCommand::SetUnackedCommands { uid: uid.clone(), up_to, device };
            env.propose(env.slot_of(&uid), Command::User(command))?.then(move |env, _| match skipped {
                Some(up_to) => skip_blocked(env, uid, up_to, device),
                None => respond(page),
            })
        };
        env.chat.newest_syncs.0.insert((self.uid.detached(), self.device), env.call);
        next
    }
}

/// Advances the cursors past blocked commands, and makes the client repeat the sync. A client does not acknowledge an
/// empty response, so every sync would otherwise read the same blocked commands.
fn skip_blocked(env: &mut CallEnv<'_>, uid: Text, up_to: Vec<(ChannelKey, u64)>, device: Option<u64>) -> StepResult {
    let slot = env.slot_of(&uid);
    let command = UserCommand::AckCommands { uid, up_to, clear_unacked: false, device };
    env.propose(slot, Command::User(command))?.then(|_, _| Err(Refusal::Busy))
}

/// A command that may be included in the response.
#[derive(Clone, Debug)]
struct CandidateCommand {
    /// The highest [`Record::order_key`] (time and message ID) among this command and the earlier commands of its
    /// channel. Sorting by this key preserves seq order, so the response has no gaps within a channel.
    order_key: (u64, i64),
    /// The index of the command's channel in `OldestCommands::channels`.
    channel_index: usize,
    record: Record,
    events: Option<Box<MessageEvents>>,
}

/// The oldest commands that the sync has read so far, across all channels.
///
/// Selecting by age prevents starvation: a busy channel delays other channels only until its older commands are
/// acknowledged.
#[derive(Clone, Debug, Default)]
struct OldestCommands {
    /// The maximum number of commands in the response.
    limit: usize,
    commands: Vec<CandidateCommand>,
    /// The total size of `commands` in bytes.
    bytes: usize,
    /// The highest order key that may be returned, or `None` if there is no such limit. The cutoff is set when the read
    /// of a channel stops at the byte limit. The unread commands of that channel may be older than the commands of
    /// other channels, and older commands must be returned first.
    cutoff: Option<(u64, i64)>,
    /// One entry per read that scanned at least one seq: the channel, the number of commands read, and the last seq
    /// scanned.
    channels: Vec<(ChannelKey, usize, u64)>,
}

impl OldestCommands {
    fn add(&mut self, channel: &ChannelKey, mut response: ReadResponse) {
        if response.scanned.1 == 0 {
            return;
        }
        let channel_index = self.channels.len();
        let mut order_key = (0, i64::MIN);
        self.channels.push((channel.clone(), response.records.len(), response.scanned.1));
        // `full` means that the read reached its message limit or its byte limit. If the read scanned fewer than
        // `limit` seqs, it must have been the byte limit.
        let is_truncated = response.full && response.scanned.1 - response.scanned.0 + 1 < self.limit as u64;
        for record in response.records {
            order_key = order_key.max(record.order_key());
            self.bytes += record.size();
            let events = response.events.remove(&record.message_id);
            self.commands.push(CandidateCommand { order_key, channel_index, record, events });
        }
        if is_truncated && order_key.0 > 0 {
            self.cutoff = Some(self.cutoff.map_or(order_key, |cutoff| cutoff.min(order_key)));
        }
        // Trim only at twice the limit, so that each command is sorted a few times at most.
        if self.commands.len() >= 2 * self.limit || self.bytes > 2 * limits::SYNC_BYTES_MAX as usize {
            self.trim();
        }
    }

    /// Sorts the commands by age and drops the newer ones that do not fit in the response. The byte limit never drops
    /// the oldest command.
    fn trim(&mut self) {
        self.commands.sort_unstable_by_key(|c| (c.order_key, c.record.seq));
        self.bytes = 0;
        let mut keep_count = 0;
        let cutoff = self.cutoff;
        for c in self.commands.iter().take(self.limit).take_while(|c| cutoff.is_none_or(|cutoff| c.order_key <= cutoff))
        {
            self.bytes += c.record.size();
            if keep_count > 0 && self.bytes > limits::SYNC_BYTES_MAX as usize {
                self.bytes -= c.record.size();
                break;
            }
            keep_count += 1;
        }
        self.commands.truncate(keep_count);
    }

    /// Moves the commands to return into `selected` and `events`. Returns, for each channel, the seq to which an
    /// acknowledgment advances the cursor.
    fn finish(mut self, selected: &mut Vec<(ChannelKey, Record)>, events: &mut Events) -> Vec<(ChannelKey, u64)> {
        self.trim();
        let mut selected_by_channel = alloc::vec![(0, 0); self.channels.len()];
        for c in self.commands {
            selected_by_channel[c.channel_index] = (selected_by_channel[c.channel_index].0 + 1, c.record.seq);
            events.extend(c.events.map(|e| (c.record.message_id, e)));
            let channel = &self.channels[c.channel_index].0;
            selected.push((ChannelKey { id: channel::command_id(&channel.id), kind: channel.kind }, c.record));
        }
        let to_position = |((channel, read_count, scanned_to), (selected_count, last_seq))| {
            // If the response includes every command that was read from this channel, the cursor can advance to the end
            // of the scanned range. The cursor then also skips the commands that are hidden from the user.
            let last_seq = if selected_count == read_count { scanned_to } else { last_seq };
            (last_seq > 0).then_some((selected_count == 0, channel, last_seq))
        };
        let mut up_to: Vec<_> = self.channels.into_iter().zip(selected_by_channel).filter_map(to_position).collect();
        // Channels without a returned command sort last, so `truncate` drops them first. A later sync can advance their
        // cursors.
        up_to.sort_unstable();
        up_to.truncate(limits::COMMAND_SYNC_CHANNELS_MAX);
        up_to.into_iter().map(|(_, channel, last_seq)| (channel, last_seq)).collect()
    }
}

impl Execute for CommandAck {
    /// Advances the user's command cursors to the positions in the [`UnackedCmdMsgs`] row.
    fn start(self, env: &mut CallEnv<'_>) -> StepResult {
        let slot = env.led_slot_of(&self.uid)?;
        env.load(table::unacked_commands::get(slot, &self.uid)).then(move |env, row| {
            if env.chat.newest_syncs.has_newer_sync(&self.uid, self.device, env.call) {
                // A newer sync may have replaced the row with commands that the client has not received.
                return Err(Refusal::Busy);
            }
            let up_to = row.unwrap_or_default().returned_to(self.device).to_vec();
            if up_to.is_empty() {
                return respond(());
            }
            let command = UserCommand::AckCommands { uid: self.uid, up_to, clear_unacked: true, device: self.device };
            env.propose(slot, Command::User(command))?.then_respond(())
        })
    }
}
