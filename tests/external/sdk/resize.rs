//! Keeps two users of the published JavaScript SDK chatting while the nodes of the cluster change.

use super::client::Client;
use super::helpers::{SDK_TIMEOUT, assert_no_errors, post_ok, sleep};
use super::user::SdkUser;
use serde_json::json;
use std::sync::atomic::{AtomicBool, Ordering};
use wukong_tests::support::resize::{RESIZE_STEPS, Resizer};
use wukong_tests::support::{Options, Server, SetOnDrop, consistency, wait_for};

/// Number of groups that get one message at the start, and none afterwards.
const IDLE_GROUPS: usize = 64;
/// The sender of the messages in these groups.
const ARCHIVIST: &str = "archivist";
/// Seconds after its delivery at which a message must not be pushed again. A crash may repeat the last second.
const HISTORY_AGE_SECONDS: f32 = 5.0;
/// Seconds between two messages of a user.
const SEND_INTERVAL_SECONDS: f32 = 0.1;

fn write_idle_groups(server: &Server) {
    for id in (0..IDLE_GROUPS).map(|n| format!("idle{n}")) {
        post_ok(server, "/channel", &json!({"channel_id": id, "channel_type": 2, "subscribers": [ARCHIVIST, "bob"]}));
        // The payload is `{"type":1,"content":"a"}`.
        let payload = "eyJ0eXBlIjoxLCJjb250ZW50IjoiYSJ9";
        let message = json!({"from_uid": ARCHIVIST, "channel_id": id, "channel_type": 2, "payload": payload});
        assert_eq!(server.api().post("/message/send", &message).status, 200);
    }
}

/// The messages that a user received long ago.
struct History {
    /// The highest seq of these messages in the person channel.
    last_seq: u64,
    /// The number of messages that the user had received when they became history.
    received_count: usize,
}

/// Waits until both users receive new messages, and then until the earlier ones have become history.
fn wait_for_history(users: [&SdkUser; 2]) -> [History; 2] {
    let last_seq = |user: &SdkUser| {
        user.state().received.iter().filter(|message| message.from != ARCHIVIST).map(|message| message.seq).max()
    };
    let last_seqs = users.map(|user| {
        let seq = last_seq(user);
        wait_for("a new message", SDK_TIMEOUT, || (last_seq(user) > seq).then_some(()));
        seq.unwrap_or(0)
    });
    sleep(HISTORY_AGE_SECONDS);
    [0, 1].map(|n| History { last_seq: last_seqs[n], received_count: users[n].state().received.len() })
}

#[test]
#[ignore = "needs Node.js and `scripts/clients.sh js`; takes several minutes"]
fn sdk_users_chat_while_nodes_join_leave_and_crash() {
    let (mut cluster, mut resizer) = Resizer::new(&Options::default().arg("--shards=2"), true);
    cluster.launch();
    let [ann, bob] =
        ["ann", "bob"].map(|uid| SdkUser::start_with(Client::JavaScript, uid, "t", &cluster.nodes[0], None));
    let (users, is_done, mut histories) = ([&ann, &bob], AtomicBool::new(false), Vec::new());
    users.into_iter().for_each(SdkUser::wait_until_connected);
    write_idle_groups(&cluster.nodes[0]);
    std::thread::scope(|scope| {
        let _stop = SetOnDrop(&is_done);
        scope.spawn(|| {
            while !is_done.load(Ordering::SeqCst) {
                ann.send("bob", "ping");
                bob.send("ann", "pong");
                sleep(SEND_INTERVAL_SECONDS);
            }
        });
        for step in RESIZE_STEPS {
            histories.push(wait_for_history(users));
            resizer.run(&mut cluster, step);
        }
        wait_for_history(users);
    });
    users.into_iter().for_each(SdkUser::wait_for_all_acks);

    let stored = cluster.nodes[0].api().person_messages("ann", "bob", 1);
    let report = consistency::compare(&stored, &[&ann.state().sender_log, &bob.state().sender_log]);
    println!("{report}");
    report.assert_clean("after all changes of the cluster");
    for (user, history) in histories.iter().flat_map(|pair| users.into_iter().zip(pair)) {
        let later = user.state().received[history.received_count..].to_vec();
        let repeated = later.iter().find(|message| message.from == ARCHIVIST || message.seq <= history.last_seq);
        assert_eq!(repeated, None, "{} received history again", user.uid());
    }
    assert!(bob.state().received.iter().filter(|message| message.from == ARCHIVIST).count() >= IDLE_GROUPS);
    assert_no_errors(&users);
}
