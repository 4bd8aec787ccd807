//! Tests the async client against a real server, over TCP and WebSocket, including connection failures.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;
use wukong_client::types::input::MessageIdsParam;
use wukong_client::types::messages::{MessageLists, MessageRange, ReaderParam, SyncMessagesBatchRequest};
use wukong_client::types::response::Either;
use wukong_client::types::retention::{DeleteMessagesRequest, TargetParam};
use wukong_client::types::{ChannelParam, Status, op};
use wukong_client::{
    Api, ApiError, Channel, ChannelFlags, Client, Draft, HistoryRange, Inbox, Login, Message, Notification,
    SendOptions, Token,
};
use wukong_tests::support::{Options, Server, TIMEOUT};

async fn login(addr: &str, uid: &str) -> (Client, Inbox) {
    Client::connect(addr, Login::new(uid)).await.unwrap_or_else(|e| panic!("{uid}: {e}"))
}

async fn next_message(inbox: &mut Inbox) -> Message {
    timeout(TIMEOUT, inbox.next_message())
        .await
        .expect("timed out waiting for a message")
        .expect("the client has stopped")
}

/// A TCP proxy that can drop a response. If `drop_next` is set, the proxy still forwards the request, but closes the
/// connection instead of forwarding the response.
struct AckDroppingProxy {
    addr: String,
    drop_next: Arc<AtomicBool>,
}

impl AckDroppingProxy {
    async fn start(server: String) -> AckDroppingProxy {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("failed to bind");
        let addr = listener.local_addr().expect("failed to get the local address").to_string();
        let drop_next = Arc::new(AtomicBool::new(false));
        let shared_flag = drop_next.clone();
        tokio::spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                let server = TcpStream::connect(&server).await.expect("failed to connect to the server");
                tokio::spawn(relay(client, server, shared_flag.clone()));
            }
        });
        AckDroppingProxy { addr, drop_next }
    }
}

async fn relay(mut client: TcpStream, mut server: TcpStream, drop_next: Arc<AtomicBool>) {
    let (mut request, mut response) = ([0; 4096], [0; 4096]);
    loop {
        tokio::select! {
            Ok(n @ 1..) = client.read(&mut request) => {
                server.write_all(&request[..n]).await.expect("failed to forward the request");
            }
            Ok(n @ 1..) = server.read(&mut response) => {
                if drop_next.swap(false, Ordering::Relaxed) || client.write_all(&response[..n]).await.is_err() {
                    return;
                }
            }
            else => return,
        }
    }
}

#[tokio::test]
async fn lost_sendack_does_not_lose_or_duplicate_message() {
    let server = Server::start(Options::default());
    for (addr, scheme, name) in [(server.tcp(), "tcp", "ann"), (server.ws(), "ws", "eve")] {
        let proxy = AckDroppingProxy::start(addr).await;
        let (client, mut inbox) = login(&format!("{scheme}://{}", proxy.addr), name).await;
        let (_bob, mut bob_inbox) = login(&server.tcp(), "bob").await;
        let bob = Channel::person("bob");
        assert_eq!(client.send_text(&bob, "one").await.expect("send failed").message_seq, 1);
        proxy.drop_next.store(true, Ordering::Relaxed);
        assert_eq!(client.send_text(&bob, "two").await.expect("send failed").message_seq, 2);
        assert!(matches!(inbox.next().await, Some(Notification::Disconnected(_))));
        assert!(matches!(inbox.next().await, Some(Notification::Connected)));
        assert_eq!(client.send_text(&bob, "three").await.expect("send failed").message_seq, 3);
        for text in ["one", "two", "three"] {
            let message = next_message(&mut bob_inbox).await;
            assert_eq!((message.text().as_deref(), message.from.as_str()), (Some(text), name));
        }
        let page = Api::new(&server.http()).history("bob", &Channel::person(name), HistoryRange::Newest, 10).await;
        assert_eq!(page.expect("failed to fetch history").messages.len(), 3, "each message must be stored once");
    }
}

#[tokio::test]
async fn message_sent_while_server_is_down_is_stored_after_restart() {
    let mut server = Server::start(Options::default());
    let (ann, mut inbox) = login(&server.tcp(), "ann").await;
    let bob = Channel::person("bob");
    assert_eq!(ann.send_text(&bob, "before").await.expect("send failed").message_seq, 1);
    server.kill9();
    assert!(matches!(inbox.next().await, Some(Notification::Disconnected(_))));
    let pending_send = tokio::spawn(async move { ann.send_text(&bob, "meanwhile").await });
    let restart = tokio::task::spawn_blocking(move || {
        server.launch();
        server
    });
    let _server = restart.await.expect("restart failed");
    let receipt =
        timeout(TIMEOUT, pending_send).await.expect("timed out").expect("the task panicked").expect("send failed");
    assert_eq!(receipt.message_seq, 2);
}

#[tokio::test]
async fn backend_manages_group_through_api_client() {
    let server = Server::start(Options::default().arg("--token-auth"));
    let (api, team) = (Api::new(&server.http()), Channel::group("team"));
    assert!(Client::connect(&server.tcp(), Login::new("bob")).await.is_err());
    let token = Token { uid: "bob".into(), token: "secret".into(), ..Token::default() };
    api.set_token(&token).await.expect("failed to set the token");
    let login = Login { token: "secret".into(), ..Login::new("bob") };
    let (bob, mut inbox) = Client::connect(&server.tcp(), login).await.expect("login with a valid token failed");
    let online = api.online_devices(&["ann", "bob"]).await.expect("request failed");
    assert_eq!(online.iter().map(|d| d.uid.as_str()).collect::<Vec<_>>(), ["bob"]);

    api.create_channel(&team, &["ann"]).await.expect("failed to create the channel");
    assert!(bob.send_text(&team, "let me in").await.is_err());
    api.add_members(&team, &["bob"]).await.expect("failed to add members");
    let draft = Draft::text(&team, "welcome");
    let receipt = api.send("ann", &draft).await.expect("send failed");
    assert_eq!(
        api.send("ann", &draft).await.expect("resend failed"),
        receipt,
        "a resend must return the original receipt"
    );
    let message = next_message(&mut inbox).await;
    assert_eq!((message.channel, message.from, message.message_seq), (team.clone(), "ann".to_owned(), 1));

    let conversations = api.conversations("bob", 5).await.expect("failed to sync conversations");
    assert_eq!(
        (conversations.len(), &conversations[0].channel, conversations[0].unread, conversations[0].recents.len()),
        (1, &team, 1, 1)
    );
    api.clear_unread("bob", &team).await.expect("failed to clear the unread count");
    assert_eq!(api.conversations("bob", 5).await.expect("failed to sync conversations")[0].unread, 0);
    bob.send_text(&team, "thanks").await.expect("a member must be able to send");
    for (range, texts, more) in [
        (HistoryRange::Newest, &["welcome", "thanks"][..], false),
        (HistoryRange::From(2), &["thanks"], false),
        (HistoryRange::UpTo(1), &["welcome"], false),
    ] {
        let page = api.history("bob", &team, range, 10).await.expect("failed to fetch history");
        let actual: Vec<String> = page.messages.iter().filter_map(Message::text).collect();
        assert_eq!(
            (actual.as_slice(), page.more),
            (texts.iter().map(|t| (*t).to_owned()).collect::<Vec<_>>().as_slice(), more)
        );
    }

    let for_cid = SendOptions { audience: &["cid"], ..SendOptions::default() };
    api.send_with("ann", &Draft::text(&team, "only for cid"), for_cid).await.expect("send failed");
    assert_eq!(
        api.history("bob", &team, HistoryRange::From(3), 10).await.expect("failed to fetch history").messages,
        []
    );
    let (cid, with_check) = (Channel::person("cid"), SendOptions { check: true, ..SendOptions::default() });
    api.set_flags(&cid, ChannelFlags { allow_list_only: true, ..ChannelFlags::default() })
        .await
        .expect("failed to set the flags");
    for friends in [&["ann"][..], &[]] {
        api.set_allow_list(&cid, friends).await.expect("failed to set the allow list");
        assert_eq!(api.send_with("ann", &Draft::text(&cid, "hi"), with_check).await.is_err(), friends.is_empty());
    }

    api.add_to_deny_list(&team, &["bob"]).await.expect("failed to update the deny list");
    assert!(bob.send_text(&team, "?").await.is_err());
    api.remove_from_deny_list(&team, &["bob"]).await.expect("failed to update the deny list");
    bob.send_text(&team, "!").await.expect("send failed");
    api.remove_members(&team, &["bob"]).await.expect("failed to remove members");
    api.disband(&team).await.expect("failed to disband the channel");
    assert!(matches!(api.send("ann", &Draft::text(&team, "late")).await, Err(ApiError::Refused(_))));
    api.sign_out("bob", None).await.expect("sign-out failed");
    let ended = timeout(TIMEOUT, inbox.next()).await.expect("timed out");
    assert!(matches!(ended, Some(Notification::Ended(_))), "{ended:?}");
}

#[tokio::test]
async fn declared_operations_are_called_with_their_method_and_format() -> anyhow::Result<()> {
    let server = Server::start(Options::default());
    let api = Api::new(&server.http());
    // A query string must escape these characters.
    let team = Channel::group("\u{56E2}\u{961F} a+b=1%");
    api.create_channel(&team, &["ann", "bob"]).await?;
    let sent = api.send("ann", &Draft::text(&team, "hello")).await?;
    let channel = ChannelParam::from(&team);
    let info = api.call::<op::GetChannel>(&(), &channel).await?;
    assert_eq!((info.channel_id, info.subscriber_count), (team.id, 2));

    let reader = ReaderParam { channel: channel.clone(), login_uid: "bob".into() };
    let last = api.call::<op::GetLastMessage>(&(), &reader).await?;
    assert!(matches!(&last, Either::Left(message) if message.message_id == sent.message_id), "{last:?}");
    let range = MessageRange { channel: channel.clone(), ..Default::default() };
    let batch = SyncMessagesBatchRequest { login_uid: "bob".into(), items: [range.into()].into_iter().collect() };
    assert_eq!(api.call::<op::SyncMessagesBatch>(&(), &batch).await?.items[0].page.messages.len(), 1);
    let deletion = DeleteMessagesRequest {
        target: TargetParam { channel, ..Default::default() },
        lists: MessageLists { ids: MessageIdsParam::new(&[sent.message_id]), ..Default::default() },
        ..Default::default()
    };
    assert_eq!(api.call::<op::DeleteMessages>(&(), &deletion).await?.messages, 1);
    let last = api.call::<op::GetLastMessage>(&(), &reader).await?;
    assert!(matches!(last, Either::Right(Status { status: 404 })), "{last:?}");
    Ok(())
}
