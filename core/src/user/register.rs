//! Registration, kicks (semantics 3.4) and the retry table of a user's connections.

use super::lagging::{Fate, Flight};
use super::presence::Presence;
use super::{User, Users, verdict};
use crate::api::OnlineDevice;
use crate::ctx::{Ctx, RunKey, Timer};
use crate::error::CloseReason;
use crate::ids::channel::origin;
use crate::ids::{ChannelKey, ConnRef, FeedKind, ShardAddr, slot_of};
use crate::limits;
use crate::mail::{ConnectEvent, ConnectVerdict, Delivery, Notice, Work, WorkClass};
use crate::mutants::Mutant;
use crate::slot::{Slots, Waiter};
use crate::store::lists::ChannelFlags;
use crate::tables::Command;
use crate::tables::user::UserCommand;
use crate::time::Instant;
use alloc::collections::VecDeque;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::time::Duration;
use smallvec::SmallVec;
use wukong_proto::Text;

const KICKED_TEXT: &str = "login in other device";
const BANNED_TEXT: &str = "this user was banned";

impl Users {
    /// Ends a login that is right: registers the connection and answers its owner.
    pub(super) fn register(&mut self, ctx: &mut Ctx, index: u32, event: &ConnectEvent, level: u8) {
        let user = &mut self.slab[index as usize];
        let (before, unacked) = (user.conns.len(), user.unacked_bytes());
        // Before those that it replaces end: a user who changes connections is not offline in between.
        report(ctx, &user.uid, event.conn, event.device_flag, true);
        kick_replaced(ctx, user, event, level);
        if user.conns.len() >= limits::CONNS_PER_UID {
            kick_oldest_slave(ctx, user);
        }
        self.unacked_bytes -= unacked - user.unacked_bytes();
        user.conns.push(Presence {
            conn: event.conn,
            device_flag: event.device_flag,
            device_id: event.device_id.clone(),
            level,
            unacked: VecDeque::new(),
            unacked_bytes: 0,
            in_retry_queue: false,
            flight: Flight::default(),
            lag: None,
        });
        if before == 0 {
            self.online += 1;
        }
        verdict(ctx, event.conn, ConnectVerdict::Accepted);
    }

    pub(super) fn unregister(&mut self, ctx: &mut Ctx, index: u32, conn: ConnRef) {
        let user = &mut self.slab[index as usize];
        let (before, unacked) = (user.conns.len(), user.unacked_bytes());
        if let Some(at) = user.conns.iter().position(|p| p.conn == conn) {
            report(ctx, &user.uid, conn, user.conns.remove(at).device_flag, false);
        }
        self.unacked_bytes -= unacked - user.unacked_bytes();
        if before > 0 && user.conns.is_empty() {
            self.online -= 1;
        }
    }

    pub(super) fn clear_retry(&mut self, ctx: &mut Ctx, slots: &mut Slots, index: u32, conn: ConnRef, message_id: i64) {
        if ctx.mutant(Mutant::RecvackIgnored) {
            return;
        }
        let user = &mut self.slab[index as usize];
        let Some(p) = user.conns.iter_mut().find(|p| p.conn == conn) else { return };
        let Some(delivery) = p.acked(message_id) else { return };
        self.unacked_bytes -= delivery.record.payload.len();
        if !delivery.record.flags.sync_once() || p.level != 1 {
            return;
        }
        // A command that the user's main device has is taken (semantics 5.8).
        let channel = ChannelKey { id: Text::from(origin(&delivery.channel.id)), kind: delivery.channel.kind };
        let (uid, seq) = (user.uid.clone(), delivery.record.seq);
        let slot = slot_of(&uid, ctx.config.slots);
        let taken = UserCommand::Taken { uid, upto: alloc::vec![(channel, seq)], handed: false };
        slots.propose(ctx, slot, Command::User(taken), Waiter::Nobody);
    }

    /// The connections of these users, by uid.
    #[must_use]
    pub fn online_devices(&self, uids: &[Text]) -> Vec<OnlineDevice> {
        let users = uids.iter().filter_map(|u| self.by_uid.get(u)).map(|i| &self.slab[*i as usize]);
        let row = |u: &User, p: &Presence| OnlineDevice { uid: u.uid.clone(), device_flag: p.device_flag };
        users.flat_map(|u| u.conns.iter().map(move |p| row(u, p))).collect()
    }

    /// Whether the user has a connection that messages are pushed to.
    #[must_use]
    pub fn is_online(&self, uid: &Text) -> bool {
        self.by_uid.get(uid).is_some_and(|i| !self.slab[*i as usize].conns.is_empty())
    }

    /// The connections of a user.
    #[must_use]
    pub fn presences(&self, uid: &Text) -> &[Presence] {
        self.by_uid.get(uid).map_or(&[], |i| &self.slab[*i as usize].conns)
    }

    /// All connections, with their users and device flags.
    pub fn connections(&self) -> impl Iterator<Item = (&Text, (ConnRef, u8))> {
        self.slab.iter().flat_map(|(_, user)| user.conns.iter().map(|p| (&user.uid, (p.conn, p.device_flag))))
    }

    /// The record of a user changed. A ban ends what they have open.
    pub fn on_record(&mut self, ctx: &mut Ctx, uid: &Text, flags: ChannelFlags) {
        if ctx.mutant(Mutant::SendBanStale) {
            return;
        }
        if let Some(index) = self.by_uid.get(uid) {
            let user = &mut self.slab[*index as usize];
            (user.send_ban, user.known) = (flags.send_ban, true);
            for auth in self.auths_of(*index).collect::<SmallVec<[u64; 4]>>() {
                if let Some(auth) = self.auths.get_mut(&auth) {
                    auth.newer = Some(flags);
                }
            }
        }
        if flags.ban {
            self.kick(ctx, uid, |_| true, BANNED_TEXT, limits::BAN_CLOSE);
        }
    }

    /// Kicks every connection of these device flags (semantics 3.3.1, 3.3.2).
    pub fn kick_devices(&mut self, ctx: &mut Ctx, uid: &Text, flags: &[u8], text: &'static str, after: Duration) {
        self.doubt_tokens(ctx, uid, flags);
        self.kick(ctx, uid, |flag| flags.contains(&flag), text, after);
    }

    fn kick(&mut self, ctx: &mut Ctx, uid: &Text, which: impl Fn(u8) -> bool, text: &'static str, after: Duration) {
        let Some(index) = self.by_uid.get(uid).copied() else {
            return;
        };
        let user = &mut self.slab[index as usize];
        let (mut kicked, unacked) = (false, user.unacked_bytes());
        user.conns.retain(|p| {
            let kick = which(p.device_flag);
            if kick {
                send_kick(ctx, &user.uid, p, Some(text), after);
            }
            kicked |= kick;
            !kick
        });
        self.unacked_bytes -= unacked - user.unacked_bytes();
        if ctx.mutant(Mutant::UnackedOfTheKicked) {
            self.unacked_bytes += unacked - user.unacked_bytes();
        }
        if kicked && user.conns.is_empty() {
            self.online -= 1;
        }
        self.retire(index);
    }

    /// Delivers to every connection of a user but the origin, or to none: `Some(shard)` names one without credit. `missed`: the
    /// connection that gets what it missed before; no other does.
    pub fn deliver(
        &mut self,
        ctx: &mut Ctx,
        uid: &Text,
        delivery: &Arc<Delivery>,
        missed: Option<ConnRef>,
    ) -> Option<ShardAddr> {
        let index = self.by_uid.get(uid).copied()?;
        let user = &mut self.slab[index as usize];
        let on = |shard: ShardAddr| user.conns.iter().filter(|p| p.conn.shard == shard).count();
        if let Some(p) = user.conns.iter().find(|p| ctx.credit(p.conn.shard, WorkClass::Deliver) < on(p.conn.shard)) {
            return Some(p.conn.shard);
        }
        let track = !delivery.record.flags.no_persist();
        let size = delivery.size();
        // When all of them keep too much, nobody keeps more than an equal part of it: whoever acknowledges is none the worse.
        let all_max = ctx.config.unacked_max;
        let bytes_max = if self.unacked_bytes > all_max { all_max / self.online.max(1) } else { usize::MAX };
        let mut given_up: SmallVec<[ConnRef; 1]> = SmallVec::new();
        for p in &mut user.conns {
            let own = delivery.origin == Some(p.conn);
            let own = ctx.plant(Mutant::RecvToOrigin, own, false);
            if own || missed.is_some_and(|only| only != p.conn) {
                continue;
            }
            if missed.is_some() {
                if let Some(lag) = &mut p.lag {
                    lag.written();
                    ctx.counters.recvs_caught_up += 1;
                }
            } else {
                match p.judge(ctx, delivery, size) {
                    Fate::Written => {}
                    Fate::Missed => continue,
                    Fate::GivenUp => {
                        given_up.push(p.conn);
                        continue;
                    }
                }
            }
            if track {
                if p.track(ctx.now.mono, delivery.clone(), bytes_max.min(limits::UNACKED_BYTES_MAX)) {
                    self.unacked_bytes += delivery.record.payload.len();
                } else {
                    ctx.counters.untracked_recvs += 1;
                }
                if !core::mem::replace(&mut p.in_retry_queue, true) {
                    let due = p.next_due();
                    self.retrying.insert((due, index, p.conn));
                    if self.retry_at > due {
                        ctx.arm(Timer::Retry, &mut self.retry_at, due);
                    }
                }
            }
            ctx.work(p.conn.shard, Work::Deliver { conn: p.conn, delivery: delivery.clone(), dup: false });
            p.leaves(ctx, &user.uid, size);
        }
        given_up.into_iter().for_each(|conn| self.give_up(ctx, index, conn));
        if let Some(conn) = missed {
            self.catch_up(ctx, index, conn);
        }
        None
    }

    /// Repeats RECVs that were not acknowledged in time.
    pub fn on_retry_timer(&mut self, ctx: &mut Ctx) {
        self.retry_at = Instant::NEVER;
        let now = ctx.now.mono;
        while let Some((due, index, conn)) = self.retrying.first().copied() {
            if due > now {
                break;
            }
            self.retrying.pop_first();
            let Some(user) = self.slab.get_mut(index as usize) else {
                continue;
            };
            let Some(p) = user.conns.iter_mut().find(|p| p.conn == conn) else {
                continue;
            };
            if p.is_behind() {
                p.postpone(now);
            }
            let unacked = p.unacked_bytes;
            while ctx.has_credit(conn.shard, WorkClass::Deliver)
                && !p.is_busy(ctx)
                && let Some(delivery) = p.take_due(ctx.now)
            {
                let size = delivery.size();
                ctx.work(conn.shard, Work::Deliver { conn, delivery, dup: true });
                p.leaves(ctx, &user.uid, size);
            }
            self.unacked_bytes -= (unacked - p.unacked_bytes) as usize;
            let (next, busy) = (p.next_due(), p.is_busy(ctx));
            // A read of what it missed may have been refused a while ago.
            self.catch_up(ctx, index, conn);
            let Some(p) = self.slab[index as usize].conns.iter_mut().find(|p| p.conn == conn) else { continue };
            if next == Instant::NEVER {
                p.in_retry_queue = false;
                continue;
            }
            if next <= now && busy {
                self.retrying.insert((now + limits::REPEAT_PACE, index, conn));
                continue;
            }
            if next <= now {
                // No credit: go on when there is some.
                self.retrying.insert((next, index, conn));
                ctx.wait_credit(conn.shard, WorkClass::Deliver, RunKey::Retry);
                return;
            }
            self.retrying.insert((next, index, conn));
        }
        if ctx.mutant(Mutant::LastRepeatForgotten) && self.retrying.len() == 1 {
            return;
        }
        if let Some((due, _, _)) = self.retrying.first() {
            let due = *due;
            ctx.arm(Timer::Retry, &mut self.retry_at, due);
        }
    }
}

/// A connection came or went (semantics 3.5).
fn report(ctx: &mut Ctx, uid: &Text, conn: ConnRef, device_flag: u8, online: bool) {
    if ctx.config.hooks.has(FeedKind::Status) {
        ctx.tell(ctx.me(), Notice::Status { conn, uid: uid.clone(), device_flag, online });
    }
}

fn send_kick(ctx: &mut Ctx, uid: &Text, p: &Presence, disconnect: Option<&'static str>, after: Duration) {
    let conn = p.conn;
    report(ctx, uid, conn, p.device_flag, false);
    ctx.tell(conn.shard, Notice::Kick { conn, disconnect, after, reason: CloseReason::Kicked });
}

/// The table of semantics 3.4: only the new connection's level counts, only its device flag is affected.
fn kick_replaced(ctx: &mut Ctx, user: &mut User, event: &ConnectEvent, level: u8) {
    user.conns.retain(|p| {
        let same_device = p.device_id == event.device_id;
        let same_flag = p.device_flag == event.device_flag;
        let same_flag = ctx.plant(Mutant::KickOtherFlag, same_flag, true);
        let replaced = same_flag && (level == 1 || same_device);
        if replaced {
            let text = (!same_device).then_some(KICKED_TEXT);
            send_kick(ctx, &user.uid, p, text, limits::KICK_CLOSE);
        }
        !replaced
    });
}

fn kick_oldest_slave(ctx: &mut Ctx, user: &mut User) {
    let at = user.conns.iter().position(|p| p.level == 0).unwrap_or(0);
    let p = user.conns.remove(at);
    send_kick(ctx, &user.uid, &p, None, limits::KICK_CLOSE);
}
