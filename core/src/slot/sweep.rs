//! Rows of lists that another list took the place of: they belong to nobody, and go page by page (docs/guide/messenger.md, "Lists").
//!
//! Who was on a deny list may be denied no more, who was a member may have left, and nobody else knows who that was: before such a page
//! goes, their conversations begin again, or end. A crash in between repeats it.

use super::slots::{SlotWaiter, Slots};
use crate::ctx::{Ctx, LoadWaiter, Timer};
use crate::ids::{SlotId, channel_type};
use crate::limits;
use crate::map::BTreeMap;
use crate::mutants::Mutant;
use crate::reclaim::{self, Job, JobId, Reclaimer};
use crate::store::lists::{ChannelRecord, ListKind, MembershipChange, ObsoleteList};
use crate::store::rows::RowFormat;
use crate::store::{Family, Query, QueryResult, keys};
use crate::tables::lists::{ListCommand, ListEdit, ListOp};
use crate::tables::{Command, Outcome};
use alloc::vec::Vec;
use bytes::Bytes;
use wukong_proto::Text;

/// A list that has to go.
#[derive(Clone, Debug)]
struct SweepJob {
    slot: SlotId,
    generation: u64,
    obsolete: ObsoleteList,
    /// Rows up to this uid are gone: to read past them again would cost more with every page.
    after: Text,
}

impl SweepJob {
    const fn new((slot, generation): JobId, obsolete: ObsoleteList) -> Self {
        Self { slot, generation, obsolete, after: Text::EMPTY }
    }

    /// Whether conversations began or ended with this list.
    fn had_conversations(&self) -> bool {
        self.obsolete.list != ListKind::Allowed
            && !matches!(self.obsolete.channel.kind, channel_type::PERSON | channel_type::LIVE)
    }
}

impl Job for SweepJob {
    const TIMER: Timer = Timer::Sweep;

    fn id(&self) -> JobId {
        (self.slot, self.generation)
    }

    fn read(&self, ctx: &mut Ctx) {
        let Self { slot, generation, obsolete, after } = self;
        let (from, to) = keys::list_range(*slot, &obsolete.channel, obsolete.list, *generation, after);
        let record = Query::Get { family: Family::Meta, key: keys::record(*slot, &obsolete.channel) };
        ctx.load(LoadWaiter::ObsoleteListRows(slot.0, *generation), [page_query(ctx, from, to), record]);
    }

    fn read_list(ctx: &mut Ctx, slot: SlotId, from: u64) {
        let (from, to) = (keys::obsolete_list(slot, from), keys::table_end(slot, keys::table::OBSOLETE_LIST));
        ctx.load(LoadWaiter::ObsoleteLists(slot.0), [page_query(ctx, from, to)]);
    }

    fn from_list_row(id: JobId, row: &Bytes) -> Option<Self> {
        ObsoleteList::decode(row).ok().map(|obsolete| Self::new(id, obsolete))
    }
}

fn page_query(ctx: &Ctx, from: Bytes, to: Bytes) -> Query {
    let (rows_max, bytes_max) = (ctx.config.page_sizes.sweep, limits::OUTBOX_PAGE_BYTES);
    Query::Range { family: Family::Meta, from, to, rows_max, bytes_max, reverse: false }
}

/// See the module.
#[derive(Clone, Debug, Default)]
pub struct ListSweeper {
    reclaimer: Reclaimer<SweepJob>,
    /// Slots of which not everything that died was read: from which generation on.
    unread: BTreeMap<SlotId, u64>,
    /// The conversations of those on the page under way have begun again or ended, or will.
    memberships_updated: bool,
}

impl ListSweeper {
    /// Lists that are not gone yet.
    #[must_use]
    pub fn len(&self) -> usize {
        self.reclaimer.len()
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.reclaimer.is_empty()
    }

    /// A command put an end to a list.
    pub fn add(&mut self, ctx: &mut Ctx, slots: &Slots, slot: SlotId, generation: u64, obsolete: ObsoleteList) {
        self.add_if_leader(ctx, slots, SweepJob::new((slot, generation), obsolete));
    }

    fn add_if_leader(&mut self, ctx: &mut Ctx, slots: &Slots, job: SweepJob) {
        if slots.leads(job.slot) {
            self.reclaimer.add(ctx, job);
        }
    }

    /// The slot is led here now: what died before is read.
    pub fn on_leadership_won(ctx: &mut Ctx, slot: SlotId) {
        SweepJob::read_list(ctx, slot, 0);
    }

    /// What died was read; `None` = the store could not.
    pub fn on_obsolete_lists(&mut self, ctx: &mut Ctx, slots: &Slots, slot: SlotId, results: Option<Vec<QueryResult>>) {
        let (jobs, next) = reclaim::parse_list_page(slot, results).unwrap_or((Vec::new(), Some(0)));
        if let Some(from) = next {
            reclaim::mark_unread(&mut self.unread, slot, from);
            self.reclaimer.schedule_retry(ctx);
        }
        for job in jobs {
            self.add_if_leader(ctx, slots, job);
        }
    }

    /// The slot is led here no more.
    pub fn on_leadership_lost(&mut self, slot: SlotId) {
        self.unread.remove(&slot);
        self.memberships_updated = false;
        self.reclaimer.remove_slot_jobs(slot);
    }

    /// A page of rows that go was read; `None` = the store could not.
    pub fn on_rows(
        &mut self,
        ctx: &mut Ctx,
        slots: &mut Slots,
        slot: SlotId,
        generation: u64,
        results: Option<Vec<QueryResult>>,
    ) {
        let id = (slot, generation);
        let Some((job, (rows, more), extra_results)) = self.reclaimer.on_page(ctx, id, results) else { return };
        let obsolete = job.obsolete.clone();
        let uids: Vec<Text> = rows.iter().filter_map(|(k, _)| keys::parse_list_entry(k, &obsolete.channel)).collect();
        let memberships_updated = core::mem::take(&mut self.memberships_updated) || !job.had_conversations();
        let memberships_updated = ctx.mutate(
            Mutant::FormerMembersRead,
            memberships_updated,
            memberships_updated || obsolete.list == ListKind::Members,
        );
        let mut last_uid = None;
        let (command, waiter) = if memberships_updated || uids.is_empty() {
            last_uid = uids.last().map(Text::detached);
            let last = !more;
            (
                ListCommand::PurgeObsolete { generation, obsolete, uids, last },
                SlotWaiter::SweepPurge { slot, generation, last },
            )
        } else {
            // Of a damaged record its slot stops; nobody is let in by it.
            let record = extra_results.into_iter().next().and_then(|result| result.into_row().ok()).flatten();
            let record = record.and_then(|r| ChannelRecord::decode(&r).ok()).unwrap_or_default();
            (
                ListCommand::Edit(membership_edit(ctx, &record, obsolete, uids)),
                SlotWaiter::SweepMemberships { slot, generation },
            )
        };
        if !slots.propose(ctx, slot, Command::Lists(command), waiter) {
            // There may be no next leader who would find it, as when a transfer fails.
            self.reclaimer.retry_page(ctx);
        } else if let Some(last) = last_uid {
            job.after = last;
        }
    }

    /// What becomes of their conversations is owed to them, unless the lists changed meanwhile: then the page is looked at again.
    pub fn on_memberships_updated(&mut self, ctx: &mut Ctx, slot: SlotId, generation: u64, outcome: &Outcome) {
        let id = (slot, generation);
        self.memberships_updated = self.reclaimer.is_current(id) && matches!(outcome, Outcome::ListEdited { .. });
        self.reclaimer.finish_page(ctx, id, false);
    }

    /// They are gone, or perhaps not: then they are found by whoever leads next.
    pub fn on_purged(&mut self, ctx: &mut Ctx, slot: SlotId, generation: u64, last: bool) {
        self.reclaimer.finish_page(ctx, (slot, generation), last);
    }

    pub fn on_timer(&mut self, ctx: &mut Ctx) {
        for (slot, from) in core::mem::take(&mut self.unread) {
            SweepJob::read_list(ctx, slot, from);
        }
        self.reclaimer.on_timer(ctx);
    }
}

/// The edit that gives them their conversations again, all of them unread as after any deny list; or ends those of former members.
fn membership_edit(ctx: &Ctx, record: &ChannelRecord, obsolete: ObsoleteList, uids: Vec<Text>) -> ListEdit {
    let members = record.list(ListKind::Members);
    let has_left = obsolete.list == ListKind::Members;
    ListEdit {
        list: obsolete.list,
        op: ListOp::Replaced,
        generation: record.list(obsolete.list).generation,
        members_generation: if has_left { members.staged } else { members.generation },
        membership_change: MembershipChange { live: !has_left, unread: !has_left, ..MembershipChange::default() },
        channel: obsolete.channel,
        now_ms: ctx.now.wall.0,
        uids,
    }
}
