//! Tests logins with a JWT (docs/guide/jwt.md). `tests/external/sdk/jose.rs` covers all algorithms.

use rustix::process::Signal;
use serde_json::{Value, json};
use std::fs;
use std::io::Write;
use std::net::TcpStream;
use std::time::Instant;
use wukong_client::{ConnectError, Login};
use wukong_tests::support::hooks::receiver::Reply;
use wukong_tests::support::hooks::{World, base64, with_fields, wukongim};
use wukong_tests::support::jwt::*;
use wukong_tests::support::{Api, Cluster, JsonClient, Options, Server, TempDir, run_in_parallel, wait_until};

fn options() -> Options {
    Options::default().arg(FLAG)
}

fn ann_with(changes: Value) -> Value {
    with_fields(&claims("ann"), changes)
}

fn post(server: &Server, path: &str, body: &Value) {
    let response = server.api().post(path, body);
    assert_eq!(response.status, 200, "{path}: {}", response.body);
}

#[test]
fn jwts_and_stored_tokens_work_side_by_side() {
    let server = Server::start(options());
    let largest = sign(&ann_with(json!({"roles": "r".repeat(12_168)})), SECRET);
    assert!(largest.len() > 16_380);
    assert_rejected(&server, "ann", &format!("{largest}more"), "invalid_fields");
    server.wait_for_log("the token is longer than 16384 bytes");
    log_in(&server, "ann", &largest).unwrap();
    JsonClient::connect(&server.ws(), &Login { token: largest, ..Login::new("ann") }).unwrap();
    for (token, reason) in [("plain".to_owned(), "wrong_token"), (forged_token("bob"), "jwt_signature")] {
        assert_rejected(&server, "bob", &token, reason);
        server.api().set_token("bob", &token, 0);
        log_in(&server, "bob", &token).unwrap();
    }
    assert!(!server.log().contains(SECRET) && !server.log().contains("eyJ"));
}

#[test]
fn each_invalid_jwt_has_a_specific_reason() {
    let server = Server::start(options());
    let signed = |changes| sign(&ann_with(changes), SECRET);
    for (token, reason) in [
        (expired_token("ann"), "jwt_expired"),
        (token("bob"), "jwt_subject"),
        (encode(&json!({"alg": "none"}), &claims("ann"), |_| ""), "jwt_malformed"),
        (encode(&json!({"alg": "HS256"}), &claims("ann"), |_| ""), "jwt_signature"),
        (sign(&json!({"sub": "ann", "iat": now()}), SECRET), "jwt_claims"),
        (sign(&json!({"sub": "ann", "exp": now() + 3600}), SECRET), "jwt_claims"),
        (signed(json!({"iat": now() * 1000})), "jwt_not_yet_valid"),
        (signed(json!({"nbf": now() + 1800})), "jwt_not_yet_valid"),
        (signed(json!({"aud": "billing"})), "jwt_audience"),
        (signed(json!({"device_flag": 1})), "jwt_device_flag"),
    ] {
        assert_rejected(&server, "ann", &token, reason);
    }
    server.wait_for_log("the JWT has expired");
}

#[test]
fn configured_audience_and_issuer_are_required() {
    let server = Server::start(options().arg("--login-jwt-audience=chat,im").arg("--login-jwt-issuer=us"));
    log_in(&server, "ann", &sign(&ann_with(json!({"aud": ["shop", "im"], "iss": "us"})), SECRET)).unwrap();
    for (changes, reason) in [
        (json!({"iss": "us"}), "jwt_audience"),
        (json!({"aud": "shop", "iss": "us"}), "jwt_audience"),
        (json!({"aud": "chat"}), "jwt_issuer"),
        (json!({"aud": "chat", "iss": "them"}), "jwt_issuer"),
    ] {
        assert_rejected(&server, "ann", &sign(&ann_with(changes), SECRET), reason);
    }
}

/// Logs out Ann, erases Bob and bans Cy. Returns each uid with its earlier token and the reason for its rejection.
fn lock_out_users(nodes: &[Server]) -> [(&'static str, String, &'static str); 3] {
    let users = [("ann", "jwt_revoked"), ("bob", "jwt_revoked"), ("cy", "banned")];
    let users = users.map(|(uid, reason)| (uid, token(uid), reason));
    let logins = users.iter().zip(nodes.iter().cycle());
    let _connections: Vec<_> = logins.map(|((uid, token, _), node)| log_in(node, uid, token).unwrap()).collect();
    post(&nodes[0], "/user/erase", &json!({"uid": "bob"}));
    post(&nodes[0], "/channel/info", &json!({"channel_id": "cy", "channel_type": 1, "ban": 1}));
    post(&nodes[0], "/user/device_quit", &json!({"uid": "ann", "device_flag": -1}));
    let issued_at_once = token("ann");
    assert_eq!(nodes[0].api().post("/user/onlinestatus", &json!(["ann", "bob", "cy"])).json(), json!([]));
    for node in nodes {
        users.iter().for_each(|(uid, token, reason)| assert_rejected(node, uid, token, reason));
        log_in(node, "ann", &issued_at_once).unwrap();
    }
    users
}

#[test]
fn logout_erasure_and_ban_survive_a_crash() {
    let mut server = Server::start(options());
    let users = lock_out_users(std::slice::from_ref(&server));
    server.restart();
    users.iter().for_each(|(uid, token, reason)| assert_rejected(&server, uid, token, reason));
}

#[test]
fn logout_erasure_and_ban_survive_the_loss_of_the_leader() {
    let mut cluster = Cluster::start(&options());
    cluster.operator(0).lead_all_slots();
    let users = lock_out_users(&cluster.nodes);
    cluster.nodes[0].kill9();
    for node in &cluster.nodes[1..] {
        for (uid, token, reason) in &users {
            wait_until("a new leader", || {
                let error = log_in(node, uid, token).map(drop).expect_err(uid);
                matches!(error, ConnectError::Refused(_))
            });
            assert_rejected(node, uid, token, reason);
        }
        log_in(node, "ann", &token("ann")).unwrap();
    }
}

#[test]
fn reload_replaces_secrets_and_public_keys() {
    const NEXT: &str = "the-next-secret-of-at-least-32-bytes";
    let (dir, keys) = (TempDir::new(), ["old", "new"].map(SigningKey::new));
    let (config, pem) = (dir.path().join("config.yaml"), dir.path().join("keys.pem"));
    let write = |secrets: &[&str], keys: &[SigningKey]| {
        fs::write(&config, format!("loginJwt:\n  secret: {secrets:?}\n  publicKey: {pem:?}\n  audience: chat\n"))
            .unwrap();
        fs::write(&pem, keys.iter().map(|key| key.pair.public_key_pem()).collect::<String>()).unwrap();
    };
    let claims = ann_with(json!({"aud": "chat"}));
    let old = [sign(&claims, SECRET), keys[0].sign(&claims)];
    let new = [sign(&claims, NEXT), keys[1].sign(&claims)];
    write(&[SECRET, NEXT], &keys);
    let mut server = Server::start(Options::default().arg("--config").arg(&config));

    write(&[NEXT], &[]);
    server.signal(Signal::HUP);
    server.wait_for_log("it has no PUBLIC KEY section");
    old.iter().chain(&new).for_each(|token| drop(log_in(&server, "ann", token).unwrap()));

    write(&[NEXT], &keys[1..]);
    server.signal(Signal::HUP);
    server.wait_for_log("configuration reloaded");
    old.iter().for_each(|token| assert_rejected(&server, "ann", token, "jwt_signature"));
    new.iter().for_each(|token| drop(log_in(&server, "ann", token).unwrap()));
    assert!(!server.log().contains(SECRET) && !server.log().contains(NEXT));

    // A public key must not work as an HMAC secret.
    for secret in [keys[1].pair.public_key_raw(), keys[1].pair.public_key_pem().as_bytes()] {
        assert_rejected(&server, "ann", &sign(&claims, secret), "jwt_signature");
    }
}

#[test]
fn jwks_follows_key_rotation_and_survives_an_outage() {
    let started_at = Instant::now();
    // The backend starts with an invalid response.
    let w = World::new("--login-jwt-jwks-url=http://ADDR/jwks --login-jwt-audience=chat");
    let keys = ["old", "new"].map(SigningKey::new);
    let claims = ann_with(json!({"aud": "chat"}));
    let [old, new] = keys.each_ref().map(|key| key.sign(&claims));
    let publish = |key: &SigningKey| {
        let body = json!({"keys": [{"kty": "unknown"}, {"kty": "oct", "k": "c2VjcmV0"}, key.jwk()]}).to_string();
        w.respond_with(move |_| Reply::Success(body.clone()));
    };
    // Apps sign out after a rejection, so a valid token must never get one.
    let is_accepted = |token: &str| match log_in(&w.server, "ann", token) {
        Err(ConnectError::Refused(reason)) => panic!("{reason:?}: {}", w.server.log_tail()),
        result => result.is_ok(),
    };
    w.server.wait_for_log("not a JWKS");
    publish(&keys[0]);
    wait_until("the first key", || is_accepted(&old));
    assert_rejected(&w.server, "ann", &sign(&claims, "secret"), "jwt_signature");

    w.respond_with(|_| Reply::Error);
    run_in_parallel(0..30, |_| assert!(!is_accepted(&new)));
    wait_until("a failed request", || w.server.metric("jwks_failures_total") >= 2);
    assert!(is_accepted(&old));

    publish(&keys[1]);
    wait_until("the second key", || is_accepted(&new));
    wait_until("a rejection", || matches!(log_in(&w.server, "ann", &old).unwrap_err(), ConnectError::Refused(_)));
    assert_eq!(w.server.metric("jwks_keys"), 1);
    assert!(w.calls("").len() as u64 <= 1 + started_at.elapsed().as_secs() / 2, "at most one request per 2 s");
}

#[test]
fn client_api_asks_the_backend_about_tokens_that_are_not_valid_jwts() {
    let w = World::new(&format!("{FLAG} --token-check-http-addr=http://ADDR --client-api=127.0.0.1:0"));
    w.respond_with(|call| match call.body["token"].as_str() {
        Some("error") => Reply::Error,
        token => Reply::Success(json!({"allow": token == Some("key"), "device_level": 0}).to_string()),
    });
    let api = Api::new(w.server.ready_info()["client_api"].as_str().unwrap());
    let status = |token: &str| {
        let authorization = format!("Basic {}", base64(&format!("ann:{token}")));
        api.request("POST", "/conversation/list", &[("Authorization", &authorization)], "{}").status
    };
    assert_eq!([token("ann").as_str(), "key", "wrong", "error"].map(status), [200, 200, 401, 503]);
    assert_eq!(w.calls("user.check_token").len(), 3);
    post(&w.server, "/channel/info", &json!({"channel_id": "ann", "channel_type": 1, "ban": 1}));
    assert_eq!(status("key"), 403);
}

#[test]
fn unverified_requests_cause_few_token_checks_even_if_they_disconnect() {
    let flags = "--token-check-http-addr=http://ADDR --token-check-timeout=5s --client-api=127.0.0.1:0";
    let w = World::new(&format!("{FLAG} {flags}"));
    w.respond_with(|_| Reply::NoResponse);
    let (addr, started_at) = (w.server.ready_info()["client_api"].as_str().unwrap().to_owned(), Instant::now());
    let start_request = |n: usize| {
        let pair = base64(&format!("user{n}:guess"));
        let head = format!("POST /conversation/list HTTP/1.1\r\nHost: x\r\nAuthorization: Basic {pair}\r\n\r\n");
        let mut stream = TcpStream::connect(&addr).unwrap();
        stream.write_all(head.as_bytes()).unwrap();
        stream
    };
    let (checks, bearer) = (|| w.calls("user.check_token").len() as u64, format!("Bearer {}", token("ann")));
    for _ in 0..3 {
        let _streams: Vec<_> = (0..100).map(start_request).collect();
        wait_until("the token checks", || checks() >= 64);
        let response = Api::new(&addr).request("POST", "/conversation/list", &[("Authorization", &bearer)], "{}");
        assert_eq!(response.status, 200);
    }
    assert!(checks() <= 64 * (1 + started_at.elapsed().as_secs() / 5), "at most 64 calls per timeout");
}

#[test]
fn unsafe_settings_are_rejected() {
    for (flag, expected) in [
        ("--login-jwt-secret=sesame", "has 6 bytes"),
        ("--login-jwt-jwks-url=https://127.0.0.1/jwks", "needs loginJwt.audience"),
        ("--login-jwt-audience=chat", "has no key"),
    ] {
        let (code, output) = wukongim(&format!("config {flag}"), &[]);
        assert!(code != 0 && output.contains(expected) && !output.contains("sesame"), "{flag}: {output}");
    }
}
