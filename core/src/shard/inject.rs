//! Connects a shard's instrumentation to its driver, and injects failures into its loads.

use super::Shard;
use crate::ctx::LoadWaiter;
use crate::error::StoreFault;
use crate::instrument::{Instruments, Site};
use crate::store::QueryResult;
use alloc::vec::Vec;

impl Shard {
    /// Returns the instrumentation, which only the simulator enables.
    pub fn instruments(&mut self) -> &mut Instruments<crate::Waiter> {
        &mut self.ctx.instruments
    }

    /// Returns the `results` of a load for `waiter`, and rarely makes some or all of them fail.
    #[inline]
    pub(super) fn inject_load_failure(
        &mut self,
        waiter: &LoadWaiter,
        mut results: Vec<QueryResult>,
    ) -> Option<Vec<QueryResult>> {
        // A process that cannot read these rows does not start.
        if matches!(waiter, LoadWaiter::Conn(_) | LoadWaiter::Clock(_) | LoadWaiter::StoreCheck(_)) {
            return Some(results);
        }
        let instruments = &mut self.ctx.instruments;
        if let Some(result) = results.iter_mut().find(|_| instruments.inject(Site::QueryFailed, None)) {
            *result = QueryResult::Unreadable(StoreFault::Io);
        }
        (!instruments.inject(Site::LoadFailed, None)).then_some(results)
    }
}
