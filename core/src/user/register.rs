//! Registration, kicks (semantics 3.4) and deliveries to a user's connections.

use super::presence::Presence;
use super::{User, Users, verdict};
use crate::api::OnlineDevice;
use crate::ctx::Ctx;
use crate::error::CloseReason;
use crate::ids::{ConnRef, FeedKind, ShardAddr};
use crate::limits;
use crate::mail::{ConnectEvent, ConnectVerdict, Delivery, Notice, Work, WorkClass};
use crate::mutants::Mutant;
use crate::store::lists::ChannelFlags;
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
        let before = user.conns.len();
        // Before those that it replaces end: a user who changes connections is not offline in between.
        report(ctx, &user.uid, event.conn, event.device_flag, true);
        kick_replaced(ctx, user, event, level);
        if user.conns.len() >= limits::CONNS_PER_UID {
            kick_oldest_slave(ctx, user);
        }
        user.conns.push(Presence {
            conn: event.conn,
            device_flag: event.device_flag,
            device_id: event.device_id.clone(),
            level,
        });
        if before == 0 {
            self.online += 1;
        }
        verdict(ctx, event.conn, ConnectVerdict::Accepted { level });
    }

    pub(super) fn unregister(&mut self, ctx: &mut Ctx, index: u32, conn: ConnRef) {
        let user = &mut self.slab[index as usize];
        let before = user.conns.len();
        if let Some(at) = user.conns.iter().position(|p| p.conn == conn) {
            report(ctx, &user.uid, conn, user.conns.remove(at).device_flag, false);
        }
        if before > 0 && user.conns.is_empty() {
            self.online -= 1;
        }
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
        let mut kicked = false;
        user.conns.retain(|p| {
            let kick = which(p.device_flag);
            if kick {
                send_kick(ctx, &user.uid, p, Some(text), after);
            }
            kicked |= kick;
            !kick
        });
        if kicked && user.conns.is_empty() {
            self.online -= 1;
        }
        self.retire(index);
    }

    /// Delivers to every connection of a user but the origin, or to none: `Some(shard)` names one without credit.
    pub fn deliver(&self, ctx: &mut Ctx, uid: &Text, delivery: &Arc<Delivery>) -> Option<ShardAddr> {
        let index = self.by_uid.get(uid).copied()?;
        let user = &self.slab[index as usize];
        let on = |shard: ShardAddr| user.conns.iter().filter(|p| p.conn.shard == shard).count();
        if let Some(p) = user.conns.iter().find(|p| ctx.credit(p.conn.shard, WorkClass::Deliver) < on(p.conn.shard)) {
            return Some(p.conn.shard);
        }
        for p in &user.conns {
            let own = delivery.origin == Some(p.conn);
            let own = ctx.plant(Mutant::RecvToOrigin, own, false);
            if !own {
                ctx.work(p.conn.shard, Work::Deliver { conn: p.conn, delivery: delivery.clone() });
            }
        }
        None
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
