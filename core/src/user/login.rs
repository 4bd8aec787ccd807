//! Logins (semantics 3.2). A wrong CONNECT disturbs nobody whom it names.

use super::{Users, verdict};
use crate::api::hooks::TokenCheck;
use crate::ctx::{Ctx, LoadWaiter};
use crate::error::LoginFault;
use crate::ids::channel::person;
use crate::ids::{ConnId, ConnRef, ShardAddr, SlotId, kind, slot_of};
use crate::limits;
use crate::mail::{ConnectEvent, ConnectVerdict, Question, WorkClass};
use crate::mutants::Mutant;
use crate::slot::{Slots, Waiter};
use crate::store::lists::{ChannelFlags, ChannelRecord};
use crate::store::rows::{Device, Format};
use crate::store::{Family, Found, Query, keys};
use alloc::boxed::Box;
use alloc::vec::Vec;
use bytes::Bytes;
use subtle::ConstantTimeEq;
use wukong_proto::Text;

/// The last of the device flags that clients use: 0 app, 1 web, 2 PC.
const DEVICE_FLAG_PC: u8 = 2;

/// A CONNECT whose rows are being read.
#[derive(Clone, Debug)]
pub(super) struct Auth {
    user: u32,
    pub event: Box<ConnectEvent>,
    /// Its token is checked.
    check: bool,
    /// Of its device, as the back end said that judges tokens.
    level: u8,
    /// The load brings the row of its device, too.
    loads_device: bool,
    /// The user's record as it was written since.
    pub newer: Option<ChannelFlags>,
    /// The connection ended meanwhile, or its link, or the office.
    gone: bool,
}

impl Users {
    pub fn on_connect(&mut self, ctx: &mut Ctx, slots: &mut Slots, from: ShardAddr, event: Box<ConnectEvent>) {
        ctx.work_done(from, WorkClass::Admit);
        if self.alone {
            return self.log_in(ctx, slots, event);
        }
        let (slot, conn) = (ctx.home(&event.uid).slot, event.conn);
        // It was meant for an office that is over. Its owner has been told so, and sends it to the next leader.
        if !self.has_called(slot, conn.shard) {
            return;
        }
        if ctx.mutant(Mutant::UnconfirmedToken) {
            return self.log_in(ctx, slots, event);
        }
        if self.confirming.len() >= limits::LOGINS_MAX {
            return verdict(ctx, conn, ConnectVerdict::Unavailable);
        }
        let number = self.next_auth;
        self.next_auth += 1;
        self.confirming.insert(conn, (number, event));
        slots.confirm(ctx, slot, Waiter::Login { conn, number });
    }

    /// A majority has confirmed that the rows here are the newest, or it has not.
    pub fn on_confirmed(&mut self, ctx: &mut Ctx, slots: &mut Slots, conn: ConnRef, number: u64, confirmed: bool) {
        if self.confirming.get(&conn).is_some_and(|(of, _)| *of == number)
            && let Some((_, event)) = self.confirming.remove(&conn)
        {
            if confirmed {
                self.log_in(ctx, slots, event);
            } else {
                verdict(ctx, conn, ConnectVerdict::Unavailable);
            }
        }
    }

    fn log_in(&mut self, ctx: &mut Ctx, slots: &mut Slots, event: Box<ConnectEvent>) {
        if event.uid == ctx.config.manager_uid {
            let token = ctx.config.manager_token.as_ref();
            let right = token.is_some_and(|t| is_token(t, &event.token));
            let right = ctx.plant(Mutant::AnybodyIsManager, right, true);
            if !right {
                let fault = if event.token.is_empty() { LoginFault::NoToken } else { LoginFault::Token };
                return verdict(ctx, event.conn, ConnectVerdict::Refused(fault));
            }
            let index = self.entry(&event.uid);
            return self.register(ctx, index, &event, 0, None);
        }
        let slot = slot_of(&event.uid, ctx.config.slots);
        let check = ctx.config.token_auth && ctx.config.hooks.token_check.is_none();
        if !slots.leads(slot) {
            return verdict(ctx, event.conn, ConnectVerdict::Unavailable);
        }
        let device = check.then(|| keys::device(slot, &event.uid, event.device_flag));
        // Whoever is wrong again and again costs no reading.
        if let Some(row) = device.as_ref().and_then(|key| slots.resident(slot, key))
            && let Some(Err(fault)) = judge(row.as_ref(), &event)
        {
            return verdict(ctx, event.conn, ConnectVerdict::Refused(explain(slots, slot, &event, fault)));
        }
        self.read_rows(ctx, slots, event, device);
    }

    /// Reads what decides: the user's record, the row of the device, and, of a visitor, whether any device has a token.
    fn read_rows(&mut self, ctx: &mut Ctx, slots: &mut Slots, event: Box<ConnectEvent>, device: Option<Bytes>) {
        if self.auths.len() >= limits::LOGINS_MAX {
            return verdict(ctx, event.conn, ConnectVerdict::Unavailable);
        }
        let index = self.entry(&event.uid);
        let slot = slot_of(&event.uid, ctx.config.slots);
        let check = device.is_some();
        let get = |key| Query::Get { family: Family::Meta, key };
        // The record is read past what is kept in memory: few have one.
        let record = get(keys::record(slot, &person(&event.uid)));
        // The device's row is kept from here on, if it is not there already: a token that changes meanwhile counts.
        let missing = device.filter(|key| slots.begin_read(slot, key));
        let others = (check && kind::is_visitor(&event.uid)).then(|| {
            let (from, to) = keys::devices_range(slot, &event.uid);
            Query::Range { family: Family::Meta, from, to, rows_max: 1, bytes_max: 1, reverse: false }
        });
        let auth = self.next_auth;
        self.next_auth += 1;
        let loads_device = missing.is_some();
        let queries = core::iter::once(record).chain(missing.map(get)).chain(others);
        if ctx.config.hooks.token_check.is_some() {
            let ConnectEvent { uid, token, device_id, device_flag, .. } = (*event).clone();
            let check = Box::new(TokenCheck { uid, token, device_id, device_flag });
            ctx.ask_shard(ctx.me(), Question::Token { back: ctx.here(auth), check });
        } else {
            ctx.load(LoadWaiter::UserAuth(auth), queries);
        }
        self.auths_of.insert((index, event.conn, auth));
        self.auths.insert(auth, Auth { user: index, event, check, level: 0, loads_device, newer: None, gone: false });
    }

    /// The back end has judged a token. Whether its user is banned is still for the record to say.
    pub fn on_token(&mut self, ctx: &mut Ctx, number: u64, level: Result<u8, ConnectVerdict>) {
        let Some(auth) = self.auths.get_mut(&number) else { return };
        let (index, conn, uid) = (auth.user, auth.event.conn, &auth.event.uid);
        match level {
            Ok(level) => {
                auth.level = if kind::is_visitor(uid) { 0 } else { level };
                let key = keys::record(ctx.home(uid).slot, &person(uid));
                return ctx.load(LoadWaiter::UserAuth(number), [Query::Get { family: Family::Meta, key }]);
            }
            Err(_) if auth.gone => {}
            Err(no) => verdict(ctx, conn, no),
        }
        self.auths.remove(&number);
        self.auths_of.remove(&(index, conn, number));
        self.retire(index);
    }

    /// The rows of a CONNECT were read; `None` = the store could not.
    pub fn on_auth_row(&mut self, ctx: &mut Ctx, slots: &mut Slots, auth: u64, found: Option<Vec<Found>>) {
        let Some(auth_done) = self.auths.remove(&auth) else {
            return;
        };
        let index = auth_done.user;
        self.auths_of.remove(&(index, auth_done.event.conn, auth));
        let decided = decide(ctx, slots, &auth_done, found);
        let event = &auth_done.event;
        match decided {
            _ if auth_done.gone => {}
            Ok((level, flags)) => self.register(ctx, index, event, level, Some(flags.send_ban)),
            Err(ConnectVerdict::Refused(fault)) => {
                let fault = explain(slots, slot_of(&event.uid, ctx.config.slots), event, fault);
                verdict(ctx, event.conn, ConnectVerdict::Refused(fault));
            }
            Err(other) => verdict(ctx, event.conn, other),
        }
        if self.slab.contains(index as usize) {
            self.retire(index);
        }
    }

    /// If the connection's login is under way, it comes to nothing.
    pub(super) fn abandon(&mut self, index: u32, conn: ConnRef) {
        for (.., number) in self.auths_of.range((index, conn, 0)..=(index, conn, u64::MAX)) {
            self.auths.entry(*number).and_modify(|auth| auth.gone = true);
        }
    }

    /// The same of all these logins. Their owners send them again.
    pub(super) fn abandon_all(&mut self, which: impl Fn(&ConnectEvent) -> bool) {
        self.confirming.retain(|_, (_, event)| !which(event));
        self.auths.values_mut().for_each(|auth| auth.gone |= which(&auth.event));
    }

    /// Devices were signed out: what the back end says of their tokens may be older than that. They come again, and it is asked anew.
    pub(super) fn doubt_tokens(&mut self, ctx: &mut Ctx, uid: &Text, flags: &[u8]) {
        let Some(index) = self.by_uid.get(uid).filter(|_| ctx.config.hooks.token_check.is_some()) else { return };
        for number in self.auths_of(*index).collect::<Vec<_>>() {
            if let Some(auth) = self.auths.get_mut(&number).filter(|a| !a.gone && flags.contains(&a.event.device_flag))
            {
                auth.gone = true;
                verdict(ctx, auth.event.conn, ConnectVerdict::Unavailable);
            }
        }
    }

    /// Logins of a user that are under way.
    pub(super) fn auths_of(&self, index: u32) -> impl Iterator<Item = u64> {
        let first = ConnRef { shard: ShardAddr(0), who: ConnId(0) };
        self.auths_of.range((index, first, 0)..).take_while(move |(of, ..)| *of == index).map(|(.., auth)| *auth)
    }
}

/// What the rows say: the token first, then whether the user is banned. The level of the device, and the flags of the user.
fn decide(
    ctx: &Ctx,
    slots: &mut Slots,
    auth: &Auth,
    found: Option<Vec<Found>>,
) -> Result<(u8, ChannelFlags), ConnectVerdict> {
    let event = &auth.event;
    let mut found = found.unwrap_or_default().into_iter();
    let mut point = || found.next()?.into_row().ok();
    let record = point();
    let loaded = if auth.loads_device { point() } else { None };
    let unreadable = record.is_none() || auth.loads_device && loaded.is_none();
    let mut level = auth.level;
    if auth.check {
        let slot = slot_of(&event.uid, ctx.config.slots);
        if ctx.mutant(Mutant::RowsKeptOfUnreadable) && unreadable {
            return Err(ConnectVerdict::Unavailable);
        }
        // Always asked: it also lets go of the row.
        let row = slots.read_done(slot, &keys::device(slot, &event.uid, event.device_flag), loaded);
        if unreadable {
            return Err(ConnectVerdict::Unavailable);
        }
        // Of a visitor: whether any device has a token.
        let guarded = found.next().and_then(|page| page.into_page().ok()).map(|(rows, _)| !rows.is_empty());
        let guarded = ctx.plant(Mutant::VisitorTokenOptional, guarded, guarded.map(|_| false));
        level = match (judge(row.as_ref(), event), guarded) {
            (Some(judged), _) => judged.map_err(ConnectVerdict::Refused)?,
            (None, Some(false)) => 0,
            (None, Some(true)) => return Err(ConnectVerdict::Refused(unregistered(event))),
            (None, None) => return Err(ConnectVerdict::Unavailable),
        };
    }
    let flags = match (auth.newer, record.flatten().map(|r| ChannelRecord::decode(&r))) {
        _ if unreadable => return Err(ConnectVerdict::Unavailable),
        (Some(flags), _) => flags,
        (None, None) => ChannelFlags::default(),
        (None, Some(Ok(record))) => record.flags,
        (None, Some(Err(_))) => return Err(ConnectVerdict::Unavailable),
    };
    if flags.ban { Err(ConnectVerdict::Refused(LoginFault::Banned)) } else { Ok((level, flags)) }
}

/// What the row of its device says of a login: the device's level. `None`: there is no row, and a visitor may not need one.
fn judge(row: Option<&Bytes>, event: &ConnectEvent) -> Option<Result<u8, LoginFault>> {
    let visitor = kind::is_visitor(&event.uid);
    match row.map(Device::decode) {
        None if visitor => None,
        Some(Ok(device)) if is_token(&device.token, &event.token) => Some(Ok(if visitor { 0 } else { device.level })),
        // A token that was taken back leaves its row: whoever signed out stays out, visitors too.
        Some(Ok(device)) if !device.token.is_empty() && !event.token.is_empty() => Some(Err(LoginFault::Token)),
        _ => Some(Err(unregistered(event))),
    }
}

fn unregistered(event: &ConnectEvent) -> LoginFault {
    if event.token.is_empty() { LoginFault::NoToken } else { LoginFault::NoneRegistered(event.device_flag) }
}

/// Says so if a wrong token is that of another kind of device of the user, the most common mistake of back ends. Only what is in memory
/// is looked at: being wrong costs no reading.
fn explain(slots: &Slots, slot: SlotId, event: &ConnectEvent, fault: LoginFault) -> LoginFault {
    let announced = event.device_flag;
    let has_it = |flag: &u8| {
        let row = slots.resident(slot, &keys::device(slot, &event.uid, *flag)).flatten();
        let device = row.and_then(|row| Device::decode(&row).ok());
        *flag != announced && device.is_some_and(|device| is_token(&device.token, &event.token))
    };
    let registered = if fault.is_wrong_token() { (0..=DEVICE_FLAG_PC).find(has_it) } else { None };
    registered.map_or(fault, |registered| LoginFault::OtherFlag { announced, registered })
}

/// Compares in constant time: how long it takes tells no more than the length. The empty token is none.
fn is_token(right: &Text, given: &Text) -> bool {
    !right.is_empty() && bool::from(right.as_bytes().ct_eq(given.as_bytes()))
}
