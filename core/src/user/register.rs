//! Operations on the presence registry, the in-memory list of each user's connections: registering connections and
//! kicking them (semantics 3.4).
//!
//! The *owner* of a connection is the shard that holds its socket. To *kick* a connection is to tell its owner to close
//! it. An owner on another node confirms the kick by reporting that the connection has closed.

use super::limits;
use super::presence::PresenceEntry;
use super::sessions::AcceptedCredential;
use super::{User, UserRun, Users, send_verdict};
use crate::api::OnlineDevice;
use crate::config::TokenSource;
use crate::error::CloseReason;
use crate::ids::{ConnRef, FeedKind, SlotId, kind};
use crate::pools::Handler;
use crate::router::Router;
use crate::shard_msg::{ConnectEvent, ConnectVerdict, Notification, SessionCredential};
use crate::store::lists::ChannelFlags;
use crate::tables::users::logouts::Logouts;
use alloc::boxed::Box;
use alloc::vec::Vec;
use core::time::Duration;
use smallvec::SmallVec;
use wukong_proto::Text;

/// The DISCONNECT text for a connection that is replaced by a login from another device.
const KICKED_TEXT: &str = "login in other device";

/// A request to disconnect some or all connections of a user (semantics 3.3.1, 3.3.2, 3.6.2).
#[derive(Clone, Debug)]
pub struct Kick {
    /// The device flags of the connections to kick. `None` kicks all connections.
    pub flags: Option<Vec<u8>>,
    /// Also kicks the connections whose JWT is revoked here, whatever their device flag.
    pub logouts: Logouts,
    /// If `true`, also kicks all anonymous connections.
    pub anonymous: bool,
    /// The reason text in the DISCONNECT frame.
    pub text: &'static str,
    /// Time between sending the DISCONNECT and closing the connection.
    pub close_delay: Duration,
}

impl Kick {
    /// Kicks all connections of a banned user.
    pub const BAN: Self = Self {
        flags: None,
        logouts: Logouts::NONE,
        anonymous: false,
        text: "this user was banned",
        close_delay: limits::BAN_CLOSE_DELAY,
    };
    /// Kicks the anonymous connections of a visitor.
    pub const ANONYMOUS: Self = Self {
        flags: Some(Vec::new()),
        logouts: Logouts::NONE,
        anonymous: true,
        text: "this visitor now needs a token",
        close_delay: Duration::ZERO,
    };

    /// The DISCONNECT text for a device that the backend signs out.
    pub const SIGNED_OUT_TEXT: &str = "this device was signed out";

    /// Kicks the devices with these flags, and the connections whose JWT `logouts` revokes.
    pub fn for_logout(ctx: &Router, flags: Vec<u8>, logouts: Logouts) -> Self {
        let close_delay = ctx.config.timeouts.kick_close;
        Self { flags: Some(flags), logouts, anonymous: false, text: Self::SIGNED_OUT_TEXT, close_delay }
    }

    /// Returns the kick that follows a new token, if any. A master token kicks the connections with its device flag.
    /// Any token ends the anonymous sessions of a visitor.
    pub fn for_token(ctx: &Router, uid: &str, flag: u8, is_master: bool) -> Option<Self> {
        let anonymous = kind::is_visitor(uid) && ctx.config.token_source() == TokenSource::Stored;
        (is_master || anonymous).then(|| Self {
            flags: Some(is_master.then_some(flag).into_iter().collect()),
            logouts: Logouts::NONE,
            anonymous,
            text: "the token of this device was replaced",
            close_delay: ctx.config.timeouts.token_kick_close,
        })
    }

    fn applies_to(&self, entry: &PresenceEntry) -> bool {
        let is_revoked = entry.credential.as_deref().is_some_and(|credential| match *credential {
            SessionCredential::Anonymous => self.anonymous,
            SessionCredential::Jwt { issued_ms, device_flag, .. } => self.logouts.revokes(issued_ms, device_flag),
        });
        is_revoked || self.flags.as_ref().is_none_or(|flags| flags.contains(&entry.device_flag))
    }
}

impl User {
    fn online_conns(&self) -> impl Iterator<Item = &PresenceEntry> + Clone {
        self.conns.iter().filter(|p| !p.kicked)
    }
}

impl Users {
    /// Completes a successful login: registers the connection and sends the verdict to its owner. `send_ban` tells
    /// whether the user is banned from sending, and is `None` if the user's flags were not loaded.
    pub(super) fn register(
        &mut self,
        ctx: &mut Router,
        index: u32,
        event: &ConnectEvent,
        level: u8,
        send_ban: Option<bool>,
        accepted: Option<AcceptedCredential>,
    ) {
        let call = ctx.start_handler(Handler::LoginRegister);
        let ConnectEvent { conn, device_flag, .. } = *event;
        // Report the new connection as online before kicking the connections that it replaces, so that the user does
        // not appear offline in between.
        report_status(ctx, &self.slab[index as usize].uid, conn, device_flag, true);
        let credential = accepted.map(|accepted| Box::new(accepted.credential));
        self.add_conn(
            ctx,
            index,
            PresenceEntry { conn, device_flag, device_id: event.device_id.clone(), level, credential, kicked: false },
        );
        let (login_seq, applied_index) = self.next_login_seq(ctx.leader_for_key(&event.uid).slot);
        if let Some(accepted) = accepted {
            accepted.send(ctx, conn, login_seq.epoch, None);
        }
        // The throttle must arrive first, because the verdict makes the owner decode the buffered frames.
        self.throttle_new_conn(ctx, index, conn);
        self.report_exceeded_budget(ctx, index, [conn.shard]);
        send_verdict(ctx, conn, ConnectVerdict::Accepted { level, login_seq, applied_index, send_ban });
        ctx.finish_handler(call);
    }

    /// Adds a user's newest connection. Kicks the connections that it replaces, and one more if the user is at the
    /// connection limit.
    pub(super) fn add_conn(&mut self, ctx: &mut Router, index: u32, mut new_entry: PresenceEntry) {
        let user = &mut self.slab[index as usize];
        if user.conns.is_empty() {
            self.online_count += 1;
            self.arrivals[usize::from(user.slot.0)].record(ctx, index);
        }
        kick_replaced(ctx, user, &new_entry);
        if user.online_conns().count() >= ctx.config.user_limits.conns_max() {
            kick_for_conn_limit(ctx, user);
        }
        if !ctx.is_local(new_entry.conn.shard) {
            // Copy the device ID. Otherwise it would keep alive the whole buffer that was received from the other node.
            new_entry.device_id = new_entry.device_id.detached();
        }
        user.conns.push(new_entry);
    }

    pub(super) fn unregister(&mut self, ctx: &mut Router, index: u32, conn: ConnRef) {
        let user = &mut self.slab[index as usize];
        let before = user.conns.len();
        if let Some(at) = user.conns.iter().position(|p| p.conn == conn) {
            let removed = user.conns.remove(at);
            if removed.kicked {
                // The owner has confirmed the kick. An API call may be waiting for this confirmation.
                ctx.run_queue.push_back(UserRun::SlotPresence);
            } else {
                report_status(ctx, &user.uid, conn, removed.device_flag, false);
            }
        }
        if before > 0 && user.conns.is_empty() {
            self.online_count -= 1;
        }
    }

    /// Returns one entry for each online connection of the given users, in the order of `uids`.
    #[must_use]
    pub fn online_devices(&self, uids: &[Text]) -> Vec<OnlineDevice> {
        let users = uids.iter().filter_map(|u| self.by_uid.get(u)).map(|i| &self.slab[*i as usize]);
        let row = |u: &User, p: &PresenceEntry| OnlineDevice { uid: u.uid.clone(), device_flag: p.device_flag };
        users.flat_map(|u| u.online_conns().map(move |p| row(u, p))).collect()
    }

    /// Returns `true` if the user has a registered connection, including one whose kick is not confirmed yet.
    #[must_use]
    pub fn is_online(&self, uid: &Text) -> bool {
        self.by_uid.get(uid).is_some_and(|i| !self.slab[*i as usize].conns.is_empty())
    }

    /// Returns the connections of a user that have not been kicked.
    pub fn online_conns(&self, uid: &Text) -> impl Iterator<Item = &PresenceEntry> + Clone {
        self.by_uid.get(uid).into_iter().flat_map(|i| self.slab[*i as usize].online_conns())
    }

    /// Returns all connections that a push to this user goes to, including those whose kick is not confirmed yet.
    #[must_use]
    pub fn registered_conns(&self, uid: &Text) -> &[PresenceEntry] {
        self.by_uid.get(uid).map_or(&[], |i| &self.slab[*i as usize].conns)
    }

    /// Returns the uids of all users in memory. This includes users who are still logging in.
    pub fn uids(&self) -> impl Iterator<Item = &Text> {
        self.slab.iter().map(|(_, user)| &user.uid)
    }

    /// Returns the uids of the users in memory who belong to `slot`.
    pub fn uids_of_slot(&self, slot: SlotId) -> impl Iterator<Item = &Text> {
        self.by_slot.get(usize::from(slot.0)).into_iter().flatten().map(|index| &self.slab[*index as usize].uid)
    }

    /// Handles a change of the user's stored flags, and passes the new flags to the user's logins in flight.
    pub fn on_record_changed(&mut self, uid: &Text, flags: ChannelFlags) {
        if let Some(index) = self.by_uid.get(uid) {
            for login_id in self.login_ids_of_user(*index).collect::<SmallVec<[u64; 4]>>() {
                if let Some(login) = self.logins.get_mut(&login_id) {
                    login.updated_flags = Some(flags);
                }
            }
        }
    }

    /// Kicks connections of `uid`, and prevents the logins in flight from using a revoked credential.
    pub(super) fn kick_with_logins(&mut self, ctx: &mut Router, uid: &Text, kick: &Kick) {
        if kick.anonymous {
            self.forbid_anonymous_logins(uid);
        }
        self.cancel_token_checks(ctx, uid, kick.flags.as_deref().unwrap_or_default());
        self.kick(ctx, uid, kick, None);
    }

    /// Kicks the connections of `uid` to which `kick` applies. If `only` is set, all other connections stay open.
    pub(super) fn kick(&mut self, ctx: &mut Router, uid: &Text, kick: &Kick, only: Option<ConnRef>) {
        let Some(index) = self.by_uid.get(uid).copied() else {
            return;
        };
        let user = &mut self.slab[index as usize];
        let before = user.conns.len();
        let is_selected = |p: &PresenceEntry| kick.applies_to(p) && only.is_none_or(|conn| conn == p.conn);
        user.conns.retain(|p| !is_selected(p) || send_kick(ctx, &user.uid, p, Some(kick.text), kick.close_delay));
        if before > 0 && user.conns.is_empty() {
            self.online_count -= 1;
        }
        self.remove_if_unused(index);
    }
}

/// Reports to the status hook feed, if there is one, that a connection went online or offline (semantics 3.5).
fn report_status(ctx: &mut Router, uid: &Text, conn: ConnRef, device_flag: u8, online: bool) {
    if ctx.config.hooks.has_feed(FeedKind::Status) {
        ctx.notify(ctx.me(), Notification::Status { conn, uid: uid.clone(), device_flag, online });
    }
}

/// Sends a kick to the connection's owner, unless one was sent before. `disconnect` is the text of the DISCONNECT
/// frame, or `None` to close the connection without that frame.
///
/// Returns `true` if the entry must stay in the registry until the owner confirms the kick (see
/// [`PresenceEntry::kicked`]). A local owner need not confirm, because messages to a local shard are never lost.
fn send_kick(
    ctx: &mut Router,
    uid: &Text,
    p: &mut PresenceEntry,
    disconnect: Option<&'static str>,
    close_delay: Duration,
) -> bool {
    if core::mem::replace(&mut p.kicked, true) {
        return true;
    }
    let conn = p.conn;
    report_status(ctx, uid, conn, p.device_flag, false);
    let disconnect = disconnect.map(Text::from_static);
    ctx.notify(conn.shard, Notification::Kick { conn, disconnect, after: close_delay, reason: CloseReason::Kicked });
    !ctx.is_local(conn.shard)
}

/// Kicks the connections that `new_entry` replaces (semantics 3.4).
///
/// Only connections with the same device flag are affected. If the new connection has the device level master (1), it
/// replaces all of them. If it has the level slave (0), it replaces only those with the same device ID. The levels of
/// the existing connections do not matter. An empty device ID equals no other ID.
fn kick_replaced(ctx: &mut Router, user: &mut User, new_entry: &PresenceEntry) {
    user.conns.retain(|p| {
        let same_device = !p.device_id.is_empty() && p.device_id == new_entry.device_id;
        let same_flag = p.device_flag == new_entry.device_flag;
        let replaced = same_flag && (new_entry.level == 1 || same_device);
        !replaced || send_kick(ctx, &user.uid, p, (!same_device).then_some(KICKED_TEXT), ctx.config.timeouts.kick_close)
    });
}

/// Kicks the user's oldest connection with the device level slave, or the oldest master if there is no slave.
fn kick_for_conn_limit(ctx: &mut Router, user: &mut User) {
    let oldest = user.online_conns().min_by_key(|p| p.level).map(|p| p.conn);
    user.conns.retain(|p| Some(p.conn) != oldest || send_kick(ctx, &user.uid, p, None, ctx.config.timeouts.kick_close));
}
