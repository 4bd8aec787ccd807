//! Tests with wukongimjssdk 1.0.4.
//!
//! This module runs the cases that all SDKs share (`shared_cases!`). Its own tests cover syncing, and the SDK's
//! automatic recovery after a server crash, a stalled disk and a graceful shutdown. Every acknowledged message must be
//! stored exactly once.

mod groups;

use super::helpers::{SDK_TIMEOUT, sleep, token_auth_options};
use super::user::{ReceivedMessage, SdkUser};
use serde_json::json;
use std::collections::HashMap;
use std::fs;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use wukong_tests::support::{ConsistencyReport, Server, consistency, wait_for};

shared_cases!(
    #[ignore = "needs Node.js and `scripts/clients.sh js`"]
    OldJavaScript
);

/// Interval between two messages of the same user.
const SEND_INTERVAL: Duration = Duration::from_millis(30);

/// Two users, ann and bob, who send messages to each other.
struct Chat {
    a: SdkUser,
    b: SdkUser,
}

impl Chat {
    fn start(server: &Server) -> Chat {
        let [a, b] = ["ann", "bob"].map(|uid| {
            server.api().set_token(uid, &format!("token of {uid}"), 1);
            SdkUser::start(uid, &format!("token of {uid}"), server)
        });
        a.wait_until_connected();
        b.wait_until_connected();
        Chat { a, b }
    }

    /// Returns both (sender, recipient) pairs.
    fn directions(&self) -> [(&SdkUser, &SdkUser); 2] {
        [(&self.a, &self.b), (&self.b, &self.a)]
    }

    /// Runs `action` while both users keep sending messages from a background thread.
    fn keep_sending_during<T>(&self, action: impl FnOnce() -> T) -> T {
        let done = AtomicBool::new(false);
        std::thread::scope(|scope| {
            scope.spawn(|| {
                let mut n = 0;
                while !done.load(Ordering::Relaxed) {
                    for (from, to) in self.directions() {
                        from.send(to.uid(), &format!("{} says {n} 你好", from.uid()));
                    }
                    n += 1;
                    std::thread::sleep(SEND_INTERVAL);
                }
            });
            // The guard also stops the sender thread if `action` panics. Otherwise the scope would never end.
            let stop = StopOnDrop(&done);
            let value = action();
            drop(stop);
            value
        })
    }

    fn wait_for_connects(&self, times: usize) {
        self.a.wait_for_connects(times);
        self.b.wait_for_connects(times);
    }

    /// Waits for all SENDACKs and exchanges a final message. Then compares the sent and received messages with the
    /// stored ones.
    fn finish_and_compare(&self, server: &Server) -> ConsistencyReport {
        for (from, to) in self.directions() {
            from.wait_for_all_acks();
            from.send(to.uid(), "goodbye");
            wait_for("the last message to arrive", SDK_TIMEOUT, || {
                to.state().received.last().is_some_and(|r| r.text == "goodbye").then_some(())
            });
            from.wait_for_all_acks();
        }
        let (a, b) = (self.a.state(), self.b.state());
        for (user, state) in [(&self.a, &a), (&self.b, &b)] {
            assert!(state.errors.is_empty(), "{}: {:?}", user.uid(), state.errors);
        }
        let stored = server.api().person_messages("ann", "bob", 1);
        let report = consistency::compare(&stored, &[&a.sender_log, &b.sender_log]);
        let by_id: HashMap<i64, u64> = stored.iter().map(|s| (s.id, s.seq)).collect();
        let is_phantom = |r: &&ReceivedMessage| by_id.get(&r.id) != Some(&r.seq);
        let phantoms: Vec<&ReceivedMessage> = a.received.iter().chain(&b.received).filter(is_phantom).collect();
        assert!(phantoms.is_empty(), "delivered, but not stored: {phantoms:?}");
        report
    }
}

/// Sets the flag when dropped.
struct StopOnDrop<'a>(&'a AtomicBool);

impl Drop for StopOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

#[test]
#[ignore = "needs Node.js and `scripts/clients.sh js`"]
fn users_chat_and_offline_user_syncs() {
    let server = Server::service(token_auth_options());
    let chat = Chat::start(&server);
    for n in 0..20 {
        for (from, to) in chat.directions() {
            from.send(to.uid(), &format!("{n}: 你好 \u{1F600} \"<&>\" from {}", from.uid()));
        }
    }
    chat.a.send("cid", "are you there?");
    chat.a.send("cid", "then later");
    for (from, to) in chat.directions() {
        from.wait_for_all_acks();
        wait_for("all messages to arrive", SDK_TIMEOUT, || (to.state().received.len() == 20).then_some(()));
        let (sent, received) = (&from.state().sender_log.sent, &to.state().received);
        for (n, (s, r)) in sent.iter().zip(received).enumerate() {
            assert_eq!((r.from.as_str(), r.client_msg_no.as_str()), (from.uid(), s.client_msg_no.as_str()));
            assert_eq!(Some((r.id, r.seq)), s.ack, "message {n}");
            assert_eq!(json!({"type": 1, "content": r.text}).to_string().len(), s.payload.len());
            assert_eq!(r.text, format!("{n}: 你好 \u{1F600} \"<&>\" from {}", from.uid()));
        }
    }
    let stored = server.api().person_messages("ann", "bob", 1);
    let mut sent_to_bob = chat.a.state().sender_log.clone();
    sent_to_bob.sent.truncate(20);
    consistency::compare(&stored, &[&sent_to_bob, &chat.b.state().sender_log]).assert_clean("person channel");

    // The SDK must report a rejected login (status 3) with the reason code 2 (`AuthFail`).
    server.api().set_token("cid", "right", 1);
    let wrong_token = SdkUser::start("cid", "wrong", &server);
    let refused = wait_for("the login to be rejected", SDK_TIMEOUT, || wrong_token.state().statuses.first().copied());
    assert_eq!((refused.0, refused.1), (3, 2));
    drop(wrong_token);

    let cid = SdkUser::start("cid", "right", &server);
    cid.wait_until_connected();
    let list = cid.call(&json!({"command": "conversations"}));
    let row = &list["rows"][0];
    assert_eq!(list["rows"].as_array().map(Vec::len), Some(1), "{list}");
    assert_eq!((&row["channel"], &row["type"], &row["unread"]), (&json!("ann"), &json!(1), &json!(2)));
    assert_eq!(row["last"]["text"], "then later");
    let page = cid.call(&json!({"command": "messages", "peer": "ann", "start": 0, "end": 0, "limit": 30, "mode": 0}));
    let page: Vec<ReceivedMessage> =
        page["rows"].as_array().expect("rows is an array").iter().map(ReceivedMessage::parse).collect();
    let texts: Vec<&str> = page.iter().map(|m| m.text.as_str()).collect();
    assert_eq!(texts, ["are you there?", "then later"]);
    let acks: Vec<_> = chat.a.state().sender_log.sent[20..].iter().map(|s| s.ack).collect();
    assert_eq!(page.iter().map(|m| Some((m.id, m.seq))).collect::<Vec<_>>(), acks);
}

#[test]
#[ignore = "needs Node.js and `scripts/clients.sh js`"]
fn sdk_reconnects_after_crashes_without_message_loss() {
    let mut server = Server::service_to_kill(token_auth_options());
    let chat = Chat::start(&server);
    chat.keep_sending_during(|| {
        for crash in 1..=2 {
            sleep(1.5);
            server.kill9();
            sleep(0.5);
            server.launch();
            chat.wait_for_connects(crash + 1);
            // After a reconnect, the SDK may send a message twice: first with the keys of the previous session, then
            // with the new keys. When the server rejects the first copy, the SDK stops tracking the message. If the
            // next crash came before the SENDACK for the second copy, the SDK would never resend the message. So wait
            // for these SENDACKs first.
            chat.directions().iter().for_each(|(user, _)| user.wait_for_earlier_acks());
        }
        sleep(1.0);
    });
    let report = chat.finish_and_compare(&server);
    report.assert_clean("after two crashes");
    assert_eq!(report.acked, report.stored, "each message is stored once");
    let stale = chat.directions().map(|(p, _)| p.state().stale_key_rejections);
    println!("sdk, crash: {report}; sent with old keys first {stale:?}");
}

#[test]
#[ignore = "needs Node.js and `scripts/clients.sh js`"]
fn disk_stall_blocks_acks_and_loses_no_acked_message() {
    let dir = wukong_tests::support::TempDir::new();
    let stall = dir.path().join("stall");
    let server =
        Server::service(token_auth_options().shorten_timeout("send", 3_000).arg("--test-stall-file").arg(&stall));
    let chat = Chat::start(&server);
    let acked_counts = || chat.directions().map(|(p, _)| p.state().sender_log.acked());
    // With `WUKONGIM_TEST_NODES=3+kill`, the test harness repeatedly kills a cluster node (the *victim*). Pause these
    // kills, because the node could not restart while the disk is stalled.
    server.victim.suspend_kills();
    chat.keep_sending_during(|| {
        sleep(1.0);
        fs::write(&stall, "").expect("failed to create the stall file");
        // Messages that were sent before the stall may still be acknowledged at any time, so only later messages are
        // checked.
        let earlier = chat.directions().map(|(user, _)| (user, user.send_count()));
        // Keep the disk stalled until one SEND of each user times out with SystemError.
        for (user, count) in earlier {
            wait_for("a SEND to time out", SDK_TIMEOUT, || {
                user.state().sender_log.sent.iter().skip(count).any(|s| s.refused).then_some(())
            });
        }
        for (user, count) in earlier {
            let later = user.state().sender_log.sent[count..].to_vec();
            assert!(
                !later.is_empty() && later.iter().all(|s| s.ack.is_none()),
                "no message may be acknowledged while the disk is stalled"
            );
        }
        let before = acked_counts();
        fs::remove_file(&stall).expect("failed to remove the stall file");
        wait_for("acknowledgments to resume", SDK_TIMEOUT, || {
            let now = acked_counts();
            (now[0] > before[0] && now[1] > before[1]).then_some(())
        });
        server.victim.kill();
        sleep(1.0);
    });
    let report = chat.finish_and_compare(&server);
    report.assert_clean("after a stall");
    let refused = chat.directions().map(|(p, _)| p.state().sender_log.sent.iter().filter(|s| s.refused).count());
    let connects = chat.directions().map(|(p, _)| p.state().connect_count());
    println!("sdk, stall: {report}; outcome unknown {refused:?}, connections made {connects:?}");
}

#[test]
#[ignore = "needs Node.js and `scripts/clients.sh js`"]
fn sdk_reconnects_after_graceful_shutdown_without_message_loss() {
    let mut server = Server::service_to_kill(token_auth_options());
    let chat = Chat::start(&server);
    chat.keep_sending_during(|| {
        sleep(1.0);
        let status = server.sigterm();
        assert_eq!(status.code(), Some(0), "{}", server.log_tail());
        sleep(0.5);
        server.launch();
        chat.wait_for_connects(2);
        sleep(1.0);
    });
    let report = chat.finish_and_compare(&server);
    report.assert_clean("after a graceful shutdown");
    assert_eq!(report.acked, report.stored, "each message is stored once");
    for (user, _) in chat.directions() {
        let kicked: Vec<_> = user.state().statuses.iter().map(|s| s.0).filter(|s| *s > 1).collect();
        assert!(kicked.is_empty(), "a shutdown must not be reported as a kick: {kicked:?}");
    }
    println!("sdk, graceful shutdown: {report}");
}
