//! The final checks of a `sim-runtime` run: message integrity, replica convergence and link recovery. They run after
//! all faults have ended. A run that executes a `sim` scenario uses the scenario's oracles instead.

use super::chat::{Intent, uid};
use super::cluster::Cluster;
use super::plan::CrashSurvival;
use super::store::lock;
use crate::disk::Disk;
use bytes::Bytes;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};
use wukong_core::api::{ApiRequest, ApiResponse, MessageSync};
use wukong_core::ids::{ChannelKey, NodeId, SlotId};
use wukong_core::store::keys::{self, table};
use wukong_core::store::rows::{ChannelHead, RowFormat};
use wukong_core::store::{Family, Record};
use wukong_net::inbox::PendingCall;
use wukong_proto::Text;

/// Time limit for each of these recovery steps: all messages are acknowledged, a channel is read, the replicas
/// converge.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(60);
/// Time limit for all links between nodes to come up. It covers the idle timeout that detects a broken link, the
/// maximum reconnect backoff, and a margin for network retransmissions.
const RECONNECT_TIMEOUT: Duration = Duration::from_secs(20);
/// After all links are up, the check watches them for this long to see that they are stable.
const LINK_OBSERVE_TIME: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Interval between replica comparisons. It is long because each comparison copies all logs.
const COMPARE_INTERVAL: Duration = Duration::from_secs(2);
/// Maximum number of messages per request when a channel is read.
const PAGE_SIZE: i64 = 1_000;

/// Waits until every message is acknowledged, and then simulates a power loss on one node after another. Checks that
/// each message is stored exactly once, with the seq and message ID from its SENDACK, and that the replicas converge.
pub async fn check_chat(cluster: &Arc<Cluster>, user_tasks: Vec<JoinHandle<()>>) {
    cluster.chat.stop_sending.store(true, Ordering::Relaxed);
    let deadline = Instant::now() + RECOVERY_TIMEOUT;
    while cluster.chat.unacked_count() > 0 {
        if Instant::now() > deadline {
            let unacked = cluster.chat.unacked_count();
            return cluster.recorder.report_violation(format!(
                "LIVENESS {unacked} messages without SENDACK {RECOVERY_TIMEOUT:?} after the last fault"
            ));
        }
        sleep(POLL_INTERVAL).await;
    }
    cluster.chat.finished.store(true, Ordering::Relaxed);
    for node in 0..cluster.hosts.len() {
        cluster.restart(node, CrashSurvival::Synced, Duration::ZERO).await;
    }
    for task in user_tasks {
        // The task exits when its connection closes.
        let _ = task.await;
    }
    let intents = lock(&cluster.chat.intents).clone();
    let mut channels: BTreeMap<(usize, usize), Vec<&Intent>> = BTreeMap::new();
    for intent in &intents {
        channels.entry((intent.from.min(intent.to), intent.from.max(intent.to))).or_default().push(intent);
    }
    for ((a, b), intents) in channels {
        match read_all_messages(cluster, a, b).await {
            Ok(records) => check_channel(cluster, (a, b), &intents, &records),
            Err(reason) => cluster.recorder.report_violation(format!("LIVENESS channel of u{a} and u{b}: {reason}")),
        }
    }
    check_replicas(cluster).await;
}

/// Checks that all replicas of each channel eventually have the same log and index rows (INV-2). A node that does not
/// store a channel at all is left out of the comparison for that channel.
async fn check_replicas(cluster: &Cluster) {
    let deadline = Instant::now() + RECOVERY_TIMEOUT;
    loop {
        let replicas: Vec<_> =
            cluster.hosts.iter().map(|s| read_channels(&lock(&s.disk.contents), cluster.plan.slots)).collect();
        let difference = replicas.iter().enumerate().find_map(|(n, replica)| {
            replica.iter().find_map(|(channel, rows)| {
                let other = replicas.iter().position(|other| other.get(channel).is_some_and(|r| r != rows))?;
                Some(format!("{channel:?} at n{} and n{}", n + 1, other + 1))
            })
        });
        let Some(difference) = difference else { return };
        if Instant::now() > deadline {
            return cluster
                .recorder
                .report_violation(format!("INV-2 replicas still differ after {RECOVERY_TIMEOUT:?}: {difference}"));
        }
        sleep(COMPARE_INTERVAL).await;
    }
}

/// The log and index rows of one channel as `(table, key, value)`. Log rows use table 0.
///
/// Each key omits its prefix, because the prefix contains the channel number, which differs between nodes. The prefix
/// has 10 bytes in a log key (slot, channel number) and 11 bytes in an index key (slot, table, channel number).
type Rows = Vec<(u8, Vec<u8>, Vec<u8>)>;

fn read_channels(disk: &Disk, slots: u16) -> BTreeMap<ChannelKey, Rows> {
    (0..slots).flat_map(|slot| read_slot_channels(disk, SlotId(slot))).collect()
}

fn read_slot_channels(disk: &Disk, slot: SlotId) -> BTreeMap<ChannelKey, Rows> {
    let mut channels = BTreeMap::new();
    let (from, to) = (keys::singleton(slot, table::HEAD), keys::table_end(slot, table::HEAD));
    for (key, row) in disk.rows(Family::Raft, &from, &to) {
        let key = Bytes::copy_from_slice(key);
        let (Some(channel), Ok(head)) = (keys::parse_channel(&key), ChannelHead::decode(&row.value)) else { continue };
        let channel_no = head.channel_no;
        let mut rows = Rows::new();
        let log = (keys::log(slot, channel_no, 0), keys::log(slot, channel_no, u64::MAX));
        rows.extend(disk.rows(Family::Log, &log.0, &log.1).map(|(k, r)| (0, k[10..].to_vec(), r.value.to_vec())));
        for table in [table::DEDUP, table::SENDER] {
            let mut from = slot.0.to_be_bytes().to_vec();
            from.push(table);
            from.extend_from_slice(&channel_no.0.to_be_bytes());
            let mut to = from.clone();
            to.push(u8::MAX);
            rows.extend(disk.rows(Family::Index, &from, &to).map(|(k, r)| (table, k[11..].to_vec(), r.value.to_vec())));
        }
        channels.insert(channel, rows);
    }
    channels
}

/// Checks the stored messages (`records`) of the channel between users `a` and `b` against the messages that the two
/// users sent (`intents`).
fn check_channel(cluster: &Cluster, (a, b): (usize, usize), intents: &[&Intent], records: &[Record]) {
    let report_violation =
        |message: String| cluster.recorder.report_violation(format!("{message} in the channel of u{a} and u{b}"));
    for (record, seq) in records.iter().zip(1..) {
        if record.seq != seq {
            return report_violation(format!("INV-14: found seq {} instead of {seq}", record.seq));
        }
    }
    let mut last_client_seq: BTreeMap<usize, u32> = BTreeMap::new();
    for record in records {
        let Some(intent) = intents.iter().find(|i| i.msg_no() == *record.client_msg_no) else {
            report_violation(format!("INV-50: {record:?} was never sent"));
            continue;
        };
        if *record.from_uid != uid(intent.from) || record.payload[..] != intent.payload()[..] {
            report_violation(format!("INV-10: stored {record:?} does not match sent {intent:?}"));
        }
        let previous = last_client_seq.insert(intent.from, intent.client_seq).unwrap_or(0);
        // A rejected message is resent later, so newer messages may overtake it. Check the order only if no SEND of the
        // whole run was rejected.
        if previous >= intent.client_seq && cluster.chat.refused.load(Ordering::Relaxed) == 0 {
            report_violation(format!(
                "INV-42: {} is stored after message {previous} of the same sender",
                intent.msg_no()
            ));
        }
    }
    for intent in intents {
        let stored: Vec<_> = records.iter().filter(|r| *r.client_msg_no == intent.msg_no()).collect();
        match (&stored[..], intent.acked) {
            ([record], Some(seq_and_id)) if (record.seq, record.message_id) == seq_and_id => {}
            ([], Some(seq_and_id)) => {
                report_violation(format!("INV-4: {}, acknowledged as {seq_and_id:?}, is lost", intent.msg_no()))
            }
            (stored, seq_and_id) => report_violation(format!(
                "INV-9: {}, acknowledged as {seq_and_id:?}, is stored as {stored:?}",
                intent.msg_no()
            )),
        }
    }
}

/// Reads all messages between users `a` and `b` with the same shard request that the HTTP API uses.
async fn read_all_messages(cluster: &Cluster, a: usize, b: usize) -> Result<Vec<Record>, String> {
    let mut records: Vec<Record> = Vec::new();
    let mut attempts = 0;
    let deadline = Instant::now() + RECOVERY_TIMEOUT;
    while Instant::now() < deadline {
        let request = ApiRequest::MessageSync(MessageSync {
            login_uid: Text::from(uid(a)),
            channel_id: Text::from(uid(b)),
            channel_type: 1,
            start: records.last().map_or(1, |r| r.seq + 1),
            end: 0,
            limit: PAGE_SIZE,
            pull_up: true,
        });
        attempts += 1;
        match call_api(cluster, (a + attempts) % cluster.hosts.len(), request).await {
            Some(ApiResponse::Messages(page)) => {
                let more = page.more && !page.messages.is_empty();
                records.extend(page.messages);
                if !more {
                    return Ok(records);
                }
            }
            // The node is not ready or is busy. Retry on the next node.
            None | Some(ApiResponse::Refused(_)) => sleep(POLL_INTERVAL).await,
            Some(other) => return Err(format!("{other:?}")),
        }
    }
    Err("timed out reading the messages".to_owned())
}

async fn call_api(cluster: &Cluster, node: usize, request: ApiRequest) -> Option<ApiResponse> {
    let host = &cluster.hosts[node];
    let process = lock(&host.process).clone()?;
    let shard = request.target_shard(cluster.plan.slots, host.shards);
    let (reply_to, response_rx) = oneshot::channel();
    process.inboxes[usize::from(shard.0)].push_call(PendingCall { request, reply_to }).ok()?;
    timeout(RECOVERY_TIMEOUT, response_rx).await.ok()?.ok()
}

/// Checks that every node has a stable link to the current incarnation of every other node, and that at least one frame
/// arrives in the cluster. Also checks that no running process has dropped frames or seen a protocol violation on its
/// links.
pub async fn check_links(cluster: &Arc<Cluster>) {
    let deadline = Instant::now() + RECONNECT_TIMEOUT;
    while let Some(missing) = find_missing_link(cluster) {
        if Instant::now() > deadline {
            return cluster
                .recorder
                .report_violation(format!("LIVENESS {missing} {RECONNECT_TIMEOUT:?} after the last fault"));
        }
        sleep(POLL_INTERVAL).await;
    }
    let before = lock(&cluster.link_stats).frames_arrived;
    sleep(LINK_OBSERVE_TIME).await;
    let after = lock(&cluster.link_stats).frames_arrived;
    if let Some(missing) = find_missing_link(cluster) {
        cluster.recorder.report_violation(format!("LIVENESS {missing}, although no fault was active"));
    }
    if after == before {
        cluster.recorder.report_violation("LIVENESS no frame arrived while all links were up");
    }
    for host in &cluster.hosts {
        let stats = lock(&host.process).as_ref().and_then(|p| p.peers.as_ref().map(|p| p.stats()));
        if let Some(stats) = stats.filter(|s| s.peer_frames_dropped + s.peer_control_overflows + s.peer_violations > 0)
        {
            cluster.recorder.report_violation(format!("LINK n{}: {stats:?}", host.id));
        }
    }
}

/// Describes the first missing link, or returns `None` if all links are up.
fn find_missing_link(cluster: &Cluster) -> Option<String> {
    for host in &cluster.hosts {
        let Some(process) = lock(&host.process).clone() else { return Some(format!("n{} is not running", host.id)) };
        let status = process.peers.map_or_else(Vec::new, |p| p.status());
        for other in cluster.hosts.iter().filter(|s| s.id != host.id) {
            let incarnation = other.disk.incarnation.load(Ordering::Relaxed);
            let link_status = status.iter().find(|s| s.node == NodeId(other.id));
            let up = link_status.and_then(|s| s.up);
            if up.is_none_or(|p| p.incarnation.0 != incarnation || p.shards != other.shards) {
                return Some(format!(
                    "n{} has no link to n{}.{incarnation} (link status: {link_status:?})",
                    host.id, other.id
                ));
            }
        }
    }
    None
}
