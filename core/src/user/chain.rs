//! The checks that a CONNECT passes on the user authority (semantics 3.2).
//!
//! [`PRECHECK_CHAIN`] runs before the user's rows are loaded, and [`AUTHENTICATE_CHAIN`] after that. Each chain is one
//! handler in the metrics. `login.rs` does the waiting in between. The manager has no rows, and passes neither chain.

use super::jwt::{self, JwtState};
use super::limits;
use super::login::{LoginRows, PendingLogin};
use super::sessions::AcceptedCredential;
use crate::config::TokenSource;
use crate::ctx::Ctx;
use crate::error::{JwtError, LoginError};
use crate::ids::{SlotId, kind};
use crate::pools::Queue;
use crate::shard_msg::{ConnectEvent, ConnectVerdict};
use crate::slot::Slots;
use crate::store::keys;
use crate::store::lists::{ChannelFlags, ChannelRecord};
use crate::store::rows::{Device, RowFormat};
use bytes::Bytes;
use subtle::ConstantTimeEq;
use wukong_proto::Text;

/// The highest device flag that clients use (0 is app, 1 is web, 2 is PC).
const DEVICE_FLAG_PC: u8 = 2;

/// Checks a CONNECT without the user's rows.
type PrecheckStage = fn(&mut Ctx, &mut NewLogin<'_>) -> Result<(), ConnectVerdict>;

/// The stages that a CONNECT passes before the load, in order.
const PRECHECK_CHAIN: &[PrecheckStage] = &[select_token_source, check_leadership, check_cached_token, check_capacity];

/// Checks a CONNECT against the user's rows.
type AuthenticateStage = fn(&Ctx, &mut LoadedLogin<'_>) -> Result<(), ConnectVerdict>;

/// The stages that a CONNECT passes after the load, in order.
const AUTHENTICATE_CHAIN: &[AuthenticateStage] = &[check_jwt, check_rows_readable, check_stored_token, check_ban];

/// The input of the stages of [`PRECHECK_CHAIN`].
pub(super) struct NewLogin<'a> {
    pub event: &'a ConnectEvent,
    pub jwt: JwtState,
    pub slots: &'a Slots,
    /// The user's slot.
    pub slot: SlotId,
    /// The number of logins on this shard that wait for their rows or token check.
    pub logins_in_flight: usize,
    /// The key of the device row, which [`select_token_source`] sets if the token must match that row.
    pub device: Option<Bytes>,
}

/// The input of the stages of [`AUTHENTICATE_CHAIN`].
struct LoadedLogin<'a> {
    login: &'a PendingLogin,
    rows: &'a LoginRows,
    /// The result so far.
    accepted: AcceptedLogin,
}

/// The properties of a login that has passed all stages.
pub(super) struct AcceptedLogin {
    /// The device level.
    pub level: u8,
    /// The flags in the user's record.
    pub flags: ChannelFlags,
    /// The credential to record. `None` unless the login uses a JWT or is anonymous.
    pub credential: Option<AcceptedCredential>,
}

/// Runs [`PRECHECK_CHAIN`] until a stage rejects the login. Returns [`NewLogin::device`].
pub(super) fn precheck(ctx: &mut Ctx, mut input: NewLogin<'_>) -> Result<Option<Bytes>, ConnectVerdict> {
    PRECHECK_CHAIN.iter().try_for_each(|stage| stage(ctx, &mut input))?;
    Ok(input.device)
}

/// Runs [`AUTHENTICATE_CHAIN`] until a stage rejects the login.
pub(super) fn authenticate(ctx: &Ctx, login: &PendingLogin, rows: &LoginRows) -> Result<AcceptedLogin, ConnectVerdict> {
    let accepted = AcceptedLogin { level: login.level, flags: ChannelFlags::default(), credential: None };
    let mut input = LoadedLogin { login, rows, accepted };
    AUTHENTICATE_CHAIN.iter().try_for_each(|stage| stage(ctx, &mut input))?;
    Ok(input.accepted)
}

/// Decides whether the token must match the device row.
fn select_token_source(ctx: &mut Ctx, input: &mut NewLogin<'_>) -> Result<(), ConnectVerdict> {
    let event = input.event;
    // During a rolling restart, the owner's node may check tokens while this node does not. The connection outlives the
    // restart of this node, so it must not be accepted unchecked.
    let check_token = match (ctx.config.token_source(), event.token_source) {
        _ if matches!(input.jwt, JwtState::Valid(_)) => false,
        (TokenSource::Stored, _) | (TokenSource::Unchecked, TokenSource::Stored) => true,
        (TokenSource::Backend, _) | (TokenSource::Unchecked, TokenSource::Unchecked) => false,
        (TokenSource::Unchecked, TokenSource::Backend) => return Err(ConnectVerdict::Unavailable),
    };
    input.device = check_token.then(|| keys::device(input.slot, &event.uid, event.device_flag));
    Ok(())
}

fn check_leadership(_: &mut Ctx, input: &mut NewLogin<'_>) -> Result<(), ConnectVerdict> {
    if input.slots.leads(input.slot) { Ok(()) } else { Err(ConnectVerdict::Unavailable) }
}

/// Rejects a token that does not match the cached device row, so that repeated failed logins cause no disk reads.
fn check_cached_token(_: &mut Ctx, input: &mut NewLogin<'_>) -> Result<(), ConnectVerdict> {
    if let Some(row) = input.device.as_ref().and_then(|key| input.slots.cached_row(input.slot, key))
        && let Some(Err(ConnectVerdict::Refused(error))) = check_device_token(row.as_ref(), input.event)
    {
        return Err(ConnectVerdict::Refused(refine_login_error(input.slots, input.slot, input.event, error)));
    }
    Ok(())
}

fn check_capacity(ctx: &mut Ctx, input: &mut NewLogin<'_>) -> Result<(), ConnectVerdict> {
    ctx.record_queue(Queue::Logins, input.logins_in_flight, None);
    let is_full = input.logins_in_flight >= limits::logins_max(input.event.token.len());
    if is_full { Err(ConnectVerdict::Unavailable) } else { Ok(()) }
}

/// Rejects a valid JWT that a forced logout has revoked. Otherwise takes the device level from its claims.
fn check_jwt(ctx: &Ctx, input: &mut LoadedLogin<'_>) -> Result<(), ConnectVerdict> {
    let PendingLogin { event, jwt: JwtState::Valid(claims), .. } = input.login else { return Ok(()) };
    let logouts = input.rows.token_row.as_ref();
    if jwt::is_revoked(logouts, claims).map_err(|_| ConnectVerdict::Unavailable)? {
        return Err(ConnectVerdict::Refused(LoginError::Jwt(JwtError::Revoked)));
    }
    input.accepted.level = u8::from(claims.device_level == 1 && !kind::is_visitor(&event.uid));
    input.accepted.credential = Some(AcceptedCredential::for_jwt(ctx, &event.token, claims));
    Ok(())
}

fn check_rows_readable(_: &Ctx, input: &mut LoadedLogin<'_>) -> Result<(), ConnectVerdict> {
    if input.rows.is_unreadable { Err(ConnectVerdict::Unavailable) } else { Ok(()) }
}

/// Checks the token against the device row, unless the user is a visitor who may log in without a token.
fn check_stored_token(_: &Ctx, input: &mut LoadedLogin<'_>) -> Result<(), ConnectVerdict> {
    let LoadedLogin { login, rows, accepted } = input;
    if !login.check_token {
        return Ok(());
    }
    match (check_device_token(rows.token_row.as_ref(), &login.event), rows.is_known_visitor) {
        (Some(result), _) => accepted.level = result?,
        (None, Some(false)) if login.may_be_anonymous => accepted.credential = Some(AcceptedCredential::ANONYMOUS),
        (None, None) if login.may_be_anonymous => return Err(ConnectVerdict::Unavailable),
        (None, _) => return Err(ConnectVerdict::Refused(missing_token_error(&login.event))),
    }
    Ok(())
}

/// Reads the user's flags, and rejects a banned user.
fn check_ban(_: &Ctx, input: &mut LoadedLogin<'_>) -> Result<(), ConnectVerdict> {
    input.accepted.flags = match (input.login.updated_flags, input.rows.record.as_ref().map(ChannelRecord::decode)) {
        (Some(flags), _) => flags,
        (None, None) => ChannelFlags::default(),
        (None, Some(Ok(record))) => record.flags,
        (None, Some(Err(_))) => return Err(ConnectVerdict::Unavailable),
    };
    if input.accepted.flags.ban { Err(ConnectVerdict::Refused(LoginError::Banned)) } else { Ok(()) }
}

/// Checks the token of a CONNECT against the device row, and returns the device level on success. Returns `None` for a
/// visitor without this device row. The caller must then decide whether that visitor needs a token.
fn check_device_token(row: Option<&Bytes>, event: &ConnectEvent) -> Option<Result<u8, ConnectVerdict>> {
    let visitor = kind::is_visitor(&event.uid);
    let error = match row.map(Device::decode) {
        None if visitor => return None,
        // A client that is refused signs its user out, although the token may be valid.
        Some(Err(_)) => return Some(Err(ConnectVerdict::Unavailable)),
        Some(Ok(device)) if token_matches(&device.token, &event.token) => {
            return Some(Ok(if visitor { 0 } else { device.level }));
        }
        // Revoking a token leaves a row with an empty token. Such a row reaches the last arm, so a signed-out user
        // cannot log in, even as a visitor.
        Some(Ok(device)) if !device.token.is_empty() && !event.token.is_empty() => LoginError::WrongToken,
        _ => missing_token_error(event),
    };
    Some(Err(ConnectVerdict::Refused(error)))
}

fn missing_token_error(event: &ConnectEvent) -> LoginError {
    if event.token.is_empty() { LoginError::NoToken } else { LoginError::NoTokenRegistered(event.device_flag) }
}

/// Returns `WrongDeviceFlag` if the rejected token is registered for another device flag of the user, which is the most
/// common backend mistake. Otherwise returns `error`.
///
/// Only cached rows are checked, so a failed login causes no extra disk reads.
pub(super) fn refine_login_error(slots: &Slots, slot: SlotId, event: &ConnectEvent, error: LoginError) -> LoginError {
    let announced = event.device_flag;
    let has_matching_token = |flag: &u8| {
        let row = slots.cached_row(slot, &keys::device(slot, &event.uid, *flag)).flatten();
        let device = row.and_then(|row| Device::decode(&row).ok());
        *flag != announced && device.is_some_and(|device| token_matches(&device.token, &event.token))
    };
    let registered = if error.is_wrong_token() { (0..=DEVICE_FLAG_PC).find(has_matching_token) } else { None };
    registered.map_or(error, |registered| LoginError::WrongDeviceFlag { announced, registered })
}

/// Compares tokens in constant time, so the timing reveals only the length. An empty token never matches.
pub fn token_matches(expected: &Text, actual: &Text) -> bool {
    !expected.is_empty() && bool::from(expected.as_bytes().ct_eq(actual.as_bytes()))
}
