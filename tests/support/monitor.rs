//! What the tests of monitoring share.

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

/// What has not happened after this never will.
pub const MONITOR_TIMEOUT: Duration = Duration::from_secs(60);

pub fn options() -> Options {
    let fast = Options::default().env("WK_HISTORY_INTERVAL", "1s").env("WK_WEBHOOK_MAXBACKOFF", "100ms");
    fast.env("WK_SHARDS", "2").env("WK_STORAGE_RESERVE", "64MiB")
}

/// A back end or a collector, until the tests end.
pub struct Sink {
    pub url: String,
    pub status: AtomicU16,
    pub bodies: Mutex<Vec<Bytes>>,
}

impl Sink {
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

pub fn connect(server: &Server, uid: &str) -> Connection {
    Connection::connect(&server.tcp(), &Login { device_id: format!("{uid}-phone"), ..Login::new(uid) }).unwrap()
}

/// The group `g`.
pub fn create_group(server: &Server, members: Value) {
    let response =
        server.api().post("/channel", &json!({"channel_id": "g", "channel_type": 2, "subscribers": members}));
    assert_eq!(response.status, 200, "{response:?}");
}

/// Writes to it.
pub fn send_to_group(client: &mut Connection, client_msg_no: &str) -> SendAck {
    client.send("g", 2, client_msg_no, &[b'x'; 1_000]).unwrap();
    match client.recv(MONITOR_TIMEOUT).unwrap() {
        Some(Event::SendAck(ack)) => ack,
        other => panic!("no SENDACK: {other:?}"),
    }
}

/// Takes the next message, and acknowledges it.
pub fn recv_and_ack(client: &mut Connection) {
    let Some(Event::Recv(recv)) = client.recv(MONITOR_TIMEOUT).unwrap() else { panic!("no RECV") };
    client.recv_ack(&recv).unwrap();
    client.flush().unwrap();
}

/// The answer of a route, as soon as it is as wanted.
pub fn wait_for_json(server: &Server, path: &str, predicate: impl Fn(&Value) -> bool) -> Value {
    wait_for(path, MONITOR_TIMEOUT, || {
        // Each question costs all nodes some work.
        std::thread::sleep(Duration::from_millis(100));
        Some(server.api().get(path).json()).filter(&predicate)
    })
}

pub fn list(value: &Value) -> &[Value] {
    value.as_array().unwrap_or_else(|| panic!("no list: {value}"))
}

/// Series and values of a page of metrics.
pub fn series(page: &str) -> impl Iterator<Item = (&str, f64)> {
    let lines = page.lines().filter(|line| !line.starts_with('#')).map(|line| line.rsplit_once(' ').unwrap());
    lines.map(|(series, value)| (series, value.parse().unwrap()))
}

/// The value of one series.
pub fn metric(server: &Server, name: &str) -> f64 {
    let page = server.metrics();
    series(&page).find(|(series, _)| *series == name).unwrap_or_else(|| panic!("no {name} in {page}")).1
}

/// `/metrics` of a node that has done a little of everything.
pub static SAMPLE_METRICS: LazyLock<String> = LazyLock::new(|| {
    let backend = Sink::start(200);
    let cluster = Cluster::start(&options().env("WK_WEBHOOK_HTTPADDR", &backend.url));
    let node = &cluster.nodes[0];
    create_group(node, json!(["ann", "bob"]));
    let mut bob = connect(node, "bob");
    send_to_group(&mut connect(node, "ann"), "n");
    recv_and_ack(&mut bob);
    assert!(Connection::connect(&node.tcp(), &Login::new(&"x".repeat(200))).is_err());
    // A part that is slow to answer is left out.
    let parts = ["wukongim_recv_seconds", "wukongim_feed_calls", "wukongim_cluster_nodes", "wukongim_data_bytes"];
    wait_for("a whole page", MONITOR_TIMEOUT, || {
        Some(node.api().get("/metrics").body).filter(|page| parts.iter().all(|part| page.contains(part)))
    })
});

/// Names with their types.
pub fn served_metrics() -> BTreeSet<(String, &'static str)> {
    let types = SAMPLE_METRICS.lines().filter_map(|line| line.strip_prefix("# TYPE ")?.split_once(' '));
    types.map(|(name, kind)| (name.to_owned(), kind)).collect()
}
