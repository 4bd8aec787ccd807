//! The port between nodes: whoever reaches it may connect, and takes nothing from the nodes that are linked there.

use std::io::{ErrorKind, Read, Write};
use std::net::TcpStream;
use std::time::{Duration, Instant};
use wukong_tests::support::{Cluster, Options, Server, TIMEOUT, wait_for};

/// Two nodes, each the other's peer.
struct Pair {
    one: Server,
    two: Server,
    /// Where node 1 dials: strangers come there.
    at: String,
    _ports: Cluster,
}

impl Pair {
    fn start(options: &Options) -> Pair {
        let mut cluster = Cluster::by_list(2, options).launched();
        Pair { one: cluster.nodes.remove(0), two: cluster.nodes.remove(0), at: cluster.peer_addr(1), _ports: cluster }
    }

    fn until_linked(&self) {
        for (server, peer) in [(&self.one, 2), (&self.two, 1)] {
            let up = format!("peer_link_up{{node=\"{peer}\"}}");
            wait_for("the link", TIMEOUT, || (server.metric(&up) == 1).then_some(()));
        }
    }
}

/// What every HTTP/2 client says first, with empty settings.
const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";

fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let length = (payload.len() as u32).to_be_bytes();
    [&length[1..], &[kind, flags], &stream.to_be_bytes(), payload].concat()
}

/// A request for the one method there is, whose first message is announced with a length.
fn announces(length: u32) -> Vec<u8> {
    let text = |name: u8, value: &str| [&[name, value.len() as u8], value.as_bytes()].concat();
    // POST, http, then :path and :authority as literals.
    let headers = [vec![0x83, 0x86], text(0x04, "/wukong.peer.Peer/Link"), text(0x01, "node")].concat();
    let message = [&[0][..], &length.to_be_bytes()].concat();
    [PREFACE, &frame(1, 4, 1, &headers), &frame(0, 0, 1, &message)].concat()
}

/// What a stranger does.
#[derive(Clone, Copy)]
enum Manner {
    Silent,
    /// The preface, a byte at a time.
    Slow,
    /// Answers to pings that nobody sent, on and on.
    Talkative,
    /// Announces a message of 16 MB and sends none of it.
    Boastful,
}

struct Stranger {
    stream: TcpStream,
    manner: Manner,
    said: usize,
}

impl Stranger {
    fn connect(at: &str, manner: Manner) -> Stranger {
        let stream = TcpStream::connect(at).expect("the kernel takes it");
        stream.set_nonblocking(true).expect("a socket");
        Stranger { stream, manner, said: 0 }
    }

    /// Goes on. False: the node has closed the connection.
    fn step(&mut self) -> bool {
        let first = self.said == 0;
        self.said += 1;
        let words = match self.manner {
            Manner::Silent => Vec::new(),
            Manner::Slow => PREFACE[(self.said - 1) % PREFACE.len()..][..1].to_vec(),
            Manner::Talkative if first => PREFACE.to_vec(),
            Manner::Talkative => frame(6, 1, 0, &[7; 8]).repeat(20),
            Manner::Boastful if first => announces(16 << 20),
            Manner::Boastful => Vec::new(),
        };
        let refused = |e: std::io::Error| e.kind() != ErrorKind::WouldBlock;
        if !words.is_empty() && self.stream.write_all(&words).is_err_and(refused) {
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
fn linked_nodes_go_on_and_find_each_other_among_hundreds_of_strangers() {
    let began = Instant::now();
    let mut pair = Pair::start(&Options::default());
    let files = pair.two.open_files();
    let manners = [Manner::Silent, Manner::Slow, Manner::Talkative, Manner::Boastful];
    let mut crowd: Vec<Stranger> = Vec::new();
    let (mut closed, mut most) = (0, 0);
    // Whoever is sent away comes again, 50 times a second, for as long as the test wants.
    let mut crowded = |pair: &Pair, done: &mut dyn FnMut(&Pair, usize) -> bool| {
        let until = Instant::now() + TIMEOUT;
        loop {
            let before = crowd.len();
            crowd.retain_mut(Stranger::step);
            closed += before - crowd.len();
            for n in 0..(300 - crowd.len()).min(10) {
                crowd.push(Stranger::connect(&pair.at, manners[n % manners.len()]));
            }
            most = most.max(pair.two.open_files());
            if done(pair, closed) {
                return;
            }
            assert!(Instant::now() < until, "it takes too long, and {closed} strangers were closed");
            std::thread::sleep(Duration::from_millis(20));
        }
    };
    crowded(&pair, &mut |_, closed| closed >= 1_000);
    for server in [&pair.one, &pair.two] {
        assert_eq!(
            (server.metric("peer_links_up_total"), server.metric("peer_links_down_total")),
            (1, 0),
            "the link stays"
        );
    }
    assert!(pair.two.metric("peer_strangers_closed_total") > 0);

    // A node that comes back finds its way through the crowd.
    pair.one.restart();
    crowded(&pair, &mut |pair, _| pair.two.metric("peer_links_up_total") == 2);
    pair.until_linked();
    assert!(most < files + 128 + 16, "{most} files were open, {files} without strangers");

    // They all come from one address, which is named once a minute.
    let log = pair.two.log();
    // The founding and the link with node 1 have their own troubles to tell.
    let founded = log.lines().skip_while(|line| !line.contains("the database is open"));
    let others = founded.filter(|line| !line.contains("peers::hub"));
    let lines = others.filter(|line| line.contains("peers' port") || line.contains("h2")).count() as u64;
    assert!((1..=1 + began.elapsed().as_secs() / 60).contains(&lines), "{lines} lines: {}", pair.two.log_tail());
    assert_eq!(pair.two.sigterm().code(), Some(0), "{}", pair.two.log_tail());
}

#[test]
fn a_stranger_that_keeps_itself_alive_is_closed_all_the_same() {
    let pair = Pair::start(&Options::default().shorten_timeout("peer-auth", 1_500));
    let begin = Instant::now();
    let mut stranger = Stranger::connect(&pair.at, Manner::Silent);
    stranger.stream.write_all(PREFACE).expect("it listens");
    // Pings are answered, and its own are acknowledged: this is a connection in good health.
    let mut arrived = Vec::new();
    let pinged = loop {
        assert!(begin.elapsed() < TIMEOUT, "it is served for ever");
        let mut buffer = [0; 4096];
        match stranger.stream.read(&mut buffer) {
            Ok(0) => break begin.elapsed(),
            Ok(n) => arrived.extend_from_slice(&buffer[..n]),
            Err(e) if e.kind() == ErrorKind::WouldBlock => {}
            Err(_) => break begin.elapsed(),
        }
        while let Some([a, b, c, kind, flags, ..]) = arrived.first_chunk::<9>() {
            let (length, kind, flags) = (u32::from_be_bytes([0, *a, *b, *c]) as usize, *kind, *flags);
            if arrived.len() < 9 + length {
                break;
            }
            let payload: Vec<u8> = arrived.drain(..9 + length).skip(9).collect();
            if (kind, flags) == (6, 0) {
                let _ = stranger.stream.write_all(&frame(6, 1, 0, &payload));
            }
        }
        std::thread::sleep(Duration::from_millis(20));
    };
    assert!(pinged >= Duration::from_millis(1_500), "a node would have had {pinged:?} to greet");
    assert_eq!(pair.two.metric("peer_links_down_total"), 0);
}
