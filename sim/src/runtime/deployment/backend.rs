//! A backend that sends messages, uploads files, and erases a user and a group, through any node.

use super::Deployment;
use super::expected::{
    AckedMessage, DEFAULT_RULE_COUNT, ERASED_GROUP, ERASED_USER, FILE_TIMEOUTS, KEPT_GROUPS, TRIMMED_GROUPS,
};
use super::host::{Host, Restriction};
use super::process::Process;
use crate::runtime::store::lock;
use anyhow::{Result, anyhow};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinHandle;
use tokio::time::Instant;
use wukong_core::api::retention::SetRule;
use wukong_core::api::{
    ChangeList, ChannelLocator, CreateFile, ListChange, MessageSync, ReadList, RequestSpec, SendRequest,
};
use wukong_core::ids::channel::SYSTEM_UID;
use wukong_core::ids::{ChannelKey, NodeId};
use wukong_core::limits::CALL_TIMEOUT;
use wukong_core::store::lists::ListKind;
use wukong_core::store::retention::RetentionRule;
use wukong_maintenance::retention::Subject;
use wukong_net::cluster::{ClusterRpc, ProcessInfo};
use wukong_proto::{Actor, ReasonCode, Text};

const GROUP_TYPE: u8 = 2;
const USERS: [&str; 3] = ["alice", "bob", ERASED_USER];

/// The tasks of the backend.
pub(super) struct Backend {
    deployment: Arc<Deployment>,
    traffic: JoinHandle<()>,
    erasures: JoinHandle<Result<()>>,
}

fn group_key(id: &str) -> ChannelKey {
    ChannelKey { id: id.into(), kind: GROUP_TYPE }
}

fn all_groups() -> impl Iterator<Item = &'static str> {
    KEPT_GROUPS.into_iter().chain(TRIMMED_GROUPS)
}

/// Creates the groups and their rules, and starts the backend's tasks.
pub(super) async fn start(deployment: &Arc<Deployment>) -> Result<Backend> {
    for group in all_groups() {
        let change = ListChange::Add(USERS.map(Text::from).to_vec());
        deployment.call_until_done(ChangeList { channel: group_key(group), list: ListKind::Members, change }).await?;
    }
    // The empty ID selects the default rule, which is set last.
    for (group, count) in KEPT_GROUPS.map(|group| (group, 1_000_000)).into_iter().chain([("", DEFAULT_RULE_COUNT)]) {
        let rule = Some(RetentionRule { count, ..RetentionRule::default() });
        deployment.call_until_done(SetRule { scope: group_key(group), rule }).await?;
    }
    // Some data must exist before the first procedure.
    futures_util::future::join_all((0..20).map(|number| deployment.clone().send_message(number))).await;
    let traffic = tokio::spawn(deployment.clone().generate_traffic());
    let erasures = tokio::task::spawn_local(deployment.clone().erase_and_compact());
    Ok(Backend { deployment: deployment.clone(), traffic, erasures })
}

impl Backend {
    /// Ends the traffic, and waits until the cluster has exactly the data that it must keep.
    pub async fn finish(self) -> Result<()> {
        let deployment = self.deployment;
        self.traffic.abort();
        self.erasures.await??;
        for group in all_groups().filter(|group| *group != ERASED_GROUP) {
            let request = ReadList { channel: group_key(group), list: ListKind::Members, after: Text::EMPTY, limit: 9 };
            let entries = deployment.call_until_done(request).await?.entries;
            let members = Vec::from_iter(entries.iter().map(|entry| entry.uid.as_str()));
            if members != USERS[..2] {
                deployment
                    .recorder
                    .report_violation(format!("KEPT after the erasure, {group} has the members {members:?}"));
            }
        }
        let mut undeleted = Vec::new();
        let compare = async || {
            undeleted = deployment.find_undeleted().await?;
            undeleted.is_empty().then_some(())
        };
        let result = deployment.retry("the deletion", compare).await;
        result.map_err(|error| anyhow!("{error} of {:?}", undeleted.first()))
    }
}

impl Deployment {
    /// Returns a random process that has started its shards, even if it is not ready.
    fn pick_process(&self) -> Option<(Arc<Host>, Process)> {
        let hosts = self.hosts().into_iter().filter(|host| host.state().restriction != Restriction::OtherCluster);
        let running = Vec::from_iter(hosts.filter_map(|host| Some((host.clone(), host.process()?))));
        (!running.is_empty()).then(|| self.pick(&running))
    }

    /// Returns `None` if the request has failed, or if its outcome is unknown.
    async fn call<R: RequestSpec>(&self, request: R) -> Option<R::Response> {
        let (_, process) = self.pick_process()?;
        process.core.request(request, CALL_TIMEOUT).await.ok()
    }

    async fn call_until_done<R: RequestSpec>(&self, request: R) -> Result<R::Response> {
        self.retry(std::any::type_name::<R>(), async || self.call(request.clone()).await).await
    }

    async fn generate_traffic(self: Arc<Self>) {
        for number in 100.. {
            self.sleep_ms(20, 500).await;
            let deployment = self.clone();
            if self.chance(800) {
                tokio::spawn(deployment.send_message(number));
            } else if let Some((host, process)) = self.pick_process() {
                let node = self.pick(&process.cluster.nodes());
                tokio::spawn(async move { deployment.call_node(&host, node).await });
            }
        }
    }

    /// Makes a node RPC from `host` to `node`, and checks which store has handled it. Returns `None` if it has failed.
    pub(super) async fn call_node(&self, host: &Host, node: NodeId) -> Option<()> {
        let cluster = host.process()?.cluster;
        let call = async move {
            let store = cluster.topology().node(node)?.replica.store;
            Some((store, cluster.call::<ProcessInfo>(node, &ClusterRpc::ProcessInfo).await.ok()?))
        };
        let (store, info) = host.run(call).await??;
        self.count("node RPC succeeded");
        if info.api_addr != store.0.to_string() {
            self.recorder
                .report_violation(format!("RPC another store than that of node {node} has responded to {host}"));
        }
        Some(())
    }

    /// Sends one message, which may link a new file. Sometimes only uploads the file.
    async fn send_message(self: Arc<Self>, number: u64) -> Option<()> {
        let group = self.pick(&Vec::from_iter(all_groups()));
        let sender = self.pick(if KEPT_GROUPS.contains(&group) { &USERS } else { &USERS[..2] });
        let started = Instant::now();
        let file = if self.chance(300) { Some(self.upload(group, sender, number).await?) } else { None };
        if file.is_some() && self.chance(300) {
            lock(&self.expected).unused_files.extend(file);
            return None;
        }
        let request = SendRequest {
            from_uid: sender.into(),
            channel_id: group.into(),
            channel_type: GROUP_TYPE,
            client_msg_no: number.to_string().into(),
            payload: format!("message {number} {}", file.as_deref().unwrap_or_default()).into(),
            wait: true,
            ..SendRequest::default()
        };
        let result = self.call(request).await.filter(|result| result.reason == ReasonCode::SUCCESS)?;
        let is_in_time = started.elapsed() < Duration::from_millis(FILE_TIMEOUTS.unused_ms);
        let file = file.map(|file| (file, is_in_time));
        let message = AckedMessage { group, sender, seq: result.seq, id: result.message_id, file, is_erased: false };
        self.log(format_args!("acked {message:?}"));
        lock(&self.expected).messages.push(message);
        Some(())
    }

    async fn upload(&self, group: &str, uploader: &str, number: u64) -> Option<Text> {
        let locator = ChannelLocator::new(Actor::from_login_uid(uploader), group, GROUP_TYPE);
        let content_type = "image/png".into();
        let request =
            CreateFile { random: number.into(), size: 1, daily_quota: 1_000, content_type, ..CreateFile::new(locator) };
        let started = Instant::now();
        let id = self.call(request).await?.0;
        // The bucket would reject an upload with an expired URL.
        let is_valid = started.elapsed() < Duration::from_millis(FILE_TIMEOUTS.upload_ms);
        (is_valid && lock(&self.expected).objects.insert(id.clone())).then_some(id)
    }

    /// Runs the jobs that an API call starts on a node. A job is repeated if it fails or its node crashes.
    async fn erase_and_compact(self: Arc<Self>) -> Result<()> {
        for subject in [Subject::User(ERASED_USER.into()), Subject::Channel(group_key(ERASED_GROUP))] {
            self.sleep_ms(0, 2_000).await;
            self.retry("an erasure", async || self.erase(subject.clone()).await).await?;
        }
        let compact = async || {
            let (host, Process { retention, .. }) = self.pick_process()?;
            host.run(async move { retention.compact().await }).await?.ok()
        };
        self.retry("a compaction", compact).await.map(drop)
    }

    async fn erase(&self, subject: Subject) -> Option<()> {
        let (host, Process { retention, .. }) = self.pick_process()?;
        let acked_before = lock(&self.expected).messages.len();
        let is_user = matches!(subject, Subject::User(_));
        self.log(format_args!("{host}: erase {subject:?}"));
        let result = host.run(async move { retention.erase_and_verify(subject, false).await }).await;
        self.log(format_args!("{host}: erased: {result:?}"));
        if result.is_none_or(|result| result.is_err()) {
            self.count("erasure interrupted");
            return None;
        }
        for message in &mut lock(&self.expected).messages[..acked_before] {
            message.is_erased |= if is_user { message.sender == ERASED_USER } else { message.group == ERASED_GROUP };
        }
        Some(())
    }

    /// Reads all groups and checks them. Returns the data that still awaits its deletion, or `None` if a read has
    /// failed or a message was acknowledged meanwhile.
    async fn find_undeleted(&self) -> Option<Vec<String>> {
        let acked_before = lock(&self.expected).acked_count();
        let mut logs = BTreeMap::new();
        for group in all_groups() {
            let newest = MessageSync::new(Actor::from_login_uid(SYSTEM_UID));
            let request = MessageSync { channel_id: group.into(), channel_type: GROUP_TYPE, limit: 10_000, ..newest };
            logs.insert(group, self.call(request).await?.messages);
        }
        let expected = lock(&self.expected);
        let result = (expected.acked_count() == acked_before).then(|| expected.compare(&logs))?;
        result.map_err(|violation| self.report(Err(violation))).ok()
    }
}
