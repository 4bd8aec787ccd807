//! The registry of a slot lives as long as its leader's office, and is rebuilt by a roll call (semantics 3.8). A node alone needs neither.
//!
//! An owner whose link to the leader ends cannot tell whether the leader died or goes on without it. So no leader goes on without an owner
//! before the slot's [`Roll`] says so, and whoever is called next knows from it which connections may have missed something.

use super::Users;
use super::presence::Presence;
use super::register::Kick;
use crate::ctx::{Ctx, RunKey, Timer};
use crate::ids::{ConnId, ConnRef, Epoch, ShardAddr, SlotId};
use crate::limits;
use crate::mail::{Notice, RollCall, RollEntry};
use crate::map::{BTreeMap, BTreeSet};
use crate::mutants::Mutant;
use crate::slot::{Slots, Waiter};
use crate::store::roll::{Roll, Stamp};
use crate::tables::{Command, Outcome};
use crate::time::Instant;
use alloc::vec::Vec;
use wukong_proto::Text;

/// A roll call that is not answered yet.
#[derive(Clone, Debug, Default)]
struct Caller {
    conns: BTreeMap<ConnId, RollEntry>,
    /// Its last page has come.
    whole: bool,
}

/// Of one slot that is led here.
#[derive(Clone, Debug, Default)]
pub(super) struct Office {
    /// Of the next login.
    next: Stamp,
    /// The first roll waits for owners until then.
    gathers_until: Option<Instant>,
    callers: BTreeMap<ShardAddr, Caller>,
    /// Owners that the next roll keeps.
    present: BTreeSet<ShardAddr>,
    /// As recorded; none until the registry is rebuilt.
    roll: Option<Roll>,
    /// A roll is to be proposed then.
    due: Option<Instant>,
    recording: bool,
    /// Kicks that came before the registry was rebuilt; each is of a call in `calls`.
    kicks: Vec<(Text, Kick)>,
    /// Calls that wait until the kicks of a user cannot be lost.
    calls: Vec<(Text, u64)>,
}

impl Office {
    const fn is_warm(&self) -> bool {
        self.roll.is_some() && self.due.is_none() && !self.recording
    }

    pub fn under_way(&self) -> usize {
        usize::from(!self.is_warm()) + self.callers.len() + self.kicks.len() + self.calls.len()
    }

    /// Proposes a roll if it is time. Returns when to come again.
    fn record(&mut self, ctx: &mut Ctx, slots: &mut Slots, slot: SlotId) -> Instant {
        let now = ctx.now.mono;
        if let Some(until) = self.gathers_until {
            let whole: BTreeSet<_> = self.callers.iter().filter(|(_, c)| c.whole).map(|(owner, _)| *owner).collect();
            if now < until && !ctx.all_shards().iter().all(|shard| whole.contains(shard)) {
                return until;
            }
            ctx.counters.roll_calls_timed_out += u64::from(now >= until);
            (self.present, self.gathers_until, self.due) = (whole, None, Some(now));
        }
        if self.recording || !slots.leads(slot) {
            return Instant::NEVER;
        }
        if self.due.is_some_and(|due| due <= now) {
            let command = Command::Roll { owners: self.present.iter().copied().collect(), next: self.next };
            self.recording = slots.propose(ctx, slot, command, Waiter::Roll { slot, epoch: self.next.epoch });
            self.due = (!self.recording).then_some(now + limits::ROLL_AGAIN);
        }
        self.due.unwrap_or(Instant::NEVER)
    }
}

impl Users {
    /// Whether pushes may go by the registry of this slot: every connection that it lacks is going to be closed.
    #[must_use]
    pub fn is_warm(&self, slot: SlotId) -> bool {
        self.alone || self.offices.get(&slot).is_some_and(Office::is_warm)
    }

    /// Whether the slot has been warm since it is led here: its registry says who is online.
    #[must_use]
    pub fn is_rebuilt(&self, slot: SlotId) -> bool {
        self.alone || self.offices.get(&slot).is_some_and(|office| office.roll.is_some())
    }

    /// Whether this owner may log in users of the slot.
    pub(super) fn has_called(&self, slot: SlotId, owner: ShardAddr) -> bool {
        self.offices.get(&slot).is_some_and(|office| office.roll.is_some() && office.present.contains(&owner))
    }

    pub(super) fn next_stamp(&mut self, slot: SlotId) -> Stamp {
        let Some(office) = self.offices.get_mut(&slot) else { return Stamp::default() };
        let stamp = office.next;
        office.next.count += 1;
        stamp
    }

    /// The slot has begun to be led here. Owners call as soon as they hear of it.
    pub fn on_won(&mut self, ctx: &mut Ctx, slots: &Slots, slot: SlotId) {
        if let Some(epoch) = slots.epoch_led(slot).filter(|_| !self.alone && slot.0 < ctx.config.slots) {
            let gathers_until = Some(ctx.now.mono + limits::ROLL_CALL_WAIT);
            self.offices.insert(slot, Office { next: Stamp { epoch, count: 0 }, gathers_until, ..Office::default() });
            ctx.run.push_back(RunKey::Offices);
        }
    }

    /// The registry goes with the office. Nobody is told: the connections live on, and their owners call the next leader.
    pub fn on_lost(&mut self, ctx: &Ctx, slots: &mut Slots, slot: SlotId) {
        let Some(office) = self.offices.remove(&slot) else { return };
        slots.done.extend(office.calls.into_iter().map(|(_, call)| (Waiter::Call(call), Outcome::Unknown)));
        self.abandon_all(|event| ctx.home(&event.uid).slot == slot);
        let of_slot = self.slab.iter().filter(|(_, user)| !user.conns.is_empty() && ctx.home(&user.uid).slot == slot);
        for index in of_slot.map(|(index, _)| index).collect::<Vec<_>>() {
            self.slab[index].conns.clear();
            self.online -= 1;
            self.retire(index as u32);
        }
    }

    /// A process takes its entries along. Slots of which it had any are cold until their roll says so.
    pub fn on_unlinked(&mut self, ctx: &mut Ctx, process: ShardAddr) {
        let now = ctx.now.mono;
        self.abandon_all(|event| event.conn.shard.is_beside(process));
        for office in self.offices.values_mut() {
            let unanswered = |owner: &ShardAddr| owner.is_beside(process) && office.callers.contains_key(owner);
            if office.present.iter().any(unanswered) {
                office.due = Some(now);
            }
            office.present.retain(|owner| !owner.is_beside(process));
            office.callers.retain(|owner, _| !owner.is_beside(process));
        }
        let all = self.slab.iter().flat_map(|(index, user)| user.conns.iter().map(move |p| (index, p.conn)));
        for (index, conn) in all.filter(|(_, conn)| conn.shard.is_beside(process)).collect::<Vec<_>>() {
            if let Some(office) = self.offices.get_mut(&ctx.home(&self.slab[index].uid).slot) {
                office.due = Some(now);
            }
            self.unregister(ctx, index as u32, conn);
            self.retire(index as u32);
        }
        ctx.run.push_back(RunKey::Offices);
    }

    /// A page of the connections that an owner has. Whoever calls an office that is over has been told so since.
    pub fn on_roll_call(&mut self, ctx: &mut Ctx, owner: ShardAddr, call: RollCall) {
        let RollCall { slot, epoch, conns, last } = call;
        let Some(office) = self.offices.get_mut(&slot).filter(|office| office.next.epoch == epoch) else { return };
        let caller = office.callers.entry(owner).or_default();
        let room = limits::CONNS_MAX - caller.conns.len();
        caller.conns.extend(conns.into_iter().take(room).map(|entry| (entry.conn, entry)));
        caller.whole = last;
        if last && office.is_warm() {
            self.answer_callers(ctx, slot);
        } else if last {
            ctx.run.push_back(RunKey::Offices);
        }
    }

    /// A connection ended whose roll call may not be answered yet.
    pub(super) fn withdraw(&mut self, slot: SlotId, conn: ConnRef) {
        if let Some(caller) = self.offices.get_mut(&slot).and_then(|office| office.callers.get_mut(&conn.shard)) {
            caller.conns.remove(&conn.who);
        }
    }

    /// Proposes the rolls that are due, and answers calls whose kicks have arrived.
    pub fn run_offices(&mut self, ctx: &mut Ctx, slots: &mut Slots) {
        let mut next = Instant::NEVER;
        let leaves =
            |uid: &Text| self.by_uid.get(uid).is_some_and(|i| self.slab[*i as usize].conns.iter().any(|p| p.kicked));
        for (slot, office) in &mut self.offices {
            next = next.min(office.record(ctx, slots, *slot));
            if office.is_warm() {
                let done = office.calls.extract_if(.., |(uid, _)| !leaves(uid));
                slots.done.extend(done.map(|(_, call)| (Waiter::Call(call), Outcome::Done)));
            }
        }
        ctx.arm(Timer::Offices, &mut self.timer_at, next);
    }

    /// A roll that was proposed in this epoch has its outcome. True: the slot has become warm.
    pub fn on_roll(&mut self, ctx: &mut Ctx, slot: SlotId, epoch: Epoch, outcome: Outcome) -> bool {
        let Some(office) = self.offices.get_mut(&slot).filter(|office| office.next.epoch == epoch) else {
            return false;
        };
        office.recording = false;
        ctx.run.push_back(RunKey::Offices);
        let (Outcome::Roll(roll), None) = (outcome, office.due) else {
            office.due.get_or_insert(ctx.now.mono + limits::ROLL_AGAIN);
            return false;
        };
        ctx.counters.registries_rebuilt += u64::from(office.roll.replace(*roll).is_none());
        let kicks = core::mem::take(&mut office.kicks);
        self.answer_callers(ctx, slot);
        for (uid, kick) in kicks {
            self.kick(ctx, &uid, &kick);
        }
        true
    }

    /// Registers the connections that have missed nothing, in the order of their logins, and names the others to their owners.
    fn answer_callers(&mut self, ctx: &mut Ctx, slot: SlotId) {
        let Some(Office { next, callers, present, roll: Some(roll), .. }) = self.offices.get_mut(&slot) else { return };
        let mut entries = Vec::new();
        for (owner, caller) in core::mem::take(callers) {
            if !caller.whole {
                callers.insert(owner, caller);
                continue;
            }
            let since = roll.since(owner);
            let since = ctx.plant(Mutant::RollIgnored, since, Stamp::default());
            let missed = caller.conns.values().filter(|entry| entry.stamp < since).map(|entry| entry.conn).collect();
            entries.extend(caller.conns.into_values().filter(|entry| entry.stamp >= since).map(|entry| (owner, entry)));
            present.insert(owner);
            ctx.tell(owner, Notice::Registered { slot, epoch: next.epoch, missed });
        }
        entries.sort_by_key(|(_, entry)| entry.stamp);
        if ctx.mutant(Mutant::LowerStampWins) {
            entries.reverse();
        }
        ctx.counters.connections_registered_again += entries.len() as u64;
        for (shard, RollEntry { conn, uid, device_id, device_flag, level, .. }) in entries {
            let (index, conn) = (self.entry(&uid), ConnRef { shard, who: conn });
            self.enter(ctx, index, Presence { conn, device_flag, device_id, level, kicked: false });
        }
    }

    /// Kicks for a call, which then gets an outcome as for a command: `Done` when no roll call can bring these connections back, because
    /// their owners have answered or the roll goes without them.
    pub fn kick_for(&mut self, ctx: &mut Ctx, slots: &mut Slots, call: u64, uid: Text, kick: Kick) {
        self.doubt_tokens(ctx, &uid, kick.flags.as_deref().unwrap_or_default());
        self.kick(ctx, &uid, &kick);
        let Some(office) = self.offices.get_mut(&ctx.home(&uid).slot) else {
            return slots
                .done
                .push_back((Waiter::Call(call), if self.alone { Outcome::Done } else { Outcome::Unknown }));
        };
        if office.roll.is_none() {
            office.kicks.push((uid.clone(), kick));
        }
        office.calls.push((uid, call));
        ctx.run.push_back(RunKey::Offices);
    }
}
