//! Rows that belong to nobody any more go page by page, so that much of it delays nobody. That they have to go is a row itself, in a list
//! of their slot: a process that starts, or a node that begins to lead, goes on where the one before was.
//!
//! Whoever has something to delete says which rows a [`Job`] has and where it is listed, and deletes the pages that it is given, with
//! what goes with them. What waits, whose turn it is, and what becomes of a read that failed is the same for all.

use crate::ctx::{Ctx, Timer};
use crate::error::StoreFault;
use crate::ids::SlotId;
use crate::limits;
use crate::map::BTreeMap;
use crate::mutants::Mutant;
use crate::store::{Page, QueryResult, keys};
use crate::time::Instant;
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use bytes::Bytes;

/// Names a job: its slot, and its number in the list there.
pub type JobId = (SlotId, u64);

/// Rows that have to go, as far as they are still there.
pub trait Job: Sized {
    /// Wakes the reclaimer after a read that failed.
    const TIMER: Timer;

    fn id(&self) -> JobId;

    /// Reads the next page of its rows.
    fn read(&self, ctx: &mut Ctx);

    /// Reads the list of a slot from this number on.
    fn read_list(ctx: &mut Ctx, slot: SlotId, from: u64);

    /// What a row of such a list says.
    fn from_list_row(id: JobId, row: &Bytes) -> Option<Self>;
}

/// What a list names, and from which number on it goes on, if it is longer; `None` = the store could not read it.
///
/// # Errors
/// It has to be read again.
pub fn parse_list_page<J: Job>(
    slot: SlotId,
    results: Option<Vec<QueryResult>>,
) -> Result<(Vec<J>, Option<u64>), StoreFault> {
    let (rows, more) = QueryResult::page(results)?;
    let last = rows.last().and_then(|(key, _)| keys::parse_numbered(key)).filter(|_| more);
    let jobs = rows.iter().filter_map(|(key, row)| J::from_list_row((slot, keys::parse_numbered(key)?), row));
    Ok((jobs.collect(), last.map(|number| number + 1)))
}

/// Notes from where on a slot's table is still to be read. A page that an earlier office asked for may come at any time, so the least counts.
pub fn mark_unread(unread: &mut BTreeMap<SlotId, u64>, slot: SlotId, from: u64) {
    unread.entry(slot).and_modify(|lowest| *lowest = from.min(*lowest)).or_insert(from);
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum InFlight {
    /// A page of the first job is being read, or on its way out.
    Page,
    /// The list of a slot is being read, from this number on.
    List(JobId),
}

/// See the module. One thing is under way at a time.
#[derive(Clone, Debug)]
pub struct Reclaimer<J> {
    /// Oldest first.
    jobs: VecDeque<J>,
    /// Lists to read when no job is left, and from which number on.
    lists: VecDeque<JobId>,
    in_flight: Option<InFlight>,
    timer_at: Instant,
}

impl<J> Default for Reclaimer<J> {
    fn default() -> Self {
        Self { jobs: VecDeque::new(), lists: VecDeque::new(), in_flight: None, timer_at: Instant::NEVER }
    }
}

impl<J: Job> Reclaimer<J> {
    /// What has to go, and lists that are to be read.
    #[must_use]
    pub fn len(&self) -> usize {
        self.jobs.len() + self.lists.len()
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    pub fn add(&mut self, ctx: &mut Ctx, job: J) {
        if !self.jobs.iter().any(|j| j.id() == job.id()) {
            self.jobs.push_back(job);
            self.start_next(ctx);
        }
    }

    /// Reads the lists of these slots, one after another.
    pub fn scan_lists(&mut self, ctx: &mut Ctx, slots: &[SlotId]) {
        self.lists.extend(slots.iter().map(|slot| (*slot, 0)));
        self.start_next(ctx);
    }

    /// The slot is somebody else's now. What is on its way for its job is for nobody then, and begins the next one.
    pub fn remove_slot_jobs(&mut self, slot: SlotId) {
        self.jobs.retain(|j| j.id().0 != slot);
    }

    /// Begins what comes next, unless something is under way.
    fn start_next(&mut self, ctx: &mut Ctx) {
        if self.in_flight.is_some() {
            return;
        }
        if let Some(job) = self.jobs.front() {
            self.in_flight = Some(InFlight::Page);
            job.read(ctx);
        } else if let Some(list) = self.lists.pop_front() {
            self.in_flight = Some(InFlight::List(list));
            J::read_list(ctx, list.0, list.1);
        }
    }

    /// A list that [`Self::look`] asked for was read; `None` = the store could not.
    pub fn on_list(&mut self, ctx: &mut Ctx, results: Option<Vec<QueryResult>>) {
        let Some(InFlight::List(list)) = self.in_flight else { return };
        self.in_flight = None;
        let Ok((jobs, next)) = parse_list_page(list.0, results) else {
            self.lists.push_front(list);
            return self.schedule_retry(ctx);
        };
        self.lists.extend(next.map(|number| (list.0, number)));
        jobs.into_iter().for_each(|job| self.add(ctx, job));
        self.start_next(ctx);
    }

    /// The job whose turn it is.
    pub fn current_mut(&mut self) -> Option<&mut J> {
        self.jobs.front_mut()
    }

    /// Whether it is the turn of this job.
    pub fn is_current(&self, id: JobId) -> bool {
        self.jobs.front().is_some_and(|j| j.id() == id)
    }

    /// A page was read; `None` = the store could not. Returns the job, the page for deletion, and what was read beside it. Once the
    /// page is gone, say [`Self::gone`]. Nothing if the job is not wanted any more, or the page has to be read again.
    pub fn on_page(
        &mut self,
        ctx: &mut Ctx,
        id: JobId,
        results: Option<Vec<QueryResult>>,
    ) -> Option<(&mut J, Page, Vec<QueryResult>)> {
        if !self.is_current(id) {
            self.finish_page(ctx, id, false);
            return None;
        }
        let mut results =
            results.filter(|results| results.iter().all(QueryResult::is_readable)).unwrap_or_default().into_iter();
        let Some(page) = results.next().and_then(|page| page.into_page().ok()) else {
            self.in_flight = None;
            if ctx.mutant(Mutant::SweepAbandonedOnReadError) {
                self.jobs.pop_front();
            }
            self.schedule_retry(ctx);
            return None;
        };
        self.jobs.front_mut().map(|job| (job, page, results.collect()))
    }

    /// The page is gone, or will never be; `over`: so is its job.
    pub fn finish_page(&mut self, ctx: &mut Ctx, id: JobId, job_done: bool) {
        self.in_flight = None;
        if job_done {
            self.jobs.retain(|j| j.id() != id);
        }
        self.start_next(ctx);
    }

    /// The page could not be deleted now: it is read again in a while.
    pub fn retry_page(&mut self, ctx: &mut Ctx) {
        self.in_flight = None;
        self.schedule_retry(ctx);
    }

    /// The store could not read: perhaps it can in a while.
    pub fn schedule_retry(&mut self, ctx: &mut Ctx) {
        if self.timer_at == Instant::NEVER {
            ctx.arm(J::TIMER, &mut self.timer_at, ctx.now.mono + limits::READ_RETRY_INTERVAL);
        }
    }

    pub fn on_timer(&mut self, ctx: &mut Ctx) {
        self.timer_at = Instant::NEVER;
        self.start_next(ctx);
    }
}
