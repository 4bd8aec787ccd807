//! [`Router`], which carries all traffic between this shard and the other shards and nodes.
//!
//! | File | Protocol |
//! |---|---|
//! | `messaging.rs`, `remote.rs`, `runs.rs` | Shard messages and their credit |
//! | `links.rs` | Links to other nodes, and Raft traffic |
//! | `forwards.rs`, `congestion.rs`, `gaps.rs`, `orphans.rs`, `barriers.rs` | Ordered forwarding and retries of SENDs |
//! | `outbound_requests.rs`, `inbound_requests.rs` | Requests to slot leaders |
//! | `lease.rs`, `caches.rs` | Cached data from other shards |

mod barriers;
mod caches;
mod congestion;
mod counters;
mod forwards;
mod gaps;
mod inbound_requests;
mod lease;
pub mod limits;
mod links;
mod messaging;
mod orphans;
mod outbound_requests;
mod remote;
mod runs;
mod safety;
mod shared_uids;
mod waiters;

pub(crate) use caches::EarlierSends;
pub(crate) use counters::RouterCounters;
pub(crate) use messaging::ack_unstored;
pub use waiters::{CreditRun, RouterRun, RouterTimer};

use crate::config::TimerKind;
use crate::ctx::Ctx;
use crate::ids::{ShardAddr, SlotId, SlotLeader, SlotSet, slot_of};
use crate::link::shard_msg::ShardLinks;
use crate::link::{self, Links};
use crate::map::{Map, hasher};
use crate::route::{Route, Routes};
use crate::shard_msg::{ShardMsg, SpareBoxes};
use crate::time::Instant;
use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::ops::{Deref, DerefMut};
use wukong_proto::Text;

/// The routing protocols of a shard, layered on top of its [`Ctx`].
///
/// The router owns the `Ctx` and dereferences to it. A function that sends a message or reads a route takes
/// `ctx: &mut Router`. Any other function takes `ctx: &mut Ctx`, and therefore cannot reach another shard.
#[derive(Clone, Debug)]
pub struct Router {
    ctx: Ctx,
    /// The known leader of each slot.
    routes: Routes,
    forwards: forwards::Forwards,
    gaps: gaps::SendGaps,
    /// The value of [`Self::held_send_bytes`].
    held_send_bytes: usize,
    outbound_requests: outbound_requests::OutboundRequests,
    inbound_requests: inbound_requests::InboundRequests,
    /// The slots in which this shard has failed a leader request because of corrupt data.
    pub unreadable_slots: SlotSet,
    leases: lease::Leases,
    credit_windows: messaging::CreditWindows,
    /// The credit window whose waiters are running. `None` while any other state machine runs.
    serving: Option<CreditRun>,
    /// The arrival number of the running waiter of `serving`.
    serving_number: u64,
    /// Deadline for returning pending credit to remote shards. `NEVER` if there is none.
    credit_flush_at: Instant,
    /// Messages from this shard to itself. They do not pass through the driver.
    loopback: VecDeque<ShardMsg>,
    /// Links to other nodes for Raft traffic.
    links: Links,
    /// Links to other nodes for shard messages.
    shard_links: ShardLinks,
    /// The items for each remote shard that have not been passed to `shard_links` yet.
    runs: Vec<runs::LinkRuns>,
    shared_uids: shared_uids::SharedUids,
    /// Reusable boxes for pushes and push acks.
    pub spare_boxes: SpareBoxes,
    /// Number of local shard messages since the last one that was encoded and decoded to test the codec.
    msgs_since_codec_check: u32,
    /// Reusable buffer for the outputs of the links.
    link_out: Vec<link::Output>,
    /// The cached system accounts. See [`Self::system_uids`].
    system_uids: Option<Arc<[Text]>>,
    /// The leader of slot 0 that sent `system_uids`, and its epoch.
    system_uids_source: Route,
    /// The counters from which [`Self::contact_version`] is computed. Each covers one hash bucket of uids.
    contact_versions: Vec<u32>,
    /// The users who have neither flags nor lists, each with the [`Self::contact_version`] for which that is known.
    users_without_record: Map<Box<[u8]>, u32>,
}

impl Deref for Router {
    type Target = Ctx;

    fn deref(&self) -> &Ctx {
        &self.ctx
    }
}

impl DerefMut for Router {
    fn deref_mut(&mut self) -> &mut Ctx {
        &mut self.ctx
    }
}

impl Router {
    /// Creates a router that knows no slot leader and can reach only the shards of this process.
    pub fn new(ctx: Ctx, hash_seed: u64) -> Self {
        let config = &ctx.config;
        let mut router = Self {
            routes: Routes::new(config.slots),
            forwards: forwards::Forwards::new(config.slots, hash_seed),
            gaps: gaps::SendGaps::default(),
            held_send_bytes: 0,
            outbound_requests: outbound_requests::OutboundRequests::default(),
            inbound_requests: inbound_requests::InboundRequests::default(),
            unreadable_slots: SlotSet::default(),
            leases: lease::Leases::default(),
            credit_windows: Vec::new(),
            serving: None,
            serving_number: 0,
            credit_flush_at: Instant::NEVER,
            loopback: VecDeque::new(),
            links: Links::new(ctx.replica(), ctx.incarnation, config.cluster, ctx.shard_map, config.shard)
                .with_pause_bytes(config.link_pause_bytes)
                .with_ack_window(config.link_ack_window),
            shard_links: ShardLinks::new(ctx.me(), config.shards, config.fragment_bytes_max),
            runs: Vec::new(),
            shared_uids: shared_uids::SharedUids::default(),
            spare_boxes: SpareBoxes::default(),
            msgs_since_codec_check: 0,
            link_out: Vec::new(),
            system_uids: None,
            system_uids_source: Route::default(),
            contact_versions: alloc::vec![0; limits::CONTACT_CACHE_VERSION_BUCKETS],
            users_without_record: Map::with_hasher(hasher(hash_seed)),
            ctx,
        };
        router.open_credit_windows(router.local_shards());
        router
    }

    /// Returns the routing table.
    pub const fn routes(&self) -> &Routes {
        &self.routes
    }

    /// Returns the slot that `key` hashes to, and its known leader.
    pub fn leader_for_key(&self, key: impl AsRef<[u8]>) -> SlotLeader {
        self.slot_leader(slot_of(key, self.ctx.config.slots))
    }

    /// Returns the known leader of `slot`. The shard is `ShardAddr::NONE` if no leader is known.
    pub fn slot_leader(&self, slot: SlotId) -> SlotLeader {
        SlotLeader { slot, shard: self.routes.get(slot).leader }
    }

    /// Records an announced leader of `slot`, unless a newer one is known.
    pub fn update_route(&mut self, slot: SlotId, route: Route) {
        self.routes.update(slot, route);
    }

    /// Records that `leader` has resigned from `slot`.
    pub fn remove_route(&mut self, slot: SlotId, leader: ShardAddr) {
        self.routes.clear_leaders_if(|route_slot, route_leader| route_slot == slot && route_leader == leader);
    }

    /// Updates the buffered SENDs, lease waiters and leader requests after the routing table has changed.
    pub fn on_routes_changed(&mut self) {
        self.reroute_forwards();
        self.wake_lease_waiters();
        self.routes.clear_changed();
        self.reroute_requests();
    }

    /// Removes and returns the oldest message that this shard has sent to itself.
    pub fn pop_loopback(&mut self) -> Option<ShardMsg> {
        self.loopback.pop_front()
    }

    /// Returns the number of entries in the run queue plus the number of messages from this shard to itself.
    pub fn backlog(&self) -> usize {
        self.ctx.run_queue.len() + self.loopback.len()
    }

    /// Returns the earliest deadline of all timers and links, and the kind of that deadline. Returns `None` if there is
    /// no deadline.
    pub fn next_timeout(&self) -> Option<(Instant, TimerKind)> {
        let timer = self.ctx.next_timer();
        let link =
            self.links.deadline().min(self.shard_links.deadline()).min(self.credit_flush_at).max(self.ctx.now.mono);
        match timer {
            Some((at, _)) if at <= link => timer,
            _ if link == Instant::NEVER => timer,
            _ => Some((link, TimerKind::Link)),
        }
    }

    /// Returns the in-flight counters of all protocols as (description, value), for leak detection.
    pub fn in_flight(&self) -> impl Iterator<Item = (&'static str, usize)> {
        [
            ("run queue and loopback entries", self.backlog()),
            ("state machines waiting for a lease", self.lease_waiter_count()),
            ("bytes of SENDs that channels hold", self.held_send_bytes),
        ]
        .into_iter()
        .chain(self.credit_in_flight())
        .chain(self.forwards_in_flight())
        .chain(self.outbound_requests.in_flight())
        .chain(self.inbound_requests.in_flight())
    }
}
