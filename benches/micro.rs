//! Micro-benchmarks for the steps on a message's path: encryption, the codec, the node link and the shard.
//!
//! Run them with `cargo bench -p wukong-benches`. The timings are printed, not asserted.

use std::hint::black_box;
use std::time::{Duration, Instant};

use bytes::{Bytes, BytesMut};
use wukong_benches::counting::{CountingAllocator, count_allocs};
use wukong_benches::world::{World, connect_pairs};
use wukong_client::crypto::{KeyPair, Keys};
use wukong_core::ids::{Epoch, Incarnation, NodeId, PeerProcess, Position, ShardId, ShardMap, SlotId, StoreId};
use wukong_core::link::{self, Links, WIRE_VERSION};
use wukong_core::raft::config::Replica;
use wukong_core::raft::message::{Body, Entry, Envelope, Item, Message};
use wukong_proto::{Flags, Recv, Send, Text, decode_one, encode_recv, encode_send};

#[global_allocator]
static ALLOCATOR: CountingAllocator = CountingAllocator;

/// Calls `work` repeatedly for half a second, then prints the time and allocations per call.
fn measure(name: &str, mut work: impl FnMut()) {
    work();
    let ((), allocs) = count_allocs(&mut work);
    let (mut calls, mut batch, start) = (0_u64, 1_u64, Instant::now());
    while start.elapsed() < Duration::from_millis(500) {
        for _ in 0..batch {
            work();
        }
        calls += batch;
        batch = (batch * 2).min(1024);
    }
    let nanos = start.elapsed().as_nanos() as f64 / calls as f64;
    println!("{name:<34} {nanos:>10.0} ns {:>5} allocations", allocs.allocations);
}

fn keys() -> Keys {
    KeyPair::new([7; 32])
        .derive_keys(KeyPair::new([9; 32]).public(), "0123456789abcdef")
        .expect("key exchange should succeed")
}

/// Measures encoding and decoding a link frame that carries 64 Raft log entries.
fn bench_link() {
    let replica = |node: u16| Replica { node: NodeId(node), store: StoreId(u128::from(node)) };
    let links = |node: u16| {
        let mut links = Links::new(replica(node), Incarnation(1), 7, ShardMap::modulo(1), ShardId(0));
        let Replica { node, store } = replica(3 - node);
        links.on_link_up(PeerProcess {
            node,
            store,
            incarnation: Incarnation(1),
            shards: 1,
            shard_period: 0,
            wire_version: WIRE_VERSION,
            link: 1,
        });
        links
    };
    let body = Body::Data(Bytes::from(vec![0x5A; 300]));
    let entry = |index| Item::Entry(Entry { index, epoch: Epoch(1), body: body.clone() });
    let envelope = Envelope {
        from: replica(1),
        to: replica(2),
        from_incarnation: Incarnation(1),
        epoch: Epoch(1),
        message: Message::Items {
            prev: Position::default(),
            items: (1..65).map(entry).collect(),
            hw: 0,
            distributed: 0,
            leader_last_index: 64,
            fetch_seq: 1,
        },
    };
    let item = link::Item::Group { group: link::Group::Slot(SlotId(0)), envelope };
    let (mut from, to, mut out) = (links(1), links(2), Vec::new());
    let unused_sender = from.clone();
    from.send(NodeId(2), SlotId(0), item.clone());
    from.flush(Default::default(), &mut out);
    let Some(link::Output::Frame { frame, .. }) = out.pop() else { panic!("expected a frame") };
    measure("queue and encode", || {
        // Use a fresh copy of the sending end each time. The receiving end never returns flow control credit in this
        // benchmark, so a reused sender would eventually stop sending.
        let mut from = unused_sender.clone();
        from.send(NodeId(2), SlotId(0), item.clone());
        from.flush(Default::default(), &mut out);
        drop(black_box(out.pop()));
    });
    let mut items = Vec::new();
    measure("decode", || {
        items.clear();
        to.clone().receive(NodeId(1), Incarnation(1), black_box(&frame), &mut items).expect("frame should decode");
    });
    assert_eq!(items, [item]);
    println!("{:<34} {:>10} bytes", "frame", frame.len());
}

fn main() {
    // Skip the benchmark when cargo runs this target with `--test`.
    if std::env::args().any(|arg| arg == "--test") {
        return;
    }
    let (keys, payload) = (keys(), [0x5A; 256]);
    let ciphertext = keys.encrypt(&payload);
    let (id, uid) = (Text::from("d3b07384-d9a0-4c9f-8c2a-5d2f1e6b7a90"), Text::from("user00001"));
    let hex = Text::from("b02a7f168e7ae7f1d1a920bbf3cbd990");
    let wire: Bytes = ciphertext.clone().into();

    println!("client side, 256 bytes");
    measure("encrypt", || drop(black_box(keys.encrypt(black_box(&payload)))));
    measure("decrypt", || drop(black_box(keys.decrypt(black_box(ciphertext.as_bytes())))));
    let send = Send {
        client_seq: 7,
        client_msg_no: id.clone(),
        channel_id: uid.clone(),
        channel_type: 1,
        msg_key: hex.clone(),
        payload: wire.clone(),
        flags: Flags::RED_DOT,
        ..Send::default()
    };
    let recv = Recv {
        from_uid: uid.clone(),
        channel_id: uid,
        channel_type: 1,
        client_msg_no: id,
        msg_key: hex,
        payload: wire,
        message_id: 1_783_445_566_778_899_456,
        message_seq: 42,
        ..Recv::default()
    };
    measure("sign SEND", || {
        black_box(keys.send_signature(&send));
    });
    measure("sign RECV", || {
        black_box(keys.recv_signature(&recv));
    });

    println!("codec, version 5");
    let mut out = BytesMut::with_capacity(1024);
    measure("encode SEND", || {
        out.clear();
        encode_send(&send, 5, &mut out).expect("SEND should fit in a frame");
    });
    let frame = out.clone().freeze();
    measure("decode SEND", || drop(black_box(decode_one(black_box(&frame), 5))));
    measure("encode RECV", || {
        out.clear();
        encode_recv(&recv, 5, &mut out).expect("RECV should fit in a frame");
    });
    let frame = out.clone().freeze();
    measure("decode RECV", || drop(black_box(decode_one(black_box(&frame), 5))));

    println!("link between two nodes, 64 entries of 300 bytes");
    bench_link();

    println!("one shard, per message (time spent in the shard only)");
    for per_round in [1_usize, 10, 100, 1000] {
        let mut world = World::new();
        let pairs = connect_pairs(&mut world, 1000);
        world.take_stats();
        for round in 0..(20_000 / per_round) {
            let senders: Vec<(usize, Text)> =
                (0..per_round).map(|i| pairs[(round * per_round + i) % 1000].clone()).collect();
            world.run_round(&senders, &payload);
        }
        let stats = world.take_stats();
        let nanos = stats.per_message(stats.shard_time.as_nanos() as u64);
        let allocations = stats.per_message(stats.allocs.allocations);
        println!("{:<34} {nanos:>10.0} ns {allocations:>5.1} allocations", format!("{per_round} messages per turn"));
    }
}
