//! Measures the busiest second of logins during a rolling restart of three nodes with the default drain time.
//!
//! ```sh
//! DRAIN_CLIENTS=10000 WUKONGIM_BIN=PATH cargo test --test e2e drain::rolling_restart -- --ignored --nocapture
//! ```
//!
//! Like the JavaScript SDK, a client reconnects exactly 3 s after a close or a failed login. Like a load balancer, the
//! test gives it the ready node with the fewest connections. The hard limit of open files must exceed the number of
//! clients by about a third.

use rustix::process::Signal;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, Instant};
use tokio::time::{interval_at, sleep};
use wukong_client::blocking::Api;
use wukong_client::{Connection, Event, Login, ReasonCode};
use wukong_tests::support::process::lock_many_sockets;
use wukong_tests::support::{Cluster, Options, SetOnDrop, wait_for};

const NODES: usize = 3;
const DEFAULT_CLIENTS: usize = 900;
/// Number of clients that send messages. Each sends to the next client.
const SENDERS: usize = 100;
const SEND_INTERVAL: Duration = Duration::from_secs(2);
const PING_INTERVAL: Duration = Duration::from_secs(60);
const RECONNECT_DELAY: Duration = Duration::from_secs(3);
/// Time between the first logins of two clients.
const RAMP_INTERVAL: Duration = Duration::from_millis(3);
const HEALTH_CHECK_INTERVAL: Duration = Duration::from_millis(200);
/// Timeout of each step of the test.
const STEP_TIMEOUT: Duration = Duration::from_secs(180);

/// The state that the clients share with the test.
#[derive(Default)]
struct Load {
    addrs: Vec<String>,
    is_ready: [AtomicBool; NODES],
    /// The connections of each node, including those that are logging in.
    connections: [AtomicUsize; NODES],
    logged_in: AtomicUsize,
    /// Whether the senders start new messages.
    is_sending: AtomicBool,
    /// Number of messages that were sent and have no successful SENDACK yet.
    unacked: AtomicUsize,
    is_done: AtomicBool,
    /// The times at which logins were started, and at which logins succeeded.
    attempts: Mutex<Vec<Instant>>,
    logins: Mutex<Vec<Instant>>,
    /// The number of acknowledged messages of each sender. Their `client_msg_no`s count from 0.
    acked: Mutex<BTreeMap<usize, usize>>,
}

fn uid(index: usize) -> String {
    format!("u{index}")
}

/// A client that has at most one message in flight, and resends it until it is acknowledged.
struct Client {
    index: usize,
    is_sender: bool,
    acked: usize,
    has_unacked: bool,
}

impl Client {
    async fn run(mut self, load: Arc<Load>) {
        sleep(RAMP_INTERVAL * self.index as u32).await;
        loop {
            let ready = (0..NODES).filter(|n| load.is_ready[*n].load(SeqCst));
            if let Some(n) = ready.min_by_key(|n| load.connections[*n].load(SeqCst)) {
                load.connections[n].fetch_add(1, SeqCst);
                load.attempts.lock().unwrap().push(Instant::now());
                if let Ok(connection) = Connection::open(&load.addrs[n], &Login::new(&uid(self.index))).await {
                    load.logins.lock().unwrap().push(Instant::now());
                    load.logged_in.fetch_add(1, SeqCst);
                    self.serve(&load, connection).await;
                    load.logged_in.fetch_sub(1, SeqCst);
                }
                load.connections[n].fetch_sub(1, SeqCst);
            }
            sleep(RECONNECT_DELAY).await;
        }
    }

    /// Sends, receives and pings until the connection is closed.
    async fn serve(&mut self, load: &Load, mut connection: Connection) {
        let period = if self.is_sender { SEND_INTERVAL } else { PING_INTERVAL };
        let mut ticks = interval_at((Instant::now() + period).into(), period);
        let mut is_in_flight = false;
        loop {
            tokio::select! {
                event = connection.next() => match event {
                    Ok(Event::Recv(recv)) => connection.recv_ack(&recv).unwrap(),
                    Ok(Event::SendAck(ack)) => {
                        is_in_flight = false;
                        if ack.reason == ReasonCode::SUCCESS {
                            self.on_acked(load);
                        }
                    }
                    Ok(_) => {}
                    Err(_) => return,
                },
                _ = ticks.tick() => {
                    if self.is_sender && !self.has_unacked && load.is_sending.load(SeqCst) {
                        self.has_unacked = true;
                        load.unacked.fetch_add(1, SeqCst);
                    }
                    if self.has_unacked && !is_in_flight {
                        is_in_flight = true;
                        connection.send(&uid(self.index + 1), 1, &self.acked.to_string(), b"hello").unwrap();
                    } else {
                        connection.ping();
                    }
                }
            }
        }
    }

    fn on_acked(&mut self, load: &Load) {
        self.acked += 1;
        self.has_unacked = false;
        load.acked.lock().unwrap().insert(self.index, self.acked);
        load.unacked.fetch_sub(1, SeqCst);
    }
}

fn run_clients(load: &Arc<Load>, clients: usize) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    for index in 0..clients {
        let is_sender = index % (clients / SENDERS).max(2) == 0;
        runtime.spawn(Client { index, is_sender, acked: 0, has_unacked: false }.run(load.clone()));
    }
    runtime.block_on(async {
        while !load.is_done.load(SeqCst) {
            sleep(HEALTH_CHECK_INTERVAL).await;
        }
    });
}

fn check_health(load: &Load, n: usize, http: &str) {
    let api = Api::new(http);
    while !load.is_done.load(SeqCst) {
        load.is_ready[n].store(api.get("/readyz").is_ok(), SeqCst);
        thread::sleep(HEALTH_CHECK_INTERVAL);
    }
}

/// Restarts each node while all clients are logged in, and waits until all messages are acknowledged.
fn restart_nodes(cluster: &mut Cluster, load: &Load, clients: usize) {
    let wait_for_clients =
        || wait_for("all clients", STEP_TIMEOUT, || (load.logged_in.load(SeqCst) == clients).then_some(()));
    wait_for_clients();
    load.attempts.lock().unwrap().clear();
    load.logins.lock().unwrap().clear();
    load.is_sending.store(true, SeqCst);
    for n in 0..NODES {
        let (node, connections, started_at) = (&mut cluster.nodes[n], load.connections[n].load(SeqCst), Instant::now());
        node.signal(Signal::TERM);
        wait_for("the node to exit", STEP_TIMEOUT, || (!node.is_running()).then_some(()));
        assert!(node.wait_exit().success(), "{}", node.log_tail());
        println!("node {n} had {connections} clients and stopped after {:.1?}", started_at.elapsed());
        cluster.launch();
        wait_for_clients();
    }
    load.is_sending.store(false, SeqCst);
    thread::sleep(SEND_INTERVAL);
    wait_for("all SENDACKs", STEP_TIMEOUT, || (load.unacked.load(SeqCst) == 0).then_some(()));
}

/// Returns the highest number of `times`, which are sorted, within any second.
fn busiest_second(times: &[Instant]) -> usize {
    let count = |(i, from): (usize, &Instant)| times.partition_point(|at| *at < *from + Duration::from_secs(1)) - i;
    times.iter().enumerate().map(count).max().unwrap_or(0)
}

#[test]
#[ignore = "slow: drains three nodes for 30 s each"]
fn logins_are_spread_and_no_message_is_lost() {
    let _sockets = lock_many_sockets();
    let clients = std::env::var("DRAIN_CLIENTS").map_or(DEFAULT_CLIENTS, |text| text.parse().expect("DRAIN_CLIENTS"));
    let mut cluster = Cluster::with_node_list(NODES, &Options::default());
    cluster.nodes.iter_mut().for_each(|node| node.options.env.retain(|(name, _)| name != "WK_DRAINTIME"));
    cluster.launch();
    let load = &Arc::new(Load { addrs: cluster.nodes.iter().map(|node| node.tcp()).collect(), ..Load::default() });
    thread::scope(|scope| {
        let _stop_threads = SetOnDrop(&load.is_done);
        for (n, http) in cluster.nodes.iter().map(|node| node.http()).enumerate() {
            scope.spawn(move || check_health(load, n, &http));
        }
        wait_for("ready nodes", STEP_TIMEOUT, || load.is_ready.iter().all(|ready| ready.load(SeqCst)).then_some(()));
        scope.spawn(move || run_clients(load, clients));
        restart_nodes(&mut cluster, load, clients);
    });

    let (mut api, mut acked, mut lost, mut duplicated) = (cluster.nodes[0].api(), 0, 0, 0);
    for (sender, count) in load.acked.lock().unwrap().iter() {
        let stored = api.person_messages(&uid(*sender), &uid(sender + 1), 1);
        for number in (0..*count).map(|number| number.to_string()) {
            let copies = stored.iter().filter(|message| message.client_msg_no == number).count();
            acked += 1;
            lost += usize::from(copies == 0);
            duplicated += copies.saturating_sub(1);
        }
    }
    let (attempts, logins) = (load.attempts.lock().unwrap(), load.logins.lock().unwrap());
    println!("{clients} clients: {} login attempts, {} logins", attempts.len(), logins.len());
    println!("busiest second: {} login attempts, {} logins", busiest_second(&attempts), busiest_second(&logins));
    println!("messages: {acked} acknowledged, {lost} lost, {duplicated} duplicated");
    assert!(acked > 0 && lost == 0 && duplicated == 0);
    // Without a drain, at least a third of the clients return within one second.
    assert!(busiest_second(&attempts) <= clients / NODES / 5, "the logins were not spread");
}
