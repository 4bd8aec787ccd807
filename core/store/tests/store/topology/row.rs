//! Tests the placement of the bootstrap, and the row and the command that store a topology.

use super::*;
use crate::codec::row_with_body;
use wukong_base::ids::Epoch;
use wukong_store::rows::{CorruptRow, RowFormat};
use wukong_store::tables::{Command, Outcome};
use wukong_store::topology::{RetireReason, RetiredStore};

/// Existing clusters depend on this placement, because they have never stored it.
#[test]
fn bootstrap_places_the_slots_on_a_ring() {
    let members = |nodes: u16, slot: u16| {
        let topology = bootstrap(nodes, 64, 3);
        let target = topology.initial_target(SlotId(slot));
        assert!(topology.is_valid() && target == topology.slots[usize::from(slot)].target);
        (ids(&target.voters), ids(&target.learners))
    };
    assert_eq!([members(1, 5), members(2, 5)], [(vec![1], vec![]), (vec![2, 1], vec![])]);
    assert_eq!([members(4, 0), members(5, 63)], [(vec![1, 2, 3], vec![]), (vec![4, 5, 1], vec![])]);
    assert_eq!([members(2, 64), members(4, 64)], [(vec![1], vec![2]), (vec![1, 2, 3], vec![4])]);
    assert_eq!(members(7, 64), (vec![1, 2, 3, 4, 5], vec![6, 7]));
}

#[test]
fn row_has_a_fixed_and_canonical_encoding() {
    let mut topology = Topology { version: 9, ..bootstrap(1, 1, 3) };
    topology.retired.push(RetiredStore { replica: first_store(7), reason: RetireReason::Repaired });
    let field = |tag: u8, parts: &[&[u8]]| [vec![tag << 3 | 2, parts.concat().len() as u8], parts.concat()].concat();
    let store = |tag, n: u8| field(tag, &[&[8, n, 18, 2, 16, n]]);
    let node = field(6, &[&store(1, 1), &field(2, &[b"n1"]), &[32, 1, 64, 1]]);
    let placement = field(9, &[&field(1, &[&store(2, 1)]), &store(3, 1)]);
    let retired = field(7, &[&store(1, 7), &[16, 2]]);
    let body = [vec![8, 9, 16, 3], store(4, 1), vec![40, 3], node, retired, placement.clone(), placement].concat();
    assert_eq!(topology.to_bytes(), row_with_body(&body));
    assert_eq!(Topology::decode(&row_with_body(&body)), Ok(topology));
    let (padded, extended) = ([&[8, 0x89, 0][..], &body[2..]].concat(), [&body[..], &[0][..]].concat());
    for body in (0..body.len()).map(|len| &body[..len]).chain([&padded[..], &extended[..]]) {
        assert_eq!(Topology::decode(&row_with_body(body)), Err(CorruptRow), "{body:?}");
    }
}

#[test]
fn inconsistent_topology_is_rejected() {
    let defects: [fn(&mut Topology); 14] = [
        |t| t.replication_factor = 2,
        |t| t.bootstrap_members.clear(),
        |t| t.nodes.swap(0, 1),
        |t| t.nodes[0].replica.node = NodeId(0),
        |t| t.nodes[0].ordinal = 1,
        |t| t.nodes[0].ordinal = 7,
        |t| t.nodes[0].zone = "z".repeat(65),
        |t| t.retired.push(RetiredStore { replica: first_store(1), reason: RetireReason::Removed }),
        |t| t.slots.truncate(1),
        |t| t.slots[0].target.version = 1,
        |t| t.slots[0].target.voters.clear(),
        |t| t.slots[0].target.voters.push(first_store(1)),
        |t| t.slots[0].holders.truncate(2),
        |t| t.slots[0].obsolete.push(first_store(1)),
    ];
    for (n, defect) in defects.into_iter().enumerate() {
        let mut topology = bootstrap(3, 2, 3);
        defect(&mut topology);
        assert_eq!(Topology::decode(&topology.to_bytes()), Err(CorruptRow), "defect {n}");
        let entry = Command::SetTopology(Box::new(topology)).to_entry(Epoch(1));
        assert_eq!(Command::from_entry(&entry), Err(CorruptRow), "defect {n}");
    }
}

#[test]
fn command_stores_only_the_next_version() {
    let at = |version| Topology { version, ..bootstrap(3, 2, 3) };
    let is_stored = |stored: Option<u64>, version| {
        let rows = [stored.map(|stored| at(stored).to_bytes())];
        let result = Command::SetTopology(Box::new(at(version))).apply(SlotId(2), 1, &rows);
        assert_eq!(result.outcome, if result.written.is_empty() { Outcome::Stale } else { Outcome::Done });
        result.applied_change.is_some()
    };
    assert_eq!([0, 1, 2].map(|version| is_stored(None, version)), [false, true, false]);
    assert_eq!([4, 5, 6, 7].map(|version| is_stored(Some(5), version)), [false, false, true, false]);
    assert!(!is_stored(Some(u64::MAX), 0));
}
