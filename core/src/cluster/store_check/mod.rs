//! Keeps a store that was replaced with an older copy out of the cluster (docs/internals/consensus.md, "Rolled-back
//! stores"). Such a store has forgotten votes and acknowledged writes.
//!
//! On each new link, both nodes send the [`StoreVersions`] that they know, and each node compares them with its own.
//! The shards use the link only after both stores have passed (`shard/link_gate.rs`). A store that fails records this
//! durably and never passes again. Without links, it cannot vote, acknowledge, respond or lead in a Raft group that has
//! other voters. The only voter of a slot needs no link, so it leads only while `health.is_store_verified` is set.
//!
//! The check also runs on a link to a store that the topology does not admit. Such a link stays closed, and the two
//! nodes exchange their topologies, so that a node with a stale topology learns of a new member or of its retirement.
//!
//! The nodes also exchange the versions of their plugin settings here, so that these precede every vote on a link.
//!
//! Shard 0 does the work. The other shards only tell it when they have written data.

mod limits;

use crate::ctx::{Ctx, TimerState};
use crate::error::StoreFault;
use crate::ids::{LinkClass, NodeId, PeerProcess, ShardId};
use crate::impairment::Impairment;
use crate::map::{BTreeMap, BTreeSet};
use crate::observation::Observation;
use crate::output::{Output, PersistClass};
use crate::raft::config::Replica;
use crate::router::Router;
use crate::shard_msg::Notification;
use crate::shard_msg::store_check::{CheckEvent, CheckFrame, CheckMsg};
use crate::store::keys::{self, NODE_SLOT, table};
use crate::store::rows::RowFormat;
use crate::store::topology::Topology;
use crate::store::versions::{StoreVersion, StoreVersions};
use crate::store::{Family, Query, QueryResult};
use crate::time::Instant;
use alloc::boxed::Box;
use alloc::vec::Vec;
use core::mem::take;

/// A timer of the store check.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum StoreCheckTimer {
    /// Advances and writes the versions, or retries their load.
    Versions,
    /// Ends the wait for the versions of all nodes (`ShardConfig::store_check_wait`).
    Wait,
}

/// The load of the stored versions.
#[derive(Clone, Debug)]
pub struct StoreCheckLoad;

/// A write of the versions. Holds the versions that the write makes durable.
#[derive(Clone, Debug)]
pub struct StoreCheckPersist(Box<StoreVersions>);

/// The progress of the check on one link.
#[derive(Clone, Debug)]
struct LinkCheck {
    peer: PeerProcess,
    /// The peer's versions, if they have arrived and were not compared yet.
    received: Option<Vec<StoreVersion>>,
    /// Whether this store has passed the comparison with the peer's versions.
    is_compared: bool,
    /// Whether the peer was told that this store has passed.
    has_passed: bool,
    /// Whether the peer's store has passed.
    has_peer_passed: bool,
    /// Whether the shards were told to open the link.
    is_open: bool,
    /// The version of the peer's plugin settings.
    plugin_version: u64,
}

/// The store check of one shard. It does nothing on a standalone node.
#[derive(Clone, Debug, Default)]
pub struct StoreCheck {
    /// `None` until the stored versions are loaded, and on all shards except shard 0.
    versions: Option<StoreVersions>,
    /// The connected links. Empty on all shards except shard 0.
    links: BTreeMap<NodeId, LinkCheck>,
    /// The stores with whose versions this process has compared its store during the startup wait.
    compared_stores: BTreeSet<Replica>,
    /// The shard's total of written bytes when the timer last fired. Only later writes need a new version.
    covered_bytes: u64,
    /// Whether this store's versions must advance at the next timer.
    should_advance: bool,
    /// Whether `versions` differs from the last write.
    has_changed: bool,
    /// Whether a write of the versions is in flight.
    is_saving: bool,
    /// Whether the shards were told that this store has passed the check at startup.
    has_passed_startup: bool,
    /// Whether this process has had a link.
    has_had_link: bool,
    /// The value of the last [`CheckEvent::PluginVersion`].
    linked_plugin_version: u64,
    /// The state of [`StoreCheckTimer::Versions`].
    timer: TimerState,
    /// Armed while this process waits for the versions of all nodes.
    wait_timer: TimerState,
}

impl StoreCheck {
    /// Creates the check. On shard 0 of a cluster node, starts to load the stored versions.
    pub fn boot(ctx: &mut Ctx) -> Self {
        let mut check = Self::default();
        if !ctx.config.is_standalone() && ctx.config.shard == ShardId(0) {
            load(ctx);
            let wait_until = ctx.now.mono + ctx.config.store_check_wait;
            ctx.arm(StoreCheckTimer::Wait, &mut check.wait_timer, wait_until);
        }
        check
    }

    /// Handles the stored versions, and checks the links that came up during the load. `results` is `None` if the load
    /// failed.
    pub fn on_loaded(&mut self, ctx: &mut Router, results: Option<Vec<QueryResult>>) {
        // `QueryResult::fault` also returns `Corrupt` if the query succeeded.
        if QueryResult::fault(results.as_deref()) != StoreFault::Corrupt {
            let retry_at = ctx.now.mono + limits::READ_RETRY_INTERVAL;
            return ctx.arm(StoreCheckTimer::Versions, &mut self.timer, retry_at);
        }
        let stored = QueryResult::decode_row::<StoreVersions>(results.and_then(|mut results| results.pop()));
        let is_corrupt = stored.is_err();
        self.has_changed = ctx.config.accept_rollback;
        let mut versions = stored.ok().flatten().unwrap_or_default();
        // Without its versions, the store cannot prove that it is current. This is not written, so a repair of the row
        // takes effect at the next start.
        versions.is_rolled_back |= is_corrupt;
        if self.has_changed {
            versions.accept_rollback(ctx.system_now().wall.0);
        }
        if versions.is_rolled_back && is_corrupt {
            ctx.health.impairments.set(Impairment::StoreUnverified, true);
            ctx.observe(Observation::StoreVersionsCorrupt);
        } else if versions.is_rolled_back {
            report_rollback(ctx, None);
        }
        for link in self.links.values() {
            send_initial_versions(ctx, link.peer, &versions);
        }
        self.versions = Some(versions);
        self.forget_retired(ctx);
        self.update(ctx);
    }

    /// Applies a new topology. Tells the peers of the links that it does not admit.
    pub fn on_topology(&mut self, ctx: &mut Router) {
        for link in self.links.values() {
            if !ctx.members.admits_link(&link.peer) {
                send_topology(ctx, link.peer);
            }
        }
        self.forget_retired(ctx);
        self.update(ctx);
    }

    fn forget_retired(&mut self, ctx: &Ctx) {
        // The row of a store that has failed the check stays as it is.
        let versions = self.versions.as_mut().filter(|versions| !versions.is_rolled_back);
        if let (Some(versions), Some(topology)) = (versions, &ctx.config.topology) {
            self.has_changed |= versions.forget_retired(ctx.replica(), topology);
        }
    }

    /// Starts the check on a new link.
    pub fn on_link_up(&mut self, ctx: &mut Ctx, peer: PeerProcess) {
        if ctx.config.shard != ShardId(0) {
            return;
        }
        // The other nodes may have started later than this process. The one that knows a newer store, or that has
        // linked to a clone of this process, must still get its time to say so.
        if !core::mem::replace(&mut self.has_had_link, true) && !self.has_passed_startup {
            let wait_until = ctx.now.mono + ctx.config.store_check_wait;
            ctx.arm(StoreCheckTimer::Wait, &mut self.wait_timer, wait_until);
        }
        let is_compared = false;
        let has_passed = false;
        let has_peer_passed = false;
        let is_open = false;
        let link =
            LinkCheck { peer, received: None, is_compared, has_passed, has_peer_passed, is_open, plugin_version: 0 };
        self.links.insert(peer.node, link);
        send_plugin_version(ctx, peer);
        if !ctx.members.admits_link(&peer) {
            send_topology(ctx, peer);
        }
        if let Some(versions) = &self.versions {
            send_initial_versions(ctx, peer, versions);
        }
    }

    /// Forgets the link to `node`.
    pub fn on_link_down(&mut self, ctx: &mut Router, node: NodeId) {
        self.links.remove(&node);
        self.update_linked_plugin_version(ctx);
    }

    /// Sends a new version of this node's plugin settings to the linked nodes.
    pub fn announce_plugin_version(&self, ctx: &mut Ctx) {
        self.links.values().for_each(|link| send_plugin_version(ctx, link.peer));
    }

    /// Tells the shards the highest version of the plugin settings that this node can get from a linked member.
    fn update_linked_plugin_version(&mut self, ctx: &mut Router) {
        let members = self.links.values().filter(|link| ctx.members.admits_link(&link.peer));
        let version = members.map(|link| link.plugin_version).max().unwrap_or(0);
        if core::mem::replace(&mut self.linked_plugin_version, version) != version {
            notify_shards(ctx, CheckEvent::PluginVersion(version));
        }
    }

    /// Handles a frame of the store check from `node`. A malformed frame resets the link. Returns the peer's topology
    /// if the frame contains one, which the caller must validate.
    pub fn on_frame(&mut self, ctx: &mut Router, node: NodeId, frame: &[u8]) -> Option<Box<Topology>> {
        let link = self.links.get_mut(&node)?;
        let Some(frame) = CheckFrame::decode(frame) else {
            ctx.push_output(Output::PeerReset { to: node, incarnation: link.peer.incarnation });
            return None;
        };
        if (frame.to, frame.link) != (ctx.incarnation, link.peer.link) {
            return None;
        }
        match frame.msg {
            CheckMsg::Topology(topology) => {
                if ctx.config.topology.as_ref().is_some_and(|own| own.version > topology.version) {
                    send_topology(ctx, link.peer);
                }
                return Some(topology);
            }
            CheckMsg::Versions(known) => link.received = Some(known),
            CheckMsg::PluginVersion(version) => link.plugin_version = version,
            CheckMsg::Passed => link.has_peer_passed = true,
            CheckMsg::RolledBack => {
                link.has_peer_passed = false;
                link.is_open = false;
                notify_shards(ctx, CheckEvent::Failed(node));
                ctx.observe(Observation::PeerRolledBack { node });
            }
        }
        self.update(ctx);
        None
    }

    /// Compares the received versions, and opens the links on which both stores have passed.
    fn update(&mut self, ctx: &mut Router) {
        self.update_linked_plugin_version(ctx);
        let Some(versions) = self.versions.as_mut().filter(|versions| !versions.is_rolled_back) else { return };
        let me = ctx.replica();
        for link in self.links.values_mut() {
            let Some(known) = link.received.take() else { continue };
            if versions.is_behind(me, &known) {
                let witness = link.peer.node;
                return self.mark_rolled_back(ctx, witness);
            }
            link.is_compared = true;
            if self.wait_timer.is_armed() {
                self.compared_stores.insert(Replica { node: link.peer.node, store: link.peer.store });
            }
            // Only the versions of members are recorded, which bounds the size of the row.
            let members = ctx.members.admitted();
            let is_member = |node| members.iter().any(|member| member.node == node);
            for known in known.into_iter().filter(|k| k.store != me && members.contains(&k.store)) {
                self.has_changed |= is_member(known.observer) && versions.record(known);
            }
        }
        if ctx.members.admitted().iter().all(|store| *store == me || self.compared_stores.contains(store)) {
            ctx.arm(StoreCheckTimer::Wait, &mut self.wait_timer, Instant::NEVER);
        }
        let is_waiting = self.wait_timer.is_armed();
        // A replica that is the only voter although the topology has no such slot is outdated, so the end of the wait
        // does not verify its store.
        let may_lead_alone = self.links.values().any(|link| link.is_compared)
            || ctx.config.topology.as_ref().is_none_or(|topology| topology.has_only_voter(me));
        if !is_waiting && may_lead_alone && !core::mem::replace(&mut self.has_passed_startup, true) {
            notify_shards(ctx, CheckEvent::Verified(true));
        }
        for link in self.links.values_mut().filter(|link| link.is_compared && !is_waiting) {
            if !core::mem::replace(&mut link.has_passed, true) {
                send(ctx, link.peer, CheckMsg::Passed);
            }
            if link.has_peer_passed && !core::mem::replace(&mut link.is_open, true) {
                // The peer may depend on any earlier write from now on.
                self.should_advance = true;
                notify_shards(ctx, CheckEvent::Passed(link.peer.into()));
            }
        }
    }

    /// Records that the versions from the node `witness` have revealed this store as an older copy, and closes all
    /// links.
    fn mark_rolled_back(&mut self, ctx: &mut Router, witness: NodeId) {
        self.versions.iter_mut().for_each(|versions| versions.is_rolled_back = true);
        self.save(ctx);
        report_rollback(ctx, Some(witness));
        notify_shards(ctx, CheckEvent::Verified(false));
        for link in self.links.values_mut() {
            link.is_open = false;
            send(ctx, link.peer, CheckMsg::RolledBack);
            notify_shards(ctx, CheckEvent::Failed(link.peer.node));
        }
    }

    /// Records that another shard of this node has written data.
    pub const fn on_written(&mut self) {
        self.should_advance = true;
    }

    /// Sets the timer if there is anything to report or to write. Called at the end of each turn.
    #[inline]
    pub fn flush(&mut self, ctx: &mut Ctx) {
        if self.timer.is_armed() || ctx.config.is_standalone() {
            return;
        }
        self.should_advance |= ctx.counters.store.persisted_bytes > self.covered_bytes;
        let can_act = ctx.config.shard != ShardId(0) || self.versions.is_some() && !self.is_saving;
        if can_act && (self.should_advance || self.has_changed) {
            let at = ctx.now.mono + limits::STORE_VERSION_INTERVAL;
            ctx.arm(StoreCheckTimer::Versions, &mut self.timer, at);
        }
    }

    /// Ends the startup wait, or advances the versions. A shard other than shard 0 reports its writes instead.
    pub fn on_timer(&mut self, ctx: &mut Router, timer: StoreCheckTimer) {
        if timer == StoreCheckTimer::Wait {
            self.wait_timer.mark_fired();
            return self.update(ctx);
        }
        self.timer.mark_fired();
        let has_written = written_bytes(ctx) > self.covered_bytes;
        let should_advance = take(&mut self.should_advance) || has_written;
        match &mut self.versions {
            None if ctx.config.shard == ShardId(0) => load(ctx),
            None => {
                let first_shard = ctx.me().with_shard(ShardId(0));
                ctx.notify(first_shard, Notification::StoreCheck(Box::new(CheckEvent::Written)));
            }
            Some(versions) => {
                for link in self.links.values().filter(|link| should_advance && link.is_open) {
                    versions.advance(ctx.replica(), link.peer.node);
                    self.has_changed = true;
                }
            }
        }
        if self.has_changed {
            self.save(ctx);
        }
        // The write of the versions must not cause another one, or an idle cluster would never stop writing.
        self.covered_bytes = written_bytes(ctx);
    }

    fn save(&mut self, ctx: &mut Ctx) {
        let Some(versions) = &self.versions else { return };
        let key = keys::singleton(NODE_SLOT, table::STORE_VERSIONS);
        ctx.batch().put_with(Family::Raft, &key, |out| versions.encode(out));
        ctx.persist(StoreCheckPersist(Box::new(versions.clone())), PersistClass::Sync);
        self.has_changed = false;
        self.is_saving = true;
    }

    /// Reports the versions that have become durable.
    pub fn on_saved(&mut self, ctx: &mut Ctx, StoreCheckPersist(saved): StoreCheckPersist) {
        self.is_saving = false;
        for link in self.links.values().filter(|link| link.is_open) {
            send(ctx, link.peer, CheckMsg::Versions(saved.all().to_vec()));
        }
    }
}

fn load(ctx: &mut Ctx) {
    let key = keys::singleton(NODE_SLOT, table::STORE_VERSIONS);
    ctx.load(StoreCheckLoad, [Query::Get { family: Family::Raft, key }]);
}

/// Returns the total size of the shard's writes, including those of the current turn.
fn written_bytes(ctx: &mut Ctx) -> u64 {
    ctx.counters.store.persisted_bytes + ctx.batch().bytes() as u64
}

/// Sends the first message on a link. It omits the store's own versions, which may not be durable yet.
fn send_initial_versions(ctx: &mut Ctx, peer: PeerProcess, versions: &StoreVersions) {
    let me = ctx.replica();
    let of_others = versions.all().iter().copied().filter(|known| known.store != me).collect();
    send(ctx, peer, if versions.is_rolled_back { CheckMsg::RolledBack } else { CheckMsg::Versions(of_others) });
}

fn send_plugin_version(ctx: &mut Ctx, peer: PeerProcess) {
    if let version @ 1.. = ctx.config.hooks.plugin_version {
        send(ctx, peer, CheckMsg::PluginVersion(version));
    }
}

fn send_topology(ctx: &mut Ctx, peer: PeerProcess) {
    if let Some(topology) = ctx.config.topology.clone() {
        send(ctx, peer, CheckMsg::Topology(Box::new(topology)));
    }
}

fn send(ctx: &mut Ctx, peer: PeerProcess, msg: CheckMsg) {
    let frame = CheckFrame { to: peer.incarnation, link: peer.link, msg }.encode();
    ctx.push_output(Output::PeerFrame { to: peer.node, class: LinkClass::Control, frame });
}

/// Sends `event` to all shards of this node.
pub fn notify_shards(ctx: &mut Router, event: CheckEvent) {
    for shard in ctx.local_shards() {
        ctx.notify(shard, Notification::StoreCheck(Box::new(event)));
    }
}

fn report_rollback(ctx: &mut Ctx, witness: Option<NodeId>) {
    ctx.health.impairments.set(Impairment::StoreRolledBack, true);
    ctx.observe(Observation::StoreRolledBack { witness });
}
