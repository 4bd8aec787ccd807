//! A benchmark of the effect of ten hostile users on other users (docs/reference/benchmarks.md). It fails if a request
//! of another user fails. The latencies depend on the host, so they are only printed.

mod groups;

use super::{backend, client_addr, first_edit, payload};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use tokio::task::JoinSet;
use tokio::time::{MissedTickBehavior, interval, sleep, timeout};
use wukong_api::config::UserLimits;
use wukong_client::sys::new_msg_no;
use wukong_client::{Api, Channel, Connection, Event, Login, ReasonCode, text_payload};
use wukong_proto::Frame;
use wukong_tests::support::{Options, Server, jwt, run_in_parallel};

const ORDINARY_USERS: usize = 40;
const HOSTILE_USERS: usize = 10;
const ROUNDS: usize = 3;
/// The number of users whom the directory knows, but who never log in.
const OFFLINE_USERS: usize = 600;
/// The number of open rooms. It exceeds the number of subscriptions that one user may have on a shard.
const ROOMS: usize = 600;
/// The time between two requests of an ordinary user.
const REQUEST_INTERVAL: Duration = Duration::from_millis(100);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
const KINDS: [&str; 8] = ["send", "deliver", "subscribe", "sync", "history", "mentions", "invitations", "directory"];
const LARGE_TEXT_BYTES: usize = UserLimits::STRICT.bytes as usize - 100;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
enum Phase {
    /// The server warms up, or finishes the work of an attack. Only failures count.
    #[default]
    Transition,
    Baseline,
    /// The hostile users log in and use up their burst allowances.
    Burst,
    Attack,
}

#[derive(Default)]
struct Results {
    phase: Phase,
    latencies: BTreeMap<(&'static str, Phase), Vec<Duration>>,
    /// The kind and the error of each failed request of an ordinary user.
    failures: Vec<(&'static str, String)>,
    is_finished: bool,
}

/// The addresses of the server, and the results of all tasks.
struct Bench {
    tcp: String,
    client_api: String,
    /// Whether the large messages go to the group of all hostile users, instead of an offline user.
    has_large_fan_out: bool,
    results: Mutex<Results>,
    /// The numbers of accepted and rejected hostile requests, by kind. With a shared lock, ordinary users would wait
    /// for the low-priority hostile thread.
    hostile: Mutex<BTreeMap<&'static str, [usize; 2]>>,
}

impl Bench {
    async fn log_in(&self, uid: &str, device: usize) -> anyhow::Result<Connection> {
        let login = Login { token: jwt::token(uid), device_id: device.to_string(), ..Login::new(uid) };
        Ok(Connection::open(&self.tcp, &login).await?)
    }

    /// Returns a client that sends the JWT of `uid` as a bearer token, and spends no time on parsing responses.
    fn api(&self, uid: &str) -> Api {
        Api::new(&self.client_api).with_manager_token(&jwt::token(uid))
    }

    fn count_hostile(&self, kind: &'static str, is_accepted: bool) {
        self.hostile.lock().unwrap().entry(kind).or_default()[usize::from(!is_accepted)] += 1;
    }

    async fn run_phase(&self, phase: Phase, seconds: u64) {
        self.results.lock().unwrap().phase = phase;
        sleep(Duration::from_secs(seconds)).await;
    }
}

fn room(number: usize) -> Channel {
    Channel { id: format!("room{}", number % ROOMS), kind: 9 }
}

/// Waits for the next SENDACK, SUBACK or PONG, and returns its reason.
async fn next_ack(conn: &mut Connection) -> anyhow::Result<ReasonCode> {
    loop {
        match conn.next().await? {
            Event::SendAck(ack) => return Ok(ack.reason),
            Event::Other(Frame::SubAck(ack)) => return Ok(ack.reason),
            Event::Pong => return Ok(ReasonCode::SUCCESS),
            Event::Recv(recv) => conn.recv_ack(&recv)?,
            _ => {}
        }
    }
}

async fn wait_for_recv(conn: &mut Connection, msg_no: &str) -> anyhow::Result<()> {
    loop {
        if let Event::Recv(recv) = conn.next().await? {
            conn.recv_ack(&recv)?;
            if recv.client_msg_no == msg_no {
                return Ok(());
            }
        }
    }
}

async fn ordinary_request(kind: &str, user: usize, conns: &mut [Connection; 2], api: &Api) -> anyhow::Result<()> {
    let [conn, second_device] = conns;
    let peer = format!("user{}", user ^ 1);
    let ack_count = match kind {
        "send" => conn.send(&peer, 1, &new_msg_no(), &text_payload("hello")).map(|_| 1)?,
        "deliver" => {
            let msg_no = new_msg_no();
            conn.send(&peer, 1, &msg_no, &text_payload("hello"))?;
            let (reason, ()) = tokio::try_join!(next_ack(conn), wait_for_recv(second_device, &msg_no))?;
            anyhow::ensure!(reason == ReasonCode::SUCCESS, "{reason:?}");
            0
        }
        "subscribe" => {
            conn.unsubscribe("", &room(user))?;
            conn.subscribe("", &room(user)).map(|()| 2)?
        }
        "sync" => api.post("/conversation/sync", &json!({"msg_count": 1, "page": 1})).await.map(|_| 0)?,
        "mentions" => api.post("/conversations/mentions", &json!({})).await.map(|_| 0)?,
        "invitations" => api.post("/group/invitations", &json!({})).await.map(|_| 0)?,
        "directory" => api.post("/directory/search", &json!({"query": peer})).await.map(|_| 0)?,
        _ => {
            let body = json!({"channel_id": peer, "channel_type": 1, "limit": 10});
            api.post("/channel/messagesync", &body).await.map(|_| 0)?
        }
    };
    for _ in 0..ack_count {
        let reason = next_ack(conn).await?;
        anyhow::ensure!(reason == ReasonCode::SUCCESS, "{reason:?}");
    }
    Ok(())
}

async fn run_ordinary_user(bench: Arc<Bench>, user: usize) {
    let uid = format!("user{user}");
    let api = bench.api(&uid);
    let mut conns = [bench.log_in(&uid, 0).await.unwrap(), bench.log_in(&uid, 1).await.unwrap()];
    sleep(REQUEST_INTERVAL * user as u32 / ORDINARY_USERS as u32).await;
    let mut ticks = interval(REQUEST_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
    for kind in KINDS.into_iter().cycle().skip(user) {
        ticks.tick().await;
        let (phase, started_at) = (bench.results.lock().unwrap().phase, Instant::now());
        let outcome = timeout(REQUEST_TIMEOUT, ordinary_request(kind, user, &mut conns, &api)).await;
        let (latency, mut results) = (started_at.elapsed(), bench.results.lock().unwrap());
        results.latencies.entry((kind, phase)).or_default().push(latency);
        if let Err(error) = outcome.unwrap_or_else(|elapsed| Err(elapsed.into())) {
            results.failures.push((kind, format!("{uid} in {phase:?}: {error}")));
        }
        if results.is_finished {
            return;
        }
    }
}

/// Sends one kind of frame, which depends on `device`, as fast as the server responds. The user owns the group
/// `group`, which has ordinary users as members.
async fn flood_connection(bench: Arc<Bench>, uid: String, group: String, device: usize) -> anyhow::Result<()> {
    // All frames share one rate limit. The SUBs start first, so that they get the burst allowance.
    let is_subscriber = device < ROOMS / 100;
    sleep(Duration::from_millis(if is_subscriber { 0 } else { 1_000 + 20 * device as u64 })).await;
    let mut conn = bench.log_in(&uid, device).await?;
    let text = match device {
        7 => groups::mention(&json!({"all": 1})),
        8 => groups::mention(&json!({"uids": groups::ordinary_uids()})),
        _ => text_payload(&"x".repeat(if device == 10 { LARGE_TEXT_BYTES } else { 100 })).to_vec(),
    };
    for n in 0..usize::MAX {
        let mut send = |kind, to: &str, channel_type| conn.send(to, channel_type, &new_msg_no(), &text).map(|_| kind);
        let kind = match device {
            _ if is_subscriber => conn.subscribe("", &room(100 * device + n)).map(|()| "subscription")?,
            10 if bench.has_large_fan_out => send("large message", "team", 2)?,
            10 => send("large message", "offline", 1)?,
            11 | 12 => send("new chat", &format!("offline{}", (2 * n + device) % OFFLINE_USERS), 1)?,
            7 => send("mention of all", &group, 2)?,
            8 => send("mention of ordinary users", &group, 2)?,
            9 => send("message that notifies the hostile users", "team", 2)?,
            15 => send("message to an ordinary user", &format!("user{}", n % ORDINARY_USERS), 1)?,
            13 | 14 => {
                conn.ping();
                "ping"
            }
            _ => send("message", "offline", 1)?,
        };
        let reason = next_ack(&mut conn).await?;
        bench.count_hostile(kind, reason == ReasonCode::SUCCESS);
    }
    Ok(())
}

/// Repeats a request. Sixteen such tasks exceed the rate limit, unless the server delays them.
async fn flood_route(bench: Arc<Bench>, api: Api, path: &'static str, mut body: Value) -> anyhow::Result<()> {
    let mut accepted = 0;
    loop {
        let is_accepted = api.post(path, &body).await.is_ok();
        bench.count_hostile(path, is_accepted);
        // Only edits use these fields.
        accepted += u32::from(is_accepted);
        body["expected_version"] = accepted.to_string().into();
        body["request_id"] = new_msg_no().into();
        sleep(Duration::from_millis(700)).await;
    }
}

/// Opens a link that was never sent, so that the server searches a channel that the user floods.
async fn flood_link(bench: Arc<Bench>, api: Api, path: String) -> anyhow::Result<()> {
    loop {
        let code = api.get(&path).await.err().and_then(|error| error.code());
        bench.count_hostile("unsent link", code.as_deref() == Some("file_not_found"));
    }
}

/// Returns the edit of a new message of `uid`.
async fn prepare_edit(bench: &Bench, uid: &str) -> Value {
    let mut conn = bench.log_in(uid, 0).await.unwrap();
    conn.send("editor", 1, "first", &text_payload("hello")).unwrap();
    // Other hostile users already send to the user's group.
    let ack = loop {
        if let Event::SendAck(ack) = timeout(REQUEST_TIMEOUT, conn.next()).await.unwrap().unwrap() {
            break ack;
        }
    };
    let mut edit = first_edit(&ack.message_id.to_string());
    (edit["channel_id"], edit["channel_type"]) = (json!("editor"), json!(1));
    edit["payload"] = payload(&"x".repeat(LARGE_TEXT_BYTES)).into();
    edit
}

/// Registers new devices, whose notifications fail and are retried.
async fn flood_notifications(bench: Arc<Bench>, api: Api) -> anyhow::Result<()> {
    loop {
        for path in
            ["/notifications/register", "/notifications/unregister", "/notifications/config", "/conversations/mentions"]
        {
            let body = json!({"device_id": new_msg_no(), "platform": "ios", "token": new_msg_no()});
            let is_accepted = api.post(path, &body).await.is_ok();
            bench.count_hostile(path, is_accepted);
        }
        sleep(Duration::from_millis(400)).await;
    }
}

/// Runs a phase without hostile users, and then an attack by ten new ones.
async fn run_round(bench: &Arc<Bench>, round: usize) {
    bench.run_phase(Phase::Transition, 4).await;
    bench.run_phase(Phase::Baseline, 12).await;
    bench.run_phase(Phase::Burst, 0).await;
    let mut tasks = JoinSet::new();
    for number in 0..HOSTILE_USERS {
        let uid = format!("eve{round}-{number}");
        let (api, edit) = (bench.api(&uid), prepare_edit(bench, &uid).await);
        let group = groups::create_with_victims(bench, &api, number).await;
        let upload = json!({"channel_id": "offline", "channel_type": 1, "size": 1});
        let file: Value = serde_json::from_slice(&api.post("/file/upload", &upload).await.unwrap()).unwrap();
        for _ in 0..16 {
            tasks.spawn(flood_link(bench.clone(), api.clone(), format!("/file/{}", file["file_id"].as_str().unwrap())));
        }
        tasks.spawn(flood_route(bench.clone(), api.clone(), "/file/upload", upload));
        let requests = [
            ("/channel/messagesync", json!({"channel_id": "team", "channel_type": 2, "limit": 200})),
            ("/conversation/sync", json!({"msg_count": 20})),
            ("/conversation/list", json!({"limit": 200})),
            ("/conversations/clearUnread", json!({"channel_id": "team", "channel_type": 2})),
            ("/message/search", json!({"keyword": "xxy", "limit": 100})),
            ("/directory/search", json!({"query": "o"})),
        ];
        for (path, body) in requests.into_iter().cycle().take(15).chain([("/message/update", edit)]) {
            tasks.spawn(flood_route(bench.clone(), api.clone(), path, body));
        }
        tasks.spawn(groups::flood_groups(bench.clone(), api.clone()));
        tasks.spawn(groups::flood_invitations(bench.clone(), api.clone(), group.clone()));
        tasks.spawn(flood_notifications(bench.clone(), api.clone()));
        for device in 0..UserLimits::STRICT.conns_max() {
            tasks.spawn(flood_connection(bench.clone(), uid.clone(), group.clone(), device));
        }
    }
    bench.run_phase(Phase::Burst, 5).await;
    bench.run_phase(Phase::Attack, 18).await;
    while let Some(result) = tasks.try_join_next() {
        println!("a hostile connection has ended early: {:?}", result.unwrap());
    }
    tasks.shutdown().await;
}

/// Adds the ordinary users and the offline recipients to the directory.
fn create_profiles(server: &Server) {
    let mut uids = groups::ordinary_uids();
    uids.extend((0..OFFLINE_USERS).map(|n| format!("offline{n}")).chain(["offline", "editor"].map(String::from)));
    run_in_parallel(uids.chunks(64), |uids| {
        for uid in uids {
            backend(server, "/profile/set", &json!({"login_uid": uid, "name": uid}));
        }
    });
}

/// Creates the open rooms, and a group of the hostile users whose history has large messages.
fn create_channels(server: &Server) {
    run_in_parallel(0..10, |first| {
        for number in (first..ROOMS).step_by(10) {
            backend(
                server,
                "/channel",
                &json!({"channel_id": room(number).id, "channel_type": 9, "allow_stranger": 1}),
            );
        }
    });
    let uids: Vec<_> =
        (0..ROUNDS).flat_map(|round| (0..HOSTILE_USERS).map(move |n| format!("eve{round}-{n}"))).collect();
    backend(server, "/channel", &super::in_team(json!({"subscribers": uids})));
    (0..200).for_each(|_| drop(super::send(server, &uids[0], &"x".repeat(LARGE_TEXT_BYTES))));
}

fn print_report(results: &mut Results, hostile: &BTreeMap<&str, [usize; 2]>) {
    println!("request     failures  P99 in ms: baseline    attack  ratio     burst");
    for kind in KINDS {
        let [baseline, attack, burst] = [Phase::Baseline, Phase::Attack, Phase::Burst].map(|phase| {
            let latencies = results.latencies.entry((kind, phase)).or_default();
            latencies.sort_unstable();
            latencies.get(latencies.len() * 99 / 100).map_or(f64::NAN, |latency| latency.as_secs_f64() * 1_000.0)
        });
        let failures = results.failures.iter().filter(|(failed, _)| *failed == kind).count();
        println!("{kind:11} {failures:8} {baseline:20.2} {attack:9.2} {:6.2} {burst:9.2}", attack / baseline);
    }
    println!("{} ordinary requests", results.latencies.values().map(Vec::len).sum::<usize>());
    for (kind, [accepted, rejected]) in hostile {
        println!("hostile {kind}: {accepted} accepted, {rejected} rejected");
    }
}

fn block_on(future: impl Future<Output = ()>) {
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(future);
}

#[test]
#[ignore = "slow: a benchmark of two minutes"]
fn ten_hostile_users_make_no_other_request_fail() {
    run_benchmark(false);
}

#[test]
#[ignore = "slow: a benchmark of two minutes"]
fn large_fan_out_makes_no_other_request_fail() {
    run_benchmark(true);
}

fn run_benchmark(has_large_fan_out: bool) {
    let options =
        Options::default().with_fake_bucket().arg(jwt::FLAG).arg("--read-receipts").arg(super::groups::FEATURES);
    let options = options.arg(super::notifications::UNREACHABLE_GORUSH).arg("--directory");
    let server = Server::start(options.env("WK_CLIENTAPI_ADDR", "127.0.0.1:0").env("WK_SEARCH_ON", "true"));
    create_profiles(&server);
    create_channels(&server);
    let bench = Arc::new(Bench {
        tcp: server.tcp(),
        client_api: client_addr(&server),
        has_large_fan_out,
        results: Mutex::default(),
        hostile: Mutex::default(),
    });
    // The ordinary users have their own thread, so that their latencies do not include the work of hostile clients.
    let shared = bench.clone();
    let ordinary_users = std::thread::spawn(move || {
        block_on(async {
            (0..ORDINARY_USERS)
                .map(|user| run_ordinary_user(shared.clone(), user))
                .collect::<JoinSet<()>>()
                .join_all()
                .await;
        });
    });
    // Real attackers have their own CPUs. On Linux, this lowers the priority of only this thread.
    rustix::process::nice(19).unwrap();
    (0..ROUNDS).for_each(|round| block_on(run_round(&bench, round)));
    bench.results.lock().unwrap().is_finished = true;
    ordinary_users.join().unwrap();
    let mut results = bench.results.lock().unwrap();
    let hostile = bench.hostile.lock().unwrap();
    print_report(&mut results, &hostile);
    assert_eq!(results.failures.first(), None);
    assert!(hostile.values().all(|[accepted, _]| *accepted > 0), "each kind of attack must reach the server");
    assert!(server.metric("connections_paused_total") > 0, "the hostile users must reach their limits");
}
