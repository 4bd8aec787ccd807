//! Tests that use several SDKs at once.

use super::client::Client;
use super::helpers::{SDK_TIMEOUT, assert_no_errors, sleep, token_auth_options, wait_for_received};
use super::proxy::Proxy;
use super::user::{ReceivedMessage, SdkUser};
use serde_json::json;
use std::collections::HashSet;
use std::time::Duration;
use wukong_tests::support::{Cluster, Server, consistency, wait_for};

/// The node of an SDK dies for good. The SDK asks for a route again, and goes on at another.
#[test]
#[ignore = "needs Node.js and `scripts/clients.sh js`"]
fn sdk_reconnects_to_another_node_after_node_crash() {
    let mut cluster = Cluster::start(&token_auth_options());
    // So ann's route names the first node, and it leads the chat too. Bob is at the third.
    cluster.operator(0).lead_all_slots();
    let [ann_node, api_node, bob_node] = &mut cluster.nodes[..] else { unreachable!("three nodes") };
    ["ann", "bob"].iter().for_each(|uid| api_node.api().set_token(uid, "t", 1));
    let route = || api_node.api().get("/route?uid=ann").json();
    wait_for("the route", SDK_TIMEOUT, || (route()["tcp_addr"] == ann_node.tcp()).then_some(()));
    let ann = SdkUser::start_with(Client::JavaScript, "ann", "t", api_node, None);
    let bob =
        SdkUser::start_with(Client::OldJavaScript, "bob", "t", api_node, Some(&format!("ws://{}", bob_node.ws())));
    let exchange_messages = |phase: &str| {
        for n in 0..10 {
            sleep(0.02);
            ann.send("bob", &format!("{phase} {n}"));
            bob.send("ann", &format!("{phase} {n}"));
        }
    };
    let for_both = |wait: fn(&SdkUser)| [&ann, &bob].into_iter().for_each(wait);
    for_both(SdkUser::wait_until_connected);
    exchange_messages("acknowledged");
    for_both(SdkUser::wait_for_all_acks);
    exchange_messages("under way");
    ann_node.kill9();
    exchange_messages("meanwhile");
    ann.wait_for_connects(2);
    for_both(SdkUser::wait_for_all_acks);
    exchange_messages("afterwards");
    for_both(SdkUser::wait_for_all_acks);

    let stored = api_node.api().person_messages("ann", "bob", 1);
    let report = consistency::compare(&stored, &[&ann.state().sender_log, &bob.state().sender_log]);
    report.assert_clean("after a failover");
    assert_eq!((report.acked, report.stored), (80, 80));
    for user in [&ann, &bob] {
        wait_for("the last one", SDK_TIMEOUT, || {
            user.state().received.iter().any(|r| r.text == "afterwards 9").then_some(())
        });
        assert_eq!(user.state().errors, [""; 0]);
    }
    // Bob stayed, and misses nothing. The next leader may push a message again, and says so (semantics 5.9.4).
    let (received, mut seen) = (bob.state().received.clone(), HashSet::new());
    let received_ids: Vec<i64> = received.iter().filter(|r| seen.insert(r.id) || !r.dup).map(|r| r.id).collect();
    assert_eq!(received_ids, stored.iter().filter(|s| s.from == "ann").map(|s| s.id).collect::<Vec<_>>());
    // Ann was away, and syncs.
    let page = ann.call(&json!({"order": "messages", "peer": "bob", "start": 1, "end": 0, "limit": 100, "mode": 1}));
    let synced: Vec<i64> =
        page["rows"].as_array().expect("rows").iter().map(|row| ReceivedMessage::parse(row).id).collect();
    assert_eq!(synced, stored.iter().map(|s| s.id).collect::<Vec<_>>());
}

/// Two minutes behind a proxy with a limit of one minute, at half the time: proxies with 30 s exist, so no pause between two
/// words of the server may be longer. The SDKs and the server keep their own times. [`Client::Go`] cannot do this.
///
/// The minute cannot be shortened: the test also covers the heartbeats of the SDKs, and easyjssdk has constants for its
/// ping interval (25 s) and its pong timeout (10 s).
#[test]
#[ignore = "needs Node.js, Python and `scripts/clients.sh js python`; takes over a minute"]
fn idle_client_behind_proxy_stays_connected() {
    let server = Server::service(token_auth_options());
    let proxy = Proxy::start(&server.ws(), Duration::from_secs(30));
    let users = Client::OVER_WEBSOCKET.map(|client| {
        let uid = format!("{client:?}");
        server.api().set_token(&uid, "t", 1);
        SdkUser::start_with(client, &uid, "t", &server, Some(&proxy.url("ws")))
    });
    users.iter().for_each(SdkUser::wait_until_connected);
    sleep(60.0);
    server.api().set_token("ann", "t", 1);
    let ann = SdkUser::start_with(Client::JavaScript, "ann", "t", &server, None);
    ann.wait_until_connected();
    for user in &users {
        ann.send(user.uid(), "still there?");
        wait_for_received(user, 1);
        assert_eq!(user.state().statuses.len(), 1, "{} was connected all the time", user.uid());
    }
    assert_eq!(proxy.idle_timeouts(), 0);
    assert_no_errors(&users.each_ref());
}
