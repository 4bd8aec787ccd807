//! The JWT workload, which checks the invariant `JWT`: after a ban or a forced logout is acknowledged, no node accepts
//! the user's JWT, and no node rejects a JWT without such a reason (semantics 3.9). It runs with the registers.
//!
//! The workload takes one user at a time through the [`STATES`], and authenticates through every node after each write.
//! After the logout, it also sends CONNECTs, which the login oracle checks. The times in the claims are extreme, so
//! that the expected results hold with wrong clocks too.

use super::sessions::{self, SessionWorkload};
use super::{Event, Phase, World};
use crate::state_machine::SimStateMachine;
use std::collections::BTreeMap;
use wukong_check::clock::{MS, SEC};
use wukong_check::history::sessions::{token_expiry, token_issued_ms};
use wukong_check::rng::Rng;
use wukong_core::Input;
use wukong_core::api::auth::{Authenticate, Credential, JWT_VERIFIER, JwtClaims, RenewSession, RenewalResult};
use wukong_core::api::hooks::{HookCall, HookPayload, HookResult};
use wukong_core::api::{ApiRequest, ApiResponse, QuitDevices, SetChannel};
use wukong_core::error::{JwtError, LoginError};
use wukong_core::ids::{CallId, HookId, channel};
use wukong_core::store::lists::ChannelFlags;
use wukong_proto::Text;

/// Call IDs of this workload are greater than this value.
const FIRST_CALL_ID: u64 = 1 << 45;
/// The result for [`OLD`] after each number of writes. The writes are a ban, the end of the ban, and a logout.
const STATES: [Option<LoginError>; 4] =
    [None, Some(LoginError::Banned), None, Some(LoginError::Jwt(JwtError::Revoked))];
const LOGGED_OUT: usize = STATES.len() - 1;
/// A JWT that is older than every logout.
const OLD: JwtClaims =
    JwtClaims { issued_ms: 0, not_before_ms: 0, expires_ms: u64::MAX, device_flag: None, device_level: 0 };
/// A JWT that is newer than every logout.
const NEW: JwtClaims = JwtClaims { issued_ms: u64::MAX, ..OLD };

/// The token with which a user logs in after the logout, always with the device flag 0.
const REVOKED_TOKEN: &str = "eyJ.old.jwt";
/// The reasons for which the verifier rejects a JWT.
const VERIFIER_ERRORS: [JwtError; 5] =
    [JwtError::Malformed, JwtError::Signature, JwtError::Claims, JwtError::Audience, JwtError::Issuer];

/// The progress of one user.
#[derive(Clone, Copy, Debug, Default)]
struct UserState {
    /// The number of acknowledged writes.
    confirmed: usize,
    /// The number of started writes.
    started: usize,
    /// Whether a read has succeeded.
    was_read: bool,
}

#[derive(Clone, Copy, Debug)]
enum Purpose {
    Write,
    /// The renewal with this index in the history.
    Renewal(usize),
    /// Authenticates with `claims`. The read started after `confirmed` writes.
    Read {
        claims: JwtClaims,
        confirmed: usize,
    },
}

/// The state of the backend that runs the JWT workload.
#[derive(Debug)]
pub struct JwtWorkload {
    rng: Rng,
    users: Vec<UserState>,
    /// The user and the purpose of each call without a response, by call ID.
    calls: BTreeMap<u64, (usize, Purpose)>,
    last_call_id: u64,
    pub(super) sessions: SessionWorkload,
}

impl JwtWorkload {
    pub fn new(seed: u64) -> Self {
        let rng = Rng::fork(seed, "jwt workload", 0);
        Self {
            rng,
            users: Vec::new(),
            calls: BTreeMap::new(),
            last_call_id: FIRST_CALL_ID,
            sessions: SessionWorkload::new(seed),
        }
    }
}

fn uid(user: usize) -> Text {
    Text::from(format!("jwt{user}"))
}

impl<M: SimStateMachine> World<M> {
    /// Schedules the next action, if the scenario has registers.
    pub(super) fn schedule_jwt_action(&mut self) {
        if self.scenario.registers.count > 0 {
            let delay = self.schedule_rng("jwt").around((self.scenario.run.length.0 / 30).max(SEC));
            self.schedule(delay, Event::JwtAction);
        }
    }

    /// Starts the next write, and checks a random user again, whose slot may have a new leader by now.
    pub(super) fn on_jwt_action(&mut self) {
        if self.phase != Phase::Active {
            return;
        }
        self.schedule_jwt_action();
        let nodes = self.running_nodes();
        let Some(mut rng) = self.next_action("jwt", !nodes.is_empty() && !self.is_workload_paused()) else { return };
        self.jwt.sessions.rng = Rng::new(rng.u64());
        self.jwt.rng = rng;
        let JwtWorkload { rng, users, .. } = &mut self.jwt;
        // A write without an acknowledgment could take effect after the next one, so its user gets no more writes.
        if !users
            .last()
            .is_some_and(|last| last.was_read && last.confirmed == last.started && last.started < LOGGED_OUT)
        {
            users.push(UserState::default());
        }
        let user = users.len() - 1;
        users[user].started += 1;
        let request: ApiRequest = if users[user].started == LOGGED_OUT {
            QuitDevices { uid: uid(user), flags: (0..=rng.below(2) as u8).collect() }.into()
        } else {
            let flags = ChannelFlags { ban: users[user].started == 1, ..ChannelFlags::default() };
            SetChannel { channel: channel::person_key(&uid(user)), flags }.into()
        };
        let n = *rng.pick(&nodes);
        let other = rng.below(users.len() as u64) as usize;
        self.call_jwt(n, user, Purpose::Write, request);
        self.authenticate_everywhere(other);
        if self.jwt.users.iter().any(|user| user.was_read) {
            self.run_session_action(&nodes);
        }
    }

    /// Sends the request of the newest renewal in the history.
    pub(super) fn call_renewal(&mut self, n: usize, request: RenewSession) {
        self.call_jwt(n, 0, Purpose::Renewal(self.history.renewals.len() - 1), request.into());
    }

    fn authenticate_everywhere(&mut self, user: usize) {
        for n in self.running_nodes() {
            let claims = *self.jwt.rng.pick(&[OLD, OLD, NEW]);
            let confirmed = self.jwt.users[user].confirmed;
            let request = Authenticate { uid: uid(user), credential: Credential::Jwt(claims) };
            self.call_jwt(n, user, Purpose::Read { claims, confirmed }, request.into());
        }
    }

    /// Tries to log in once at each node. The login oracle expects a rejection, because the token is not stored.
    fn connect_with_revoked_jwt(&mut self, user: usize) {
        if self.history.token_auth && !self.history.hooks.token_check {
            self.try_token_once(&uid(user), 0, &REVOKED_TOKEN.into(), &self.running_nodes());
        }
    }

    fn call_jwt(&mut self, n: usize, user: usize, purpose: Purpose, request: ApiRequest) {
        self.jwt.last_call_id += 1;
        let call = CallId(self.jwt.last_call_id);
        self.jwt.calls.insert(call.0, (user, purpose));
        self.deliver_call(n, call, request);
    }

    /// Handles the response if `call` belongs to this workload, and returns `true` in that case.
    pub(super) fn try_take_jwt_response(&mut self, call: CallId, response: &ApiResponse) -> bool {
        let Some((user, purpose)) = self.jwt.calls.remove(&call.0) else { return false };
        let state = &mut self.jwt.users[user];
        let started = state.started;
        match (purpose, response) {
            (Purpose::Write, ApiResponse::Done) if self.phase == Phase::Active => {
                state.confirmed = started;
                self.authenticate_everywhere(user);
                if started == LOGGED_OUT {
                    self.connect_with_revoked_jwt(user);
                }
            }
            (Purpose::Read { claims, confirmed }, ApiResponse::Authentication(error)) => {
                state.was_read = true;
                let expected = |writes: usize| STATES[writes].filter(|_| claims == OLD || writes != LOGGED_OUT);
                if !(confirmed..=started).any(|writes| expected(writes) == *error) {
                    let message = format!("{} got {error:?} for {claims:?} after {confirmed} writes", uid(user));
                    self.report_violation("JWT", message);
                }
                if *error == STATES[LOGGED_OUT] {
                    self.coverage.hit("revoked JWT rejected");
                }
            }
            (Purpose::Renewal(index), ApiResponse::Renewal(RenewalResult::Renewed)) => {
                self.history.renewals[index].is_confirmed = true;
                self.coverage.hit("JWT session renewed");
            }
            _ => {}
        }
        true
    }

    /// Responds with the claims if `call` is the verification of a JWT, and returns `true` in that case.
    pub(super) fn try_take_jwt_hook(&mut self, n: usize, shard: u8, id: HookId, call: &HookCall) -> bool {
        if let (JWT_VERIFIER, HookPayload::CheckToken(check)) = (call.to, &call.payload) {
            let issued_ms = token_issued_ms(&check.token);
            let (claims, rng) = match token_expiry(&check.token) {
                Some(expires_at) => {
                    (JwtClaims { issued_ms, ..sessions::claims(expires_at) }, &mut self.jwt.sessions.rng)
                }
                None => (OLD, &mut self.jwt.rng),
            };
            let delay = rng.below(20 * MS);
            // The server must reject each of these results, as it rejects the revoked claims.
            let result = match rng.below(if check.token == REVOKED_TOKEN { 4 } else { 1 }) {
                0 | 1 => HookResult::Jwt(Box::new(claims)),
                2 => HookResult::Jwt(Box::new(JwtClaims { device_flag: Some(2), ..NEW })),
                _ => HookResult::InvalidJwt(*rng.pick(&VERIFIER_ERRORS)),
            };
            let incarnation = self.incarnation(n);
            let input = Input::HookCompleted { id, result };
            self.schedule(delay, Event::Arrive { node: n, shard, incarnation, input });
        }
        call.to == JWT_VERIFIER
    }
}
