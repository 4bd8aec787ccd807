//! The row format of the topology, and the validation of a topology that comes from a disk or from another node.

use super::{NodeRecord, SlotPlacement, Topology};
use crate::limits;
use crate::rows::{CorruptRow, RowFormat, RowReader};
use alloc::vec::Vec;
use wukong_base::ids::NodeId;
use wukong_base::replica::Replica;

/// Returns whether no two of `items` have the same key.
fn are_distinct<T, K: PartialEq>(items: &[T], key: impl Fn(&T) -> K) -> bool {
    items.iter().enumerate().all(|(n, item)| items[..n].iter().all(|earlier| key(earlier) != key(item)))
}

pub(super) fn is_valid_node_id(node: NodeId) -> bool {
    (1..=limits::NODE_ID_MAX).contains(&node.0)
}

/// Returns whether `stores` belong to at most `max` nodes with valid and distinct ids.
fn are_distinct_nodes(stores: &[Replica], max: usize) -> bool {
    stores.len() <= max
        && stores.iter().all(|store| is_valid_node_id(store.node))
        && are_distinct(stores, |store| store.node)
}

fn is_valid_node_list(stores: &[Replica]) -> bool {
    !stores.is_empty() && stores.is_sorted() && are_distinct_nodes(stores, limits::BOOTSTRAP_NODES_MAX)
}

impl Topology {
    /// Returns whether the topology is within its limits and consistent. Code that uses a topology relies on this.
    #[must_use]
    pub fn is_valid(&self) -> bool {
        let stores: Vec<Replica> = self.nodes.iter().map(|record| record.replica).collect();
        let factors = [self.replication_factor, self.bootstrap_replication_factor];
        factors.iter().all(|factor| limits::REPLICATION_FACTORS.contains(factor))
            && is_valid_node_list(&self.bootstrap_members)
            && is_valid_node_list(&stores)
            && are_distinct(&self.nodes, |record| record.ordinal)
            && are_distinct(&self.nodes, |record| record.worker_id)
            && self.nodes.iter().all(|record| self.is_valid_record(record))
            && self.retired.len() <= limits::RETIRED_STORES_MAX
            && self.retired.iter().all(|retired| !self.admits(retired.replica))
            && (2..=usize::from(u16::MAX)).contains(&self.slots.len())
            && self.slots.iter().all(|placement| self.is_valid_placement(placement))
            && self.ordinary_placements().all(|(_, placement)| placement.target.learners.is_empty())
    }

    fn is_valid_record(&self, record: &NodeRecord) -> bool {
        record.addr.len() <= limits::ADDR_MAX
            && record.zone.len() <= limits::ZONE_MAX
            && usize::from(record.ordinal) < limits::BOOTSTRAP_NODES_MAX
            && (1..=limits::NODE_ID_MAX).contains(&record.worker_id)
            && record.admitted_in <= self.version
            && record.incarnation_min <= self.incarnation_floor
    }

    fn is_valid_placement(&self, placement: &SlotPlacement) -> bool {
        let SlotPlacement { target, moving_from, holders, obsolete, .. } = placement;
        // A holder is admitted, is listed as retired, or votes in the target or in `moving_from`.
        let holders_max = limits::BOOTSTRAP_NODES_MAX + limits::RETIRED_STORES_MAX + 2 * limits::VOTERS_MAX;
        target.version <= self.version
            && !target.voters.is_empty()
            && are_distinct_nodes(&target.voters, limits::VOTERS_MAX)
            && are_distinct_nodes(&target.learners, limits::BOOTSTRAP_NODES_MAX)
            && target.learners.iter().all(|learner| !target.voters.contains(learner))
            && are_distinct_nodes(moving_from, limits::VOTERS_MAX)
            && holders.len() <= holders_max
            && are_distinct(holders, |holder| *holder)
            && target.members().chain(moving_from.iter().copied()).all(|member| holders.contains(&member))
            && are_distinct_nodes(obsolete, limits::BOOTSTRAP_NODES_MAX)
            && obsolete.iter().all(|store| !holders.contains(store))
    }

    fn to_postcard(&self) -> Vec<u8> {
        postcard::to_allocvec(self).expect("serializing plain data into a Vec cannot fail")
    }
}

impl RowFormat for Topology {
    // The body is the postcard encoding, so any change of a field needs a new format.
    const FORMAT: u8 = 1;

    fn encode_body(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.to_postcard());
    }

    fn decode_body(row: &mut RowReader) -> Result<Self, CorruptRow> {
        let body = row.rest();
        let topology: Self = postcard::from_bytes(&body).map_err(|_| CorruptRow)?;
        // Postcard accepts trailing bytes and padded integers, but a row must be canonical.
        if topology.is_valid() && body == topology.to_postcard() { Ok(topology) } else { Err(CorruptRow) }
    }
}
