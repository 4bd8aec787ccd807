//! Tests that use several SDKs at once.

use super::client::Client;
use super::helpers::{SDK_TIMEOUT, assert_no_errors, sleep, token_auth_options, wait_for_received};
use super::proxy::Proxy;
use super::user::{ReceivedMessage, SdkUser};
use serde_json::json;
use std::collections::HashSet;
use std::time::Duration;
use wukong_tests::support::{Cluster, Server, consistency, wait_for};

/// Kills the node to which one user is connected, and does not restart it. That user's SDK must call `/route` again and
/// continue on another node.
#[test]
#[ignore = "needs Node.js and `scripts/clients.sh js`"]
fn sdk_reconnects_to_another_node_after_node_crash() {
    let mut cluster = Cluster::start(&token_auth_options());
    // Make the first node lead all slots, so that it leads the channel and `/route` sends ann to it. Bob connects to
    // the third node.
    cluster.operator(0).lead_all_slots();
    let [ann_node, api_node, bob_node] = &mut cluster.nodes[..] else { unreachable!("the cluster has three nodes") };
    ["ann", "bob"].iter().for_each(|uid| api_node.api().set_token(uid, "t", 1));
    let route = || api_node.api().get("/route?uid=ann").json();
    wait_for("/route to return the first node", SDK_TIMEOUT, || (route()["tcp_addr"] == ann_node.tcp()).then_some(()));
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
    exchange_messages("in flight");
    ann_node.kill9();
    exchange_messages("during failover");
    ann.wait_for_connects(2);
    for_both(SdkUser::wait_for_all_acks);
    exchange_messages("afterwards");
    for_both(SdkUser::wait_for_all_acks);

    let stored = api_node.api().person_messages("ann", "bob", 1);
    let report = consistency::compare(&stored, &[&ann.state().sender_log, &bob.state().sender_log]);
    report.assert_clean("after a failover");
    assert_eq!((report.acked, report.stored), (80, 80));
    for user in [&ann, &bob] {
        wait_for("the last message", SDK_TIMEOUT, || {
            user.state().received.iter().any(|r| r.text == "afterwards 9").then_some(())
        });
        assert_eq!(user.state().errors, [""; 0]);
    }
    // Bob stayed connected and must have received every message. The new leader may redeliver a message with the DUP
    // flag (semantics 5.9.4).
    let (received, mut seen) = (bob.state().received.clone(), HashSet::new());
    let received_ids: Vec<i64> = received.iter().filter(|r| seen.insert(r.id) || !r.dup).map(|r| r.id).collect();
    assert_eq!(received_ids, stored.iter().filter(|s| s.from == "ann").map(|s| s.id).collect::<Vec<_>>());
    // Ann was disconnected for a while, and catches up by syncing.
    let page = ann.call(&json!({"command": "messages", "peer": "bob", "start": 1, "end": 0, "limit": 100, "mode": 1}));
    let synced: Vec<i64> =
        page["rows"].as_array().expect("rows is an array").iter().map(|row| ReceivedMessage::parse(row).id).collect();
    assert_eq!(synced, stored.iter().map(|s| s.id).collect::<Vec<_>>());
}

/// Keeps clients idle for 60 s behind a proxy that closes a connection after 30 s without data from the server. Real
/// deployments have such proxies, so the server must send a frame at least every 30 s. The SDKs and the server use
/// their default timers. [`Client::Go`] is excluded because it cannot stay connected while idle.
///
/// The test cannot be shortened because it also covers the SDKs' heartbeats, and easyjssdk has a fixed ping interval
/// (25 s) and pong timeout (10 s).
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
        assert_eq!(user.state().statuses.len(), 1, "{} must stay connected", user.uid());
    }
    assert_eq!(proxy.idle_timeouts(), 0);
    assert_no_errors(&users.each_ref());
}
