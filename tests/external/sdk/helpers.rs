//! Steps and checks that the tests of all SDKs share.

use super::person::Person;
use serde_json::{Value, json};
use std::time::Duration;
use wukong_tests::support::{Options, Server, wait_for};

/// Turns a hang into a failure. It is below the 65 s after which the server repeats an unacknowledged RECV, so that the
/// repetition cannot hide a lost delivery.
pub const DEADLINE: Duration = Duration::from_secs(60);

pub fn tokens() -> Options {
    Options::default().env("WK_TOKENAUTHON", "true")
}

pub fn sleep(seconds: f32) {
    std::thread::sleep(Duration::from_secs_f32(seconds));
}

pub fn ok(server: &Server, path: &str, body: &Value) {
    let answer = server.api().post(path, body);
    assert_eq!((answer.status, answer.json()), (200, json!({"status": 200})), "{path}");
}

/// Both say 60 things; half way through the server is killed, and started again. Returns when everything was answered.
pub fn talk_through_a_crash(server: &mut Server, people: [&Person; 2], say: impl Fn(&Person, &str)) {
    for n in 0..60 {
        people.iter().for_each(|person| say(person, &n.to_string()));
        sleep(0.02);
        if n == 30 {
            server.kill9();
        }
    }
    server.launch();
    for person in people {
        person.wait_connects(2);
        person.wait_settled();
    }
}

pub fn texts(person: &Person) -> Vec<String> {
    person.told().received.iter().map(|r| r.text.clone()).collect()
}

pub fn hears(person: &Person, count: usize) {
    wait_for("messages to arrive", DEADLINE, || (person.told().received.len() >= count).then_some(()));
}

/// Checks that a kicked user does not reconnect. The wait exceeds the first reconnect delay of every SDK; the longest
/// is a constant of 3 s in wukongimjssdk.
pub fn assert_stays_disconnected(person: &Person) {
    sleep(4.0);
    assert_eq!(person.told().connects(), 1, "kicked is not lost");
}

/// Nothing went wrong that the SDK or its driver noticed.
pub fn assert_no_faults(people: &[&Person]) {
    for person in people {
        assert!(person.told().faults.is_empty(), "{}: {:?}", person.uid(), person.told().faults);
    }
}
