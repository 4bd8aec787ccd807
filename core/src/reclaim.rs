//! Deletes obsolete rows in the background, one page at a time, so that large deletions do not delay other work.
//!
//! A *job* is one pending deletion, such as the removal of a replaced member list. Each job is stored as a row in a
//! *job list*, which is a table in the job's slot. A restarted process or a new leader reads the job list and continues
//! the unfinished jobs.
//!
//! [`Reclaimer`] queues the jobs, starts their reads and retries failed reads. A module that uses it implements
//! [`Job`], which defines how to read the obsolete rows and the job list. That module also performs the deletion of
//! each page that has been read, together with any related rows.

use crate::ctx::{Ctx, Timer, TimerState};
use crate::error::StoreFault;
use crate::ids::SlotId;
use crate::limits;
use crate::map::BTreeMap;
use crate::store::{Page, QueryResult, keys};
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use bytes::Bytes;

/// Identifies a job by its slot and its number in that slot's job list.
pub type JobId = (SlotId, u64);

/// A set of rows to delete.
pub trait Job: Sized {
    /// The timer that wakes the reclaimer to retry a failed read.
    const TIMER: Timer;

    /// Returns the ID of the job.
    fn id(&self) -> JobId;

    /// Starts loading the next page of the job's rows.
    fn read(&self, ctx: &mut Ctx);

    /// Starts loading the job list of `slot`, beginning at job number `from`.
    fn read_list(ctx: &mut Ctx, slot: SlotId, from: u64);

    /// Decodes a row of the job list. Returns `None` if the row should be skipped.
    fn from_list_row(id: JobId, row: &Bytes) -> Option<Self>;
}

/// Parses a page of a job list. Returns the jobs and, if the list continues, the job number at which the next page
/// starts.
///
/// # Errors
/// Returns the fault if the read failed or `results` is `None`. The caller must then read the page again.
pub fn parse_list_page<J: Job>(
    slot: SlotId,
    results: Option<Vec<QueryResult>>,
) -> Result<(Vec<J>, Option<u64>), StoreFault> {
    let (rows, more) = QueryResult::page(results)?;
    let last = rows.last().and_then(|(key, _)| keys::parse_numbered(key)).filter(|_| more);
    let jobs = rows.iter().filter_map(|(key, row)| J::from_list_row((slot, keys::parse_numbered(key)?), row));
    Ok((jobs.collect(), last.map(|number| number + 1)))
}

/// Records in `unread` that the scan of a table of `slot` must continue at row number `from`. The table has numbered
/// rows, like a job list.
///
/// If `unread` already has a lower row number for `slot`, that number is kept. The reason is that a page that was
/// requested during an earlier leadership can arrive late. Such a page must not make the new scan skip rows.
pub fn mark_unscanned(unread: &mut BTreeMap<SlotId, u64>, slot: SlotId, from: u64) {
    unread.entry(slot).and_modify(|lowest| *lowest = from.min(*lowest)).or_insert(from);
}

/// The operation that a reclaimer is waiting for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum InFlight {
    /// A page of the first job is being read or deleted.
    Page,
    /// A page of a job list is being read. The value holds the slot and the job number at which the page starts.
    List(JobId),
    /// A page of a job list is being read, and is no longer needed.
    RemovedList,
}

/// A queue of deletion jobs, with at most one operation in flight.
#[derive(Clone, Debug)]
pub struct Reclaimer<J> {
    /// The jobs, oldest first.
    jobs: VecDeque<J>,
    /// The job list pages to read once `jobs` is empty. Each value holds the slot and the job number at which the page
    /// starts.
    lists: VecDeque<JobId>,
    in_flight: Option<InFlight>,
    /// Retries a failed read.
    timer: TimerState,
}

impl<J> Default for Reclaimer<J> {
    fn default() -> Self {
        Self { jobs: VecDeque::new(), lists: VecDeque::new(), in_flight: None, timer: TimerState::default() }
    }
}

impl<J: Job> Reclaimer<J> {
    /// Returns the number of queued jobs plus the number of job lists that wait to be read.
    #[must_use]
    pub fn len(&self) -> usize {
        self.jobs.len() + self.lists.len()
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Queues `job` unless a job with the same ID is already queued.
    pub fn add(&mut self, ctx: &mut Ctx, job: J) {
        if !self.jobs.iter().any(|j| j.id() == job.id()) {
            self.jobs.push_back(job);
            self.start_next(ctx);
        }
    }

    /// Queues the job lists of `slots`, which are read one after another.
    pub fn scan_lists(&mut self, ctx: &mut Ctx, slots: &[SlotId]) {
        self.lists.extend(slots.iter().map(|slot| (*slot, 0)));
        self.start_next(ctx);
    }

    /// Removes the jobs and the job lists of `slot`. If a page of such a job or list is being read, [`Self::on_page`]
    /// or [`Self::on_list`] discards the page and starts the next job.
    pub fn remove_slot_jobs(&mut self, slot: SlotId) {
        self.jobs.retain(|j| j.id().0 != slot);
        self.lists.retain(|list| list.0 != slot);
        if matches!(self.in_flight, Some(InFlight::List(list)) if list.0 == slot) {
            self.in_flight = Some(InFlight::RemovedList);
        }
    }

    /// Starts the next read, unless an operation is in flight.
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

    /// Handles a loaded page of a job list. `results` is `None` if the read failed.
    pub fn on_list(&mut self, ctx: &mut Ctx, results: Option<Vec<QueryResult>>) {
        if self.in_flight.take_if(|op| *op == InFlight::RemovedList).is_some() {
            return self.start_next(ctx);
        }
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

    /// Returns the job that is being processed.
    pub fn current_mut(&mut self) -> Option<&mut J> {
        self.jobs.front_mut()
    }

    /// Returns whether `id` is the job that is being processed.
    pub fn is_current(&self, id: JobId) -> bool {
        self.jobs.front().is_some_and(|j| j.id() == id)
    }

    /// Handles a loaded page of job `id`. `results` is `None` if the read failed.
    ///
    /// Returns the job, the page to delete, and the results of any further queries that [`Job::read`] made. The caller
    /// must delete the page and then call [`Self::finish_page`]. Returns `None` if the job was removed, or if the read
    /// failed and will be retried.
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
            self.schedule_retry(ctx);
            return None;
        };
        self.jobs.front_mut().map(|job| (job, page, results.collect()))
    }

    /// Marks the current page as deleted or skipped, and starts the next read. If `job_done` is `true`, the job is
    /// removed.
    pub fn finish_page(&mut self, ctx: &mut Ctx, id: JobId, job_done: bool) {
        self.in_flight = None;
        if job_done {
            self.jobs.retain(|j| j.id() != id);
        }
        self.start_next(ctx);
    }

    /// Schedules another read of the current page. Call this if the page cannot be deleted yet, for example because the
    /// write queue is full.
    pub fn retry_page(&mut self, ctx: &mut Ctx) {
        self.in_flight = None;
        self.schedule_retry(ctx);
    }

    /// Sets the timer to retry after `READ_RETRY_INTERVAL`, unless it is already set.
    pub fn schedule_retry(&mut self, ctx: &mut Ctx) {
        if !self.timer.is_armed() {
            ctx.arm(J::TIMER, &mut self.timer, ctx.now.mono + limits::READ_RETRY_INTERVAL);
        }
    }

    pub fn on_timer(&mut self, ctx: &mut Ctx) {
        self.timer.mark_fired();
        self.start_next(ctx);
    }
}
