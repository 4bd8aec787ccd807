//! The nodes, and all that is around them.

use super::NODES;
use super::books::{Findings, GROUPS, USERS, uid};
use super::people::{self, Shared};
use super::relay::Relay;
use serde_json::json;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::runtime::{Builder, Handle};
use tokio::sync::oneshot;
use wukong_tests::support::hooks::receiver::{self, OK, Receiver};
use wukong_tests::support::ports::Port;
use wukong_tests::support::{Cluster, Options, Server};

/// What has not come after this counts as missing. It is far beyond what a busy machine takes, and below the minute after which a RECV is
/// repeated anyway.
pub const PATIENCE: Duration = Duration::from_secs(50);
const LOOK: Duration = Duration::from_millis(50);

/// A thread for tasks, which end when the sender is dropped.
fn background() -> (Handle, oneshot::Sender<()>) {
    let runtime = Builder::new_current_thread().enable_all().build().expect("a runtime");
    let (handle, (stop, stopped)) = (runtime.handle().clone(), oneshot::channel());
    std::thread::spawn(move || runtime.block_on(stopped));
    (handle, stop)
}

pub struct World {
    _threads: [oneshot::Sender<()>; 2],
    pub cluster: Cluster,
    pub relay: Relay,
    pub shared: Arc<Shared>,
    webhook: receiver::Shared,
    _receiver: (Receiver, Port),
}

impl World {
    /// A cluster whose users write `rate` messages a second in all.
    pub fn start(rate: u64) -> World {
        let (port, webhook) = (Port::claim(), receiver::books(|_| OK));
        let receiver = Receiver::start(port.number(), webhook.clone(), None);
        // A write beyond the limit of a file's size is to fail, and not to end the process by a signal.
        let under = ["sh", "-c", r#"trap "" XFSZ; exec "$@""#, "sh"].map(Into::into).into();
        let options = Options { under, ..Options::default() }
            .arg("--shards=2")
            .arg(format!("--webhook-http-addr=http://127.0.0.1:{}", port.number()))
            .arg("--webhook-focus-events=msg.notify");
        let (relay, (network, network_ends), (users, users_end)) = (Relay::default(), background(), background());
        let mut cluster = Cluster::new(NODES, |cluster, from| {
            let entry = |to| format!("{}@{}", to + 1, relay.listen(&network, from, to, cluster.peer_addr(to)));
            options.clone().env("WK_CLUSTER_INITNODES", (0..NODES).map(entry).collect::<Vec<_>>().join(" "))
        });
        for node in &mut cluster.nodes {
            node.options = node.options.clone().arg("--test-free-space-file").arg(World::free_space_file(node));
        }
        cluster.launch();
        let shared = Arc::new(Shared::new(&cluster));
        for room in &shared.books().rooms[..GROUPS] {
            let members: Vec<String> = room.seats.keys().copied().map(uid).collect();
            let group = json!({"channel_id": room.name, "channel_type": 2, "subscribers": members});
            let answer = cluster.nodes[0].api().post("/channel", &group);
            assert_eq!(answer.status, 200, "{answer:?}");
        }
        for user in 0..USERS {
            users.spawn(people::live(shared.clone(), user, Duration::from_secs_f64(USERS as f64 / rate as f64)));
        }
        World { _threads: [users_end, network_ends], cluster, relay, shared, webhook, _receiver: (receiver, port) }
    }

    pub fn free_space_file(node: &Server) -> PathBuf {
        node.dir().join("free")
    }

    /// The index of the node that leads each group. A group lies in the slot of a user of the same name.
    pub fn leaders(&self) -> Vec<usize> {
        let names: Vec<String> = self.shared.books().rooms[..GROUPS].iter().map(|room| room.name.clone()).collect();
        let api = self.cluster.nodes[0].api();
        let leader = |name| {
            let route = api.get(&format!("/route?uid={name}")).json();
            self.cluster
                .nodes
                .iter()
                .position(|node| route["tcp_addr"] == node.tcp())
                .unwrap_or_else(|| panic!("no node: {route}"))
        };
        names.iter().map(leader).collect()
    }

    /// Starts who was ended, and waits until each user has been served in each of its channels. The next fault would close connections,
    /// and the sync after that would hide what they were never given.
    pub fn recovers(&mut self) -> bool {
        self.cluster.launch();
        let before = self.shared.books().written();
        self.shared.urge.send_replace(());
        self.until(|| self.shared.books().written().iter().zip(&before).all(|(now, before)| now > before))
            && self.catches_up()
    }

    /// Waits until what was written so far is acknowledged, delivered and told to the webhook.
    pub fn catches_up(&self) -> bool {
        let written = self.shared.books().written();
        let acked = self.until(|| self.shared.books().has_acked(&written));
        let ends = self.shared.books().ends();
        acked && self.until(|| self.shared.books().has_delivered(&ends))
    }

    fn until(&self, holds: impl Fn() -> bool) -> bool {
        let deadline = Instant::now() + PATIENCE;
        while Instant::now() < deadline {
            let calls = std::mem::take(&mut self.webhook.lock().unwrap().calls);
            calls.iter().flat_map(receiver::Call::items).for_each(|message| self.shared.books().notified(&message));
            if holds() {
                return true;
            }
            std::thread::sleep(LOOK);
        }
        false
    }

    /// Ends the load, reads every channel back, and compares.
    pub fn finish(&mut self) -> Findings {
        self.shared.books().closed = true;
        self.catches_up();
        let mut books = self.shared.books();
        for index in 0..books.rooms.len() {
            let room = &books.rooms[index];
            let reader = *room.seats.keys().next().expect("a member");
            let channel = room.seen_by(reader);
            books
                .judge(index, &self.cluster.nodes[index % NODES].api().log(&uid(reader), &channel.id, channel.kind, 1));
        }
        assert!(self.cluster.nodes.iter_mut().all(Server::runs), "a node ended by itself");
        std::mem::take(&mut books.findings)
    }
}
