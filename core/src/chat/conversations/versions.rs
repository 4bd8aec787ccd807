//! The versions of a user's conversations (http-api 7.1). A message writes nothing to the slots of its recipients, so
//! the sync that first sees a change assigns its version, and stores it as a [`SyncStamp`]: in the membership row, or
//! together with others in the user's [`UserStamps`].
//!
//! A client that has version V has seen every stamp up to V, because of three rules:
//!
//! 1. New stamps get versions above the user's highest one, and are stored only if no other sync has raised that
//!    version since this one started. Clocks therefore affect only the size of the steps.
//! 2. A response has no version that is not stored, and none above a stamp that it omits.
//! 3. The hashes include counters that only grow. A change whose stamp is not stored is thus found again.

use super::limits;
use crate::call::step::Step;
use crate::call::{CallEnv, StepResult, wait};
use crate::channel::ChangeFilter;
use crate::ids::{ChannelKey, SlotId, kind, slot_of};
use crate::map::BTreeMap;
use crate::shard_msg::{BatchedRead, ChangeProbe, ReadResponse};
use crate::slot::Memberships;
use crate::store::rows::{ChangeMark, Membership, SyncStamp};
use crate::tables::conversations::versions::{StoreStamps, StoreUserStamps, UserStamps};
use crate::tables::{Command, Outcome};
use crate::time::Instant;
use alloc::vec::Vec;
use wukong_proto::Text;

/// The version of a change that has no stamp yet.
const UNASSIGNED: u64 = u64::MAX;
/// Versions are odd. This tells them from the whole seconds that other routes and servers report.
const STEP: u64 = 2;
/// The version that is reported before any is stored. A client keeps its highest version, so this one must be below all
/// later ones. It is above 0, because a sync with version 0 does not report erased conversations. As a whole second, it
/// is unknown to the next sync, which returns all conversations.
const UNSTORED_NS: i64 = 1_000_000_000;

pub(super) fn hash(values: impl IntoIterator<Item = u64>) -> u64 {
    values.into_iter().fold(1, |hash: u64, value| {
        let product = (hash ^ value).wrapping_add(1).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        product ^ (product >> 32)
    })
}

/// Returns [`SyncStamp::user_hash`]. Each restore changes it, because a client may have seen lost changes.
pub(super) fn user_hash(env: &CallEnv<'_>, row: &Membership) -> u64 {
    let content_epoch = env.ctx.config.content_epoch;
    hash([content_epoch, row.live.into(), row.version, row.position, row.read_seq, row.settings_index])
}

/// Returns the number of edits, recalls and ended stream lanes of the newest message in `read`.
pub(super) fn message_changes(read: &ReadResponse) -> u64 {
    read.records.last().map_or(0, |newest| {
        let lanes = read.events.get(&newest.message_id).into_iter().flat_map(|events| &events.lanes);
        newest.version() + lanes.filter(|lane| lane.status.is_terminal()).count() as u64
    })
}

/// Returns the current stamp of a conversation. `read` has its newest visible message, with the events.
pub(super) fn observe(env: &CallEnv<'_>, row: &Membership, read: &ReadResponse, unread: u64) -> SyncStamp {
    let old = &row.stamp;
    let changes = message_changes(read);
    let (seq, revision) = read.records.last().map_or((0, 0), |newest| (newest.seq, newest.version()));
    let is_plain = seq == 0 || (changes == 0 && seq == read.last);
    let message_hash = if is_plain { 0 } else { hash([read.last, seq, revision, changes]) };
    let message_version = match message_hash {
        0 => 0,
        same if same == old.message_hash => old.message_version,
        _ => UNASSIGNED,
    };
    let floor = read.floor.min(read.last);
    let user_hash = user_hash(env, row);
    let channel_hash = hash([read.last, seq, unread, message_hash, floor].into_iter().chain(read.group_version()));
    let is_same = (user_hash, channel_hash) == (old.user_hash, old.channel_hash);
    // The change filter does not see stream events.
    let mark = read.mark.filter(|_| !read.records.last().is_some_and(|newest| newest.setting.stream()));
    let version = if is_same { old.version } else { UNASSIGNED };
    SyncStamp { version, user_hash, channel_hash, seq, message_hash, message_version, mark }
}

/// The versions of one sync, in Unix microseconds.
#[derive(Clone, Debug, Default)]
pub(super) struct Versions {
    /// The client's version, or 0 if it is unknown here.
    pub since: u64,
    /// The user's highest stored version.
    stored: u64,
    /// The last version that this sync has assigned, or the one before its first.
    assigned: u64,
    /// The lowest version that the client lacks and the response omits.
    first_omitted: Option<u64>,
    /// The stamps to store. New versions ascend.
    unstored: Vec<(ChannelKey, SyncStamp)>,
    /// The stamps that only spare later syncs a read.
    optional: Vec<(ChannelKey, SyncStamp)>,
    /// The user's list of stamps. `None` if the membership rows came from the cache.
    pub user_stamps: Option<UserStamps>,
    /// The number of membership rows that were loaded.
    row_count: usize,
    /// The loaded row by which [`StoreUserStamps`] detects an erasure of the user.
    checked_row: Option<(ChannelKey, Membership)>,
}

impl Versions {
    /// `client_ns` is the version in the request, which JavaScript may have rounded.
    pub fn new(env: &CallEnv<'_>, client_ns: i64, stored: u64) -> Self {
        let client = (u64::try_from(client_ns).unwrap_or(0) + 500) / 1_000;
        let now = env.ctx.steady_ms().saturating_mul(1_000);
        let since = if client % STEP == 1 && client <= stored { client } else { 0 };
        // After a restore, a client can keep a lost version that is ahead of the clock.
        let lost = if client.saturating_sub(now) <= limits::VERSION_LEAD_MAX_US { client } else { 0 };
        Self { since, stored, assigned: stored.max(now).max(lost) | 1, ..Self::default() }
    }

    /// Applies the user's list of stamps to a loaded page of membership rows.
    pub fn with_user_stamps(&mut self, mut rows: Vec<(ChannelKey, Membership)>) -> Memberships {
        self.row_count += rows.len();
        if let Some(user_stamps) = &self.user_stamps {
            rows.iter_mut().for_each(|(channel, row)| user_stamps.apply_to(channel, row));
            // An erasure keeps the rows of fixed participants. Of the others, the oldest is the least likely to change.
            let candidates = self.checked_row.iter().chain(&rows);
            let best = candidates.min_by_key(|(channel, row)| (kind::participants(channel).count(), row.position));
            self.checked_row = best.cloned();
        }
        Memberships::new(rows)
    }

    /// Returns the command that stores `stamps`. A list is only for a user whose conversations all fit in it.
    fn command(&mut self, env: &mut CallEnv<'_>, uid: Text, stamps: Vec<(ChannelKey, SyncStamp)>) -> Command {
        let expected = self.stored;
        let is_worthwhile = stamps.len() >= limits::USER_STAMPS_MIN && self.row_count <= UserStamps::LEN_MAX;
        if let Some(mut user_stamps) = self.user_stamps.take().filter(|_| is_worthwhile && env.ctx.feature_level() >= 2)
            && let Some((channel, row)) = self.checked_row.take()
        {
            let by_id = Vec::from_iter(stamps.iter().map(|(channel, stamp)| (UserStamps::id_of(channel), *stamp)));
            if user_stamps.set(&by_id) {
                cover!(env.ctx, "sync stored its stamps in one row");
                let Membership { version: row_version, position: row_position, .. } = row;
                let command = StoreUserStamps { uid, expected, channel, row_version, row_position, stamps: by_id };
                return Command::UserStamps(command);
            }
        }
        Command::Stamps(StoreStamps { uid, expected, stamps })
    }

    /// Returns whether the client needs the conversation. `client_seq` is 0 if the client has none of its messages.
    pub fn is_needed(&self, stamp: &SyncStamp, client_seq: u64) -> bool {
        (stamp.version > self.since && (stamp.seq > 0 || client_seq > 0)) || (1..stamp.seq).contains(&client_seq)
    }

    /// Returns the lowest version in `stamp` that the client lacks.
    pub fn first_missing(&self, stamp: &SyncStamp) -> Option<u64> {
        [stamp.message_version, stamp.version].into_iter().find(|version| *version > self.since)
    }

    /// Records that the response omits a conversation, so that the next sync returns it.
    pub fn omit(&mut self, stamp: &SyncStamp, client_seq: u64) {
        if self.is_needed(stamp, client_seq) {
            self.first_omitted = self.first_omitted.into_iter().chain(self.first_missing(stamp)).min();
        }
    }

    /// Records the stamp of a conversation that an incremental sync has read in vain.
    pub fn refresh(&mut self, channel: &ChannelKey, stamp: SyncStamp) {
        if self.since > 0 && stamp.mark.is_some() && self.optional.len() < limits::REFRESHED_STAMPS.end {
            self.optional.push((channel.clone(), stamp));
        }
    }

    /// Assigns a version to a returned conversation, if it has changed.
    pub fn assign(&mut self, channel: &ChannelKey, stamp: &mut SyncStamp) {
        if stamp.version == UNASSIGNED {
            self.assigned = self.assigned.saturating_add(STEP);
            stamp.version = self.assigned;
            stamp.message_version = stamp.message_version.min(self.assigned);
            self.unstored.push((channel.clone(), *stamp));
        }
    }

    /// Stores the stamps if possible. `next` also gets `true` if a concurrent sync has prevented that.
    pub fn store(mut self, env: &mut CallEnv<'_>, uid: Text, next: impl Step<(Self, bool)>) -> StepResult {
        if !self.unstored.is_empty() || self.optional.len() >= limits::REFRESHED_STAMPS.start {
            for (channel, mut stamp) in core::mem::take(&mut self.optional) {
                match stamp.version {
                    UNASSIGNED => self.assign(&channel, &mut stamp),
                    _ => self.unstored.push((channel, stamp)),
                }
            }
        }
        let slot = env.slot_of(&uid);
        let count = self.unstored.len().min(limits::STAMPS_PER_COMMAND_MAX);
        if count == 0 || env.ctx.disk.lacks_space(slot) {
            return next(env, (self, false));
        }
        let stamps = Vec::from_iter(self.unstored.drain(..count));
        let highest = stamps.iter().map(|(_, stamp)| stamp.version).fold(self.stored, u64::max);
        let command = self.command(env, uid.clone(), stamps);
        let Ok(applied) = env.propose(slot, command) else { return next(env, (self, false)) };
        applied.unchecked().then(move |env, outcome| match outcome {
            Outcome::Done => Self { stored: highest, ..self }.store(env, uid, next),
            Outcome::Stale if env.slots.leads(slot) => next(env, (self, true)),
            _ => next(env, (self, false)),
        })
    }

    /// Returns the version to report for `stamp` in Unix nanoseconds, or [`UNSTORED_NS`] if no version is safe.
    pub fn report(&self, stamp: &SyncStamp) -> i64 {
        let complete_to = self.first_omitted.map_or(u64::MAX, |version| version.saturating_sub(STEP));
        let version = stamp.version.min(self.stored).min(complete_to);
        i64::try_from(version.saturating_mul(1_000)).unwrap_or(0).max(UNSTORED_NS)
    }
}

/// Asks the leaders which channels are unchanged since their marks.
#[derive(Default)]
pub(super) struct Probes(BTreeMap<SlotId, Vec<ChangeProbe>>);

impl Probes {
    pub fn add(&mut self, env: &CallEnv<'_>, id: u32, channel: &ChannelKey, mark: ChangeMark) {
        let probe = ChangeProbe { id, bucket: ChangeFilter::bucket_of(channel), mark };
        self.push(slot_of(channel.id.as_bytes(), env.ctx.config.slots), probe);
    }

    pub fn push(&mut self, slot: SlotId, probe: ChangeProbe) {
        self.0.entry(slot).or_default().push(probe);
    }

    /// Passes the ids of the unchanged channels to `next`. Waits for a missing leader until `give_up_at`.
    pub fn send(self, env: &mut CallEnv<'_>, give_up_at: Instant, next: impl Step<Vec<u32>>) -> StepResult {
        let mut pending = 0;
        let mut found = Vec::new();
        for (slot, probes) in self.0 {
            // A sole voter needs no confirmation of its leadership.
            if let Some(epoch) = env.slots.leader_epoch(slot).filter(|_| env.slots.is_sole_voter()) {
                let clock = env.ctx.age_clock();
                let unchanged = probes.iter().filter(|probe| env.changes.is_current(clock, epoch, probe));
                found.extend(unchanged.map(|probe| probe.id));
                continue;
            }
            pending += 1;
            env.queue_read(slot, BatchedRead::Unchanged { slot, probes }, give_up_at);
        }
        collect(env, pending, found, next)
    }
}

fn collect(env: &mut CallEnv<'_>, pending: usize, mut found: Vec<u32>, next: impl Step<Vec<u32>>) -> StepResult {
    if pending == 0 {
        return next(env, found);
    }
    wait::UNCHANGED.then(move |env, ids| {
        found.extend(ids);
        collect(env, pending - 1, found, next)
    })
}
