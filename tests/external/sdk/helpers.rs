//! Steps and checks that the tests of all SDKs share.

use super::user::SdkUser;
use serde_json::{Value, json};
use std::time::Duration;
use wukong_tests::support::{Options, Server, wait_for};

/// Turns a hang into a failure. It is below the 65 s after which the server repeats an unacknowledged RECV, so that the
/// repetition cannot hide a lost delivery.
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

/// Both say 60 things; half way through the server is killed, and started again. Returns when everything was answered.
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

pub fn wait_for_received(user: &SdkUser, count: usize) {
    wait_for("messages to arrive", SDK_TIMEOUT, || (user.state().received.len() >= count).then_some(()));
}

/// Checks that a kicked user does not reconnect. The wait exceeds the first reconnect delay of every SDK; the longest
/// is a constant of 3 s in wukongimjssdk.
pub fn assert_stays_disconnected(user: &SdkUser) {
    sleep(4.0);
    assert_eq!(user.state().connect_count(), 1, "kicked is not lost");
}

/// Nothing went wrong that the SDK or its driver noticed.
pub fn assert_no_errors(users: &[&SdkUser]) {
    for user in users {
        assert!(user.state().errors.is_empty(), "{}: {:?}", user.uid(), user.state().errors);
    }
}
