//! Fuzzes complete shards with client frames, API calls, clock jumps and faults. The cluster is one node with one or
//! two shards, or three nodes with one shard each.
//!
//! The first input byte selects the `ClusterSetup`. The rest is a sequence of actions. Each action is one byte followed
//! by its arguments (see `run_action`). Some actions *hold* operations such as disk writes, so that they complete
//! later.
//!
//! At the end, all held operations complete. Every API call must then have exactly one response, and a graceful
//! shutdown must complete. The exceptions are calls to a node that was restarted, and runs in which a storage fault has
//! halted a shard.

use crate::calls;
use crate::chat;
use crate::frames::{self, ClientProtocol};
use crate::hooks;
use crate::input::FuzzInput;
use crate::node::{Cluster, ClusterSetup, Conn, HoldFlags};
use bytes::Bytes;
use std::cell::RefCell;
use std::collections::BTreeMap;
use wukong_core::error::StoreFault;
use wukong_core::{CloseCause, Input, Transport};

/// Maximum number of actions per run. The rest of the input is ignored.
const ACTIONS_MAX: usize = 400;

thread_local! {
    /// A ready cluster for each setup. Each run clones one, because starting a cluster is slow.
    static CLUSTER_CACHE: RefCell<BTreeMap<ClusterSetup, Cluster>> = const { RefCell::new(BTreeMap::new()) };
}

/// Runs the target on one input. Panics if a check fails.
pub fn run(input: &[u8]) {
    let mut f = FuzzInput(input);
    let n = f.u8();
    let (nodes, shards) = [(1, 1), (1, 2), (3, 1), (1, 1)][usize::from(n & 3)];
    let setup = ClusterSetup {
        nodes,
        shards,
        token_auth: n & 4 != 0,
        person_whitelist: n & 8 != 0,
        minimal_caches: n & 16 != 0,
        hooks_enabled: n & 32 != 0,
    };
    let mut cluster = CLUSTER_CACHE.with_borrow_mut(|s| s.entry(setup).or_insert_with(|| Cluster::new(setup)).clone());
    for _ in 0..ACTIONS_MAX {
        if f.is_empty() {
            break;
        }
        run_action(&mut cluster, setup, &mut f);
    }
    cluster.finish();
}

fn run_action(cluster: &mut Cluster, setup: ClusterSetup, f: &mut FuzzInput<'_>) {
    let n = f.u8();
    // The top three bits select the node, and the low five bits select the action.
    let node = usize::from(n >> 5) % usize::from(setup.nodes);
    match n & 31 {
        0..3 => login(cluster, node, f),
        3..9 => with_conn(cluster, f, |cluster, conn, f| {
            let bytes = frames::frame(f, conn.protocol, &cluster.recent_recvs);
            cluster.receive_bytes(conn, bytes);
        }),
        9 => with_conn(cluster, f, |cluster, conn, f| {
            let bytes = frames::frame(f, conn.protocol, &cluster.recent_recvs);
            cluster.receive_bytes(conn, frames::corrupt_byte(&bytes, f));
        }),
        10 => with_conn(cluster, f, |cluster, conn, f| {
            cluster.receive_bytes(conn, Bytes::copy_from_slice(f.short_bytes()));
        }),
        // Action 11 splits a frame into two chunks. Action 12 repeats a frame many times.
        11 => with_conn(cluster, f, |cluster, conn, f| {
            let mut bytes = frames::frame(f, conn.protocol, &cluster.recent_recvs);
            let front = bytes.split_to(bytes.len().min(f.u8().into()));
            cluster.receive_bytes(conn, front);
            cluster.receive_bytes(conn, bytes);
        }),
        12 => with_conn(cluster, f, |cluster, conn, f| {
            let bytes = frames::frame(f, conn.protocol, &cluster.recent_recvs);
            if bytes.len() < 1_000 {
                cluster.receive_bytes(conn, bytes.repeat(usize::from(f.u8())).into());
            }
        }),
        13 => with_conn(cluster, f, |cluster, conn, _| cluster.drain_conn(conn)),
        14 => with_conn(cluster, f, |cluster, conn, f| {
            cluster.close_conn(conn, if f.flag() { CloseCause::Peer } else { CloseCause::Transport });
        }),
        15..23 => cluster.call(node, calls::api_request(f)),
        23 | 24 => advance_time(cluster, f),
        25 | 26 => set_hold_flags(cluster, f),
        27 => release_one(cluster, node, usize::from(n >> 5) % 2, f),
        28 => link_action(cluster, setup, node, f),
        29 => cluster.broadcast(node, &Input::DiskSpace { low: f.flag() }),
        30 if f.u8() > 200 => cluster.restart(node),
        30 => hook_action(cluster, node, f),
        _ => match f.u8() {
            0..200 => cluster.call(node, chat::request(f, cluster.response_ids, &cluster.recent_recvs)),
            200..231 => with_conn(cluster, f, |cluster, conn, f| {
                cluster.receive_bytes(conn, frames::encode_frame(&frames::enable_hints(f), conn.protocol));
            }),
            _ => cluster.broadcast(node, &Input::Shutdown),
        },
    }
}

fn with_conn(
    cluster: &mut Cluster,
    f: &mut FuzzInput<'_>,
    action: impl FnOnce(&mut Cluster, Conn, &mut FuzzInput<'_>),
) {
    let conns = cluster.conns();
    if let Some(index) = usize::from(f.u8()).checked_rem(conns.len()) {
        action(cluster, conns[index], f);
    }
}

fn login(cluster: &mut Cluster, node: usize, f: &mut FuzzInput<'_>) {
    let transport = if f.flag() { Transport::WebSocket } else { Transport::Tcp };
    let protocol = ClientProtocol::generate(f);
    cluster.open_conn(node, f.u8(), transport, protocol);
    // Usually send a CONNECT. Otherwise the connection stays unauthenticated.
    if f.u8() < 240
        && let Some(conn) = cluster.conns().pop()
    {
        let connect = frames::connect(f, protocol.version);
        cluster.receive_bytes(conn, frames::encode_frame(&connect, protocol));
    }
}

fn advance_time(cluster: &mut Cluster, f: &mut FuzzInput<'_>) {
    const MS: u64 = 1_000_000;
    let n = u64::from(f.u8());
    let ms = [n, 100 * n, 1_000 * n, 60_000 * n][usize::from(f.below(4))];
    // Sometimes the wall clock also jumps forward or backward, by one hour or by about 70 years.
    let jump = match f.u8() {
        0..200 => 0,
        200..220 => 3_600_000,
        220..240 => -3_600_000,
        240..250 => -(1 << 41),
        _ => 1 << 41,
    };
    cluster.advance_time(ms * MS, ms as i64 + jump);
}

fn set_hold_flags(cluster: &mut Cluster, f: &mut FuzzInput<'_>) {
    let n = f.u8();
    let is_set = |bit: u8| n & (1 << bit) != 0;
    cluster.set_hold(HoldFlags {
        persists: is_set(0),
        loads: is_set(1),
        shard_msgs: is_set(2),
        frames: is_set(3),
        client_reads: is_set(4),
        hooks: is_set(7),
        output_polls: is_set(5) && is_set(6),
    });
}

/// Completes, fails, drops or corrupts one held operation, preferably of `node`, or of `shard` for a shard message.
fn release_one(cluster: &mut Cluster, node: usize, shard: usize, f: &mut FuzzInput<'_>) {
    match f.below(8) {
        0 | 1 => cluster.complete_load(node, None),
        2 => {
            let fault = [StoreFault::Io, StoreFault::Full, StoreFault::Corrupt][usize::from(f.below(3))];
            cluster.complete_load(node, Some(fault));
        }
        3 => cluster.complete_persist(node),
        4 => cluster.deliver_shard_msg(shard),
        5 => cluster.deliver_frame(node, |frame| Some(frame.clone())),
        6 => cluster.deliver_frame(node, |_| None),
        _ => cluster.deliver_frame(node, |frame| Some(frames::corrupt_byte(frame, f))),
    }
    cluster.run_until_idle();
}

fn hook_action(cluster: &mut Cluster, node: usize, f: &mut FuzzInput<'_>) {
    match f.below(8) {
        0 => cluster.broadcast(node, &Input::Hooks(Box::new(hooks::config(f)))),
        1 | 2 => cluster.call(node, hooks::request(f)),
        n => {
            cluster.complete_hook(node, f.u8(), n == 3, |call| hooks::arbitrary_result(f, call));
        }
    }
    cluster.run_until_idle();
}

fn link_action(cluster: &mut Cluster, setup: ClusterSetup, node: usize, f: &mut FuzzInput<'_>) {
    // Node `other` may not exist. In this way, even a standalone node receives frames from unknown peers.
    let other = usize::from(f.below(3));
    match f.below(4) {
        0 if other < setup.nodes.into() && other != node => cluster.link_down(node, other),
        1 if other < setup.nodes.into() && other != node => cluster.link_up(node, other),
        _ => cluster.inject_frame(node, other, Bytes::copy_from_slice(f.short_bytes())),
    }
    cluster.run_until_idle();
}
