//! API calls for attachments ([`crate::tables::files`]). They run on the leader of the file's slot.
//!
//! A SEND does no work for files. Instead, the first download or sweep of a file searches the messages that follow its
//! upload. The search records the ids of all files, so normally only the newest messages are read again.
//!
//! A sweep revokes an unlinked file only if the file was old before the search read the end of the log. So a message
//! that is stored in time keeps its file, however late the search is.

use super::members::groups::require_no_send_ban;
use crate::api::{CheckFile, CreateFile, CreatedFile, FileCandidates, FileState, FileTimeouts, RemoveFile, ScanFiles};
use crate::call::rows::{RawGet, Scan};
use crate::call::step::Step;
use crate::call::{CORRUPT, CallEnv, Execute, StepResult, limits, live_generation, respond};
use crate::clock::AgeClock;
use crate::error::{ErrorCode, Refusal};
use crate::ids::{ChannelKey, SlotId, channel};
use crate::shard_msg::ReadKind;
use crate::store::Record;
use crate::store::access::Action;
use crate::store::keys::{self, table};
use crate::store::rows::RowFormat;
use crate::tables::Command;
use crate::tables::files::{
    FileCommand, FileInfo, FileLink, FileRow, FileTime, FileUsage, FoundLinks, file_id, slot_of_file,
};
use alloc::boxed::Box;
use alloc::collections::{BTreeSet, VecDeque};
use alloc::vec::Vec;
use wukong_proto::{Actor, ReasonCode, Text};

/// The number of new links at which a search ends its page, so that they fit in one command.
const LINKS_PER_PAGE: usize = 256;
/// Maximum number of ids whose files one load looks up.
const IDS_PER_LOAD: usize = 256;
/// A search that ends within this many bytes without finding its file commits nothing. Otherwise requests for an unsent
/// link, which need no token, could add a slot command to every message of the channel.
const REREAD_BYTES_MAX: usize = 16 * 1024;
/// Maximum number of files that one [`ScanFiles`] examines.
const FILES_PER_SCAN: u32 = 64;

impl Execute for CreateFile {
    fn start(self, env: &mut CallEnv<'_>) -> StepResult {
        if self.locator.channel_id.is_empty() {
            let uid = self.locator.actor.login_uid().clone();
            let own = channel::person_key(&uid);
            return require_no_send_ban(env, &uid, move |env, ()| charge_and_create(env, self, own, 0, 0));
        }
        let channel = self.locator.resolve()?;
        let slot = env.led_slot_of(&channel.id)?;
        // The generation is loaded first, so that the last seq cannot belong to an earlier log.
        env.load(table::generation_row::get(slot, &channel)).while_leading(slot).then(move |env, row| {
            let actor = env.sending_actor(self.locator.actor.clone());
            let generation = live_generation(row);
            // Like an edit, an upload needs the right to send, and no connection has checked the user's bans.
            let job = env.job_for(Action::Edit, 0, channel.clone(), &actor, ReadKind::END);
            env.authorize(job, move |env, read| match read.denial {
                Some(ReasonCode::SUBSCRIBER_NOT_EXIST) => Err(ErrorCode::ChannelNotAccessible.into()),
                Some(reason) => Err(Refusal::Reason(reason)),
                None => charge_and_create(env, self, channel, generation, read.last),
            })
        })
    }
}

fn charge_and_create(
    env: &mut CallEnv<'_>,
    request: CreateFile,
    channel: ChannelKey,
    generation: u64,
    scanned_to: u64,
) -> StepResult {
    let CreateFile { locator, is_avatar, random, size, daily_quota, content_type, name } = request;
    let slot = env.led_slot_of(&channel.id)?;
    let uploader = locator.actor.login_uid().clone();
    let now_ms = env.ctx.steady_ms();
    let charge = FileCommand::Charge { uid: uploader.clone(), bytes: size, bytes_max: daily_quota, now_ms };
    env.propose_at_leader(env.slot_of(&uploader), Command::Files(charge)).then(move |env, _| {
        let id = file_id(slot, random);
        let timestamp_ms = env.ctx.now.wall.0;
        let created = FileTime { timestamp_ms, drift_ms: env.ctx.steady_ms().wrapping_sub(timestamp_ms).cast_signed() };
        let info = FileInfo { channel, uploader, is_avatar, content_type, name, generation, scanned_to, message: None };
        let create = FileCommand::Create { id: id.clone(), row: Box::new(FileRow { created, info: Some(info) }) };
        env.propose_at_leader(slot, Command::Files(create)).then_respond(CreatedFile(id))
    })
}

fn led_slot_of_file(env: &CallEnv<'_>, id: &str) -> Result<SlotId, Refusal> {
    env.led_slot(slot_of_file(id).filter(|slot| slot.0 < env.ctx.config.slots).ok_or(ErrorCode::FileNotFound)?)
}

/// Commits `found` unless it is empty, and then runs `next`.
pub(super) fn record_links(env: &mut CallEnv<'_>, found: FoundLinks, next: impl Step<()>) -> StepResult {
    if found.links.is_empty() && found.scanned.0 >= found.scanned.1 {
        return next(env, ());
    }
    let slot = env.slot_of(&found.channel.id);
    env.propose(slot, Command::Files(FileCommand::Link(Box::new(found))))?.then(move |env, _| next(env, ()))
}

/// The progress of a call's search for its file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Search {
    NotStarted,
    Partial,
    Complete,
}

/// The state of a [`CheckFile`] call.
#[derive(Clone, Debug)]
struct CheckCall {
    id: Text,
    slot: SlotId,
    sweep: Option<FileTimeouts>,
    /// The time at the start of the call.
    clock: AgeClock,
}

impl Execute for CheckFile {
    fn start(self, env: &mut CallEnv<'_>) -> StepResult {
        let slot = led_slot_of_file(env, &self.id)?;
        let clock = env.ctx.age_clock();
        CheckCall { id: self.id, slot, sweep: self.sweep, clock }.load(env, Search::NotStarted)
    }
}

impl CheckCall {
    fn load(self, env: &mut CallEnv<'_>, search: Search) -> StepResult {
        let slot = self.slot;
        env.load(table::file::get(slot, &self.id)).while_leading(slot).then(move |env, row| {
            let Some(FileRow { created, info }) = row else { return respond(FileState::Gone) };
            let Some(info) = info else { return respond(self.revoked_state(created)) };
            let queries = Vec::from_iter(info.usage_keys(slot).into_iter().map(RawGet));
            env.load(queries).while_leading(slot).then(move |env, rows| {
                match (info.usage(&self.id, &rows).map_err(|_| CORRUPT)?, search) {
                    (FileUsage::Linked, _) => respond(self.linked_state(info)),
                    (FileUsage::Released, _) if self.sweep.is_some() => self.revoke(env, created, info),
                    (FileUsage::Released, _) => respond(FileState::Gone),
                    (FileUsage::Unlinked, Search::NotStarted) if !info.is_avatar => self.search(env, info),
                    _ if search == Search::Partial || info.message.is_some() => respond(FileState::Scanning),
                    _ if self.is_older(created, |timeouts| timeouts.unused_ms) => self.revoke(env, created, info),
                    _ => respond(FileState::Unlinked),
                }
            })
        })
    }

    /// Returns whether the call is a sweep, and the file had exceeded one of its timeouts when the call started.
    fn is_older(&self, created: FileTime, timeout: fn(FileTimeouts) -> u64) -> bool {
        self.sweep.is_some_and(|timeouts| self.clock.is_older_than(&created.to_record(0), timeout(timeouts)))
    }

    /// An expiry only hides the file. Retention deletes the message later, which releases the file.
    fn linked_state(&self, FileInfo { message, content_type, name, .. }: FileInfo) -> FileState {
        let has_expired = message.is_some_and(|m| self.clock.has_expired(&m.sent.to_record(m.expire)));
        if has_expired { FileState::Gone } else { FileState::Available { content_type, name } }
    }

    fn revoked_state(&self, created: FileTime) -> FileState {
        if !self.is_older(created, |timeouts| timeouts.upload_ms) {
            return FileState::Gone;
        }
        FileState::Deletable { is_final: self.is_older(created, |timeouts| timeouts.unused_ms) }
    }

    fn revoke(self, env: &mut CallEnv<'_>, created: FileTime, info: FileInfo) -> StepResult {
        let command = FileCommand::Revoke { id: self.id.clone(), expected: Box::new(info) };
        env.propose(self.slot, Command::Files(command))?.then_respond(self.revoked_state(created))
    }

    /// Finds the first message after the upload that no search has read yet.
    fn search(self, env: &mut CallEnv<'_>, info: FileInfo) -> StepResult {
        let slot = self.slot;
        env.load(table::generation_row::get(slot, &info.channel)).while_leading(slot).then(move |env, row| {
            let generation = live_generation(row);
            if generation == 0 {
                return self.load(env, Search::Complete);
            }
            let start = if generation == info.generation { info.scanned_to.saturating_add(1) } else { 1 };
            env.load(table::file_scan::get(slot, generation)).while_leading(slot).then(move |env, known| {
                let scanned = (start, known.unwrap_or_default().first_outside(start));
                let wanted = Some(self.id.clone());
                let found =
                    FoundLinks { channel: info.channel.clone(), generation, links: Vec::new(), wanted, scanned };
                self.search_page(env, info, found)
            })
        })
    }

    /// Extends `found` by one page of the log, commits it if needed, and checks the file again.
    fn search_page(self, env: &mut CallEnv<'_>, info: FileInfo, mut found: FoundLinks) -> StepResult {
        let kind = ReadKind::Log { generation: found.generation, from: found.scanned.1, to: u64::MAX };
        env.read(env.read_job(0, found.channel.clone(), &Actor::Backend, kind)).then(move |env, read| {
            let last = if read.full { read.scanned.1 } else { read.last };
            let mut seen = BTreeSet::new();
            let links = read.records.iter().flat_map(|record| FileLink::find(self.slot, record, &record.payload));
            let links: VecDeque<_> =
                links.filter(|link| seen.insert((link.id.clone(), link.from_uid.clone()))).collect();
            found.scanned.1 = found.scanned.1.max(last.saturating_add(1));
            let search = if last < read.last { Search::Partial } else { Search::Complete };
            let has_message =
                info.message.is_some() || links.iter().any(|link| link.id == self.id && link.from_uid == info.uploader);
            let is_short = read.records.iter().map(Record::size).sum::<usize>() <= REREAD_BYTES_MAX;
            if search == Search::Complete && is_short && !has_message {
                return self.load(env, search);
            }
            self.record_new_links(env, found, links, search)
        })
    }

    /// Commits `found` with those of `links` that change a file. A user can send invented or copied ids, so those must
    /// neither shorten the page nor reach the slot's log.
    fn record_new_links(
        self,
        env: &mut CallEnv<'_>,
        mut found: FoundLinks,
        mut links: VecDeque<FileLink>,
        search: Search,
    ) -> StepResult {
        if links.is_empty() {
            return record_links(env, found, move |env, ()| self.load(env, search));
        }
        let slot = self.slot;
        let count = links.len().min(IDS_PER_LOAD);
        let batch = Vec::from_iter(links.drain(..count));
        let queries = Vec::from_iter(batch.iter().map(|link| table::file::get(slot, &link.id)));
        env.load(queries).while_leading(slot).then(move |env, rows| {
            for (link, row) in batch.into_iter().zip(rows) {
                if found.links.len() >= LINKS_PER_PAGE {
                    found.scanned.1 = link.message.seq;
                    return self.record_new_links(env, found, VecDeque::new(), Search::Partial);
                }
                let is_new = row.and_then(|row| row.info).is_some_and(|info| is_new_link(&found, &link, &info));
                found.links.extend(is_new.then_some(link));
            }
            self.record_new_links(env, found, links, search)
        })
    }
}

/// Returns whether `link` can become the earliest known message of its file.
fn is_new_link(found: &FoundLinks, link: &FileLink, info: &FileInfo) -> bool {
    let is_earliest =
        info.generation != found.generation || info.message.is_none_or(|known| link.message.seq <= known.seq);
    is_earliest && !info.is_avatar && info.channel == found.channel && info.uploader == link.from_uid
}

impl Execute for ScanFiles {
    fn start(self, env: &mut CallEnv<'_>) -> StepResult {
        let slot = env.led_slot(self.slot)?;
        let rows_max = env.ctx.config.page_sizes.delete.min(FILES_PER_SCAN);
        let after = self.after.map(|id| keys::file(slot, &id));
        env.load(Scan::new(keys::table_range(slot, table::FILE), rows_max).after(after)).then(move |env, page| {
            let mut ids = Vec::new();
            let mut undecided = Vec::new();
            for (id, (_, row)) in page.keys(table::file::parse)?.into_iter().zip(&page.rows) {
                // A corrupt row fails only the check of its own file.
                match FileRow::decode(row).ok().and_then(|row| row.info) {
                    Some(info) => undecided.push((id, info)),
                    None => ids.push(id),
                }
            }
            let next = page.next.as_ref().and_then(table::file::parse);
            add_unlinked(env, slot, undecided, FileCandidates { ids, next })
        })
    }
}

/// Adds those of `files` that are not linked to `found`, and responds with it.
fn add_unlinked(
    env: &mut CallEnv<'_>,
    slot: SlotId,
    mut files: Vec<(Text, FileInfo)>,
    mut found: FileCandidates,
) -> StepResult {
    if files.is_empty() {
        return respond(found);
    }
    let batch = files.split_off(files.len().saturating_sub(limits::LARGE_ROWS_PER_LOAD_MAX));
    let queries = Vec::from_iter(batch.iter().flat_map(|(_, info)| info.usage_keys(slot)).map(RawGet));
    env.load(queries).while_leading(slot).then(move |env, rows| {
        let mut rows = rows.into_iter();
        for (id, info) in batch {
            let own = Vec::from_iter(rows.by_ref().take(info.usage_keys(slot).len()));
            if info.usage(&id, &own) != Ok(FileUsage::Linked) {
                found.ids.push(id);
            }
        }
        add_unlinked(env, slot, files, found)
    })
}

impl Execute for RemoveFile {
    fn start(self, env: &mut CallEnv<'_>) -> StepResult {
        let slot = led_slot_of_file(env, &self.id)?;
        env.propose(slot, Command::Files(FileCommand::Remove { id: self.id }))?.then_respond(())
    }
}
