//! Authenticates CONNECTs on the user authority, the shard that leads the user's slot (semantics 3.2).
//!
//! The *owner*, the shard that holds the client's socket, forwards each CONNECT to the user authority. The decision
//! depends on two stored rows. The *device row* holds the token and the device level (0 is slave, 1 is master) for one
//! *device flag* (device type) of the user. The *user record* is a `ChannelRecord` that holds the user's ban flags.
//! If a token check hook is configured, the backend checks the token instead, and the device row is not used.
//! A valid JWT replaces both checks, and needs the row with the user's forced logouts instead (`jwt.rs`).
//!
//! A *visitor* is a user whose uid has the visitor suffix (semantics 1.11). If anonymous visitors are allowed, a
//! visitor needs no token until one is registered or a JWT has reserved the uid (`visitors.rs`).
//!
//! Each CONNECT is checked independently, so a failed login does not affect the sessions or other logins of the same
//! user. The checks are in [`chain`].

use super::chain::{self, AcceptedLogin, NewLogin, token_matches};
use super::jwt::{self, JwtState};
use super::limits;
use super::{UserLoad, Users, known, send_verdict, visitors};
use crate::api::hooks::TokenCheck;
use crate::error::LoginError;
use crate::ids::channel::person_key;
use crate::ids::{ConnId, ConnRef, ShardAddr, SlotId, kind, slot_of};
use crate::instrument::Site;
use crate::pools::{Handler, Queue};
use crate::router::Router;
use crate::shard_msg::{ConnectEvent, ConnectVerdict, ShardRequest, WorkClass};
use crate::slot::{SlotWaiter, Slots};
use crate::store::lists::ChannelFlags;
use crate::store::{Family, Query, QueryResult, keys};
use crate::time::Instant;
use alloc::boxed::Box;
use alloc::vec::Vec;
use bytes::Bytes;
use wukong_proto::Text;

/// A CONNECT that is waiting for its rows to load or for the backend to check its token.
#[derive(Clone, Debug)]
pub(super) struct PendingLogin {
    /// The user's index in `Users::slab`.
    user_index: u32,
    pub event: Box<ConnectEvent>,
    /// `true` if the token must be checked against the stored device row.
    pub check_token: bool,
    /// `true` if the login needs no token, unless the visitor has a device row or a reservation.
    pub may_be_anonymous: bool,
    pub jwt: JwtState,
    /// The device level that the backend's token check returned. 0 if there is no such check.
    pub level: u8,
    /// `true` if the load includes the device row, or the logouts row for a valid JWT.
    loads_device: bool,
    /// `true` if the last query of the load is for the user's directory entry.
    loads_entry: bool,
    /// The user's new flags, if the user record changed after the login started. They override the flags in the loaded
    /// record.
    pub updated_flags: Option<ChannelFlags>,
    /// `true` if the result must be discarded, for example because the connection closed, the link to its owner failed,
    /// or this shard lost the slot's leadership.
    abandoned: bool,
    /// The time at which the load or the token check started.
    started_at: Instant,
}

/// The loaded rows that decide a login.
pub(super) struct LoginRows {
    /// `true` if the user record or the token row could not be read.
    pub is_unreadable: bool,
    /// The user record, if the user has one.
    pub record: Option<Bytes>,
    /// The logouts row for a valid JWT, and otherwise the device row. `None` if there is none or it is not needed.
    pub token_row: Option<Bytes>,
    /// Whether the visitor has any device row or a reservation. `None` if these rows were not read.
    pub is_known_visitor: Option<bool>,
}

impl Users {
    /// Handles a CONNECT forwarded by the owner shard `from`. A quorum must first confirm that this shard still leads
    /// the user's slot, so that the token is not checked against stale rows.
    pub fn on_connect(&mut self, ctx: &mut Router, slots: &mut Slots, from: ShardAddr, event: Box<ConnectEvent>) {
        ctx.finish_work(from, WorkClass::Admit);
        let slot = ctx.leader_for_key(&event.uid).slot;
        let conn = event.conn;
        // An owner forwards logins only after its presence resync, in which it sends its open connections to the slot's
        // leader. If the owner has not resynced with this leader, the CONNECT was sent in an earlier epoch. Dropping it
        // is safe, because the owner resends it after learning of the new leader.
        if !self.is_owner_synced(slot, conn.shard) {
            return;
        }
        ctx.record_queue(Queue::Logins, self.awaiting_quorum.len(), None);
        if self.awaiting_quorum.len() >= limits::logins_max(event.token.len())
            || ctx.instruments.inject(Site::LoginQueueFull, slot)
        {
            ctx.count_error(Handler::LoginQuorumWait);
            return send_verdict(ctx, conn, ConnectVerdict::Unavailable);
        }
        let login_id = self.next_login_id;
        self.next_login_id += 1;
        let jwt = self.start_jwt_check(ctx, login_id, &event);
        self.awaiting_quorum.insert(conn, (login_id, ctx.now.mono, jwt, event));
        if jwt != JwtState::Verifying {
            slots.confirm(slot, SlotWaiter::Login { conn, login_id });
        }
    }

    /// Continues a login after the leadership confirmation. `confirmed` is `true` if a quorum has confirmed that the
    /// local rows are current. Otherwise the login fails as unavailable.
    pub fn on_confirmed(&mut self, ctx: &mut Router, slots: &mut Slots, conn: ConnRef, login_id: u64, confirmed: bool) {
        if self.logins.contains_key(&login_id) {
            return self.on_login_recorded(ctx, slots, login_id, confirmed);
        }
        if let Some((_, _, jwt, event)) = self.awaiting_quorum.get_mut(&conn).filter(|(id, ..)| *id == login_id)
            && let (true, JwtState::Reserving(claims)) = (confirmed, *jwt)
        {
            *jwt = JwtState::Valid(claims);
            let uid = event.uid.clone();
            return self.kick_anonymous(ctx, slots, SlotWaiter::Login { conn, login_id }, uid);
        }
        if self.awaiting_quorum.get(&conn).is_some_and(|(id, ..)| *id == login_id)
            && let Some((_, arrived_at, jwt, event)) = self.awaiting_quorum.remove(&conn)
        {
            ctx.record_wait(Handler::LoginQuorumWait, arrived_at, !confirmed);
            if confirmed {
                self.log_in(ctx, slots, event, jwt);
            } else {
                send_verdict(ctx, conn, ConnectVerdict::Unavailable);
            }
        }
    }

    /// Starts the login, or rejects it if that needs no load.
    fn log_in(&mut self, ctx: &mut Router, slots: &mut Slots, event: Box<ConnectEvent>, jwt: JwtState) {
        let conn = event.conn;
        let call = ctx.start_handler(Handler::LoginPrecheck);
        if let Err(verdict) = self.precheck(ctx, slots, event, jwt) {
            ctx.count_error(Handler::LoginPrecheck);
            send_verdict(ctx, conn, jwt.refine(verdict));
        }
        ctx.finish_handler(call);
    }

    /// Checks a CONNECT. The manager uid is checked against the configured manager token. All other users pass the
    /// chains of `chain.rs`.
    fn precheck(
        &mut self,
        ctx: &mut Router,
        slots: &mut Slots,
        event: Box<ConnectEvent>,
        jwt: JwtState,
    ) -> Result<(), ConnectVerdict> {
        if event.uid == ctx.config.manager_uid {
            let valid = ctx.config.manager_tokens().any(|t| token_matches(t, &event.token));
            if !valid {
                let error = if event.token.is_empty() { LoginError::NoToken } else { LoginError::WrongToken };
                return Err(ConnectVerdict::Refused(error));
            }
            let index = self.get_or_insert(&event.uid);
            self.register(ctx, index, &event, 0, None, None);
            return Ok(());
        }
        let slot = slot_of(&event.uid, ctx.config.slots);
        let input = NewLogin { event: &event, jwt, slots, slot, logins_in_flight: self.logins.len(), device: None };
        let device = chain::precheck(ctx, input)?;
        self.load_rows(ctx, slots, event, device, jwt);
        Ok(())
    }

    /// Starts loading the rows that decide a login: the user record and, if `device` is given, the device row with that
    /// key. If the login may be anonymous, the load also looks for the visitor's other devices and reservation.
    ///
    /// If the backend checks tokens, this function only requests that check. [`Self::on_token_checked`] then loads the
    /// user record.
    fn load_rows(
        &mut self,
        ctx: &mut Router,
        slots: &mut Slots,
        event: Box<ConnectEvent>,
        device: Option<Bytes>,
        jwt: JwtState,
    ) {
        let index = self.get_or_insert(&event.uid);
        let slot = slot_of(&event.uid, ctx.config.slots);
        let check_token = device.is_some();
        let get = |key| Query::Get { family: Family::Meta, key };
        // The user record bypasses the row cache because few users have one.
        let record = get(keys::record(slot, &person_key(&event.uid)));
        let has_valid_jwt = matches!(jwt, JwtState::Valid(_));
        let token_row = if has_valid_jwt { Some(jwt::logouts_key(slot, &event.uid)) } else { device };
        // Pin that row in the cache, so that a token change or a logout during the load takes effect. Load the row only
        // if it is not cached.
        let missing = token_row.filter(|key| slots.start_read(slot, key));
        // A client whose JWT has failed must learn of that failure.
        let may_be_anonymous = check_token
            && ctx.config.access.anonymous_visitors
            && jwt == JwtState::Absent
            && kind::is_visitor(&event.uid);
        let visitor_rows = may_be_anonymous.then(|| {
            let range = keys::devices_range(slot, &event.uid);
            let any_device = Query::page(Family::Meta, range, 1, 1);
            [any_device, get(visitors::reservation_key(slot, &event.uid))]
        });
        let login_id = self.next_login_id;
        self.next_login_id += 1;
        let loads_device = missing.is_some();
        let queries = core::iter::once(record).chain(missing.map(get)).chain(visitor_rows.into_iter().flatten());
        let entry = known::login_key(ctx, slot, &event.uid);
        let loads_entry = entry.is_some();
        let queries = queries.chain(entry.map(get));
        if ctx.config.hooks.token_check.is_some() && !has_valid_jwt {
            let ConnectEvent { uid, token, device_id, device_flag, .. } = (*event).clone();
            let check = Box::new(TokenCheck { uid, token, device_id, device_flag });
            ctx.send_request(ctx.me(), ShardRequest::Token { reply_to: ctx.local_address(login_id), check });
        } else {
            ctx.load(UserLoad::Auth { login_id }, queries);
        }
        self.logins_by_user.insert((index, event.conn, login_id));
        self.logins.insert(
            login_id,
            PendingLogin {
                user_index: index,
                event,
                check_token,
                may_be_anonymous,
                jwt,
                level: 0,
                loads_device,
                loads_entry,
                updated_flags: None,
                abandoned: false,
                started_at: ctx.now.mono,
            },
        );
    }

    /// Handles the result of the backend's token check. On success, `level` is the device level, and the user record is
    /// loaded next to check for a ban.
    pub fn on_token_checked(&mut self, ctx: &mut Router, login_id: u64, level: Result<u8, ConnectVerdict>) {
        let Some(login) = self.logins.get_mut(&login_id) else { return };
        let uid = &login.event.uid;
        match level {
            Ok(level) => {
                login.level = if kind::is_visitor(uid) { 0 } else { level };
                let slot = ctx.leader_for_key(uid).slot;
                let entry = login.loads_entry.then(|| keys::directory_entry(slot, uid));
                load_meta_rows(ctx, login_id, keys::record(slot, &person_key(uid)), entry);
            }
            Err(verdict) => self.fail_login(ctx, login_id, verdict),
        }
    }

    /// Ends a login that has no load in flight.
    fn fail_login(&mut self, ctx: &mut Router, login_id: u64, verdict: ConnectVerdict) {
        let Some(login) = self.logins.remove(&login_id) else { return };
        if !login.abandoned {
            send_verdict(ctx, login.event.conn, login.jwt.refine(verdict));
        }
        ctx.record_wait(Handler::LoginLoadWait, login.started_at, true);
        self.logins_by_user.remove(&(login.user_index, login.event.conn, login_id));
        self.remove_if_unused(login.user_index);
    }

    /// Delays the first valid login of a user until the directory knows the user.
    fn record_login(&mut self, ctx: &mut Router, slots: &mut Slots, login_id: u64, login: PendingLogin) {
        let conn = login.event.conn;
        let slot = slot_of(&login.event.uid, ctx.config.slots);
        let command = known::login_command(&login.event.uid);
        self.logins_by_user.insert((login.user_index, conn, login_id));
        self.logins.insert(login_id, PendingLogin { loads_entry: false, started_at: ctx.now.mono, ..login });
        if ctx.is_write_queue_full() || !slots.propose(ctx, slot, command, SlotWaiter::Login { conn, login_id }) {
            self.fail_login(ctx, login_id, ConnectVerdict::Unavailable);
        }
    }

    /// Loads the rows of a recorded login again, because its token may have been revoked in the meantime.
    fn on_login_recorded(&mut self, ctx: &mut Router, slots: &mut Slots, login_id: u64, is_applied: bool) {
        let Some(login) = self.logins.get_mut(&login_id).filter(|login| is_applied && !login.abandoned) else {
            return self.fail_login(ctx, login_id, ConnectVerdict::Unavailable);
        };
        let slot = slot_of(&login.event.uid, ctx.config.slots);
        let missing = token_key(slot, login).filter(|key| slots.start_read(slot, key));
        login.loads_device = missing.is_some();
        load_meta_rows(ctx, login_id, keys::record(slot, &person_key(&login.event.uid)), missing);
    }

    /// Completes a login after its rows have been loaded. `results` is `None` if the load failed.
    pub fn on_login_rows(
        &mut self,
        ctx: &mut Router,
        slots: &mut Slots,
        login_id: u64,
        mut results: Option<Vec<QueryResult>>,
    ) {
        let Some(login) = self.logins.remove(&login_id) else {
            return;
        };
        let index = login.user_index;
        self.logins_by_user.remove(&(index, login.event.conn, login_id));
        ctx.record_wait(Handler::LoginLoadWait, login.started_at, results.is_none());
        let call = ctx.start_handler(Handler::LoginAuthenticate);
        let slot = slot_of(&login.event.uid, ctx.config.slots);
        let is_first = login.loads_entry && results.as_mut().and_then(Vec::pop) == Some(QueryResult::Point(None));
        let rows = finish_load(slots, slot, &login, results);
        let decision = chain::authenticate(ctx, &login, &rows);
        ctx.finish_handler(call);
        if decision.is_err() {
            ctx.count_error(Handler::LoginAuthenticate);
        }
        let event = &login.event;
        match decision {
            _ if login.abandoned => {}
            Ok(_) if is_first => return self.record_login(ctx, slots, login_id, login),
            Ok(_) if !self.try_charge_login(ctx, index) => send_verdict(ctx, event.conn, ConnectVerdict::Unavailable),
            Ok(AcceptedLogin { level, flags, credential }) => {
                self.register(ctx, index, event, level, Some(flags.send_ban), credential);
            }
            Err(ConnectVerdict::Refused(error)) => {
                let error = chain::refine_login_error(slots, slot, event, error);
                send_verdict(ctx, event.conn, login.jwt.refine(ConnectVerdict::Refused(error)));
            }
            Err(other) => send_verdict(ctx, event.conn, other),
        }
        if self.slab.contains(index as usize) {
            self.remove_if_unused(index);
        }
    }

    /// Abandons the logins of `conn` that are in flight.
    pub(super) fn abandon_login(&mut self, index: u32, conn: ConnRef) {
        for (.., login_id) in self.logins_by_user.range((index, conn, 0)..=(index, conn, u64::MAX)) {
            self.logins.entry(*login_id).and_modify(|login| login.abandoned = true);
        }
    }

    /// Abandons all logins in flight that match `predicate`. Their owners resend them.
    pub(super) fn abandon_logins_if(&mut self, predicate: impl Fn(&ConnectEvent) -> bool) {
        self.awaiting_quorum.retain(|_, (.., event)| !predicate(event));
        self.logins.values_mut().for_each(|login| login.abandoned |= predicate(&login.event));
    }

    /// Fails the logins of `uid` that are in flight and use one of the device `flags`. Does nothing unless the backend
    /// checks tokens.
    ///
    /// Call this after those devices were signed out or got a new token, because the backend may have accepted the old
    /// token just before that change. The rejected clients reconnect, and the backend then checks their tokens again.
    pub(super) fn cancel_token_checks(&mut self, ctx: &mut Router, uid: &Text, flags: &[u8]) {
        let Some(index) = self.by_uid.get(uid).filter(|_| ctx.config.hooks.token_check.is_some()) else { return };
        for login_id in self.login_ids_of_user(*index).collect::<Vec<_>>() {
            if let Some(login) = self
                .logins
                .get_mut(&login_id)
                .filter(|login| !login.abandoned && flags.contains(&login.event.device_flag))
            {
                login.abandoned = true;
                send_verdict(ctx, login.event.conn, ConnectVerdict::Unavailable);
            }
        }
    }

    /// Requires a token of the visitor's logins in flight, because their rows may be stale.
    pub(super) fn forbid_anonymous_logins(&mut self, uid: &Text) {
        let Some(index) = self.by_uid.get(uid) else { return };
        for login_id in self.login_ids_of_user(*index).collect::<Vec<_>>() {
            self.logins.entry(login_id).and_modify(|login| login.may_be_anonymous = false);
        }
    }

    /// Returns the IDs of the user's logins in flight.
    pub(super) fn login_ids_of_user(&self, index: u32) -> impl Iterator<Item = u64> {
        let first = ConnRef { shard: ShardAddr(0), id: ConnId(0) };
        self.logins_by_user
            .range((index, first, 0)..)
            .take_while(move |(user_index, ..)| *user_index == index)
            .map(|(.., login_id)| *login_id)
    }
}

/// Loads the user record, and possibly one further row, for a login.
fn load_meta_rows(ctx: &mut Router, login_id: u64, record: Bytes, other: Option<Bytes>) {
    let queries = core::iter::once(record).chain(other).map(|key| Query::Get { family: Family::Meta, key });
    ctx.load(UserLoad::Auth { login_id }, queries);
}

/// Returns the key of the row against which the token of `login` is checked, if there is such a row.
fn token_key(slot: SlotId, login: &PendingLogin) -> Option<Bytes> {
    let event = &login.event;
    match login.jwt {
        JwtState::Valid(_) => Some(jwt::logouts_key(slot, &event.uid)),
        _ => login.check_token.then(|| keys::device(slot, &event.uid, event.device_flag)),
    }
}

/// Sorts the `results` of the load that [`Users::load_rows`] has started, and unpins the token row in the cache.
fn finish_load(slots: &mut Slots, slot: SlotId, login: &PendingLogin, results: Option<Vec<QueryResult>>) -> LoginRows {
    let mut results = results.unwrap_or_default().into_iter();
    let mut next_row = || results.next()?.into_row().ok();
    let record = next_row();
    let loaded = if login.loads_device { next_row() } else { None };
    let is_unreadable = record.is_none() || login.loads_device && loaded.is_none();
    let token_key = token_key(slot, login);
    // Call `finish_read` even if the load failed, because it also unpins the row.
    let token_row = token_key.and_then(|key| slots.finish_read(slot, &key, loaded));
    // The last two queries are made only if the login may be anonymous.
    let has_any_device = results.next().and_then(|page| page.into_page().ok()).map(|(rows, _)| !rows.is_empty());
    let is_reserved = results.next().and_then(|row| row.into_row().ok()).map(|row| row.is_some());
    let is_known_visitor = has_any_device.zip(is_reserved).map(|(has_device, is_reserved)| has_device || is_reserved);
    LoginRows { is_unreadable, record: record.flatten(), token_row, is_known_visitor }
}
