//! Tests the Rust client's calls of the client API, its hints and its subscriptions.

use super::{client_addr, options};
use serde_json::json;
use tokio::time::{sleep, timeout};
use wukong_client::{
    Api, Channel, Client, Draft, Edit, Hint, HintTopic, HistoryRange, Inbox, Login, Notification, ReasonCode,
    SubscribeError, UserApi,
};
use wukong_tests::support::{Cluster, Server, TIMEOUT, jwt};

/// Skips notifications until one matches the pattern, and returns the expression.
macro_rules! next {
    ($inbox:expr, $pattern:pat => $result:expr) => {
        loop {
            let notification = timeout(TIMEOUT, $inbox.next()).await.expect(stringify!($pattern));
            if let $pattern = notification.expect("the client has ended") {
                break $result;
            }
        }
    };
}

/// Logs in with a JWT and enables the hints of `topic`.
async fn log_in(server: &Server, uid: &str, topic: HintTopic) -> (Client, Inbox, UserApi) {
    let login = Login { token: jwt::token(uid), ..Login::new(uid) };
    let (client, mut inbox) = Client::connect(&server.tcp(), login.clone()).await.unwrap();
    client.enable_hints(topic);
    assert_eq!(next!(inbox, Notification::HintsReady(topic) => topic), topic);
    (client, inbox, UserApi::new(&client_addr(server), &login))
}

#[test]
fn users_on_two_nodes_edit_recall_and_read() {
    let cluster = Cluster::start(&options());
    // A leader change can drop a hint. The cluster does not rebalance the slots that an operator has transferred.
    cluster.operator(2).lead_all_slots();
    edit_recall_and_read(&cluster);
}

#[tokio::main(flavor = "current_thread")]
async fn edit_recall_and_read(cluster: &Cluster) {
    let (ann, mut ann_inbox, ann_api) = log_in(&cluster.nodes[0], "org:ann", HintTopic::ReadReceipts).await;
    let (_bob, mut bob_inbox, bob_api) = log_in(&cluster.nodes[1], "bob", HintTopic::MessageUpdates).await;
    let (to_bob, to_ann) = (Channel::person("bob"), Channel::person("org:ann"));
    let message_id = ann.send_text(&to_bob, "at seven").await.unwrap().message_id;
    let start = bob_api.changes(&to_ann, "").await.unwrap();
    assert!(start.reset_required);

    let original = ann_api.history(&to_bob, HistoryRange::Newest, 1).await.unwrap().messages.remove(0);
    let edit = Edit::text(&original, "at eight");
    assert_eq!([ann_api.edit(&edit).await.unwrap(), ann_api.edit(&edit).await.unwrap()], [1, 1]);
    let stale = ann_api.edit(&Edit::text(&original, "at nine")).await.unwrap_err();
    assert_eq!(stale.code().as_deref(), Some("version_conflict"));
    let hint = next!(bob_inbox, Notification::Hint(channel, hint) => (channel, hint));
    assert_eq!(
        hint,
        (to_ann.clone(), Hint::MessageUpdated { message_id, message_seq: 1, version: 1, recalled: false })
    );
    let edited = bob_api.changes(&to_ann, &start.next_cursor).await.unwrap();
    assert_eq!((edited.updated[0].text().as_deref(), edited.updated[0].version), (Some("at eight"), 1));

    bob_api.mark_read(&to_ann, 1).await.unwrap();
    assert_eq!(next!(ann_inbox, Notification::Hint(_, Hint::MessageRead { read_seq, .. }) => read_seq), 1);
    let readers = ann_api.readers(&to_bob, 1, "").await.unwrap();
    assert_eq!((readers.count, &*readers.readers[0].uid), (1, "bob"));

    assert_eq!(bob_api.recall(&to_ann, message_id).await.unwrap_err().code().as_deref(), Some("edit_not_allowed"));
    assert_eq!(ann_api.recall(&to_bob, message_id).await.unwrap(), 2);
    let recalled = bob_api.changes(&to_ann, &edited.next_cursor).await.unwrap();
    assert!(recalled.updated[0].is_recalled && recalled.updated[0].text().is_none(), "{recalled:?}");
    let deletion = json!({"login_uid": "org:ann", "channel_id": "bob", "channel_type": 1, "message_seqs": [1]});
    Api::new(&cluster.nodes[2].http()).post("/message/delete", &deletion).await.unwrap();
    let deleted = bob_api.changes(&to_ann, &recalled.next_cursor).await.unwrap();
    assert_eq!((deleted.updated.len(), deleted.deleted.first()), (0, Some(&(1..=1))));
}

#[tokio::test]
async fn user_searches_and_manages_conversations() {
    let server = Server::start(options().arg("--search"));
    let (_bob, _inbox, api) = log_in(&server, "bob", HintTopic::ReadReceipts).await;
    let (backend, ann) = (Api::new(&server.http()), Channel::person("ann"));
    backend.send("ann", &Draft::text(&Channel::person("bob"), "lunch today?")).await.unwrap();
    let messages = api.history(&ann, HistoryRange::Newest, 10).await.unwrap().messages;
    let indexed = async {
        while api.search("lunch", None, 1).await.unwrap().is_empty() {
            sleep(std::time::Duration::from_millis(20)).await;
        }
    };
    timeout(TIMEOUT, indexed).await.expect("the message was not indexed");
    assert_eq!(api.search("lunch", Some(&ann), 1).await.unwrap(), messages);

    let page = api.conversations("").await.unwrap();
    assert_eq!(page.conversations[0].recents, messages);
    assert_eq!(api.conversations_of(std::slice::from_ref(&ann)).await.unwrap(), page);
    let unread = async || api.conversations("").await.unwrap().conversations.first().map(|first| first.unread);
    api.clear_unread(&ann).await.unwrap();
    assert_eq!(unread().await, Some(0));
    api.set_unread(&ann, 1).await.unwrap();
    assert_eq!(unread().await, Some(1));
    api.delete_conversation(&ann).await.unwrap();
    assert_eq!(unread().await, None);
    api.activate_conversation(&ann).await.unwrap();
    assert_eq!(unread().await, Some(0));
}

#[tokio::test]
async fn subscriptions_and_hints_are_restored_after_reconnect() {
    let mut server = Server::start(options());
    let [kept, left, later] = ["kept", "left", "later"].map(|id| Channel { id: id.to_owned(), kind: 9 });
    let (backend, team) = (Api::new(&server.http()), Channel::group("team"));
    for channel in [&kept, &left, &later, &team] {
        let body = json!({"channel_id": channel.id, "channel_type": channel.kind, "allow_stranger": 1});
        backend.post("/channel", &body).await.unwrap();
    }
    let (eve, mut inbox, _) = log_in(&server, "eve", HintTopic::MessageUpdates).await;
    assert!(matches!(eve.subscribe(&team).await, Err(SubscribeError::Refused(ReasonCode::NOT_SUPPORT_CHANNEL_TYPE))));
    eve.subscribe(&kept).await.unwrap();
    eve.subscribe(&left).await.unwrap();
    eve.unsubscribe(&left).await.unwrap();

    server.restart();
    eve.subscribe(&later).await.unwrap();
    assert_eq!(next!(inbox, Notification::HintsReady(topic) => topic), HintTopic::MessageUpdates);
    // The client does not report when a subscription is restored, so send until both rooms have delivered.
    let (backend, mut awaited) = (Api::new(&server.http()), vec![&kept, &later]);
    let send = async {
        for channel in [&left, &kept, &later].into_iter().cycle() {
            backend.send("host", &Draft::text(channel, "hello")).await.unwrap();
        }
    };
    let receive = async {
        while !awaited.is_empty() {
            let message = inbox.next_message().await.unwrap();
            assert_ne!(message.channel, left);
            awaited.retain(|channel| **channel != message.channel);
        }
    };
    tokio::select! {
        () = send => {}
        result = timeout(TIMEOUT, receive) => result.expect("a subscription was not restored"),
    }
    backend.add_to_deny_list(&kept, &["eve"]).await.unwrap();
    let ended = next!(inbox, Notification::Unsubscribed(channel, reason) => (channel, reason));
    assert_eq!(ended, (kept, ReasonCode::IN_BLACKLIST));
}
