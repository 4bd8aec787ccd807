//! Moves the slots that this shard leads to their targets in the topology (cluster-and-raft 4.16). A *move* changes the
//! members of a slot. Its stages are:
//!
//! 1. The leader copies a newer target into the slot's log. It then works only from the applied row.
//! 2. It removes the learners that the target does not have, and adds the missing members as learners.
//! 3. It waits until the log, a snapshot and bulk sync have brought the new voters into sync.
//! 4. It enters the joint configuration. From here on, a newer target waits until that configuration has ended.
//! 5. It waits for the barrier (`bulk_sync/barrier.rs`), and leaves the joint configuration.
//! 6. It verifies that the remaining replicas are readable (`release.rs`), and reports the target as reached.
//!
//! A leader that will not be a voter transfers its leadership before stage 4, or else at the end of stage 5
//! (`shard/moves.rs`).
//!
//! A move stores no progress. `plan.rs` derives the next action from the target row and the configuration, so any
//! leader continues the move after any crash.

mod counters;
pub(crate) mod limits;
mod plan;
mod release;
mod safety;

pub(crate) use counters::MoveCounters;
pub(crate) use plan::{MoveAction, MoveEnv};

use crate::ctx::{Ctx, TimerState};
use crate::ids::{Epoch, SlotId};
use crate::map::BTreeMap;
use crate::router::Router;
use crate::slot::boot::unless_transient_error;
use crate::slot::{SlotWaiter, Slots};
use crate::store::rows::CorruptRow;
use crate::store::topology::SlotTarget;
use crate::store::{Family, Query, QueryResult, keys};
use crate::tables::Command;
use crate::time::Instant;
use alloc::boxed::Box;
use alloc::vec::Vec;

/// The timer of the moves.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct MoveTimer;

/// The load of a slot's target row.
#[derive(Clone, Debug)]
pub struct MoveLoad {
    slot: SlotId,
    /// The epoch of the leadership that needs the row.
    epoch: Epoch,
}

/// The state of one leadership of a slot.
#[derive(Clone, Debug)]
struct LedSlot {
    epoch: Epoch,
    /// Whether the target row has been loaded.
    is_loaded: bool,
    /// The time of the next attempt to load the row. `Instant::NEVER` during a load and after its success.
    load_at: Instant,
    /// The applied target row, or `None` if the slot has none.
    target: Option<SlotTarget>,
    /// The highest version of a target that this leader has appended to the log, or 0.
    proposed_version: u64,
    /// The result of [`Mover::reached_target`] at the last call of [`Mover::take_newly_reached`].
    reached: Option<u64>,
}

/// The moves of one shard.
#[derive(Clone, Debug, Default)]
pub struct Mover {
    /// The slots that this shard led when the timer last fired, including the cluster slot.
    led: BTreeMap<SlotId, LedSlot>,
    timer: TimerState,
}

impl Mover {
    /// Returns the slots that may be moving. This shard may have lost the leadership of some of them.
    pub fn slots(&self) -> impl Iterator<Item = SlotId> {
        self.led.keys().copied()
    }

    /// Returns the state of `slot` if this shard leads it and knows its target row.
    fn led_slot(&self, slots: &Slots, slot: SlotId) -> Option<&LedSlot> {
        self.led.get(&slot).filter(|led| led.is_loaded && slots.serving_epoch(slot) == Some(led.epoch))
    }

    /// Returns the version of the slot's target row if this shard leads `slot`, and the slot has committed a
    /// configuration with exactly the members of that row. No leader leaves that configuration without a newer target.
    ///
    /// The other holders then delete their replicas, so the leader must know them, and must have verified the members.
    pub fn reached_target(&self, env: MoveEnv, slot: SlotId) -> Option<u64> {
        let slots = env.slots;
        let placement = env.ctx.config.topology.as_ref()?.placement(slot)?;
        let target = self.led_slot(slots, slot)?.target.as_ref()?;
        let group = slots.group(slot)?;
        let config = group.membership();
        let is_reached =
            group.is_config_committed() && !config.is_joint() && plan::next_change(config, target).is_none();
        let is_verified = !placement.is_moving() || self.awaited_verification(env, slot).is_none();
        (is_reached && is_verified && target.version <= placement.target.version).then_some(target.version)
    }

    /// Returns whether `slot` has reached a target since the last call.
    pub fn take_newly_reached(&mut self, env: MoveEnv, slot: SlotId) -> bool {
        let reached = self.reached_target(env, slot);
        let previous = self.led.get_mut(&slot).and_then(|led| core::mem::replace(&mut led.reached, reached));
        reached > previous
    }

    /// Schedules an immediate check, after a change of the topology, of a leadership or of a configuration.
    pub fn wake(&mut self, ctx: &mut Ctx) {
        if !ctx.config.is_standalone() {
            ctx.arm_by(MoveTimer, &mut self.timer, ctx.now.mono);
        }
    }

    /// Schedules the next check of a move in progress.
    pub fn schedule_tick(&mut self, ctx: &mut Ctx) {
        ctx.arm_by(MoveTimer, &mut self.timer, ctx.now.mono + limits::MOVE_TICK);
    }

    /// Updates the set of led slots, and loads their target rows. The caller then performs the next action of each.
    pub fn on_timer(&mut self, ctx: &mut Ctx, slots: &Slots) {
        self.timer.mark_fired();
        self.led.retain(|slot, led| slots.serving_epoch(*slot) == Some(led.epoch));
        let now = ctx.now.mono;
        for slot in (0..ctx.config.slots).map(SlotId).chain(ctx.config.cluster_slot()) {
            let Some(epoch) = slots.serving_epoch(slot) else { continue };
            let led =
                LedSlot { epoch, is_loaded: false, load_at: now, target: None, proposed_version: 0, reached: None };
            let led = self.led.entry(slot).or_insert(led);
            if led.load_at <= now {
                led.load_at = Instant::NEVER;
                let key = keys::singleton(slot, keys::table::TARGET);
                ctx.load(MoveLoad { slot, epoch }, [Query::Get { family: Family::Meta, key }]);
            }
            ctx.arm_by(MoveTimer, &mut self.timer, led.load_at);
        }
    }

    /// Handles a loaded target row. `results` is `None` if the load failed.
    ///
    /// The row cannot change during the load, because a serving leader has applied all entries of earlier leaders, and
    /// proposes no target before it knows the row.
    pub fn on_loaded(&mut self, ctx: &mut Ctx, load: &MoveLoad, results: Option<Vec<QueryResult>>) {
        let Some(led) = self.led.get_mut(&load.slot).filter(|led| led.epoch == load.epoch) else { return };
        let row = unless_transient_error(results).map(|mut results| QueryResult::decode_row(results.pop()));
        if let Some(Ok(target)) = row {
            led.is_loaded = true;
            led.target = target;
        } else {
            if matches!(row, Some(Err(CorruptRow))) {
                // The node gives up its leaderships, so that a replica with an intact row continues.
                ctx.report_undecodable_row();
            }
            led.load_at = ctx.now.mono + limits::READ_RETRY_INTERVAL;
        }
        self.wake(ctx);
    }

    /// Records that `slot` has applied a new target row.
    pub fn on_target_applied(&mut self, ctx: &mut Ctx, slot: SlotId, target: SlotTarget) {
        if let Some(led) = self.led.get_mut(&slot) {
            led.target = Some(target);
            self.wake(ctx);
        }
    }

    /// Performs [`MoveAction::SetTarget`]. An accepted proposal is applied unless the leadership ends.
    pub fn propose_target(&mut self, ctx: &mut Router, slots: &mut Slots, slot: SlotId, target: SlotTarget) {
        let Some(led) = self.led.get_mut(&slot) else { return };
        let version = target.version;
        if slots.propose(ctx, slot, Command::SetTarget(Box::new(target)), SlotWaiter::NoWaiter) {
            led.proposed_version = version;
            ctx.counters.slot_move.slot_targets_proposed += 1;
        }
    }
}
