//! Tests of a complete in-process node with a real disk: messaging, shutdown, restart, clustering and replay.

mod check_data;

use super::{ExternalAddrs, ListenAddrs, Node, NodeConfig, PeerOptions, ShutdownOutcome};
use crate::recorder::KEY_FILE;
use serde_json::json;
use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::num::NonZeroU64;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};
use wukong_api::Input;
use wukong_api::bootstrap::BootstrapPlan;
use wukong_api::config::{AddressLimits, UserLimits};
use wukong_api::ids::NodeId;
use wukong_client::blocking::{Api, Connection};
use wukong_client::{Event, Login};
use wukong_flight::{RecorderKey, Recording, ReplayEvent, replay};
use wukong_http::api::Settings;
use wukong_services::monitor;
use wukong_storage::{ClusterId, StorageOptions};
use wukong_util::access::AccessConfig;

const TIMEOUT: Duration = Duration::from_secs(60);

fn config(dir: &Path, shards: u8) -> NodeConfig {
    let any_port = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
    NodeConfig {
        data_dir: dir.join("data"),
        node_id: NodeId(7),
        shards,
        http_threads: 2,
        peer_threads: 2,
        shared_settings: Default::default(),
        defaults: Default::default(),
        has_forbidden_api: false,
        webhooks: Default::default(),
        notifications: Default::default(),
        tcp: any_port,
        websocket: any_port,
        http: any_port,
        external: ExternalAddrs::default(),
        token_auth: false,
        login_jwt: wukong_http::jwt::JwtSettings::default(),
        jwt_close_on_expiry: true,
        person_whitelist: false,
        membership_check: true,
        access_rules: wukong_api::config::AccessRules::default(),
        read_receipts: false,
        hint_commands: false,
        search: false,
        files: None,
        retention: wukong_services::retention::RetentionOptions {
            interval: Duration::from_secs(3_600),
            prune_delay: Duration::from_secs(300),
        },
        manager_uid: "____manager".into(),
        manager_token: None,
        accepted_manager_token: None,
        console: None,
        access: AccessConfig::default(),
        tls: Default::default(),
        address_limits: AddressLimits::default(),
        user_limits: UserLimits::default(),
        anonymous_limits: wukong_api::config::AnonymousLimits::DEFAULT,
        output_buffer_max: 256 << 20,
        channel_bytes_max: 1 << 30,
        activations_max: None,
        sync_rate: 32 << 20,
        drain_time: std::time::Duration::ZERO,
        plugins: wukong_hooks::plugins::PluginOptions::default(),
        client_api: None,
        demo: None,
        demo_users: Vec::new(),
        monitor: monitor::MonitorSettings {
            timeline_bytes: 1,
            history_interval: NonZeroU64::MIN,
            trace_filter: monitor::TraceFilter::default(),
            collector: None,
            service_name: String::new(),
        },
        timeouts: Default::default(),
        http_settings: Settings::default(),
        record_dir: Some(dir.join("flight")),
        storage: StorageOptions::default(),
        cluster: None,
        settings_revision: 0,
        supported_level: wukong_api::store::levels::FEATURE_LEVEL,
        peers: None,
    }
}

fn block_on<F: Future>(future: F) -> F::Output {
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(future)
}

fn start(config: NodeConfig) -> Node {
    let node =
        block_on(Node::start(config, Arc::new(|shard, fault| panic!("shard {shard} halted: {fault}")), || {})).unwrap();
    block_on(node.wait_until_ready());
    node
}

/// Connects `users` users in a ring. Each user sends `count` messages to the next user. It then waits for the acks of
/// these messages, and for the messages from the previous user.
fn exchange_messages(addrs: ListenAddrs, users: usize, count: usize) {
    let name = |n: usize| format!("person-{}", n % users);
    let mut clients: Vec<Connection> =
        (0..users).map(|n| Connection::connect(&addrs.tcp.to_string(), &Login::new(&name(n))).unwrap()).collect();
    for n in 0..count {
        for (sender, client) in clients.iter_mut().enumerate() {
            client.send(&name(sender + 1), 1, &format!("{sender}-{n}"), format!("message {n}").as_bytes()).unwrap();
        }
    }
    for client in &mut clients {
        let (mut acked, mut received) = (0, 0);
        let deadline = Instant::now() + TIMEOUT;
        while acked < count || received < count {
            assert!(Instant::now() < deadline, "{acked} acked, {received} received");
            match client.recv(Duration::from_secs(1)).unwrap() {
                Some(Event::SendAck(ack)) => {
                    assert_eq!(ack.reason, wukong_proto::ReasonCode::SUCCESS);
                    acked += 1;
                }
                Some(Event::Recv(recv)) => {
                    client.recv_ack(&recv).unwrap();
                    received += 1;
                }
                _ => {}
            }
        }
    }
}

fn latest_message(addrs: ListenAddrs, uid: &str, peer: &str) -> serde_json::Value {
    let body = json!({"login_uid": uid, "channel_id": peer, "channel_type": 1, "limit": 1});
    Api::new(&addrs.http.to_string()).post("/channel/messagesync", &body).unwrap()
}

#[test]
fn recorded_two_shard_run_stops_cleanly_and_replays() {
    let dir = tempfile::tempdir().unwrap();
    let node = start(config(dir.path(), 2));
    let addrs = node.listen_addrs;
    exchange_messages(addrs, 6, 20);
    let page = latest_message(addrs, "person-0", "person-1");
    assert_eq!(page["messages"][0]["message_seq"], json!(20));
    let metrics = Api::new(&addrs.http.to_string()).get("/metrics").unwrap();
    assert!(metrics.contains("wukongim_wakes_by_other_shards_total{shard=\"1\"}"), "{metrics}");
    assert_eq!(block_on(node.shutdown()), Ok(ShutdownOutcome::Clean));

    let run = dir.path().join("flight/run-1");
    let hex = fs::read_to_string(run.join(KEY_FILE)).unwrap();
    let key = RecorderKey::from_hex(&hex).unwrap();
    let open = |n| Recording::open(fs::read(run.join(format!("flight-{n}.rec"))).unwrap().into(), &key).unwrap();
    let (mut shard_msgs, mut opened, mut received) = (0, 0, 0);
    let summary = replay(vec![open(0), open(1)], &mut |_, _, event| match event {
        ReplayEvent::Input(Input::ShardMsg { .. }) => shard_msgs += 1,
        ReplayEvent::Input(Input::ConnOpened { .. }) => opened += 1,
        ReplayEvent::Input(Input::ConnReceived { bytes, .. }) => received += bytes.len(),
        _ => {}
    });
    let summary = summary.unwrap_or_else(|error| panic!("{error}"));
    // The number of inputs depends on timing, so count the received bytes instead. Each SEND has a 32-byte message key
    // and at least 24 bytes of encrypted payload.
    assert_eq!(opened, 6, "{summary:?}");
    assert!(received > 6 * 20 * (32 + 24) && shard_msgs > 0, "{summary:?}, {received} bytes, {shard_msgs} msgs");
}

#[test]
fn messages_survive_restart_with_different_shard_count() {
    let dir = tempfile::tempdir().unwrap();
    for (round, shards) in [2, 1, 3].into_iter().enumerate() {
        let node = start(NodeConfig { record_dir: None, ..config(dir.path(), shards) });
        let addrs = node.listen_addrs;
        let before = latest_message(addrs, "person-0", "person-1");
        assert_eq!(before["messages"].as_array().map(Vec::len), Some(usize::from(round > 0)), "{before}");
        // Each round sends one new message. It also sends a message with the first round's `client_msg_no`, which the
        // server must recognize as a duplicate.
        send_new_and_duplicate(addrs, round);
        let after = latest_message(addrs, "person-0", "person-1");
        assert_eq!(after["messages"][0]["message_seq"], json!(round + 1));
        assert_eq!(block_on(node.shutdown()), Ok(ShutdownOutcome::Clean));
    }
}

fn send_new_and_duplicate(addrs: ListenAddrs, round: usize) {
    let mut client = Connection::connect(&addrs.tcp.to_string(), &Login::new("person-0")).unwrap();
    for msg_no in [round, 0] {
        client.send("person-1", 1, &format!("no-{msg_no}"), b"hello").unwrap();
        let deadline = Instant::now() + TIMEOUT;
        loop {
            assert!(Instant::now() < deadline, "no ack");
            if let Some(Event::SendAck(ack)) = client.recv(Duration::from_secs(1)).unwrap() {
                assert_eq!(ack.message_seq, msg_no as u64 + 1);
                break;
            }
        }
    }
}

/// Returns a free address on `127.0.0.{host}`. Other tests bind their random ports on 127.0.0.1, so they cannot take
/// this address before the caller binds it.
fn free_addr(host: u8) -> SocketAddr {
    std::net::TcpListener::bind((Ipv4Addr::new(127, 0, 0, host), 0)).and_then(|l| l.local_addr()).unwrap()
}

#[test]
fn nodes_link_and_changed_cluster_id_is_rejected() {
    let (dirs, addrs) = ([1, 2].map(|_| tempfile::tempdir().unwrap()), [free_addr(2), free_addr(3)]);
    let peer_config = |index: usize, cluster| {
        let (own_id, other) = (index as u16 + 1, 2 - index as u16);
        let peers = PeerOptions {
            bootstraps_without_init: false,
            listen: addrs[index],
            addr: None,
            plan: BootstrapPlan::List(vec![NodeId(1), NodeId(2)]),
            join: Vec::new(),
            secrets: wukong_net::peers::ClusterSecrets::new("a secret for tests"),
            nodes: wukong_net::cluster::AddrOverrides([(NodeId(other), addrs[1 - index].to_string())].into()),
            zone: String::new(),
            replication_factor: 3,
            auto_replace_after: None,
        };
        let config = config(dirs[index].path(), 2);
        NodeConfig {
            node_id: NodeId(own_id),
            record_dir: None,
            cluster: Some(ClusterId(cluster)),
            peers: Some(peers),
            ..config
        }
    };
    let starting = [peer_config(0, 7), peer_config(1, 7)].map(|config| std::thread::spawn(|| start(config)));
    let [one, two] = starting.map(|thread| thread.join().unwrap());
    let deadline = Instant::now() + TIMEOUT;
    while ![&one, &two].iter().all(|node| node.peers()[0].up.is_some_and(|p| p.shards == 2)) {
        assert!(Instant::now() < deadline, "{:?} {:?}", one.peers(), two.peers());
        std::thread::sleep(Duration::from_millis(5));
    }
    let metrics = Api::new(&one.listen_addrs.http.to_string()).get("/metrics").unwrap();
    assert!(metrics.contains("wukongim_peer_link_up{node=\"2\"} 1\n"), "{metrics}");
    assert_eq!(block_on(one.shutdown()), Ok(ShutdownOutcome::Clean));
    assert_eq!(block_on(two.shutdown()), Ok(ShutdownOutcome::Clean));
    match block_on(Node::start(peer_config(0, 8), Arc::new(|_, _| {}), || {})) {
        Ok(_) => panic!("the node started with a different cluster ID"),
        Err(e) => assert!(e.to_string().contains("belongs to cluster 00000000000000000000000000000007"), "{e}"),
    }
}

#[test]
fn second_node_on_same_data_dir_or_port_fails_to_start() {
    let dir = tempfile::tempdir().unwrap();
    let node = start(NodeConfig { record_dir: None, ..config(dir.path(), 1) });
    let start_error = |config: NodeConfig| match block_on(Node::start(config, Arc::new(|_, _| {}), || {})) {
        Ok(_) => panic!("the second node started"),
        Err(e) => e.to_string(),
    };
    let same_data = start_error(NodeConfig { record_dir: None, ..config(dir.path(), 1) });
    assert!(same_data.contains("in use by process"), "{same_data}");
    let other = tempfile::tempdir().unwrap();
    for shards in [1, 2] {
        let same_port = NodeConfig { tcp: node.listen_addrs.tcp, record_dir: None, ..config(other.path(), shards) };
        let same_port = start_error(same_port);
        assert!(same_port.contains("--tcp-addr"), "{same_port}");
    }
    assert_eq!(block_on(node.shutdown()), Ok(ShutdownOutcome::Clean));
}
