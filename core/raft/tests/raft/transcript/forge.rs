//! The `send` command, which injects forged messages into the network.

use super::command::Args;
use super::names::{parse_position, replica};
use super::world::World;
use wukong_base::ids::{Epoch, Incarnation};
use wukong_raft::message::{Envelope, Fetch, Message, TransferToken};

/// Queues the message that `args` describes, for example `send B>A VoteReq e=3 pos=1.2`.
pub fn send(world: &mut World, args: &Args) {
    let (from, to) = args.at(1).split_once('>').expect("`send` requires a link such as A>B");
    let (from, to) = (replica(from), replica(to));
    let pos = args.key("pos").map(parse_position).unwrap_or_default();
    let epoch = Epoch(args.number("e").expect("`send` requires e=EPOCH"));
    let hw = args.number("hw").unwrap_or(0);
    let message = match args.at(2) {
        "VoteReq" => {
            let transfer = args.number("token").map(|e| TransferToken { epoch: Epoch(e), nonce: 7 });
            Message::VoteReq { pos, transfer }
        }
        "VoteResp" => Message::VoteResp { granted: args.has("yes") },
        "PreVoteReq" => Message::PreVoteReq { next_epoch: Epoch(epoch.0 + 1), pos },
        "Heartbeat" => Message::Heartbeat { seq: args.number("seq").unwrap_or(1), hw },
        "TimeoutNow" => Message::TimeoutNow { token: TransferToken { epoch, nonce: 7 } },
        "Fetch" => Message::Fetch(Fetch {
            seq: args.number("seq").unwrap_or(1),
            pos,
            durable: args.key("dur").map_or(pos, parse_position),
            hw,
            heartbeat_seq: args.number("heartbeat").unwrap_or(0),
            respond_now: args.has("respond-now"),
            corrupt: args.has("corrupt"),
            config_version: 0,
        }),
        other => panic!("cannot forge {other}"),
    };
    let current_incarnation = world.nodes.iter().find(|n| n.me == from).map_or(1, |n| n.incarnation);
    let from_incarnation = Incarnation(args.number("incarnation").unwrap_or(current_incarnation));
    world.net.push_back(Envelope { from, to, from_incarnation, epoch, message });
}
