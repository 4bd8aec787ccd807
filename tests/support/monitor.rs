//! Helpers for the tests of metrics, stats, the timeline and tracing.

use super::{Cluster, Options, Server, wait_for};
use bytes::Bytes;
use http_body_util::{BodyExt, Empty};
use hyper::body::Incoming;
use hyper::{Request, Response};
use hyper_util::rt::TokioIo;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU16, Ordering::Relaxed};
use std::sync::{Arc, LazyLock, Mutex};
use std::time::Duration;
use wukong_client::blocking::Connection;
use wukong_client::{Event, Login, SendAck};

/// Timeout for each wait in a monitoring test.
pub const MONITOR_TIMEOUT: Duration = Duration::from_secs(60);

/// Returns server options with two shards, a short history interval, fast webhook retries and a small disk reserve.
pub fn options() -> Options {
    let fast = Options::default().env("WK_HISTORY_INTERVAL", "1s").env("WK_WEBHOOK_MAXBACKOFF", "100ms");
    fast.env("WK_SHARDS", "2").env("WK_STORAGE_RESERVE", "64MiB")
}

/// An HTTP server that records request bodies, used as a webhook backend or a trace collector. It runs until the test
/// process exits.
pub struct Sink {
    /// The base URL, with a trailing slash.
    pub url: String,
    /// The HTTP status of all responses. A test may change it at any time.
    pub status: AtomicU16,
    /// The request bodies, in order of arrival.
    pub bodies: Mutex<Vec<Bytes>>,
}

impl Sink {
    /// Starts a sink on a free port. It initially responds with `status`.
    pub fn start(status: u16) -> Arc<Self> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let listener = runtime.block_on(tokio::net::TcpListener::bind("127.0.0.1:0")).unwrap();
        let url = format!("http://{}/", listener.local_addr().unwrap());
        let sink = Arc::new(Self { url, status: status.into(), bodies: Mutex::default() });
        let serving = sink.clone().serve(listener);
        std::thread::spawn(move || runtime.block_on(serving));
        sink
    }

    async fn serve(self: Arc<Self>, listener: tokio::net::TcpListener) {
        while let Ok((stream, _)) = listener.accept().await {
            let sink = self.clone();
            let service = hyper::service::service_fn(move |request| sink.clone().handle(request));
            tokio::spawn(hyper::server::conn::http1::Builder::new().serve_connection(TokioIo::new(stream), service));
        }
    }

    async fn handle(self: Arc<Self>, request: Request<Incoming>) -> hyper::Result<Response<Empty<Bytes>>> {
        let body = request.into_body().collect().await?.to_bytes();
        self.bodies.lock().unwrap().push(body);
        Ok(Response::builder().status(self.status.load(Relaxed)).body(Empty::new()).unwrap())
    }
}

/// Logs in over TCP with the device id `<uid>-phone`.
pub fn connect(server: &Server, uid: &str) -> Connection {
    Connection::connect(&server.tcp(), &Login { device_id: format!("{uid}-phone"), ..Login::new(uid) }).unwrap()
}

/// Creates the group `g`. `members` is a JSON array of uids.
pub fn create_group(server: &Server, members: Value) {
    let response =
        server.api().post("/channel", &json!({"channel_id": "g", "channel_type": 2, "subscribers": members}));
    assert_eq!(response.status, 200, "{response:?}");
}

/// Sends a message of 1,000 bytes to the group `g`, and returns the SENDACK.
pub fn send_to_group(client: &mut Connection, client_msg_no: &str) -> SendAck {
    client.send("g", 2, client_msg_no, &[b'x'; 1_000]).unwrap();
    match client.recv(MONITOR_TIMEOUT).unwrap() {
        Some(Event::SendAck(ack)) => ack,
        other => panic!("expected a SENDACK, got {other:?}"),
    }
}

/// Receives the next message and acknowledges it.
pub fn recv_and_ack(client: &mut Connection) {
    let Some(Event::Recv(recv)) = client.recv(MONITOR_TIMEOUT).unwrap() else { panic!("expected a RECV") };
    client.recv_ack(&recv).unwrap();
    client.flush().unwrap();
}

/// Polls `GET path` until the JSON response satisfies `predicate`, and returns that response.
pub fn wait_for_json(server: &Server, path: &str, predicate: impl Fn(&Value) -> bool) -> Value {
    wait_for(path, MONITOR_TIMEOUT, || {
        // Poll slowly, because each request causes work on all nodes.
        std::thread::sleep(Duration::from_millis(100));
        Some(server.api().get(path).json()).filter(&predicate)
    })
}

/// Returns the elements of a JSON array. Panics for any other value.
pub fn list(value: &Value) -> &[Value] {
    value.as_array().unwrap_or_else(|| panic!("expected a JSON array, got {value}"))
}

/// Parses a `/metrics` page into pairs of series (name with labels) and value.
pub fn series(page: &str) -> impl Iterator<Item = (&str, f64)> {
    let lines = page.lines().filter(|line| !line.starts_with('#')).map(|line| line.rsplit_once(' ').unwrap());
    lines.map(|(series, value)| (series, value.parse().unwrap()))
}

/// Returns the value of one series. `name` must be the full name, including any labels.
pub fn metric(server: &Server, name: &str) -> f64 {
    let page = server.metrics();
    series(&page).find(|(series, _)| *series == name).unwrap_or_else(|| panic!("no {name} in {page}")).1
}

/// The `/metrics` page of a cluster node that has delivered a message and rejected a login, with a webhook and an
/// interceptor.
pub static SAMPLE_METRICS: LazyLock<String> = LazyLock::new(|| {
    let (backend, interceptor) = (Sink::start(200), Sink::start(500));
    let options = options().env("WK_BEFORESEND_HTTPADDR", &interceptor.url).env("WK_BEFORESEND_FAILOPEN", "true");
    let cluster = Cluster::start(&options.env("WK_WEBHOOK_HTTPADDR", &backend.url));
    let node = &cluster.nodes[0];
    // Only the leader of the group measures the handlers of the channel.
    cluster.operator(0).lead_slot_of("g");
    create_group(node, json!(["ann", "bob"]));
    let mut bob = connect(node, "bob");
    send_to_group(&mut connect(node, "ann"), "n");
    recv_and_ack(&mut bob);
    assert!(Connection::connect(&node.tcp(), &Login::new(&"x".repeat(200))).is_err());
    // Retry, because the server omits the metrics of a component that responds too slowly.
    let parts = ["wukongim_recv_seconds", "wukongim_feed_calls", "wukongim_cluster_nodes", "wukongim_data_bytes"];
    wait_for("a complete metrics page", MONITOR_TIMEOUT, || {
        Some(node.api().get("/metrics").body).filter(|page| parts.iter().all(|part| page.contains(part)))
    })
});

/// Returns the name and type of each metric in [`SAMPLE_METRICS`].
pub fn served_metrics() -> BTreeSet<(String, &'static str)> {
    let types = SAMPLE_METRICS.lines().filter_map(|line| line.strip_prefix("# TYPE ")?.split_once(' '));
    types.map(|(name, kind)| (name.to_owned(), kind)).collect()
}
