//! Tests the rules for JWTs (semantics 3.9). The tests play the runtime, which verifies the signature.

use crate::support::*;
use core::time::Duration;
use wukong_core::api::auth::{Authenticate, Credential, JwtClaims, RenewSession, RenewalResult};
use wukong_core::api::hooks::HookResult;
use wukong_core::api::retention::RowSubject;
use wukong_core::api::{ApiResponse, OnlineStatus, QuitDevices, SetChannel, SetToken};
use wukong_core::config::{AccessRules, HookConfig};
use wukong_core::error::{JwtError, LoginError, Refusal};
use wukong_core::ids::channel::{MANAGER_UID, person_key};
use wukong_core::instrument::Site;
use wukong_core::store::lists::ChannelFlags;
use wukong_core::{CloseReason, Input, ShardConfig};
use wukong_proto::{Frame, ReasonCode};

const TOKEN: &str = "eyJ.claims.signature";
const HOUR_MS: u64 = 3_600_000;
const REVOKED: Option<LoginError> = Some(LoginError::Jwt(JwtError::Revoked));
const ACCEPTED: Option<ReasonCode> = Some(ReasonCode::SUCCESS);
const REJECTED: Option<ReasonCode> = Some(ReasonCode::AUTH_FAIL);

fn jwt_config() -> ShardConfig {
    ShardConfig { token_auth: true, jwt_login: true, ..config(1) }
}

/// Returns the claims of a JWT that is issued now.
pub fn issue(n: &Node) -> JwtClaims {
    let now = n.now.wall.0;
    JwtClaims { issued_ms: now, not_before_ms: now, expires_ms: now + HOUR_MS, ..JwtClaims::default() }
}

pub fn connect(n: &mut Node, conn: u64, uid: &str) {
    n.open(0, conn);
    n.send_bytes(conn, &connect_frame(uid, &format!("dev{conn}"), TOKEN));
}

pub fn complete_hook(n: &mut Node, result: HookResult) {
    let (shard, id, _) = n.hook_calls.pop_back().expect("a hook call must be pending");
    n.feed_and_run(shard, Input::HookCompleted { id, result });
}

pub fn connack(n: &mut Node, conn: u64) -> Option<ReasonCode> {
    n.take_frames(conn).iter().find_map(|frame| if let Frame::ConnAck(ack) = frame { Some(ack.reason) } else { None })
}

/// Logs in as Ann with device flag 0. `result` is the result of the verification.
fn log_in(n: &mut Node, conn: u64, result: HookResult) -> Option<ReasonCode> {
    connect(n, conn, "ann");
    complete_hook(n, result);
    connack(n, conn)
}

pub fn valid(claims: JwtClaims) -> HookResult {
    HookResult::Jwt(Box::new(claims))
}

fn authenticate(claims: JwtClaims) -> Authenticate {
    Authenticate { uid: "ann".into(), credential: Credential::Jwt(claims) }
}

/// Checks that an API request and a CONNECT both get the `expected` error.
#[track_caller]
fn assert_result(n: &mut Node, conn: u64, claims: JwtClaims, expected: Option<LoginError>) {
    assert_eq!(n.request(authenticate(claims)), expected, "{claims:?}");
    assert_eq!(log_in(n, conn, valid(claims)), expected.map(LoginError::reason).or(ACCEPTED), "{claims:?}");
}

pub fn logout(flags: &[u8]) -> QuitDevices {
    QuitDevices { uid: "ann".into(), flags: flags.to_vec() }
}

fn online(n: &mut Node) -> usize {
    n.request(OnlineStatus { uids: vec!["ann".into()] }).len()
}

#[test]
fn times_are_checked_only_at_login_if_expiry_is_off() {
    let n = &mut Node::new(ShardConfig { jwt_close_on_expiry: false, ..jwt_config() });
    let (claims, now) = (issue(n), n.now.wall.0);
    assert_result(n, 1, JwtClaims { expires_ms: now, ..claims }, Some(LoginError::Jwt(JwtError::Expired)));
    let early = JwtClaims { not_before_ms: now + 10_001, ..claims };
    assert_result(n, 2, early, Some(LoginError::Jwt(JwtError::NotYetValid)));
    assert_result(n, 3, JwtClaims { not_before_ms: now + 10_000, expires_ms: now + 1, ..claims }, None);
    n.advance(60 * SECOND);
    n.send(3, "bob", "1", "after the expiry");
    assert_eq!(n.take_acks(3)[0].0, ReasonCode::SUCCESS);
}

#[test]
fn logout_revokes_earlier_jwts_despite_erasure_and_restart() {
    let mut n = Node::new(jwt_config());
    let old = issue(&n);
    assert_result(&mut n, 1, old, None);
    n.request(logout(&[0, 1, 2]));
    assert_eq!(online(&mut n), 0);
    assert_result(&mut n, 2, old, REVOKED);
    crate::receipts::erase(&mut n, &RowSubject::User("ann".into()));
    let n = &mut n.crash_and_restart();
    assert_result(n, 3, old, REVOKED);
    assert_result(n, 4, JwtClaims { issued_ms: old.issued_ms + 1, ..old }, None);
    assert_eq!(n.request(Authenticate { uid: "bob".into(), ..authenticate(old) }), None);
}

#[test]
fn logout_of_one_device_type_spares_only_jwts_for_other_types() {
    let n = &mut Node::new(jwt_config());
    let any = issue(n);
    let [app, web] = [0, 1].map(|flag| JwtClaims { device_flag: Some(flag), ..any });
    assert_eq!(log_in(n, 1, valid(web)), REJECTED, "the CONNECT has device flag 0");
    n.request(logout(&[1]));
    assert_eq!(n.request(authenticate(web)), REVOKED);
    assert_result(n, 2, any, REVOKED);
    assert_result(n, 3, app, None);
    n.request(logout(&Vec::from_iter(0..=u8::MAX)));
    assert_result(n, 4, app, REVOKED);
}

/// A logout proposes two commands, and either can be rejected.
#[test]
fn logout_that_fails_partway_closes_revoked_connections() {
    let n = &mut Node::new(jwt_config());
    let mut partial_logouts = 0;
    for seed in 1..=200 {
        n.advance(SECOND / 10);
        let claims = issue(n);
        assert_result(n, seed.into(), claims, None);
        let instruments = n.shards[0].as_mut().expect("the shard is running").instruments();
        instruments.enable(&[seed; 32]);
        instruments.set_sites(Site::ProposalRejected.bit());
        let response = n.call(logout(&[1]));
        n.shards[0].as_mut().expect("the shard is running").instruments().set_sites(0);
        let expected = if response == ApiResponse::Refused(Refusal::Busy) { (None, 1) } else { (REVOKED, 0) };
        assert_eq!((n.request(authenticate(claims)), online(n)), expected, "{response:?}");
        partial_logouts += u32::from(response == ApiResponse::Refused(Refusal::Timeout));
        n.request(logout(&[0]));
    }
    assert!(partial_logouts > 0);
}

#[test]
fn logout_during_login_rejects_the_login() {
    let n = &mut Node::new(ShardConfig { overlay_rows_max: 0, ..jwt_config() });
    let claims = issue(n);
    // Login 1 waits for its verification. Login 2 waits for rows that were read before the logout.
    connect(n, 1, "ann");
    (n.hold_loads, n.evaluate_loads_early) = (true, true);
    assert_eq!(log_in(n, 2, valid(claims)), None);
    assert_eq!(n.call_on_shard(0, logout(&[0]).into()), None);
    while n.complete_load_at(1) {
        n.run_until_idle();
    }
    assert_eq!((n.responses.pop(), n.loads.len()), (Some(ApiResponse::Done), 1));
    n.hold_loads = false;
    complete_hook(n, valid(claims));
    assert_eq!([1, 2].map(|conn| connack(n, conn)), [REJECTED; 2]);
}

#[test]
fn logout_time_moves_back_only_after_a_large_clock_error() {
    for (error_ms, expected) in [(HOUR_MS, REVOKED), (HOUR_MS + 1, None)] {
        let n = &mut Node::new(jwt_config());
        n.now.wall.0 += error_ms;
        n.request(logout(&[0]));
        n.now.wall.0 -= error_ms;
        n.request(logout(&[0]));
        n.now.wall.0 += 1;
        assert_eq!(n.request(authenticate(issue(n))), expected);
    }
}

#[test]
fn ban_applies_until_it_is_lifted() {
    let n = &mut Node::new(jwt_config());
    for (conn, ban) in [(1, true), (2, false)] {
        n.request(SetChannel { channel: person_key(&"ann".into()), flags: ChannelFlags { ban, ..<_>::default() } });
        assert_result(n, conn, issue(n), ban.then_some(LoginError::Banned));
    }
}

#[test]
fn master_claim_replaces_other_devices() {
    let n = &mut Node::new(jwt_config());
    for (conn, device_level, expected) in [(1, 0, 1), (2, 0, 2), (3, 1, 1)] {
        assert_result(n, conn, JwtClaims { device_level, ..issue(n) }, None);
        assert_eq!(online(n), expected);
    }
}

#[test]
fn failed_verification_falls_back_to_the_stored_token() {
    let n = &mut Node::new(jwt_config());
    let (foreign, unavailable) = (HookResult::InvalidJwt(JwtError::Signature), HookResult::Unavailable("down".into()));
    assert_eq!(log_in(n, 1, foreign.clone()), REJECTED);
    assert_eq!(log_in(n, 2, unavailable.clone()), None, "apps sign out after a rejection");
    n.advance(3 * SECOND);
    complete_hook(n, unavailable.clone());
    assert_eq!(n.closed.get(&2), Some(&CloseReason::ConnectUnavailable));
    n.request(SetToken { uid: "ann".into(), token: TOKEN.into(), device_flag: 0, device_level: 0 });
    assert_eq!([log_in(n, 3, foreign), log_in(n, 4, unavailable)], [ACCEPTED; 2]);
}

#[test]
fn backend_checks_only_tokens_that_are_not_valid_jwts() {
    let hooks = HookConfig { token_check: Some(Duration::from_secs(3)), ..HookConfig::default() };
    let n = &mut Node::new(ShardConfig { hooks, ..jwt_config() });
    assert_result(n, 1, issue(n), None);
    assert_eq!(log_in(n, 2, HookResult::InvalidJwt(JwtError::Signature)), None);
    complete_hook(n, HookResult::LoggedIn { level: 0 });
    assert_eq!((connack(n, 2), n.hook_calls.len()), (ACCEPTED, 0));
}

#[test]
fn request_needs_the_stored_token_of_its_device() {
    let n = &mut Node::new(jwt_config());
    let is_accepted = |n: &mut Node, uid: &str, token: &str, device_flag| {
        let credential = Credential::Stored { token: token.into(), device_flag };
        n.request(Authenticate { uid: uid.into(), credential }).is_none()
    };
    n.request(SetToken { uid: "ann".into(), token: "t".into(), device_flag: 1, device_level: 0 });
    assert!(is_accepted(n, "ann", "t", 1));
    assert!(!is_accepted(n, "ann", "t", 0) && !is_accepted(n, "ann", "u", 1) && !is_accepted(n, "v___vstr", "", 1));
    n.request(logout(&[1]));
    assert!(!is_accepted(n, "ann", "t", 1) && !is_accepted(n, "ann", "", 1));
}

#[test]
fn connection_that_closes_during_verification_is_not_registered() {
    let n = &mut Node::new(jwt_config());
    connect(n, 1, "ann");
    n.close(1);
    complete_hook(n, valid(issue(n)));
    assert_eq!(online(n), 0);
}

#[test]
fn manager_cannot_log_in_with_a_jwt() {
    let n = &mut Node::new(jwt_config());
    connect(n, 1, MANAGER_UID);
    assert_eq!((connack(n, 1), n.hook_calls.len()), (REJECTED, 0));
}

/// Returns a request that replaces [`TOKEN`].
pub fn renewal(device_id: &str, claims: JwtClaims) -> RenewSession {
    let (previous_token, token) = (TOKEN.into(), "eyJ.new.signature".into());
    RenewSession { uid: "ann".into(), device_id: device_id.into(), previous_token, token, claims }
}

#[test]
fn only_the_renewed_connection_outlasts_its_jwt() {
    let n = &mut Node::new(jwt_config());
    let new = issue(n);
    for conn in [1, 2] {
        assert_result(n, conn, JwtClaims { expires_ms: new.issued_ms + 5000, ..new }, None);
    }
    for request in [
        renewal("", new),
        RenewSession { previous_token: "eyJ.other.signature".into(), ..renewal("dev2", new) },
        RenewSession { uid: "bob".into(), ..renewal("dev2", new) },
        renewal("dev2", JwtClaims { device_flag: Some(1), ..new }),
        renewal("dev2", JwtClaims { issued_ms: new.issued_ms - 1, ..new }),
    ] {
        assert_eq!(n.request(request.clone()), RenewalResult::NoMatch, "{request:?}");
    }
    assert_eq!([(); 2].map(|()| n.request(renewal("dev1", new))), [RenewalResult::Renewed; 2]);
    n.advance(5 * SECOND);
    assert_eq!(online(n), 2);
    n.advance(30 * SECOND);
    assert_eq!([1, 2].map(|conn| n.closed.get(&conn).copied()), [None, Some(CloseReason::TokenExpired)]);
    assert_eq!(n.take_frames(2), []);
}

#[test]
fn logout_stops_the_sends_of_every_connection_with_a_revoked_jwt() {
    let n = &mut Node::new(jwt_config());
    let any = issue(n);
    // Connection 2 replaces connection 1, which leaves the registry but stays open.
    assert_result(n, 1, any, None);
    assert_result(n, 2, JwtClaims { device_level: 1, ..any }, None);
    assert_result(n, 3, JwtClaims { device_flag: Some(0), ..any }, None);
    n.request(logout(&[1]));
    let reasons = [1, 2, 3].map(|conn| {
        n.take_frames(conn);
        n.send(conn, "bob", &conn.to_string(), "after the logout");
        n.take_acks(conn)[0].0
    });
    assert_eq!(reasons, [ReasonCode::CONNECT_KICK, ReasonCode::CONNECT_KICK, ReasonCode::SUCCESS]);
}

const VISITOR: &str = "kim___vstr";

fn log_in_anonymously(n: &mut Node, conn: u64) -> Option<ReasonCode> {
    n.open(0, conn);
    n.send_bytes(conn, &connect_frame_with_flag(7, VISITOR, "other", ""));
    connack(n, conn)
}

#[test]
fn anonymous_login_needs_the_setting_and_never_replaces_a_failed_jwt() {
    let n = &mut Node::new(ShardConfig { access: AccessRules::new(true), ..jwt_config() });
    assert_eq!(log_in_anonymously(n, 1), REJECTED);
    let n = &mut Node::new(jwt_config());
    connect(n, 1, VISITOR);
    complete_hook(n, HookResult::InvalidJwt(JwtError::Signature));
    assert_eq!([connack(n, 1), log_in_anonymously(n, 2)], [REJECTED, ACCEPTED]);
}

#[test]
fn authenticated_visitor_ends_anonymous_logins_permanently() {
    let authentications: [fn(&mut Node); 3] = [
        |n| {
            connect(n, 2, VISITOR);
            complete_hook(n, valid(issue(n)));
            assert_eq!(connack(n, 2), ACCEPTED);
        },
        |n| assert_eq!(n.request(Authenticate { uid: VISITOR.into(), ..authenticate(issue(n)) }), None),
        |n| n.request(SetToken { uid: VISITOR.into(), token: "t".into(), device_flag: 0, device_level: 0 }),
    ];
    for authenticate in authentications {
        let mut n = Node::new(jwt_config());
        assert_eq!(log_in_anonymously(&mut n, 1), ACCEPTED);
        authenticate(&mut n);
        assert!(matches!(n.take_frames(1)[..], [Frame::Disconnect(_)]));
        assert_eq!(log_in_anonymously(&mut n, 3), REJECTED);
        assert_eq!(log_in_anonymously(&mut n.crash_and_restart(), 4), REJECTED);
    }
}

#[test]
fn replaced_anonymous_connection_closes_without_delay() {
    let n = &mut Node::new(jwt_config());
    assert_eq!([1, 2].map(|conn| log_in_anonymously(n, conn)), [ACCEPTED; 2]);
    n.advance(SECOND / 10);
    assert!(n.closed.contains_key(&1) && !n.closed.contains_key(&2));
}
