//! Deletes obsolete member, allow and deny lists page by page (docs/guide/messenger.md). Each list of a channel has a
//! generation number, and becomes *obsolete* when a list with a new generation replaces it.
//!
//! The rows of an obsolete list are the only record of which users were on it. So before the sweeper deletes (*purges*)
//! a page of a member list, it ends the membership rows of the former members on that page, who thereby lose the
//! conversation. After a crash, the page is processed again.

use super::outbox::Outbox;
use super::slots::Slots;
use super::waiters::SlotWaiter;
use super::{SlotLoad, SlotTimer};
use crate::ctx::{Ctx, Timer};
use crate::ids::{SlotId, channel_type};
use crate::map::BTreeMap;
use crate::reclaim::{self, Job, JobId, Reclaimer};
use crate::router::Router;
use crate::store::lists::{ChannelRecord, ListKind, MembershipChange, ObsoleteList};
use crate::store::rows::RowFormat;
use crate::store::{Family, Query, QueryResult, keys};
use crate::tables::members::{ListCommand, ListEdit, ListOp};
use crate::tables::{Command, Outcome};
use alloc::vec::Vec;
use bytes::Bytes;
use wukong_proto::Text;

/// The purge of one obsolete list.
#[derive(Clone, Debug)]
struct SweepJob {
    slot: SlotId,
    generation: u64,
    obsolete: ObsoleteList,
    /// The last uid whose deletion was proposed, or empty at the start. The next page starts after this uid. Starting
    /// from the beginning would scan all deleted rows again, which would get slower with every page.
    after: Text,
}

impl SweepJob {
    const fn new((slot, generation): JobId, obsolete: ObsoleteList) -> Self {
        Self { slot, generation, obsolete, after: Text::EMPTY }
    }

    /// Returns `true` if the users on this list need membership updates before their rows are deleted.
    fn affects_memberships(&self) -> bool {
        self.obsolete.list == ListKind::Members && self.obsolete.channel.kind != channel_type::PERSON
    }
}

impl Job for SweepJob {
    const TIMER: Timer = Timer::Slot(SlotTimer::Sweep);

    fn id(&self) -> JobId {
        (self.slot, self.generation)
    }

    fn read(&self, ctx: &mut Ctx) {
        let Self { slot, generation, obsolete, after } = self;
        let (from, to) = keys::list_range(*slot, &obsolete.channel, obsolete.list, *generation, after);
        let record = Query::Get { family: Family::Meta, key: keys::record(*slot, &obsolete.channel) };
        ctx.load(
            SlotLoad::ObsoleteListRows { slot: *slot, generation: *generation },
            [page_query(ctx, from, to), record],
        );
    }

    /// Loads a page of the slot's table of obsolete lists, starting at generation `from`. This table is the reclaimer's
    /// job list.
    fn read_list(ctx: &mut Ctx, slot: SlotId, from: u64) {
        let from = keys::obsolete_list(slot, from);
        let to = keys::table_end(slot, keys::table::OBSOLETE_LIST);
        ctx.load(SlotLoad::ObsoleteLists(slot), [page_query(ctx, from, to)]);
    }

    fn from_list_row(id: JobId, row: &Bytes) -> Option<Self> {
        ObsoleteList::decode(row).ok().map(|obsolete| Self::new(id, obsolete))
    }
}

fn page_query(ctx: &Ctx, from: Bytes, to: Bytes) -> Query {
    Query::page(Family::Meta, (from, to), ctx.config.page_sizes.sweep, ctx.config.page_sizes.outbox_bytes)
}

/// Purges the obsolete lists of the slots that this shard leads.
#[derive(Clone, Debug, Default)]
pub struct ListSweeper {
    reclaimer: Reclaimer<SweepJob>,
    /// The slots whose obsolete lists are not all loaded, each with the generation at which loading resumes.
    load_cursors: BTreeMap<SlotId, u64>,
    /// Whether the membership updates for the current page are committed, so that the page can be purged. They are
    /// committed as an outbox entry, which is later sent to the users' slots.
    memberships_updated: bool,
}

impl ListSweeper {
    /// Returns the number of obsolete lists that are queued or being purged.
    #[must_use]
    pub fn len(&self) -> usize {
        self.reclaimer.len()
    }

    /// Returns `true` if no obsolete list is queued or being purged.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.reclaimer.is_empty()
    }

    /// Returns `true` if no obsolete list is queued or waits to be loaded.
    #[must_use]
    pub fn is_idle(&self) -> bool {
        self.is_empty() && self.load_cursors.is_empty()
    }

    /// Queues a list that an applied command made obsolete. Does nothing if this shard does not lead `slot`.
    pub fn add(&mut self, ctx: &mut Ctx, slots: &Slots, slot: SlotId, generation: u64, obsolete: ObsoleteList) {
        self.add_if_leader(ctx, slots, SweepJob::new((slot, generation), obsolete));
    }

    fn add_if_leader(&mut self, ctx: &mut Ctx, slots: &Slots, job: SweepJob) {
        if slots.leads(job.slot) {
            self.reclaimer.add(ctx, job);
        }
    }

    /// Starts to load the obsolete lists of a slot that this shard now leads.
    pub fn on_leadership_won(ctx: &mut Ctx, slot: SlotId) {
        SweepJob::read_list(ctx, slot, 0);
    }

    /// Queues a job for each obsolete list in a loaded page of the slot's table of obsolete lists. `None` means that
    /// the load failed, in which case the timer retries it.
    pub fn on_obsolete_lists(&mut self, ctx: &mut Ctx, slots: &Slots, slot: SlotId, results: Option<Vec<QueryResult>>) {
        let (jobs, next) = reclaim::parse_list_page(slot, results).unwrap_or((Vec::new(), Some(0)));
        if let Some(from) = next {
            reclaim::mark_unscanned(&mut self.load_cursors, slot, from);
            self.reclaimer.schedule_retry(ctx);
        }
        for job in jobs {
            self.add_if_leader(ctx, slots, job);
        }
    }

    /// Drops the jobs of a slot that this shard no longer leads.
    pub fn on_leadership_lost(&mut self, slot: SlotId) {
        self.load_cursors.remove(&slot);
        self.memberships_updated = false;
        self.reclaimer.remove_slot_jobs(slot);
    }

    /// Handles a loaded page of an obsolete list's rows. `results` is `None` if the load failed.
    ///
    /// If the users on the page still need membership updates, proposes those updates. Otherwise proposes to delete the
    /// page.
    pub fn on_rows(
        &mut self,
        ctx: &mut Router,
        slots: &mut Slots,
        outbox: &Outbox,
        id: JobId,
        results: Option<Vec<QueryResult>>,
    ) {
        let (slot, generation) = id;
        let Some((job, (rows, more), extra_results)) = self.reclaimer.on_page(ctx, id, results) else { return };
        // Commits give no backpressure, because the followers commit even if this disk is stalled. A page whose
        // membership updates are committed is still purged.
        if ctx.is_write_queue_full() && !self.memberships_updated {
            return self.reclaimer.retry_page(ctx);
        }
        let obsolete = job.obsolete.clone();
        let uids: Vec<Text> = rows.iter().filter_map(|(k, _)| keys::parse_list_entry(k, &obsolete.channel)).collect();
        let memberships_updated = core::mem::take(&mut self.memberships_updated) || !job.affects_memberships();
        let mut last_uid = None;
        let (command, waiter) = if memberships_updated || uids.is_empty() {
            last_uid = uids.last().map(Text::detached);
            let last = !more;
            (
                ListCommand::PurgeObsolete { generation, obsolete, uids, last },
                SlotWaiter::SweepPurge { slot, generation, last },
            )
        } else {
            // If the `ChannelRecord` is corrupt, the default is a safe substitute. The edit reads the same record again
            // when it is applied. The corruption then stops the slot before any user gains access.
            let record = extra_results.into_iter().next().and_then(|result| result.into_row().ok()).flatten();
            let record = record.and_then(|r| ChannelRecord::decode(&r).ok()).unwrap_or_default();
            (
                ListCommand::Edit(membership_edit(ctx, &record, obsolete, uids)),
                SlotWaiter::SweepMemberships { slot, generation },
            )
        };
        let must_wait = outbox.is_full() && matches!(command, ListCommand::Edit(_));
        if must_wait || !slots.propose(ctx, slot, Command::Lists(command), waiter) {
            // Retry instead of leaving the page to the next leader, because this shard may remain the leader, for
            // example if a transfer fails.
            self.reclaimer.retry_page(ctx);
        } else if let Some(last) = last_uid {
            job.after = last;
        }
    }

    /// Handles the outcome of the membership updates for a page, and loads the page again.
    ///
    /// If the updates were committed, the page is purged next. Otherwise, for example if the channel's lists changed in
    /// the meantime, the updates are proposed again.
    pub fn on_memberships_updated(&mut self, ctx: &mut Ctx, slot: SlotId, generation: u64, outcome: &Outcome) {
        let id = (slot, generation);
        self.memberships_updated = self.reclaimer.is_current(id) && matches!(outcome, Outcome::ListEdited { .. });
        self.reclaimer.finish_page(ctx, id, false);
    }

    /// Continues after the purge of a page, regardless of its outcome. If the purge was not committed, the next leader
    /// finds the remaining rows.
    pub fn on_purged(&mut self, ctx: &mut Ctx, slot: SlotId, generation: u64, last: bool) {
        self.reclaimer.finish_page(ctx, (slot, generation), last);
    }

    /// Loads further obsolete lists, and retries failed loads and proposals.
    pub fn on_timer(&mut self, ctx: &mut Router) {
        for (slot, from) in core::mem::take(&mut self.load_cursors) {
            SweepJob::read_list(ctx, slot, from);
        }
        self.reclaimer.on_timer(ctx);
    }
}

/// Builds the edit that ends the memberships of those users on an obsolete member list who are not on the new one.
fn membership_edit(ctx: &Ctx, record: &ChannelRecord, obsolete: ObsoleteList, uids: Vec<Text>) -> ListEdit {
    let members = record.list(ListKind::Members);
    ListEdit {
        floor: 0,
        count_max: 0,
        successor: None,
        prefers_successor: false,
        scanned_version: 0,
        list: obsolete.list,
        op: ListOp::Replaced,
        generation: members.generation,
        // A staged member list is a replacement that is still being built. Its users must keep their membership rows.
        members_generation: members.staged,
        membership_change: MembershipChange::default(),
        channel: obsolete.channel,
        now_ms: ctx.now.wall.0,
        uids,
    }
}
