//! Tests that unauthenticated connections to the peer port time out and do not disturb the links between nodes. The
//! *peer port* is the gRPC port on which a node accepts connections from other nodes.

use std::io::{ErrorKind, Read, Write};
use std::net::TcpStream;
use std::time::{Duration, Instant};
use wukong_tests::support::{Cluster, Options, Server, TIMEOUT, wait_for};

/// A cluster of two nodes.
struct NodePair {
    node1: Server,
    node2: Server,
    /// Peer address of node 2. Node 1 dials it, and the unauthenticated connections go there too.
    peer_addr: String,
    /// Keeps the ports of both nodes reserved.
    _ports: Cluster,
}

impl NodePair {
    fn start(options: &Options) -> NodePair {
        let mut cluster = Cluster::with_node_list(2, options).launched();
        NodePair {
            node1: cluster.nodes.remove(0),
            node2: cluster.nodes.remove(0),
            peer_addr: cluster.peer_addr(1),
            _ports: cluster,
        }
    }

    fn wait_until_linked(&self) {
        for (server, peer) in [(&self.node1, 2), (&self.node2, 1)] {
            let link_up_metric = format!("peer_link_up{{node=\"{peer}\"}}");
            wait_for("the link", TIMEOUT, || (server.metric(&link_up_metric) == 1).then_some(()));
        }
    }
}

/// The HTTP/2 client connection preface, followed by an empty SETTINGS frame.
const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";

/// Encodes an HTTP/2 frame. The tests use the kinds DATA (0), HEADERS (1) and PING (6), and the flags ACK (1) and
/// END_HEADERS (4).
fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let length = (payload.len() as u32).to_be_bytes();
    [&length[1..], &[kind, flags], &stream.to_be_bytes(), payload].concat()
}

/// Encodes a gRPC request for the `Link` method. The request announces a first message of `length` bytes, but does not
/// contain these bytes.
fn request_with_length(length: u32) -> Vec<u8> {
    let literal_header = |name: u8, value: &str| [&[name, value.len() as u8], value.as_bytes()].concat();
    // HPACK: `:method` POST and `:scheme` http from the static table, then `:path` and `:authority` as literals.
    let headers =
        [vec![0x83, 0x86], literal_header(0x04, "/wukong.peer.Peer/Link"), literal_header(0x01, "node")].concat();
    let message = [&[0][..], &length.to_be_bytes()].concat();
    [PREFACE, &frame(1, 4, 1, &headers), &frame(0, 0, 1, &message)].concat()
}

/// The behavior of an unauthenticated connection.
#[derive(Clone, Copy)]
enum Behavior {
    /// Sends nothing.
    Silent,
    /// Sends the preface one byte at a time.
    SlowPreface,
    /// Sends an endless stream of unsolicited PING acks.
    PingFlood,
    /// Declares a message of 16 MiB and sends none of it.
    HugeLength,
}

struct UnauthenticatedConn {
    stream: TcpStream,
    behavior: Behavior,
    steps: usize,
}

impl UnauthenticatedConn {
    fn connect(addr: &str, behavior: Behavior) -> UnauthenticatedConn {
        let stream = TcpStream::connect(addr).expect("failed to connect");
        stream.set_nonblocking(true).expect("failed to set nonblocking mode");
        UnauthenticatedConn { stream, behavior, steps: 0 }
    }

    /// Sends the next bytes and discards any input. Returns `false` if the node has closed the connection.
    fn step(&mut self) -> bool {
        let first = self.steps == 0;
        self.steps += 1;
        let bytes = match self.behavior {
            Behavior::Silent => Vec::new(),
            Behavior::SlowPreface => PREFACE[(self.steps - 1) % PREFACE.len()..][..1].to_vec(),
            Behavior::PingFlood if first => PREFACE.to_vec(),
            Behavior::PingFlood => frame(6, 1, 0, &[7; 8]).repeat(20),
            Behavior::HugeLength if first => request_with_length(16 << 20),
            Behavior::HugeLength => Vec::new(),
        };
        let is_closed = |e: std::io::Error| e.kind() != ErrorKind::WouldBlock;
        if !bytes.is_empty() && self.stream.write_all(&bytes).is_err_and(is_closed) {
            return false;
        }
        loop {
            match self.stream.read(&mut [0; 4096]) {
                Ok(0) => return false,
                Ok(_) => {}
                Err(e) => return e.kind() == ErrorKind::WouldBlock,
            }
        }
    }
}

#[test]
fn nodes_stay_linked_and_reconnect_during_unauthenticated_flood() {
    let started = Instant::now();
    let mut pair = NodePair::start(&Options::default());
    let files_before = pair.node2.open_files();
    let behaviors = [Behavior::Silent, Behavior::SlowPreface, Behavior::PingFlood, Behavior::HugeLength];
    let mut conns: Vec<UnauthenticatedConn> = Vec::new();
    let (mut closed, mut files_max) = (0, 0);
    // Calls `step` on every connection 50 times per second, until `is_done` returns `true`. Connections that the node
    // has closed are replaced by new ones.
    let mut flood_until = |pair: &NodePair, is_done: &mut dyn FnMut(&NodePair, usize) -> bool| {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            let before = conns.len();
            conns.retain_mut(UnauthenticatedConn::step);
            closed += before - conns.len();
            for n in 0..(300 - conns.len()).min(10) {
                conns.push(UnauthenticatedConn::connect(&pair.peer_addr, behaviors[n % behaviors.len()]));
            }
            files_max = files_max.max(pair.node2.open_files());
            if is_done(pair, closed) {
                return;
            }
            assert!(Instant::now() < deadline, "timed out after {closed} unauthenticated connections were closed");
            std::thread::sleep(Duration::from_millis(20));
        }
    };
    flood_until(&pair, &mut |_, closed| closed >= 1_000);
    for server in [&pair.node1, &pair.node2] {
        assert_eq!(
            (server.metric("peer_links_up_total"), server.metric("peer_links_down_total")),
            (1, 0),
            "the link must stay up"
        );
    }
    assert!(pair.node2.metric("peer_unauthenticated_closed_total") > 0);

    // A restarted node must be able to link again during the flood.
    pair.node1.restart();
    flood_until(&pair, &mut |pair, _| pair.node2.metric("peer_links_up_total") == 2);
    pair.wait_until_linked();
    // A node keeps at most 128 unauthenticated connections on its peer port. Allow 16 more files as a margin.
    assert!(
        files_max < files_before + 128 + 16,
        "{files_max} files were open during the flood, {files_before} before it"
    );

    // All connections come from one IP address, and the node must log each address at most once per minute.
    let log = pair.node2.log();
    // Ignore log lines about the cluster bootstrap and about the link to node 1.
    let after_bootstrap = log.lines().skip_while(|line| !line.contains("the database is open"));
    let relevant = after_bootstrap.filter(|line| !line.contains("peers::link_manager"));
    let lines = relevant.filter(|line| line.contains("to the peer port") || line.contains("h2")).count() as u64;
    assert!((1..=1 + started.elapsed().as_secs() / 60).contains(&lines), "{lines} lines: {}", pair.node2.log_tail());
    assert_eq!(pair.node2.sigterm().code(), Some(0), "{}", pair.node2.log_tail());
}

#[test]
fn unauthenticated_conn_is_closed_despite_answering_pings() {
    let pair = NodePair::start(&Options::default().shorten_timeout("peer-auth", 1_500));
    let started = Instant::now();
    let mut conn = UnauthenticatedConn::connect(&pair.peer_addr, Behavior::Silent);
    conn.stream.write_all(PREFACE).expect("write failed");
    // Acknowledge every PING, so that the connection looks healthy to HTTP/2 keepalive.
    let mut received = Vec::new();
    let lifetime = loop {
        assert!(started.elapsed() < TIMEOUT, "the node never closed the connection");
        let mut buffer = [0; 4096];
        match conn.stream.read(&mut buffer) {
            Ok(0) => break started.elapsed(),
            Ok(n) => received.extend_from_slice(&buffer[..n]),
            Err(e) if e.kind() == ErrorKind::WouldBlock => {}
            Err(_) => break started.elapsed(),
        }
        while let Some([a, b, c, kind, flags, ..]) = received.first_chunk::<9>() {
            let (length, kind, flags) = (u32::from_be_bytes([0, *a, *b, *c]) as usize, *kind, *flags);
            if received.len() < 9 + length {
                break;
            }
            let payload: Vec<u8> = received.drain(..9 + length).skip(9).collect();
            if (kind, flags) == (6, 0) {
                let _ = conn.stream.write_all(&frame(6, 1, 0, &payload));
            }
        }
        std::thread::sleep(Duration::from_millis(20));
    };
    assert!(lifetime >= Duration::from_millis(1_500), "closed after {lifetime:?}, before the handshake timeout");
    assert_eq!(pair.node2.metric("peer_links_down_total"), 0);
}
