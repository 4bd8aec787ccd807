//! Helpers and assertions that the tests of all SDKs share.

use super::user::SdkUser;
use serde_json::{Value, json};
use std::time::Duration;
use wukong_tests::support::{Options, Server, wait_for};

/// Timeout for every wait in the SDK tests. It is shorter than the 65 s after which the server resends an
/// unacknowledged RECV, so that a resend cannot hide a lost delivery.
pub const SDK_TIMEOUT: Duration = Duration::from_secs(60);

pub fn token_auth_options() -> Options {
    Options::default().env("WK_TOKENAUTHON", "true")
}

pub fn sleep(seconds: f32) {
    std::thread::sleep(Duration::from_secs_f32(seconds));
}

pub fn post_ok(server: &Server, path: &str, body: &Value) {
    let response = server.api().post(path, body);
    assert_eq!((response.status, response.json()), (200, json!({"status": 200})), "{path}");
}

/// Sends 60 messages from each user and kills the server halfway through. Then restarts the server, and waits until
/// both users have reconnected and every message has a SENDACK.
pub fn send_across_crash(server: &mut Server, users: [&SdkUser; 2], send: impl Fn(&SdkUser, &str)) {
    for n in 0..60 {
        users.iter().for_each(|user| send(user, &n.to_string()));
        sleep(0.02);
        if n == 30 {
            server.kill9();
        }
    }
    server.launch();
    for user in users {
        user.wait_for_connects(2);
        user.wait_for_all_acks();
    }
}

pub fn received_texts(user: &SdkUser) -> Vec<String> {
    user.state().received.iter().map(|r| r.text.clone()).collect()
}

/// Waits until `user` has received at least `count` messages.
pub fn wait_for_received(user: &SdkUser, count: usize) {
    wait_for("messages to arrive", SDK_TIMEOUT, || (user.state().received.len() >= count).then_some(()));
}

/// Asserts that a kicked user does not reconnect within 4 s. That is longer than any SDK waits before its first
/// reconnect attempt: the slowest, wukongimjssdk, waits 3 s.
pub fn assert_stays_disconnected(user: &SdkUser) {
    sleep(4.0);
    assert_eq!(user.state().connect_count(), 1, "a kicked client must not reconnect");
}

/// Asserts that no error was recorded for any of `users`.
pub fn assert_no_errors(users: &[&SdkUser]) {
    for user in users {
        assert!(user.state().errors.is_empty(), "{}: {:?}", user.uid(), user.state().errors);
    }
}
