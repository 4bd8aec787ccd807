//! Parses and formats the values in transcripts.
//!
//! A replica is named by a capital letter. A prime (`B'`) denotes a replica on the same node with a different store
//! (data directory).

use wukong_base::ids::{Epoch, NodeId, Position, StoreId};
use wukong_raft::config::{Config, Replica};

/// Parses a replica name such as `A` or `B'`.
pub fn replica(name: &str) -> Replica {
    let letter =
        name.bytes().next().filter(u8::is_ascii_uppercase).unwrap_or_else(|| panic!("invalid replica name: {name}"));
    let node = u16::from(letter - b'A') + 1;
    let primes = name.bytes().filter(|b| *b == b'\'').count() as u128;
    Replica { node: NodeId(node), store: StoreId(u128::from(node) + 100 * primes) }
}

/// Parses a list such as `A,B,C`. `-` is the empty list.
pub fn replicas(list: &str) -> Vec<Replica> {
    list.split(',').filter(|n| !n.is_empty() && *n != "-").map(replica).collect()
}

pub fn name(r: Replica) -> String {
    let letter = char::from(b'A' + u8::try_from(r.node.0 - 1).expect("node ID fits a letter"));
    let primes = usize::try_from(r.store.0 / 100).expect("store ID is small");
    format!("{letter}{}", "'".repeat(primes))
}

pub fn names(list: &[Replica]) -> String {
    list.iter().map(|r| name(*r)).collect()
}

/// Parses a position such as `2.7` (epoch 2, index 7).
pub fn parse_position(text: &str) -> Position {
    let (epoch, index) = text.split_once('.').unwrap_or_else(|| panic!("invalid position: {text}"));
    Position { epoch: Epoch(epoch.parse().unwrap()), index: index.parse().unwrap() }
}

pub fn format_position(p: Position) -> String {
    format!("{}.{}", p.epoch.0, p.index)
}

/// Formats a membership as `ABC` (voters), `BCD/ABC` (joint: new/old voters) or `ABC+D` (with learners).
pub fn format_members(c: &Config) -> String {
    let mut text = names(&c.voters);
    if c.is_joint() {
        text += &format!("/{}", names(&c.voters_out));
    }
    if !c.learners.is_empty() {
        text += &format!("+{}", names(&c.learners));
    }
    text
}

/// Parses a duration such as `250ms` or `3s`.
pub fn parse_duration(text: &str) -> core::time::Duration {
    let (number, unit) = text.split_at(text.find(|c: char| c.is_ascii_alphabetic()).unwrap_or(text.len()));
    let number: u64 = number.parse().unwrap_or_else(|_| panic!("invalid duration: {text}"));
    match unit {
        "ms" => core::time::Duration::from_millis(number),
        "s" => core::time::Duration::from_secs(number),
        _ => panic!("invalid duration: {text}"),
    }
}
