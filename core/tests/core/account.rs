//! Tests the ending of devices and the deletion of accounts (docs/guide/account.md).

use crate::jwt::{complete_hook, connack, issue, valid};
use crate::receipts::{erase, row_count};
use crate::support::{Node, SECOND, config, connect_frame};
use wukong_core::api::account::*;
use wukong_core::api::auth::{Authenticate, Credential, JwtClaims};
use wukong_core::api::notifications::{NotificationTarget, RegisterTarget};
use wukong_core::api::retention::{ReadAppliedIndex, RowSubject};
use wukong_core::api::{ApiResponse, ProfilePatch, ReadChannel, SetSendBan, SetToken, SetUserProfile};
use wukong_core::config::FeatureLevels;
use wukong_core::error::{ErrorCode, JwtError, LoginError, Refusal};
use wukong_core::ids::channel::person_key;
use wukong_core::ids::{SlotId, slot_of};
use wukong_core::store::Family;
use wukong_core::store::keys::table;
use wukong_core::tables::users::logouts::REVOKED_JWTS_MAX;
use wukong_core::{CloseReason, ShardConfig};
use wukong_proto::ReasonCode;

const REVOKED: Option<LoginError> = Some(LoginError::Jwt(JwtError::Revoked));

fn node() -> Node {
    Node::new(ShardConfig { token_auth: true, jwt_login: true, ..config(1) })
}

/// Returns the claims of a JWT that was issued `age_ms` ago.
fn jwt(n: &Node, age_ms: u64) -> JwtClaims {
    JwtClaims { issued_ms: n.now.wall.0 - age_ms, ..issue(n) }
}

/// Logs Ann in, and returns whether the server has accepted her.
fn log_in(n: &mut Node, conn: u64, device: &str, claims: JwtClaims) -> bool {
    n.open(0, conn);
    n.send_bytes(conn, &connect_frame("ann", device, "eyJ.claims.signature"));
    complete_hook(n, valid(claims));
    connack(n, conn) == Some(ReasonCode::SUCCESS)
}

fn registration(device: &str, device_flag: Option<u8>) -> RegisterTarget {
    let target = NotificationTarget { device_id: device.into(), address: device.into(), device_flag, ..<_>::default() };
    RegisterTarget { uid: "ann".into(), target, login_index: None }
}

fn register(n: &mut Node, device: &str, JwtClaims { issued_ms, device_flag, .. }: JwtClaims) {
    let token = LoginToken::Jwt(JwtId { issued_ms, device_flag });
    n.request(RegisterTargetAsUser { register: registration(device, device_flag), token });
}

fn register_stored(n: &mut Node, device: &str, flag: u8) {
    n.request(RegisterTargetAsUser { register: registration(device, Some(flag)), token: LoginToken::Stored });
}

fn set_token(n: &mut Node, token: &str, device_flag: u8) {
    n.request(SetToken { uid: "ann".into(), token: token.into(), device_flag, device_level: 0 });
}

pub fn end(device: &str) -> EndDevice {
    EndDevice { uid: "ann".into(), device_id: device.into(), issued_ms: None }
}

/// Returns the device of each connection, and then that of each registration with a `+`.
fn logins(n: &mut Node) -> String {
    let name = |login: DeviceLogin| format!("{}{}", if login.platform.is_some() { "+" } else { "" }, login.device_id);
    Vec::from_iter(n.request(ListLogins { uid: "ann".into() }).into_iter().map(name)).join(" ")
}

fn authenticate(n: &mut Node, claims: JwtClaims) -> Option<LoginError> {
    n.request(Authenticate { uid: "ann".into(), credential: Credential::Jwt(claims) })
}

fn accepts_stored(n: &mut Node, token: &str, device_flag: u8) -> bool {
    let credential = Credential::Stored { token: token.into(), device_flag };
    n.request(Authenticate { uid: "ann".into(), credential }).is_none()
}

#[test]
fn ended_jwt_is_unusable_under_any_name_and_after_a_crash() {
    let mut n = node();
    let [older, stolen, newer] = [3_000, 2_000, 1_000].map(|age_ms| jwt(&n, age_ms));
    for (conn, device, claims) in [(1, "old", older), (2, "thief", stolen), (3, "alias", stolen), (4, "new", newer)] {
        assert!(log_in(&mut n, conn, device, claims));
        register(&mut n, device, claims);
    }
    assert_eq!(logins(&mut n), "old thief alias new +old +thief +alias +new");
    n.request(end("thief"));
    assert_eq!(logins(&mut n), "old new +old +new");
    n.advance(3 * SECOND);
    let kicked = Some(&CloseReason::Kicked);
    assert_eq!([1, 2, 3, 4].map(|conn| n.closed.get(&conn)), [None, kicked, kicked, None]);
    assert_eq!(n.call(end("thief")), ApiResponse::Refused(ErrorCode::DeviceNotFound.into()));

    let n = &mut n.crash_and_restart();
    assert_eq!([older, stolen, newer].map(|claims| authenticate(n, claims)), [None, REVOKED, None]);
    assert!(!log_in(n, 5, "thief", stolen));
    // The runtime has checked the token of this request before the revocation.
    register(n, "late", stolen);
    assert_eq!(logins(n), "+old +new");
}

#[test]
fn thief_with_the_name_of_the_owner_can_be_ended_alone_or_with_the_owner() {
    let mut n = node();
    let [stolen, own] = [2_000, 1_000].map(|age_ms| jwt(&n, age_ms));
    assert!(log_in(&mut n, 1, "phone", own));
    register(&mut n, "phone", stolen);
    for (issued_ms, remaining, own_error) in [(Some(stolen.issued_ms), "phone", None), (None, "", REVOKED)] {
        let n = &mut n.clone();
        n.request(EndDevice { issued_ms, ..end("phone") });
        assert_eq!(logins(n), remaining);
        assert_eq!([stolen, own].map(|claims| authenticate(n, claims)), [REVOKED, own_error]);
    }
}

#[test]
fn full_list_of_revoked_jwts_ends_only_older_ones() {
    let n = &mut node();
    let [oldest, newest] = [9_000_000, 0].map(|age_ms| jwt(n, age_ms));
    assert!(log_in(n, 1, "oldest", oldest));
    register(n, "oldest", oldest);
    // The first of these is more than an hour older than the others.
    let ended = Vec::from_iter([8_000_000].into_iter().chain(1..=REVOKED_JWTS_MAX as u64).map(|age_ms| jwt(n, age_ms)));
    for claims in &ended {
        assert_eq!(logins(n), "oldest +oldest");
        register(n, "thief", *claims);
        n.request(end("thief"));
    }
    assert_eq!(logins(n), "");
    assert!(ended.iter().all(|claims| authenticate(n, *claims) == REVOKED));
    assert_eq!([oldest, newest].map(|claims| authenticate(n, claims)), [REVOKED, None]);
}

#[test]
fn ending_a_device_with_a_stored_token_logs_out_its_type() {
    let mut n = node();
    set_token(&mut n, "app", 0);
    set_token(&mut n, "web", 1);
    n.open(0, 1);
    n.send_bytes(1, &connect_frame("ann", "phone", "app"));
    register_stored(&mut n, "tablet", 0);
    register_stored(&mut n, "browser", 1);
    assert_eq!(logins(&mut n), "phone +tablet +browser");
    n.request(end("phone"));
    assert_eq!(logins(&mut n), "+browser");
    let n = &mut n.crash_and_restart();
    assert_eq!([accepts_stored(n, "app", 0), accepts_stored(n, "web", 1)], [false, true]);
}

#[test]
fn registration_ends_when_its_stored_token_is_replaced() {
    let n = &mut node();
    set_token(n, "first", 1);
    register_stored(n, "stolen", 1);
    register_stored(n, "app", 0);
    n.request(registration("backend", Some(1)));
    set_token(n, "first", 1);
    assert_eq!(logins(n), "+stolen +app +backend");
    let login_index = Some(n.request(ReadAppliedIndex { slot: slot_of("ann", n.config.slots) }));
    set_token(n, "second", 1);
    let register = RegisterTarget { login_index, ..registration("late", Some(1)) };
    n.request(RegisterTargetAsUser { register, token: LoginToken::Stored });
    register_stored(n, "new", 1);
    assert_eq!(logins(n), "+app +backend +new");
}

fn pending_deletions(n: &mut Node) -> Vec<PendingDeletion> {
    let slots = (0..n.config.slots).map(SlotId);
    slots.flat_map(|slot| n.request(ListAccountDeletions { slot })).map(|(_, deletion)| deletion).collect()
}

#[test]
fn deletion_bans_at_once_and_stays_pending_until_it_is_finished() {
    let mut n = node();
    let claims = jwt(&n, 0);
    assert!(log_in(&mut n, 1, "phone", claims));
    register(&mut n, "phone", claims);
    let patch = ProfilePatch { name: Some("Zelda".into()), ..ProfilePatch::default() };
    n.request(SetUserProfile { uid: "ann".into(), patch, by_backend: false });
    let channel = person_key(&"ann".into());
    n.request(SetSendBan { channel: channel.clone(), send_ban: true, expected_version: None });
    let name_rows = |n: &Node| {
        let rows = n.disk.0.iter().filter(|((family, _), _)| *family == Family::Meta);
        let has_name = |bytes: &[u8]| bytes.windows(5).any(|part| part.eq_ignore_ascii_case(b"Zelda"));
        rows.filter(|((_, key), row)| has_name(key) || has_name(row)).count()
    };
    assert_eq!(name_rows(&n), 3, "the profile, the directory's entry and its term");

    n.request(DeleteAccount { uid: "ann".into() });
    assert_eq!(logins(&mut n), "");
    let n = &mut n.crash_and_restart();
    assert_eq!(authenticate(n, claims), Some(LoginError::Banned));
    assert_eq!(name_rows(n), 0);
    assert!(n.request(ReadChannel { channel }).is_some_and(|record| record.flags.send_ban));

    let [first] = pending_deletions(n)[..] else { panic!("one deletion must be pending") };
    erase(n, &RowSubject::User("ann".into()));
    assert_eq!(pending_deletions(n), [first], "an interrupted erasure must be repeated");
    n.request(DeleteAccount { uid: "ann".into() });
    n.request(FinishAccountDeletion { uid: "ann".into(), index: first.index });
    let [second] = pending_deletions(n)[..] else { panic!("the later deletion must stay pending") };
    n.request(FinishAccountDeletion { uid: "ann".into(), index: second.index });
    assert_eq!(pending_deletions(n), []);
    assert_eq!(authenticate(n, claims), Some(LoginError::Banned));
}

#[test]
fn level_1_replaces_tokens_but_neither_ends_devices_nor_deletes_accounts() {
    let n = &mut Node::new(ShardConfig { levels: FeatureLevels { supported: 2, stored: 1, initial: 1 }, ..config(1) });
    set_token(n, "first", 1);
    set_token(n, "second", 1);
    assert_eq!(row_count(n, table::REVOCATIONS), 0);
    let too_low = ApiResponse::Refused(Refusal::FeatureLevelTooLow { required: 2, active: 1 });
    assert_eq!(n.call(end("phone")), too_low);
    assert_eq!(n.call(DeleteAccount { uid: "ann".into() }), too_low);
}

#[test]
fn ending_a_registration_without_a_token_and_a_type_logs_out_all_types() {
    let n = &mut node();
    let claims = jwt(n, 1_000);
    set_token(n, "desktop", 2);
    n.request(registration("phone", None));
    n.request(end("phone"));
    assert_eq!((authenticate(n, claims), accepts_stored(n, "desktop", 2)), (REVOKED, false));
}
