//! The checks that a CONNECT passes on the shard that owns its connection, before it is forwarded to the user
//! authority. [`crate::user::chain`] has the checks that run there.

use super::address::AddressLimiter;
use super::anonymous::AnonymousLimiter;
use super::{crypto, limits};
use crate::ctx::Ctx;
use crate::error::LoginError;
use crate::ids::channel::check_uid;
use crate::ids::kind;
use crate::network::Network;
use subtle::ConstantTimeEq;
use wukong_proto::Connect;

/// The reason why a stage rejects a CONNECT.
pub(super) enum Rejection {
    /// The login fails with this error.
    Refused(LoginError),
    /// The client's address has exceeded the login rate of anonymous visitors.
    VisitorRate,
    /// The client's address has exceeded the rate of token checks by the backend.
    TokenCheckRate,
}

/// The input of a stage.
pub(super) struct ConnectContext<'a> {
    pub connect: &'a Connect,
    /// `true` if the client uses JSON-RPC, which is not encrypted.
    pub is_json: bool,
    /// The client's address. `None` if no per-IP limit applies to it.
    pub network: Option<Network>,
    pub address_limiter: &'a mut AddressLimiter,
    pub anonymous: &'a AnonymousLimiter,
    /// The client's public key, which [`parse_client_key`] sets.
    pub client_key: Option<[u8; 32]>,
}

/// Checks a CONNECT.
type Stage = fn(&Ctx, &mut ConnectContext<'_>) -> Result<(), Rejection>;

/// The stages that a CONNECT passes on the owner shard, in order.
const CONNECT_CHAIN: &[Stage] =
    &[check_fields, parse_client_key, limit_manager_guesses, limit_visitor_logins, limit_token_checks];

/// Runs [`CONNECT_CHAIN`] until a stage rejects the CONNECT. Returns the client's public key, or `None` for JSON-RPC.
pub(super) fn run_chain(ctx: &Ctx, mut input: ConnectContext<'_>) -> Result<Option<[u8; 32]>, Rejection> {
    CONNECT_CHAIN.iter().try_for_each(|stage| stage(ctx, &mut input))?;
    Ok(input.client_key)
}

fn check_fields(_: &Ctx, input: &mut ConnectContext<'_>) -> Result<(), Rejection> {
    let connect = input.connect;
    check_uid(&connect.uid).map_err(|_| Rejection::Refused(LoginError::InvalidUid))?;
    if connect.token.len() > limits::TOKEN_MAX {
        return Err(Rejection::Refused(LoginError::TokenTooLong));
    }
    if connect.device_id.len() > limits::DEVICE_ID_MAX {
        return Err(Rejection::Refused(LoginError::DeviceIdTooLong));
    }
    Ok(())
}

fn parse_client_key(_: &Ctx, input: &mut ConnectContext<'_>) -> Result<(), Rejection> {
    input.client_key = match crypto::parse_client_key(&input.connect.client_key) {
        _ if input.is_json => None,
        Ok(key) => Some(key),
        Err(crypto::KeyError::Empty) => return Err(Rejection::Refused(LoginError::NoClientKey)),
        Err(crypto::KeyError::Invalid) => return Err(Rejection::Refused(LoginError::InvalidClientKey)),
    };
    Ok(())
}

/// Limits the wrong manager tokens per address. The user authority decides the login. The comparison here only counts
/// wrong tokens without waiting for that decision.
fn limit_manager_guesses(ctx: &Ctx, input: &mut ConnectContext<'_>) -> Result<(), Rejection> {
    let Connect { uid, token, .. } = input.connect;
    if let Some(network) = input.network.filter(|_| *uid == ctx.config.manager_uid) {
        let is_correct = ctx.config.manager_tokens().any(|known| bool::from(known.as_bytes().ct_eq(token.as_bytes())));
        if !input.address_limiter.try_manager_login(ctx.now.mono, network, is_correct) {
            return Err(Rejection::Refused(LoginError::TooManyGuesses));
        }
    }
    Ok(())
}

/// Rejects all visitors from an address that is over its rate. Only the user authority knows whether a visitor is
/// anonymous, but a login there causes hook events.
fn limit_visitor_logins(ctx: &Ctx, input: &mut ConnectContext<'_>) -> Result<(), Rejection> {
    if kind::is_visitor(&input.connect.uid)
        && input.network.is_some_and(|network| input.anonymous.is_over_login_rate(ctx.now.mono, network))
    {
        return Err(Rejection::VisitorRate);
    }
    Ok(())
}

/// Limits the calls of the backend's token check that one address can cause.
fn limit_token_checks(ctx: &Ctx, input: &mut ConnectContext<'_>) -> Result<(), Rejection> {
    if let Some(network) = input.network.filter(|_| ctx.config.hooks.token_check.is_some())
        && !input.address_limiter.try_token_check(ctx.now.mono, network)
    {
        return Err(Rejection::TokenCheckRate);
    }
    Ok(())
}
