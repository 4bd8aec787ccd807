//! Test cases that run with every published SDK. The macro `shared_cases!` declares a test for each case and SDK.

use super::client::Client;
use super::helpers::{
    SDK_TIMEOUT, assert_no_errors, assert_stays_disconnected, post_ok, received_texts, send_across_crash, sleep,
    token_auth_options, wait_for_received,
};
use super::proxy::Proxy;
use super::user::SdkUser;
use serde_json::json;
use wukong_tests::support::{Server, consistency, wait_for};

/// Calls `send`, which must send one message. The Go SDK handles only one inbound frame at a time. For that SDK, this
/// function therefore also waits until the message is acknowledged and all `recipients` have received it.
fn send_step(client: Client, from: &SdkUser, recipients: &[&SdkUser], send: impl FnOnce()) {
    let received_counts: Vec<usize> = recipients.iter().map(|p| p.state().received.len()).collect();
    send();
    if client == Client::Go {
        from.wait_for_all_acks();
        recipients.iter().zip(received_counts).for_each(|(user, count)| wait_for_received(user, count + 1));
    }
}

/// If `client` is the Go SDK, stops the test harness from killing a cluster node. The harness does that with
/// `WUKONGIM_TEST_NODES=3+kill` (see `support::Victim`). After a failover, the new leader may push several messages at
/// once, which the Go SDK cannot read.
fn suspend_kills_for_go_sdk(server: &Server, client: Client) {
    if client == Client::Go {
        server.victim.suspend_kills();
    }
}

/// Sets a token for each uid, starts an SDK process for each, and waits until all are connected.
fn connect_users<const N: usize>(server: &Server, client: Client, uids: [&str; N]) -> [SdkUser; N] {
    let users = uids.map(|uid| {
        server.api().set_token(uid, "t", client.device_flag());
        SdkUser::start_with(client, uid, "t", server, None)
    });
    users.iter().for_each(SdkUser::wait_until_connected);
    users
}

fn create_group(server: &Server, members: &[&str]) {
    post_ok(server, "/channel", &json!({"channel_id": "g", "channel_type": 2, "subscribers": members}));
}

pub fn two_users_exchange_messages(client: Client) {
    let server = Server::service(token_auth_options());
    let [ann, bob] = connect_users(&server, client, ["ann", "bob"]);
    suspend_kills_for_go_sdk(&server, client);
    for n in 0..20 {
        for (from, to) in [(&ann, &bob), (&bob, &ann)] {
            let text = format!("{n}: 你好 \u{1F600} \"<&>\" from {}", from.uid());
            send_step(client, from, &[to], || from.send(to.uid(), &text));
        }
    }
    for (from, to) in [(&ann, &bob), (&bob, &ann)] {
        from.wait_for_all_acks();
        wait_for_received(to, 20);
        let (sent, received) = (from.state().sender_log.sent.clone(), to.state().received.clone());
        assert_eq!(received.len(), 20, "each message is received exactly once");
        for (n, (s, r)) in sent.iter().zip(&received).enumerate() {
            assert_eq!((r.from.as_str(), r.client_msg_no.as_str()), (from.uid(), s.client_msg_no.as_str()));
            assert_eq!(Some((r.id, r.seq)), s.ack, "message {n}");
            assert_eq!(r.text, format!("{n}: 你好 \u{1F600} \"<&>\" from {}", from.uid()));
        }
    }
    let stored = server.api().person_messages("ann", "bob", 1);
    let (a, b) = (ann.state().sender_log.clone(), bob.state().sender_log.clone());
    consistency::compare(&stored, &[&a, &b]).assert_clean("person channel");
    assert_no_errors(&[&ann, &bob]);
}

pub fn group_members_receive_messages_in_order(client: Client) {
    let server = Server::service(token_auth_options());
    create_group(&server, &["ann", "bob", "cid"]);
    let [ann, bob, cid] = connect_users(&server, client, ["ann", "bob", "cid"]);
    suspend_kills_for_go_sdk(&server, client);
    for n in 0..10 {
        send_step(client, &ann, &[&bob, &cid], || ann.send_to("g", 2, &format!("ann {n}")));
        send_step(client, &bob, &[&ann, &cid], || bob.send_to("g", 2, &format!("bob {n}")));
    }
    ann.wait_for_all_acks();
    bob.wait_for_all_acks();
    let texts_from = |sender: &str| (0..10).map(|n| format!("{sender} {n}")).collect::<Vec<_>>();
    wait_for_received(&ann, 10);
    wait_for_received(&bob, 10);
    wait_for_received(&cid, 20);
    assert_eq!(received_texts(&ann), texts_from("bob"));
    assert_eq!(received_texts(&bob), texts_from("ann"));
    let seqs: Vec<u64> = cid.state().received.iter().map(|r| r.seq).collect();
    assert_eq!(seqs, (1..=20).collect::<Vec<_>>(), "cid receives all messages in seq order");
    assert_no_errors(&[&ann, &bob, &cid]);
}

pub fn non_member_and_wrong_token_are_rejected(client: Client) {
    let server = Server::service(token_auth_options());
    create_group(&server, &["ann"]);
    let [ann, eve] = connect_users(&server, client, ["ann", "eve"]);
    eve.send_to("g", 2, "let me in");
    eve.wait_for_all_acks();
    assert_eq!(eve.state().denied_reasons, [3], "eve is not a member");
    post_ok(&server, "/channel/subscriber_add", &json!({"channel_id": "g", "channel_type": 2, "subscribers": ["eve"]}));
    eve.send_to("g", 2, "thank you");
    eve.wait_for_all_acks();
    wait_for_received(&ann, 1);
    assert_eq!(received_texts(&ann), ["thank you"]);
    // The SDK must report a rejected login (status 3) with the reason code 2 (`AuthFail`).
    let wrong_token = SdkUser::start_with(client, "eve", "wrong", &server, None);
    let refused = wait_for("the login to be rejected", SDK_TIMEOUT, || wrong_token.state().statuses.first().copied());
    assert_eq!((refused.0, refused.1), (3, 2));
    assert_no_errors(&[&ann, &eve, &wrong_token]);
}

pub fn kicked_client_does_not_reconnect(client: Client) {
    // The Go SDK ignores the DISCONNECT frame of a kick. It notices the kick only when the server closes its connection
    // and rejects its next login, so shorten the delay before that close.
    let server = Server::service(if client == Client::Go {
        token_auth_options().shorten_timeout("token-kick-close", 500)
    } else {
        token_auth_options()
    });
    let [ann, bob] = connect_users(&server, client, ["ann", "bob"]);
    // Setting a new token with `device_level` 1 (master) kicks the connected device.
    let token = json!({"uid": "ann", "token": "new", "device_flag": client.device_flag(), "device_level": 1});
    post_ok(&server, "/user/token", &token);
    // The Go SDK reports a rejected login (status 3, `AuthFail`), and the others a kick (status 4, `ConnectKick`).
    let (status, reason) = if client == Client::Go { (3, 2) } else { (4, 12) };
    let kicked = wait_for("the kick", SDK_TIMEOUT, || ann.state().statuses.iter().find(|s| s.0 == status).copied());
    assert_eq!(kicked.1, reason);
    assert_stays_disconnected(&ann);
    let new_session = SdkUser::start_with(client, "ann", "new", &server, None);
    new_session.wait_until_connected();
    bob.send("ann", "there again?");
    wait_for_received(&new_session, 1);
    assert!(bob.state().statuses.iter().all(|s| s.0 == 1), "other users stay connected");
    assert_no_errors(&[&ann, &bob, &new_session]);
}

pub fn server_crash_loses_no_messages(client: Client) {
    if client == Client::Go {
        return run_crash_case_with_send_only_users(client);
    }
    let mut server = Server::service_to_kill(token_auth_options());
    let [ann, bob] = connect_users(&server, client, ["ann", "bob"]);
    send_across_crash(&mut server, [&ann, &bob], |user, text| {
        user.send(if user.uid() == "ann" { "bob" } else { "ann" }, text);
    });
    ann.send("bob", "goodbye");
    wait_for("the last message", SDK_TIMEOUT, || {
        bob.state().received.last().is_some_and(|r| r.text == "goodbye").then_some(())
    });
    ann.wait_for_all_acks();
    let stored = server.api().person_messages("ann", "bob", 1);
    let (a, b) = (ann.state().sender_log.clone(), bob.state().sender_log.clone());
    let report = consistency::compare(&stored, &[&a, &b]);
    report.assert_clean("after a crash");
    assert_eq!((report.acked, report.stored), (121, 121), "unacknowledged messages are resent and stored once");
    assert_no_errors(&[&ann, &bob]);
}

/// The variant of [`server_crash_loses_no_messages`] for [`Client::Go`], which handles only one inbound frame at a time
/// (docs/guide/integrating.md).
///
/// After a crash, the server redelivers recent messages to all recipients at once, including a sender who is also a
/// recipient (semantics 4.10.5). The SDK cannot handle that, so this test avoids redelivery. The users send to an info
/// channel, which accepts messages from non-members. Because they are not members, they receive only SENDACKs.
fn run_crash_case_with_send_only_users(client: Client) {
    const INFO: u8 = 6;
    let mut server = Server::service_to_kill(token_auth_options());
    post_ok(&server, "/channel", &json!({"channel_id": "news", "channel_type": INFO, "subscribers": ["cid"]}));
    let [ann, bob] = connect_users(&server, client, ["ann", "bob"]);
    send_across_crash(&mut server, [&ann, &bob], |user, text| user.send_to("news", INFO, text));
    let stored = server.api().channel_messages("cid", "news", INFO, 1);
    let report = consistency::compare(&stored, &[&ann.state().sender_log, &bob.state().sender_log]);
    report.assert_clean("after a crash");
    assert_eq!((report.acked, report.stored), (120, 120), "each message is acknowledged and stored once");
    ann.send("bob", "goodbye");
    wait_for_received(&bob, 1);
    assert_eq!(received_texts(&bob), ["goodbye"]);
    assert_no_errors(&[&ann, &bob]);
}

pub fn resent_message_is_stored_once(client: Client) {
    let server = Server::service(token_auth_options());
    let (scheme, addr) = if client == Client::Go { ("tcp", server.tcp()) } else { ("ws", server.ws()) };
    let proxy = Proxy::start(&addr, SDK_TIMEOUT);
    server.api().set_token("ann", "t", client.device_flag());
    let ann = SdkUser::start_with(client, "ann", "t", &server, Some(&proxy.url(scheme)));
    ann.wait_until_connected();
    // The message reaches the server, but the proxy drops the SENDACK.
    proxy.set_drop_responses(true);
    ann.send("bob", "hello");
    let stored =
        wait_for("the message to be stored", SDK_TIMEOUT, || server.api().person_messages("ann", "bob", 1).pop());
    sleep(0.2);
    assert_eq!(ann.state().sender_log.pending(), 1);
    proxy.close_all();
    proxy.set_drop_responses(false);
    ann.wait_for_connects(2);
    ann.wait_for_all_acks();
    assert_eq!(ann.state().sender_log.sent[0].ack, Some((stored.id, stored.seq)), "the ack is for the first copy");
    assert_eq!(server.api().person_messages("ann", "bob", 1), [stored]);
    assert_no_errors(&[&ann]);
}
