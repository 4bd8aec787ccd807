//! Whole shards: one node, one of two shards, or three nodes, fed whatever the bytes choose.
//!
//! Input: one byte of plan, then actions, each a byte and what it reads (`fuzz/src`). The store always answers in the end; then every
//! call was answered exactly once, and a stop leaves nothing.

use crate::calls;
use crate::feed::Feed;
use crate::frames::{self, Dialect};
use crate::hooks;
use crate::node::{Hold, Nodes, Plan};
use bytes::Bytes;
use std::cell::RefCell;
use std::collections::BTreeMap;
use wukong_core::error::StoreFault;
use wukong_core::{CloseCause, Input, Transport};

/// Actions of one run: beyond it the rest of the input is left.
const ACTIONS_MAX: usize = 400;

thread_local! {
    /// Nodes that serve, by plan: they take long to start.
    static STARTED: RefCell<BTreeMap<Plan, Nodes>> = const { RefCell::new(BTreeMap::new()) };
}

/// Checks one input, and panics on a violation.
pub fn run(input: &[u8]) {
    let mut feed = Feed(input);
    let n = feed.u8();
    let (nodes, shards) = [(1, 1), (1, 2), (3, 1), (1, 1)][usize::from(n & 3)];
    let plan = Plan {
        nodes,
        shards,
        token_auth: n & 4 != 0,
        person_whitelist: n & 8 != 0,
        forgetful: n & 16 != 0,
        hooked: n & 32 != 0,
    };
    let mut nodes = STARTED.with_borrow_mut(|s| s.entry(plan).or_insert_with(|| Nodes::new(plan)).clone());
    for _ in 0..ACTIONS_MAX {
        if feed.is_empty() {
            break;
        }
        act(&mut nodes, plan, &mut feed);
    }
    nodes.finish();
}

fn act(nodes: &mut Nodes, plan: Plan, f: &mut Feed<'_>) {
    let n = f.u8();
    // Which node, where it matters.
    let node = usize::from(n >> 5) % usize::from(plan.nodes);
    match n & 31 {
        0..3 => login(nodes, node, f),
        3..9 => with_conn(nodes, f, |nodes, id, f| {
            let bytes = frames::frame(f, nodes.conns[&id].dialect, &nodes.told);
            nodes.received(id, bytes);
        }),
        9 => with_conn(nodes, f, |nodes, id, f| {
            let bytes = frames::frame(f, nodes.conns[&id].dialect, &nodes.told);
            nodes.received(id, frames::spoiled(&bytes, f));
        }),
        10 => with_conn(nodes, f, |nodes, id, f| nodes.received(id, Bytes::copy_from_slice(f.short()))),
        // One frame in two pieces, or the same many times.
        11 => with_conn(nodes, f, |nodes, id, f| {
            let mut bytes = frames::frame(f, nodes.conns[&id].dialect, &nodes.told);
            let front = bytes.split_to(bytes.len().min(f.u8().into()));
            nodes.received(id, front);
            nodes.received(id, bytes);
        }),
        12 => with_conn(nodes, f, |nodes, id, f| {
            let bytes = frames::frame(f, nodes.conns[&id].dialect, &nodes.told);
            if bytes.len() < 1_000 {
                nodes.received(id, bytes.repeat(usize::from(f.u8())).into());
            }
        }),
        13 => with_conn(nodes, f, |nodes, id, _| nodes.drained(id)),
        14 => with_conn(nodes, f, |nodes, id, f| {
            nodes.close(id, if f.flag() { CloseCause::Peer } else { CloseCause::Transport });
        }),
        15..23 => nodes.call(node, calls::call(f)),
        23 | 24 => time(nodes, f),
        25 | 26 => hold(nodes, f),
        27 => release(nodes, f),
        28 => links(nodes, plan, node, f),
        29 => nodes.tell(node, &Input::Space { low: f.flag() }),
        30 if f.u8() > 200 => nodes.start(node),
        30 => hook(nodes, node, f),
        _ if f.u8() > 230 => nodes.tell(node, &Input::Stop),
        _ => {}
    }
}

fn with_conn(nodes: &mut Nodes, f: &mut Feed<'_>, act: impl FnOnce(&mut Nodes, u64, &mut Feed<'_>)) {
    if let Some(id) = nodes.conn(f.u8()) {
        act(nodes, id, f);
    }
}

fn login(nodes: &mut Nodes, node: usize, f: &mut Feed<'_>) {
    let transport = if f.flag() { Transport::WebSocket } else { Transport::Tcp };
    let dialect = Dialect::of(f);
    nodes.open(node, f.u8(), transport, dialect);
    if f.u8() < 240
        && let Some(id) = nodes.conns.keys().last().copied()
    {
        let connect = frames::connect(f, dialect.version);
        nodes.received(id, frames::bytes_of(&connect, dialect));
    }
}

fn time(nodes: &mut Nodes, f: &mut Feed<'_>) {
    const MS: u64 = 1_000_000;
    let n = u64::from(f.u8());
    let ms = [n, 100 * n, 1_000 * n, 60_000 * n][usize::from(f.below(4))];
    let jump = match f.u8() {
        0..200 => 0,
        200..220 => 3_600_000,
        220..240 => -3_600_000,
        240..250 => -(1 << 41),
        _ => 1 << 41,
    };
    nodes.pass(ms * MS, ms as i64 + jump);
}

fn hold(nodes: &mut Nodes, f: &mut Feed<'_>) {
    let n = f.u8();
    let on = |bit: u8| n & (1 << bit) != 0;
    nodes.hold = Hold {
        persists: on(0),
        loads: on(1),
        mail: on(2),
        frames: on(3),
        credit: on(4),
        hooks: on(7),
        drains: on(5) && on(6),
    };
    nodes.run();
}

fn release(nodes: &mut Nodes, f: &mut Feed<'_>) {
    match f.below(8) {
        0 | 1 => nodes.load(None),
        2 => nodes.load(Some([StoreFault::Io, StoreFault::Full, StoreFault::Corrupt][usize::from(f.below(3))])),
        3 => nodes.persist(),
        4 => nodes.pass_mail(),
        5 => nodes.frame(|frame| Some(frame.clone())),
        6 => nodes.frame(|_| None),
        _ => nodes.frame(|frame| Some(frames::spoiled(frame, f))),
    };
    nodes.run();
}

fn hook(nodes: &mut Nodes, node: usize, f: &mut Feed<'_>) {
    match f.below(8) {
        0 => nodes.tell(node, &Input::Hooks(Box::new(hooks::config(f)))),
        1 | 2 => nodes.call(node, hooks::request(f)),
        n => {
            nodes.answer_hook(f.u8(), n == 3, |call| hooks::answer(f, call));
        }
    }
    nodes.run();
}

fn links(nodes: &mut Nodes, plan: Plan, node: usize, f: &mut Feed<'_>) {
    // One node hears of others that are not there.
    let other = usize::from(f.below(3));
    match f.below(4) {
        0 if other < plan.nodes.into() && other != node => nodes.down(node, other),
        1 if other < plan.nodes.into() && other != node => nodes.up(node, other),
        _ => nodes.peer_frame(node, other, Bytes::copy_from_slice(f.short())),
    }
    nodes.run();
}
