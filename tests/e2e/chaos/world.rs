//! Sets up and drives the parts of a chaos run: the cluster, the relay, the users and the webhook receiver.

use super::NODES;
use super::expected_state::{ChaosReport, GROUPS, IDLE_PREFIX, USERS, Violation, uid};
use super::relay::Relay;
use super::users::{self, SharedState};
use serde_json::json;
use std::cell::Cell;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::runtime::{Builder, Handle};
use tokio::sync::oneshot;
use wukong_tests::support::backup::post;
use wukong_tests::support::hooks::receiver::{self, OK, Receiver};
use wukong_tests::support::ports::Port;
use wukong_tests::support::resize::Resizer;
use wukong_tests::support::{Cluster, Options, Server};

/// An ack or delivery that takes longer than this counts as missing. The value is far above the delays on a busy host.
/// It is below the server's RECV retry interval of one minute, so that a retry cannot hide a lost RECV.
pub const RECOVERY_TIMEOUT: Duration = Duration::from_secs(50);
/// Time in which the other nodes must take over from an impaired node.
const TAKEOVER_TIMEOUT: Duration = Duration::from_secs(10);
/// Interval at which the users are asked again to write to all their channels.
const TRIGGER_INTERVAL: Duration = Duration::from_secs(1);
/// Time after its delivery at which a message becomes history. A crash may repeat the deliveries of the last second.
const HISTORY_AGE: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Starts a Tokio runtime on a new thread. The runtime stops when the returned sender is dropped.
fn spawn_runtime() -> (Handle, oneshot::Sender<()>) {
    let runtime = Builder::new_current_thread().enable_all().build().expect("build a runtime");
    let (handle, (shutdown_tx, shutdown_rx)) = (runtime.handle().clone(), oneshot::channel());
    std::thread::spawn(move || runtime.block_on(shutdown_rx));
    (handle, shutdown_tx)
}

/// Returns the options of a node whose webhook receiver listens on `webhook_port`.
fn server_options(webhook_port: &Port) -> Options {
    Options::default()
        .arg("--shards=2")
        .arg(format!("--webhook-http-addr=http://127.0.0.1:{}", webhook_port.number()))
        .arg("--webhook-focus-events=msg.notify")
}

pub struct World {
    /// Dropping these senders stops the users and the relay.
    runtime_guards: Vec<oneshot::Sender<()>>,
    pub cluster: Cluster,
    pub relay: Relay,
    pub shared: Arc<SharedState>,
    webhook: receiver::SharedState,
    _receiver: (Receiver, Port),
}

impl World {
    /// Starts a cluster whose links pass through the relay, and users who together write `rate` messages per second.
    pub fn start(rate: u64) -> World {
        // Ignore SIGXFSZ, so that a write beyond the file size limit fails instead of killing the process.
        let wrapper = ["sh", "-c", r#"trap "" XFSZ; exec "$@""#, "sh"].map(Into::into).into();
        let port = Port::claim();
        let options = Options { wrapper, ..server_options(&port) };
        let (relay, (network_runtime, network_guard)) = (Relay::default(), spawn_runtime());
        let mut cluster = Cluster::new(NODES, |cluster, from| {
            let entry = |to| format!("{}@{}", to + 1, relay.listen(&network_runtime, from, to, cluster.peer_addr(to)));
            options.clone().env("WK_CLUSTER_INITNODES", (0..NODES).map(entry).collect::<Vec<_>>().join(" "))
        });
        for node in &mut cluster.nodes {
            node.options = node.options.clone().arg("--test-free-space-file").arg(World::free_space_file(node));
            node.options = node.options.clone().arg("--test-stall-file").arg(World::stall_file(node));
        }
        let mut world = World::launch(cluster, &[], port, rate);
        world.relay = relay;
        world.runtime_guards.push(network_guard);
        world
    }

    /// Like [`Self::start`], but with a cluster of one node that the returned [`Resizer`] changes. The relay is unused.
    pub fn start_resizable(rate: u64, with_kills: bool) -> (World, Resizer) {
        let port = Port::claim();
        let (cluster, resizer) = Resizer::new(&server_options(&port), with_kills);
        (World::launch(cluster, &resizer.spare, port, rate), resizer)
    }

    /// Starts the webhook receiver on `port`, then `cluster`, and then the users, who also try the `spare` servers.
    fn launch(mut cluster: Cluster, spare: &[Server], port: Port, rate: u64) -> World {
        let (webhook, (users_runtime, users_guard)) = (receiver::shared_state(|_| OK), spawn_runtime());
        let receiver = Receiver::start(port.number(), webhook.clone(), None);
        cluster.launch();
        let shared = Arc::new(SharedState::new(cluster.nodes.iter().chain(spare)));
        for channel in &shared.expected().channels[..GROUPS] {
            let members: Vec<String> = channel.members.keys().copied().map(uid).collect();
            let group = json!({"channel_id": channel.name, "channel_type": 2, "subscribers": members});
            let response = cluster.nodes[0].api().post("/channel", &group);
            assert_eq!(response.status, 200, "{response:?}");
        }
        for user in 0..USERS {
            users_runtime.spawn(users::run_user(
                shared.clone(),
                user,
                Duration::from_secs_f64(USERS as f64 / rate as f64),
            ));
        }
        World {
            runtime_guards: vec![users_guard],
            cluster,
            relay: Relay::default(),
            shared,
            webhook,
            _receiver: (receiver, port),
        }
    }

    /// Creates `count` idle groups. Each has one of the users as a member, and gets one message.
    pub fn write_idle_groups(&self, count: usize) {
        let api = self.cluster.nodes[0].api();
        for (n, id) in (0..count).map(|n| (n, format!("{IDLE_PREFIX}{n}"))) {
            let members = ["archivist".to_owned(), uid(n % USERS)];
            post(&api, "/channel", &json!({"channel_id": id, "channel_type": 2, "subscribers": members}));
            let message = json!({
                "from_uid": "archivist", "channel_id": id, "channel_type": 2, "client_msg_no": id, "payload": "aGk=",
            });
            assert_eq!(post(&api, "/message/send", &message)["message_seq"], 1);
        }
    }

    /// Asserts that each of the `count` idle groups has exactly its one message.
    pub fn check_idle_groups(&self, count: usize) {
        let mut api = self.cluster.nodes[0].api();
        for id in (0..count).map(|n| format!("{IDLE_PREFIX}{n}")) {
            let stored = api.channel_messages("archivist", &id, 2, 1);
            assert_eq!(Vec::from_iter(stored.into_iter().map(|message| message.client_msg_no)), [id]);
        }
    }

    /// Lets the load run for `HISTORY_AGE`, and then declares all earlier messages to be history. Returns the P99 of
    /// the acks during that time.
    pub fn extend_history(&mut self) -> Duration {
        let last_seqs = self.shared.expected().last_seqs();
        assert!(self.recover(), "the users did not catch up:\n{}", self.finish());
        self.shared.expected().take_ack_p99();
        std::thread::sleep(HISTORY_AGE);
        // The wait also records the webhook calls that have arrived so far.
        assert!(self.wait_until_caught_up(), "the users did not catch up:\n{}", self.finish());
        let mut expected = self.shared.expected();
        expected.history_seqs = Some(last_seqs);
        expected.take_ack_p99()
    }

    /// Returns the path of the file that overrides the free disk space that `node` sees.
    pub fn free_space_file(node: &Server) -> PathBuf {
        node.dir().join("free")
    }

    /// Returns the path of the file that makes the disk syncs of `node` hang while it exists.
    pub fn stall_file(node: &Server) -> PathBuf {
        node.dir().join("stall")
    }

    /// Checks a fault that has just impaired one of the `affected` nodes. Within `TAKEOVER_TIMEOUT`, that node and no
    /// other must be not ready, and a new message of every user in each of their channels must be acknowledged.
    pub fn check_takeover(&self, affected: &[usize]) {
        let started = Instant::now();
        self.shared.write_trigger.send_replace(());
        let has_withdrawn = self.wait_until(|| {
            let not_ready = (0..NODES).filter(|n| self.cluster.nodes[*n].api().get("/readyz").status != 200);
            matches!(not_ready.collect::<Vec<_>>()[..], [n] if affected.contains(&n))
        });
        let is_serving = has_withdrawn && self.write_to_all_channels() && self.wait_until_acked();
        let elapsed = started.elapsed();
        println!("{:11}the takeover took {elapsed:.1?}", "");
        if !is_serving || elapsed > TAKEOVER_TIMEOUT {
            let description = format!("after {elapsed:.1?}: withdrawn={has_withdrawn} serving={is_serving}");
            self.shared.expected().report.add(Violation::SlowTakeover, description);
        }
    }

    /// Returns the index of each group's leader node. `/route` returns the leader for a uid, but it also works for a
    /// group, because a group is in the same slot as a user with the same name.
    pub fn group_leaders(&self) -> Vec<usize> {
        let names: Vec<String> =
            self.shared.expected().channels[..GROUPS].iter().map(|channel| channel.name.clone()).collect();
        let api = self.cluster.nodes[0].api();
        let find_leader = |name| {
            let route = api.get(&format!("/route?uid={name}")).json();
            self.cluster
                .nodes
                .iter()
                .position(|node| route["tcp_addr"] == node.tcp())
                .unwrap_or_else(|| panic!("the route matches no node: {route}"))
        };
        names.iter().map(find_leader).collect()
    }

    /// Restarts the nodes that have exited, and makes every user write a new message to each of their channels. Then
    /// waits until these messages are acknowledged and delivered. Returns `false` on timeout.
    ///
    /// Without this wait, the next fault could close connections. The users would then log in again and sync, which
    /// would hide any messages that the server failed to push.
    pub fn recover(&mut self) -> bool {
        self.cluster.launch();
        self.write_to_all_channels() && self.wait_until_caught_up()
    }

    /// Makes every user write a new message to each of their channels. Returns `false` on timeout.
    fn write_to_all_channels(&self) -> bool {
        let (before, next_trigger) = (self.shared.expected().written_counts(), Cell::new(Instant::now()));
        self.wait_until(|| {
            // Repeat the trigger, because a user who is reconnecting misses it.
            if next_trigger.get() <= Instant::now() {
                next_trigger.set(Instant::now() + TRIGGER_INTERVAL);
                self.shared.write_trigger.send_replace(());
            }
            self.shared.expected().written_counts().iter().zip(&before).all(|(now, before)| now > before)
        })
    }

    /// Waits until all messages written so far are acknowledged. Returns `false` on timeout.
    fn wait_until_acked(&self) -> bool {
        let written_counts = self.shared.expected().written_counts();
        self.wait_until(|| self.shared.expected().has_acked(&written_counts))
    }

    /// Waits until all messages written so far are acknowledged, delivered and received by the webhook. Returns `false`
    /// on timeout.
    pub fn wait_until_caught_up(&self) -> bool {
        let acked = self.wait_until_acked();
        let last_seqs = self.shared.expected().last_seqs();
        acked && self.wait_until(|| self.shared.expected().has_delivered(&last_seqs))
    }

    /// Records webhook calls until `condition` holds. Returns `false` on timeout.
    fn wait_until(&self, condition: impl Fn() -> bool) -> bool {
        let deadline = Instant::now() + RECOVERY_TIMEOUT;
        while Instant::now() < deadline {
            let calls = std::mem::take(&mut self.webhook.lock().unwrap().calls);
            calls
                .iter()
                .flat_map(receiver::Call::items)
                .for_each(|message| self.shared.expected().on_webhook_message(&message));
            if condition() {
                return true;
            }
            std::thread::sleep(POLL_INTERVAL);
        }
        false
    }

    /// Stops the load, reads back every channel, and compares it with the expected state.
    pub fn finish(&mut self) -> ChaosReport {
        self.shared.expected().writes_stopped = true;
        self.wait_until_caught_up();
        let mut expected = self.shared.expected();
        for index in 0..expected.channels.len() {
            let channel = &expected.channels[index];
            let reader = *channel.members.keys().next().expect("the channel has a member");
            let target = channel.for_viewer(reader);
            expected.check_channel(
                index,
                &self.cluster.nodes[index % self.cluster.nodes.len()].api().channel_messages(
                    &uid(reader),
                    &target.id,
                    target.kind,
                    1,
                ),
            );
        }
        assert!(self.cluster.nodes.iter_mut().all(Server::is_running), "a node exited unexpectedly");
        std::mem::take(&mut expected.report)
    }
}
