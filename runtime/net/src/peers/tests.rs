//! Tests links over loopback with the real gRPC transport. Each test runs up to three nodes in one process.

use super::wire::Listener;
use super::*;
use std::net::SocketAddr;
use std::sync::Mutex;
use std::thread::JoinHandle;
use std::time::Instant;
use tonic::codegen::http;
use tonic::transport::server::TcpIncoming;
use wukong_api::Input;
use wukong_api::ids::LinkEnd;
use wukong_proto::hello::{Handshake, Hello, RefusalCode, WIRE_VERSION_MAX, WIRE_VERSION_MIN};

const TIMEOUT: Duration = Duration::from_secs(60);
const SECRET: &str = "a secret for tests";

/// One node under test: its links, the thread that runs them, and the inputs that its only shard has received.
struct TestNode {
    peers: Peers,
    inbox: Arc<Inbox>,
    inputs: Mutex<Vec<Input>>,
    shutdown_tx: watch::Sender<bool>,
    thread: Option<JoinHandle<io::Result<()>>>,
}

fn bind_listener() -> (Listener, SocketAddr) {
    let listener = Listener::bind("127.0.0.1:0").unwrap();
    let addr = listener.local_addr().unwrap();
    (listener, addr)
}

fn remote(node: u16, addr: SocketAddr, store: Option<u128>) -> (NodeId, RemotePeer) {
    (NodeId(node), RemotePeer { addr: addr.to_string(), store: store.map(StoreId) })
}

fn config(node: u16, peers: &[(u16, SocketAddr)]) -> PeersConfig {
    PeersConfig {
        admission: super::Admission { settings: settings_with("a"), ..super::Admission::default() },
        local: LocalProcess {
            cluster: 7,
            node: NodeId(node),
            store: StoreId(u128::from(node)),
            incarnation: Incarnation(5),
            shard_map: ShardMap::modulo(1),
        },
        secrets: ClusterSecrets::new(SECRET),
        ordinal: 0,
        peers: peers.iter().map(|(node, addr)| remote(*node, *addr, None)).collect(),
        seed: [node as u8; 32],
        limits: PeerLimits::default(),
    }
}

impl TestNode {
    fn start(config: PeersConfig, listener: Listener) -> Self {
        let inbox = Arc::<Inbox>::default();
        let peers = Peers::new(config, vec![inbox.clone()]);
        let (shutdown_tx, shutdown_rx) = watch::channel(false);
        let thread = Some(thread::spawn(peers.clone(), listener, 3, shutdown_rx).unwrap());
        Self { peers, inbox, inputs: Mutex::default(), shutdown_tx, thread }
    }

    /// Drains the node's inbox, as its shard would, and calls `inspect` with all inputs received so far.
    fn with_inputs<T>(&self, inspect: impl FnOnce(&[Input]) -> T) -> T {
        let mut inputs = self.inputs.lock().unwrap();
        inputs.extend(self.inbox.take_peer_inputs());
        inspect(&inputs)
    }

    /// Waits until `condition` holds for the list of all inputs received so far. `description` is the failure message.
    fn wait_for(&self, description: &str, condition: impl Fn(&[Input]) -> bool) {
        let deadline = Instant::now() + TIMEOUT;
        while !self.with_inputs(&condition) {
            assert!(
                Instant::now() < deadline,
                "{description}: {} inputs, links {:?}, {:?}, {:?}",
                self.with_inputs(<[Input]>::len),
                self.with_inputs(link_events),
                self.peers.status(),
                self.peers.stats()
            );
            std::thread::sleep(Duration::from_millis(1));
        }
    }

    fn wait_for_link_up(&self) {
        self.wait_for("the link did not come up", |inputs| link_events(inputs).last().is_some_and(|(up, _)| *up));
    }

    /// Waits until the last error of the link to `node` contains `expected`, and then asserts that no link is up.
    fn wait_for_error(&self, node: u16, expected: &str) {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            let status = self.peers.status();
            let error = status.iter().find(|s| s.node == NodeId(node)).and_then(|s| s.last_error.clone());
            if error.as_ref().is_some_and(|t| t.contains(expected)) {
                return assert!(status.iter().all(|s| s.up.is_none()));
            }
            assert!(Instant::now() < deadline, "expected an error that contains \"{expected}\", got {error:?}");
            std::thread::sleep(Duration::from_millis(1));
        }
    }

    fn shutdown(&mut self) {
        self.shutdown_tx.send_replace(true);
        if let Some(thread) = self.thread.take() {
            thread.join().expect("the peers thread panicked").expect("the listener failed");
        }
    }
}

impl Drop for TestNode {
    fn drop(&mut self) {
        self.shutdown();
    }
}

/// Returns the link events in order, as `(is_up, incarnation of the peer)`. The default incarnation in these tests is
/// 5.
fn link_events(inputs: &[Input]) -> Vec<(bool, u64)> {
    let extract = |input: &Input| match input {
        Input::PeerUp { peer } => Some((true, peer.incarnation.0)),
        Input::PeerDown { incarnation, .. } => Some((false, incarnation.0)),
        _ => None,
    };
    inputs.iter().filter_map(extract).collect()
}

/// Builds frame number `n` of `class` for shard 0, padded to `size` bytes. The second byte is the class, the third byte
/// is the destination shard, and the next four bytes are `n`.
fn frame(class: LinkClass, n: u32, size: usize) -> Bytes {
    let mut frame = vec![1, class as u8, 0];
    frame.extend_from_slice(&n.to_be_bytes());
    frame.resize(size.max(frame.len()), 0);
    frame.into()
}

/// Returns the numbers of the received frames of `class`, in order of arrival.
fn frame_numbers(inputs: &[Input], class: LinkClass) -> Vec<u32> {
    let extract = |input: &Input| match input {
        Input::PeerFrame { frame, .. } if frame[1] == class as u8 => {
            Some(u32::from_be_bytes(frame[3..7].try_into().unwrap()))
        }
        _ => None,
    };
    inputs.iter().filter_map(extract).collect()
}

fn start_pair() -> (TestNode, TestNode) {
    let ((one, one_addr), (two, two_addr)) = (bind_listener(), bind_listener());
    (TestNode::start(config(1, &[(2, two_addr)]), one), TestNode::start(config(2, &[(1, one_addr)]), two))
}

#[test]
fn frames_of_each_class_arrive_in_order_in_both_directions() {
    let (mut one, mut two) = start_pair();
    one.wait_for_link_up();
    two.wait_for_link_up();
    const COUNT: u32 = 10_000;
    let started = Instant::now();
    for first in (0..COUNT).step_by(100) {
        for class in LinkClass::ALL {
            for n in first..first + 100 {
                one.peers.send(NodeId(2), class, frame(class, n, 128));
                two.peers.send(NodeId(1), class, frame(class, n, 128));
            }
        }
        one.peers.flush();
        two.peers.flush();
    }
    let total = COUNT as usize * LinkClass::ALL.len();
    for node in [&one, &two] {
        node.wait_for("frames are missing", |inputs| inputs.len() == 1 + total);
        node.with_inputs(|inputs| {
            assert!(matches!(&inputs[0], Input::PeerUp { peer } if peer.incarnation == Incarnation(5)));
            for class in LinkClass::ALL {
                assert!(frame_numbers(inputs, class).into_iter().eq(0..COUNT));
            }
        });
        let stats = node.peers.stats();
        assert_eq!((stats.peer_frames_out, stats.peer_frames_in), (total as u64, total as u64));
        assert_eq!((stats.peer_links_up, stats.peer_frames_dropped), (1, 0));
    }
    let rate = 2.0 * total as f64 / started.elapsed().as_secs_f64();
    println!("128 B, five streams, both directions: {rate:.0} frames/s in total");
}

#[test]
fn restarted_process_links_with_new_incarnation() {
    let ((one, one_addr), (two, two_addr)) = (bind_listener(), bind_listener());
    let one = TestNode::start(config(1, &[(2, two_addr)]), one);
    let cloned_listener = two.try_clone().unwrap();
    let mut two = TestNode::start(config(2, &[(1, one_addr)]), two);
    one.wait_for_link_up();
    two.shutdown();
    one.wait_for("the link did not go down", |inputs| link_events(inputs).len() == 2);
    let mut restarted = config(2, &[(1, one_addr)]);
    restarted.local.incarnation = Incarnation(6);
    let two = TestNode::start(restarted, cloned_listener);
    two.wait_for_link_up();
    one.wait_for("the link did not come up again", |inputs| link_events(inputs) == [(true, 5), (false, 5), (true, 6)]);
    // The new process has received only `PeerUp`.
    two.with_inputs(|inputs| assert_eq!(inputs.len(), 1));
    assert_eq!(one.peers.status()[0].up.map(|p| p.incarnation), Some(Incarnation(6)));
}

/// The process needs the link to learn from the store check that its data directory is an older copy.
#[test]
fn older_incarnation_is_linked_after_newer_one_has_ended() {
    let ((one, one_addr), (two, two_addr)) = (bind_listener(), bind_listener());
    let one = TestNode::start(config(1, &[(2, two_addr)]), one);
    let cloned_listener = two.try_clone().unwrap();
    let mut two = TestNode::start(config(2, &[(1, one_addr)]), two);
    one.wait_for_link_up();
    two.shutdown();
    let mut older = config(2, &[(1, one_addr)]);
    older.local.incarnation = Incarnation(4);
    let two = TestNode::start(older, cloned_listener);
    two.wait_for_link_up();
    one.wait_for_link_up();
    assert_eq!(one.with_inputs(link_events), [(true, 5), (false, 5), (true, 4)]);
}

#[test]
fn second_process_gets_the_link_only_if_first_one_is_rolled_back() {
    for incarnation in [4, 5, 6] {
        let ((one, one_addr), (two, two_addr)) = (bind_listener(), bind_listener());
        let _one = TestNode::start(config(1, &[(2, two_addr)]), one);
        let two = TestNode::start(config(2, &[(1, one_addr)]), two);
        two.wait_for_link_up();
        let mut second = config(1, &[(2, two_addr)]);
        second.local.incarnation = Incarnation(incarnation);
        let second = TestNode::start(second, bind_listener().0);
        second.wait_for_error(2, "node 1 is already linked, with incarnation 5");
        assert!(second.with_inputs(<[Input]>::is_empty));
        assert_eq!(two.with_inputs(link_events), [(true, 5)]);
        second.wait_for("the second process got no link", |inputs| {
            // The first process may win the next dial, and then fails the store check again.
            two.peers.mark_rolled_back(NodeId(1));
            !link_events(inputs).is_empty()
        });
    }
}

/// Starts nodes 1 and 2, with `change` applied to the config of node 2. Asserts that node 1 reports an error that
/// contains `expected`, and that no link comes up.
fn assert_link_refused(change: impl Fn(&mut PeersConfig), expected: &str) {
    let ((one, one_addr), (two, two_addr)) = (bind_listener(), bind_listener());
    let mut changed_config = config(2, &[(1, one_addr)]);
    change(&mut changed_config);
    let two = TestNode::start(changed_config, two);
    let one = TestNode::start(config(1, &[(2, two_addr)]), one);
    one.wait_for_error(2, expected);
    assert!(one.with_inputs(<[Input]>::is_empty) && two.with_inputs(<[Input]>::is_empty));
    assert_eq!(one.peers.stats().peer_links_up, 0);
}

#[test]
fn misconfigured_peers_are_rejected_with_reason() {
    assert_link_refused(|c| c.secrets = ClusterSecrets::new("another secret 123"), "the cluster secrets differ");
    assert_link_refused(
        |c| c.admission.settings = settings_with("other"),
        "equal on all nodes with --settings-revision 0",
    );
    assert_link_refused(
        |c| c.local.cluster = 8,
        "node 1 belongs to cluster 00000000000000000000000000000007, but node 2 belongs to",
    );
    assert_link_refused(|c| c.local.node = NodeId(3), "dialed node 2, but node 3 responded");
    assert_link_refused(|c| c.local.node = NodeId(1), "both ends of the connection have node id 1");
    assert_link_refused(|c| c.local.store = StoreId(1), "nodes 2 and 1 have the same store");
    assert_link_refused(|c| c.peers.clear(), "node 2 has no peer with node id 1");
}

#[test]
fn links_follow_changes_of_peers() {
    let ((one, one_addr), (two, two_addr)) = (bind_listener(), bind_listener());
    let (one, two) = (TestNode::start(config(1, &[]), one), TestNode::start(config(2, &[(1, one_addr)]), two));
    let set_second = |addr, store| one.peers.set_peers(&[remote(2, addr, Some(store))].into());
    let wait_for_events =
        |count: usize| one.wait_for("a link event is missing", |inputs| link_events(inputs).len() == count);
    set_second(one_addr, 2);
    one.wait_for_error(2, "both ends of the connection have node id 1");
    set_second(two_addr, 2);
    wait_for_events(1);
    set_second(one_addr, 2);
    assert!(one.peers.status()[0].up.is_some(), "a new address must not close the link");

    set_second(two_addr, 9);
    one.wait_for_error(2, "must have store id 00000000000000000000000000000009");
    one.peers.set_peers(&BTreeMap::new());
    assert!(one.peers.status().is_empty());
    set_second(two_addr, 2);
    wait_for_events(3);
    two.peers.set_peers(&BTreeMap::new());
    one.wait_for_error(2, "node 2 has no peer with node id 1");
    assert_eq!(one.with_inputs(link_events), [(true, 5), (false, 5), (true, 5), (false, 5)]);
}

#[test]
fn nodes_link_in_each_step_of_rolling_change() {
    let secrets = |current: &str, accepted: Option<&str>| ClusterSecrets {
        current: current.to_owned(),
        accepted: accepted.map(str::to_owned),
    };
    // Each entry differs from the previous one like a restarted node from a node that has not restarted yet.
    let steps = [
        (secrets("old", None), 0, "a"),
        (secrets("old", Some("new")), 0, "a"),
        (secrets("new", Some("old")), 0, "a"),
        (secrets("new", None), 0, "a"),
        (secrets("new", None), 1, "b"),
    ];
    for (dialer, acceptor) in (1..steps.len()).flat_map(|step| [(step - 1, step), (step, step - 1)]) {
        let ((one, one_addr), (two, two_addr)) = (bind_listener(), bind_listener());
        let start = |mut config: PeersConfig, step: usize, listener| {
            let (secrets, revision, settings) = steps[step].clone();
            config.secrets = secrets;
            (config.admission.settings_revision, config.admission.settings) = (revision, settings_with(settings));
            // A setting that only one version has must not prevent the link.
            config.admission.settings.insert(format!("added in step {step}"), "on".to_owned());
            TestNode::start(config, listener)
        };
        let nodes =
            [start(config(1, &[(2, two_addr)]), dialer, one), start(config(2, &[(1, one_addr)]), acceptor, two)];
        nodes.iter().for_each(TestNode::wait_for_link_up);
    }
}

#[tokio::test]
async fn node_rpc_is_not_handled_by_another_node_at_the_address() {
    let transport = |node| RpcTransport::new(NodeId(node), ClusterSecrets::new(SECRET), &[node as u8; 32], None);
    let ((caller, _), (callee, mut requests), (listener, addr)) = (transport(1), transport(2), bind_listener());
    tokio::spawn(callee.serve_rpc_only(listener, 16));
    tokio::spawn(async move {
        while let Some((request, reply_to)) = requests.recv().await {
            reply_to.send(request).unwrap();
        }
    });
    let (addr, request) = (addr.to_string(), Bytes::from_static(b"request"));
    for target in [None, Some(NodeId(2))] {
        assert_eq!(caller.call(&addr, target, request.clone(), TIMEOUT).await, Ok(request.clone()));
    }
    let error = caller.call(&addr, Some(NodeId(3)), request, TIMEOUT).await.unwrap_err();
    assert!(error.to_string().contains("dialed node 3, but node 2 responded"), "{error}");
}

#[tokio::test]
async fn node_rpcs_reuse_a_connection_until_a_call_fails() {
    let transport = |node| RpcTransport::new(NodeId(node), ClusterSecrets::new(SECRET), &[node as u8; 32], None);
    let ((caller, _), (callee, mut requests), (listener, addr)) = (transport(1), transport(2), bind_listener());
    let accept_loop = tokio::spawn(callee.serve_rpc_only(listener, 16));
    tokio::spawn(async move {
        while let Some((request, reply_to)) = requests.recv().await {
            if request != "drop" {
                reply_to.send(request).unwrap();
            }
        }
    });
    let addr = addr.to_string();
    let call = |request: &'static str| caller.call(&addr, Some(NodeId(2)), request.into(), TIMEOUT);
    assert_eq!(call("first").await, Ok("first".into()));
    // Without the listener, only the open connection can carry a request.
    accept_loop.abort();
    accept_loop.await.unwrap_err();
    assert_eq!(call("second").await, Ok("second".into()));
    assert!(call("drop").await.is_err() && call("third").await.is_err());
}

#[test]
fn refusal_on_one_stream_closes_all_streams_of_link() {
    let (two, two_addr) = bind_listener();
    let _one = TestNode::start(config(1, &[(2, two_addr)]), bind_listener().0);
    let (streams_tx, mut streams_rx) = tokio::sync::mpsc::unbounded_channel();
    let on_stream: wire::StreamHandler = Arc::new(move |stream, _| drop(streams_tx.send(stream)));
    let refuse_one = async {
        let mut streams = Vec::new();
        while streams.len() < LinkClass::ALL.len() {
            streams.extend(streams_rx.recv().await);
        }
        streams[0].send_handshake(&Handshake::Refused(handshake::refusal(RefusalCode::Busy, "not now")));
        for stream in &mut streams {
            while let Ok(Some(_)) = stream.incoming.next().await {}
        }
    };
    let threads = IoThreads::default();
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
        // No task applies the authentication timeout to these connections, so only the dialer can end a stream.
        let unauthenticated = UnauthenticatedConns::new(1_024, TIMEOUT, Arc::default());
        tokio::select! {
            result = wire::serve(two, None, unauthenticated, on_stream, &threads) => panic!("{result:?}"),
            ended = tokio::time::timeout(TIMEOUT, refuse_one) => ended.expect("all five streams should end"),
        }
    });
}

#[test]
fn responses_before_authentication_do_not_depend_on_secret() {
    let hello = Hello {
        cluster: 7,
        node: 1,
        store: 1,
        incarnation: 1,
        shards: 1,
        shard_period: 0,
        wire_min: WIRE_VERSION_MIN,
        wire_max: WIRE_VERSION_MAX,
        class: 0,
        link: 1,
        settings: Vec::new(),
        settings_revision: 0,
        nonce: [1; 32],
    };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let first_response = |secret: u8, first: &Handshake| {
        let (listener, addr) = bind_listener();
        let mut config = PeersConfig { secrets: ClusterSecrets::new(secret.to_string()), ..config(2, &[]) };
        config.admission.settings = settings_with(&secret.to_string());
        config.admission.rpc_transport =
            Some(RpcTransport::new(NodeId(2), config.secrets.clone(), &config.seed, None).0);
        let _node = TestNode::start(config, listener);
        runtime.block_on(async {
            let out = queue::SendQueue::new(FRAME_MAX);
            let incoming = wire::dial(&addr.to_string(), None, out.clone()).await.unwrap();
            let mut stream = wire::PeerStream { out, incoming };
            stream.send_handshake(first);
            let response = stream.incoming.next().await.unwrap().unwrap();
            let auth_result = stream.authenticate_as_dialer("a guess", b"", b"").await;
            assert!(matches!(
                auth_result,
                Err(handshake::HandshakeError::RefusedByPeer(refusal)) if refusal.code == RefusalCode::WrongSecret
            ));
            response
        })
    };
    for first in [Handshake::Hello { hello: hello.encode() }, Handshake::NodeRpc { nonce: [1; 32], target: None }] {
        assert_eq!(first_response(1, &first), first_response(2, &first));
    }
}

#[test]
fn copied_store_with_different_node_id_is_rejected() {
    let ((one, one_addr), (two, two_addr), (three, three_addr)) = (bind_listener(), bind_listener(), bind_listener());
    let one = TestNode::start(config(1, &[(2, two_addr), (3, three_addr)]), one);
    let _two = TestNode::start(config(2, &[(1, one_addr)]), two);
    one.wait_for_link_up();
    let mut copy = config(3, &[(1, one_addr)]);
    copy.local.store = StoreId(2);
    let _three = TestNode::start(copy, three);
    let deadline = Instant::now() + TIMEOUT;
    let error = || one.peers.status()[1].last_error.clone().unwrap_or_default();
    while !error().contains("belongs to node 2, but node 3 also uses it") {
        assert!(Instant::now() < deadline, "{}", error());
        std::thread::sleep(Duration::from_millis(1));
    }
    assert!(one.peers.status()[0].up.is_some());
}

#[test]
fn stalled_shard_blocks_neither_control_stream_nor_sender() {
    let ((one, one_addr), (two, two_addr)) = (bind_listener(), bind_listener());
    let mut one = TestNode::start(config(1, &[(2, two_addr)]), one);
    let mut small_inbox = config(2, &[(1, one_addr)]);
    small_inbox.limits.inbox_bytes = 1 << 20;
    let two = TestNode::start(small_inbox, two);
    one.wait_for_link_up();
    // Send 100 MB of data frames, which the shard of node 2 does not consume. The windows of 16 shards allow more.
    let size = 1 << 16;
    for n in 0..1_600 {
        one.peers.send(NodeId(2), LinkClass::Data, frame(LinkClass::Data, n, size));
        one.peers.flush();
    }
    let deadline = Instant::now() + TIMEOUT;
    while two.peers.stats().peer_reads_paused == 0 {
        assert!(Instant::now() < deadline, "reading was not paused: {:?}", two.peers.stats());
        std::thread::sleep(Duration::from_millis(1));
    }
    assert_eq!(one.peers.stats().peer_frames_dropped, 0);
    let frames_in_before = two.peers.stats().peer_frames_in;
    // The inbox must stay close to its limit. At more than twice the limit, the link would be closed.
    assert!(
        two.inbox.peer_bytes_waiting() < (1 << 20) + 5 * size,
        "{} bytes are queued",
        two.inbox.peer_bytes_waiting()
    );
    one.peers.send(NodeId(2), LinkClass::Control, frame(LinkClass::Control, 7, 0));
    one.peers.flush();
    let deadline = Instant::now() + TIMEOUT;
    while two.peers.stats().peer_frames_in == frames_in_before {
        assert!(Instant::now() < deadline, "the control frame did not arrive");
        std::thread::sleep(Duration::from_millis(1));
    }
    // `wait_for` drains the inbox, which ends the stall. Every frame then arrives, in order.
    two.wait_for("the remaining frames did not arrive", |inputs| frame_numbers(inputs, LinkClass::Data).len() == 1_600);
    two.with_inputs(|inputs| {
        assert!(frame_numbers(inputs, LinkClass::Data).is_sorted());
        assert_eq!(frame_numbers(inputs, LinkClass::Control), [7]);
        assert_eq!(link_events(inputs), [(true, 5)]);
    });
}

#[test]
fn full_control_queue_or_frame_for_unknown_shard_closes_link() {
    let ((one, one_addr), (two, two_addr)) = (bind_listener(), bind_listener());
    let mut small_queue = config(1, &[(2, two_addr)]);
    small_queue.limits.queue_bytes[LinkClass::Control as usize] = 1_000;
    let mut one = TestNode::start(small_queue, one);
    let mut two = TestNode::start(config(2, &[(1, one_addr)]), two);
    one.wait_for_link_up();
    for n in 0..100 {
        one.peers.send(NodeId(2), LinkClass::Control, frame(LinkClass::Control, n, 100));
    }
    one.peers.flush();
    one.wait_for("the link did not reconnect", |inputs| link_events(inputs) == [(true, 5), (false, 5), (true, 5)]);
    assert_eq!(one.peers.stats().peer_control_overflows, 1);

    two.wait_for("node 2 did not reconnect", |inputs| link_events(inputs).iter().filter(|(up, _)| *up).count() == 2);
    // The third byte addresses shard 9, which does not exist.
    two.peers.send(NodeId(1), LinkClass::Data, Bytes::from_static(&[1, 1, 9]));
    two.peers.flush();
    one.wait_for("a frame for shard 9 did not close the link", |inputs| link_events(inputs).len() >= 4);
    assert_eq!(one.peers.stats().peer_violations, 1);
}

#[test]
fn full_queue_resets_link_and_shutdown_loses_it() {
    [LinkClass::ShardMsg, LinkClass::Data, LinkClass::Bulk].into_iter().for_each(assert_full_queue_resets_link);
}

fn assert_full_queue_resets_link(class: LinkClass) {
    let ((one, one_addr), (two, two_addr)) = (bind_listener(), bind_listener());
    let mut small_queue = config(1, &[(2, two_addr)]);
    small_queue.limits.queue_bytes[class as usize] = 1_000;
    let mut one = TestNode::start(small_queue, one);
    let mut two = TestNode::start(config(2, &[(1, one_addr)]), two);
    let link_ends = |inputs: &[Input]| -> Vec<LinkEnd> {
        inputs
            .iter()
            .filter_map(|input| if let Input::PeerDown { end, .. } = input { Some(*end) } else { None })
            .collect()
    };
    one.wait_for_link_up();
    (0..100).for_each(|n| one.peers.send(NodeId(2), class, frame(class, n, 100)));
    one.peers.flush();
    for node in [&mut one, &mut two] {
        node.wait_for("the link was not reset", |inputs| {
            link_events(inputs).len() == 3 && link_ends(inputs) == [LinkEnd::Reset]
        });
    }
    drop(two);
    one.wait_for("the link was not reported as lost", |inputs| link_ends(inputs) == [LinkEnd::Reset, LinkEnd::Lost]);
}

/// A benchmark. Run it with `cargo test --release -p wukong-net single_stream_throughput -- --nocapture`.
#[test]
fn single_stream_throughput() {
    let (mut one, two) = start_pair();
    one.wait_for_link_up();
    for (size, count) in [(128, 20_000_u32), (4_096, 5_000)] {
        let count = if cfg!(debug_assertions) { count } else { count * 20 };
        let (started, before) = (Instant::now(), two.peers.stats().peer_frames_in);
        let mut sent = 0;
        let received = || (two.peers.stats().peer_frames_in - before) as u32;
        while received() < count {
            assert!(started.elapsed() < TIMEOUT, "{} of {count}", received());
            if sent < count && sent - received() < 2_000 {
                for _ in 0..100 {
                    one.peers.send(NodeId(2), LinkClass::Data, frame(LinkClass::Data, sent, size));
                    sent += 1;
                }
                one.peers.flush();
            } else {
                std::thread::yield_now();
            }
            two.inbox.take_peer_inputs();
        }
        println!("{size} B, one stream: {:.0} frames/s", f64::from(count) / started.elapsed().as_secs_f64());
    }
}

/// A fake node rejects the stream with a gRPC error.
#[test]
fn grpc_error_is_reported_and_dialing_continues() {
    let ((one, one_addr), (fake_listener, fake_addr)) = (bind_listener(), bind_listener());
    fake_listener.set_nonblocking(true).unwrap();
    let (shutdown_tx, shutdown_rx) = tokio::sync::oneshot::channel::<()>();
    let server = std::thread::spawn(move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let service = tower::service_fn(|_| async {
            let response = http::Response::builder().header("grpc-status", "2").header("grpc-message", "out of order");
            Ok::<_, std::convert::Infallible>(response.body(tonic::body::Body::empty()).unwrap())
        });
        runtime.block_on(async {
            let incoming = TcpIncoming::from(tokio::net::TcpListener::from_std(fake_listener).unwrap());
            let serve = tonic::transport::Server::builder().serve_with_incoming(service, incoming);
            tokio::select! {
                _ = serve => {}
                _ = shutdown_rx => {}
            }
        });
    });
    let one = TestNode::start(config(1, &[(2, fake_addr)]), one);
    one.wait_for_error(2, "out of order");
    drop(shutdown_tx);
    server.join().unwrap();
    // Node 1 keeps dialing, so it connects once a real node listens on the address.
    let two = TestNode::start(config(2, &[(1, one_addr)]), Listener::bind(fake_addr).unwrap());
    two.wait_for_link_up();
}

fn settings_with(value: &str) -> wukong_api::bootstrap::SharedSettings {
    [("key".to_owned(), value.to_owned())].into()
}

#[test]
fn clones_number_their_links_differently() {
    let first_link_id =
        |seed| Peers::new(PeersConfig { seed: [seed; 32], ..config(1, &[]) }, Vec::new()).manager.next_link_id();
    assert_ne!(first_link_id(1), first_link_id(2));
}
