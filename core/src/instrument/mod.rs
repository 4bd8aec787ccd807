//! Instrumentation for the simulator (docs/internals/simulation.md, "Instrumentation of the core").
//!
//! It injects rare outcomes (`sites.rs`), and reports what each safety decision assumes about the disks (`claims.rs`)
//! and which state machines wait for a resource (`waits.rs`). It also enables the checks in the `safety.rs` files that
//! need their own state. It does nothing until a driver enables it, and is compiled out of builds without debug
//! assertions.

mod claims;
mod raft;
mod sites;
mod waits;

pub use claims::{Claim, DiskFact};
pub(crate) use raft::{RaftMonitor, is_majority, is_quorum};
pub use sites::Site;
pub use waits::{Resource, WaitEvent};

use crate::ids::{ChannelKey, SlotId};
use crate::map::BTreeSet;
use crate::raft::config::{Config, Replica};
use crate::rng::RngStream;
use alloc::sync::Arc;
use alloc::vec::Vec;

/// Maximum number of times that a site of [`Site::RARE`] fires in one shard.
const RARE_INJECTIONS_MAX: u64 = 3;
const SIM_ONLY_LEN: usize = cfg!(debug_assertions) as usize;

/// State that exists only in an instrumented shard. It has no size in builds without debug assertions.
#[derive(Clone, Debug)]
pub(crate) struct SimOnly<T>([Option<alloc::boxed::Box<T>>; SIM_ONLY_LEN]);

impl<T> Default for SimOnly<T> {
    fn default() -> Self {
        Self(core::array::from_fn(|_| None))
    }
}

impl<T> SimOnly<T> {
    /// Returns the state if it has been created.
    #[inline]
    pub fn get(&self) -> Option<&T> {
        self.0.first()?.as_deref()
    }

    /// Returns the state for modification if it has been created.
    #[inline]
    pub fn get_mut(&mut self) -> Option<&mut T> {
        self.0.first_mut()?.as_deref_mut()
    }

    /// Returns the state if `instruments` are enabled, and creates it if necessary.
    #[inline]
    pub fn get_or_create<W>(&mut self, instruments: &Instruments<W>) -> Option<&mut T>
    where
        T: Default,
    {
        Some(self.0.first_mut().filter(|_| instruments.is_enabled())?.get_or_insert_default())
    }
}

/// An event that an instrumented shard reports to the simulator.
#[derive(Clone, Debug)]
pub enum Report<W> {
    /// The site has fired in this slot. `None` means that it may affect any work of the node.
    Injected(Site, Option<SlotId>),
    /// The shard has made a decision that is safe only if the claim holds.
    Claim(Claim),
    /// The leader of the slot has started a bulk sync pass that scans this replica.
    PassStarted(SlotId, Replica),
    /// That pass counts for all channels except these. In the other channels, both replicas must have each committed
    /// entry that either had at its start.
    PassResolved(SlotId, Replica, BTreeSet<ChannelKey>),
    /// Like `PassResolved`, but the pass writes nothing to the replica, so only the leader must have the entries.
    PassCollected(SlotId, Replica, BTreeSet<ChannelKey>),
    /// A state machine waits for the resource, or uses it.
    Wait(Resource, WaitEvent<W>),
}

#[derive(Clone, Debug)]
struct InstrumentState<W> {
    rng: RngStream,
    /// The sites that may fire, as a sum of [`Site::bit`].
    sites: u64,
    /// How often each site has fired.
    fired: [u64; Site::ALL.len()],
    /// The reports of the current turn.
    reports: Vec<Report<W>>,
    /// The number of events that the shard has processed since [`Instruments::take_event_count`].
    events: usize,
    /// Whether the write queue may be smaller than on any real host.
    shrinks_write_queue: bool,
}

/// The instrumentation of one shard. `W` is [`crate::Waiter`], which belongs to a higher module.
#[derive(Clone, Debug)]
pub struct Instruments<W>(SimOnly<InstrumentState<W>>);

impl<W> Default for Instruments<W> {
    fn default() -> Self {
        Self(SimOnly::default())
    }
}

impl<W> Instruments<W> {
    /// Enables the instrumentation before the shard's first input. The driver must then take the reports of each turn.
    pub fn enable(&mut self, seed: &[u8; 32]) {
        let rng = RngStream::fork(seed, "injection");
        let fired = [0; Site::ALL.len()];
        let state =
            InstrumentState { rng, sites: 0, fired, reports: Vec::new(), events: 0, shrinks_write_queue: false };
        self.0.0.iter_mut().zip([state]).for_each(|(slot, state)| *slot = Some(state.into()));
    }

    /// Selects the sites that may fire from now on, as a sum of [`Site::bit`].
    pub fn set_sites(&mut self, sites: u64) {
        self.0.get_mut().into_iter().for_each(|state| state.sites = sites);
    }

    /// Removes and returns the reports. Their claims refer to the disks before the writes of the current turn.
    pub fn take_reports(&mut self) -> Vec<Report<W>> {
        self.0.get_mut().map(|state| core::mem::take(&mut state.reports)).unwrap_or_default()
    }

    /// Sets whether `ShardConfig::queue_divisor` shrinks the write queue without a lower limit.
    pub fn set_shrinks_write_queue(&mut self, shrinks: bool) {
        self.0.get_mut().into_iter().for_each(|state| state.shrinks_write_queue = shrinks);
    }

    #[inline]
    pub(crate) fn shrinks_write_queue(&self) -> bool {
        self.0.get().is_some_and(|state| state.shrinks_write_queue)
    }

    /// Returns the number of timers and queued events that the shard has processed since the previous call.
    pub fn take_event_count(&mut self) -> usize {
        self.0.get_mut().map_or(0, |state| core::mem::take(&mut state.events))
    }

    #[inline]
    pub(crate) fn count_events(&mut self, count: usize) {
        self.0.get_mut().into_iter().for_each(|state| state.events += count);
    }

    #[inline]
    pub(crate) fn report_wait(&mut self, resource: Resource, event: WaitEvent<W>) {
        self.report(|| Report::Wait(resource, event));
    }

    #[inline]
    pub(crate) fn is_enabled(&self) -> bool {
        self.0.get().is_some()
    }

    /// Returns whether `site` may fire now.
    #[inline]
    pub(crate) fn is_selected(&self, site: Site) -> bool {
        self.0.get().is_some_and(|state| state.sites & site.bit() != 0)
    }

    /// Returns `true` if the caller must produce the rare outcome of `site`, which affects `slot` or the whole node.
    ///
    /// A site becomes less likely each time that it fires. Rare code is therefore hit soon, and retries succeed.
    #[inline]
    pub(crate) fn inject(&mut self, site: Site, slot: impl Into<Option<SlotId>>) -> bool {
        let Some(state) = self.0.get_mut().filter(|state| state.sites & site.bit() != 0) else { return false };
        let fired = &mut state.fired[site as usize];
        let is_exhausted = Site::RARE & site.bit() != 0 && *fired >= RARE_INJECTIONS_MAX;
        let fires = !is_exhausted && state.rng.below(site.interval() * (*fired + 1)) == 0;
        *fired += u64::from(fires);
        state.reports.extend(fires.then(|| Report::Injected(site, slot.into())));
        fires
    }

    #[inline]
    pub(crate) fn report(&mut self, report: impl FnOnce() -> Report<W>) {
        if let Some(state) = self.0.get_mut() {
            state.reports.push(report());
        }
    }

    /// Reports that `decision` needs `fact` to hold on this node's disk.
    #[inline]
    pub(crate) fn claim(&mut self, decision: &'static str, slot: SlotId, fact: impl FnOnce() -> DiskFact) {
        self.report(|| Report::Claim(Claim { decision, slot, quorum: None, fact: fact() }));
    }

    /// Reports that `decision` needs `fact` to hold on the disks of a quorum of `config`.
    fn claim_quorum(&mut self, decision: &'static str, slot: SlotId, config: &Arc<Config>, fact: DiskFact) {
        self.report(|| Report::Claim(Claim { decision, slot, quorum: Some(Arc::clone(config)), fact }));
    }
}
