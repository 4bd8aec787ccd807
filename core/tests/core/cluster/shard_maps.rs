//! Tests that all shards of three nodes lead slots, and that nodes with different shard maps work together.

use super::*;
use wukong_core::api::{ChangeCluster, ClusterChange};
use wukong_core::config::FeatureLevels;
use wukong_core::store::levels::stored_level;

/// With three shards, the shard of the cluster slot depends on the map too.
const SLOTS: u16 = 7;
const MODULO: [usize; 7] = [0, 1, 2, 0, 1, 2, 0];
const SPREAD: [usize; 7] = [0, 1, 2, 1, 2, 0, 2];

/// Returns the shard of node `n` that hosts each slot.
fn hosts(c: &mut Cluster, n: usize) -> Vec<usize> {
    let shards = &c.node(n).shards;
    let host = |slot| shards.iter().flatten().position(|shard| shard.view().leads_slot(SlotId(slot)).is_some());
    (0..SLOTS).map(|slot| host(slot).unwrap()).collect()
}

/// Returns whether each slot has its preferred leader, and no shard leads two slots more than another of its node.
fn is_even(c: &mut Cluster) -> bool {
    let topology = c.newest_cluster_report().topology;
    (0..3).all(|n| {
        let preferred = || (0..SLOTS).filter(|slot| topology.slots[usize::from(*slot)].target.voters[0] == replica(n));
        let mut counts =
            Vec::from_iter(
                c.node(n).shards.iter().flatten().map(|shard| {
                    preferred().filter(|slot| shard.view().leads_slot(SlotId(*slot)) == Some(true)).count()
                }),
            );
        counts.sort_unstable();
        counts.iter().sum::<usize>() == preferred().count() && counts[counts.len() - 1] - counts[0] <= 1
    })
}

/// Sends messages to 20 new channels, and checks that all nodes store them. `round` counts the calls from 1.
#[track_caller]
fn assert_replicates(c: &mut Cluster, round: u64) {
    c.log_in(0, round, &format!("alice{round}"));
    for n in 0..20 {
        assert_eq!(c.send_acked(0, round, &format!("user{n}"), &format!("m{n}")).0, ReasonCode::SUCCESS);
    }
    c.advance(SECOND);
    assert_eq!([0, 1, 2].map(|n| c.log_rows(n).len() as u64), [20 * round; 3]);
}

/// Restarts node `n` with a version that supports the level `supported`, and waits until the leaders are even.
fn restart(c: &mut Cluster, n: usize, supported: u16, shards: u8) {
    c.crash(n);
    c.config.levels = FeatureLevels { supported, stored: stored_level(&c.disks[n]).unwrap(), initial: 1 };
    c.config.shards = shards;
    c.start(n);
    c.advance(4 * SECOND);
    c.wait_for(60, is_even);
}

#[test]
fn new_cluster_leads_on_all_shards_after_its_first_elections() {
    let mut c = Cluster::with_config(3, 3, |config| config.slots = SLOTS);
    c.advance(4 * SECOND);
    assert_eq!(hosts(&mut c, 0), SPREAD);
    assert!(is_even(&mut c));
    assert_replicates(&mut c, 1);
    assert_eq!(c.newest_cluster_report().topology.version, 0, "no leader may have to move");
}

#[test]
fn shards_lead_their_share_during_and_after_an_upgrade() {
    let mut c = Cluster::with_config(3, 3, |config| {
        config.slots = SLOTS;
        config.levels = FeatureLevels { supported: 2, stored: 1, initial: 1 };
    });
    c.advance(4 * SECOND);
    restart(&mut c, 2, 1, 3);
    (0..3).for_each(|n| assert_eq!(hosts(&mut c, n), MODULO, "version 0.1.0 assumes this map for node {n}"));
    assert_replicates(&mut c, 1);

    restart(&mut c, 2, 2, 3);
    for n in 0..3 {
        let request = ApiRequest::from(ChangeCluster { change: ClusterChange::Upgrade, dry_run: false });
        let shard = request.target_shard(SLOTS, c.node(n).config.shard_map());
        c.node(n).feed(usize::from(shard.0), Input::Call { call: CallId(1), request });
    }
    c.advance(3 * SECOND);
    assert_eq!([0, 1, 2].map(|n| stored_level(&c.node(n).disk).unwrap()), [2; 3]);
    assert_replicates(&mut c, 2);

    restart(&mut c, 1, 2, 3);
    assert_eq!([0, 1, 2].map(|n| hosts(&mut c, n)), [MODULO, SPREAD, MODULO]);
    assert_replicates(&mut c, 3);
    restart(&mut c, 2, 2, 2);
    assert_replicates(&mut c, 4);
}
