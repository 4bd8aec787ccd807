//! Rows of lists that another list took the place of: they belong to nobody, and go page by page (docs/messenger.md, "Lists").
//!
//! Who was on a deny list may be denied no more, who was a member may have left, and nobody else knows who that was: before such a page
//! goes, their conversations begin again, or end. A crash in between repeats it.

use super::slots::{Slots, Waiter};
use crate::ctx::{Ctx, LoadWaiter, Timer};
use crate::ids::{SlotId, channel_type};
use crate::limits;
use crate::map::BTreeMap;
use crate::mutants::Mutant;
use crate::reclaim::{self, Job, JobId, Reclaimer};
use crate::store::lists::{ChannelRecord, Dead, Join, List};
use crate::store::rows::Format;
use crate::store::{Family, Found, Query, keys};
use crate::tables::lists::{ListCommand, ListEdit, ListOp};
use crate::tables::{Command, Outcome};
use alloc::vec::Vec;
use bytes::Bytes;
use wukong_proto::Text;

/// A list that has to go.
#[derive(Clone, Debug)]
struct Former {
    slot: SlotId,
    generation: u64,
    dead: Dead,
    /// Rows up to this uid are gone: to read past them again would cost more with every page.
    after: Text,
}

impl Former {
    const fn new((slot, generation): JobId, dead: Dead) -> Self {
        Self { slot, generation, dead, after: Text::EMPTY }
    }

    /// Whether conversations began or ended with this list.
    fn had_conversations(&self) -> bool {
        self.dead.list != List::Allowed && !matches!(self.dead.channel.kind, channel_type::PERSON | channel_type::LIVE)
    }
}

impl Job for Former {
    const TIMER: Timer = Timer::Sweep;

    fn id(&self) -> JobId {
        (self.slot, self.generation)
    }

    fn read(&self, ctx: &mut Ctx) {
        let Self { slot, generation, dead, after } = self;
        let (from, to) = keys::listed_range(*slot, &dead.channel, dead.list, *generation, after);
        let record = Query::Get { family: Family::Meta, key: keys::record(*slot, &dead.channel) };
        ctx.load(LoadWaiter::DeadRows(slot.0, *generation), [page(ctx, from, to), record]);
    }

    fn read_list(ctx: &mut Ctx, slot: SlotId, from: u64) {
        let (from, to) = (keys::dead(slot, from), keys::table_end(slot, keys::table::DEAD));
        ctx.load(LoadWaiter::SlotDead(slot.0), [page(ctx, from, to)]);
    }

    fn listed(id: JobId, row: &Bytes) -> Option<Self> {
        Dead::decode(row).ok().map(|dead| Self::new(id, dead))
    }
}

fn page(ctx: &Ctx, from: Bytes, to: Bytes) -> Query {
    let (rows_max, bytes_max) = (ctx.config.pages.sweep, limits::OUTBOX_PAGE_BYTES);
    Query::Range { family: Family::Meta, from, to, rows_max, bytes_max, reverse: false }
}

/// See the module.
#[derive(Clone, Debug, Default)]
pub struct Sweep {
    lists: Reclaimer<Former>,
    /// Slots of which not everything that died was read: from which generation on.
    unread: BTreeMap<SlotId, u64>,
    /// The conversations of those on the page under way have begun again or ended, or will.
    settled: bool,
}

impl Sweep {
    /// Lists that are not gone yet.
    #[must_use]
    pub fn len(&self) -> usize {
        self.lists.len()
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.lists.is_empty()
    }

    /// A command put an end to a list.
    pub fn add(&mut self, ctx: &mut Ctx, slots: &Slots, slot: SlotId, generation: u64, dead: Dead) {
        self.take(ctx, slots, Former::new((slot, generation), dead));
    }

    fn take(&mut self, ctx: &mut Ctx, slots: &Slots, list: Former) {
        if slots.leads(list.slot) {
            self.lists.add(ctx, list);
        }
    }

    /// The slot is led here now: what died before is read.
    pub fn on_won(ctx: &mut Ctx, slot: SlotId) {
        Former::read_list(ctx, slot, 0);
    }

    /// What died was read; `None` = the store could not.
    pub fn on_dead(&mut self, ctx: &mut Ctx, slots: &Slots, slot: SlotId, found: Option<Vec<Found>>) {
        let (lists, next) = reclaim::listed(slot, found).unwrap_or((Vec::new(), Some(0)));
        if let Some(from) = next {
            reclaim::note_unread(&mut self.unread, slot, from);
            self.lists.later(ctx);
        }
        for list in lists {
            self.take(ctx, slots, list);
        }
    }

    /// The slot is led here no more.
    pub fn on_lost(&mut self, slot: SlotId) {
        self.unread.remove(&slot);
        self.settled = false;
        self.lists.forget(slot);
    }

    /// A page of rows that go was read; `None` = the store could not.
    pub fn on_rows(
        &mut self,
        ctx: &mut Ctx,
        slots: &mut Slots,
        slot: SlotId,
        generation: u64,
        found: Option<Vec<Found>>,
    ) {
        let id = (slot, generation);
        let Some((list, (rows, more), beside)) = self.lists.on_page(ctx, id, found) else { return };
        let dead = list.dead.clone();
        let uids: Vec<Text> = rows.iter().filter_map(|(k, _)| keys::parse_listed(k, &dead.channel)).collect();
        let settled = core::mem::take(&mut self.settled) || !list.had_conversations();
        let settled = ctx.plant(Mutant::FormerMembersRead, settled, settled || dead.list == List::Members);
        let mut swept = None;
        let (command, waiter) = if settled || uids.is_empty() {
            swept = uids.last().map(Text::detached);
            let last = !more;
            (ListCommand::Sweep { generation, dead, uids, last }, Waiter::Swept { slot, generation, last })
        } else {
            // Of a damaged record its slot stops; nobody is let in by it.
            let record = beside.into_iter().next().and_then(|found| found.into_row().ok()).flatten();
            let record = record.and_then(|r| ChannelRecord::decode(&r).ok()).unwrap_or_default();
            (ListCommand::Change(replaced(ctx, &record, dead, uids)), Waiter::Replaced { slot, generation })
        };
        if !slots.propose(ctx, slot, Command::Lists(command), waiter) {
            // There may be no next leader who would find it, as when a transfer fails.
            self.lists.again(ctx);
        } else if let Some(last) = swept {
            list.after = last;
        }
    }

    /// What becomes of their conversations is owed to them, unless the lists changed meanwhile: then the page is looked at again.
    pub fn on_replaced(&mut self, ctx: &mut Ctx, slot: SlotId, generation: u64, outcome: &Outcome) {
        let id = (slot, generation);
        self.settled = self.lists.is_first(id) && matches!(outcome, Outcome::Listed { .. });
        self.lists.gone(ctx, id, false);
    }

    /// They are gone, or perhaps not: then they are found by whoever leads next.
    pub fn on_swept(&mut self, ctx: &mut Ctx, slot: SlotId, generation: u64, last: bool) {
        self.lists.gone(ctx, (slot, generation), last);
    }

    pub fn on_timer(&mut self, ctx: &mut Ctx) {
        for (slot, from) in core::mem::take(&mut self.unread) {
            Former::read_list(ctx, slot, from);
        }
        self.lists.on_timer(ctx);
    }
}

/// The edit that gives them their conversations again, all of them unread as after any deny list; or ends those of former members.
fn replaced(ctx: &Ctx, record: &ChannelRecord, dead: Dead, uids: Vec<Text>) -> ListEdit {
    let members = record.list(List::Members);
    let left = dead.list == List::Members;
    ListEdit {
        list: dead.list,
        op: ListOp::Replaced,
        generation: record.list(dead.list).generation,
        members: if left { members.staged } else { members.generation },
        join: Join { live: !left, unread: !left, ..Join::default() },
        channel: dead.channel,
        now_ms: ctx.now.wall.0,
        uids,
    }
}
