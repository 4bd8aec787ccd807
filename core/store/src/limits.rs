//! Limits of the tables, the cluster bootstrap and the topology.

pub use wukong_base::limits::UNCOUNTED_RUNS_MAX;
pub(crate) use wukong_base::limits::*;

use core::time::Duration;

/// Maximum number of lanes per message, not counting the lane of the event that finishes the message. An event that
/// would open another lane is rejected.
pub const EVENT_LANES_MAX: usize = 64;
/// Number of recent event ids per message that are retained to detect duplicates (semantics 7.4.3).
pub const EVENT_IDS_MAX: usize = 256;
/// Time without contact after which the node that bootstraps a cluster gives up on a joining node, so that another node
/// can join instead.
pub const BOOTSTRAP_NODE_TIMEOUT: Duration = Duration::from_secs(5);
/// Time for which a starting node that knows no other node listens for the members of an existing cluster.
pub const BOOTSTRAP_LISTEN_TIME: Duration = Duration::from_secs(3);
/// Time for which a starting node waits until a member has closed its link to the node's previous process. It is well
/// above the keepalive timeout of a link.
pub const PREVIOUS_LINK_WAIT: Duration = Duration::from_secs(10);

// Topology

/// Highest node id. A message id has 10 bits for the node id.
pub const NODE_ID_MAX: u16 = 1_023;
/// Maximum length in bytes of a node's peer address: a DNS name with its final dot, a colon and a port.
pub const ADDR_MAX: usize = 260;
/// Maximum length in bytes of a zone name.
pub const ZONE_MAX: usize = 64;
/// The replication factors that a cluster may have.
pub const REPLICATION_FACTORS: [u8; 3] = [1, 3, 5];
/// Maximum number of voters of a slot. In the cluster slot, the other nodes are learners.
pub const VOTERS_MAX: usize = 5;
/// Number of retired stores that the topology lists. An older one is still rejected, but with a less specific error.
pub const RETIRED_STORES_MAX: usize = 128;
/// Minimum distance between the first incarnations of two admitted stores. It exceeds the number of starts of a store.
pub const INCARNATION_GAP: u64 = 1 << 20;
/// Maximum number of slots that the planner moves at a time. Moves that wait for an unreachable node do not count.
pub const MOVES_MAX: usize = 4;
/// Time for which a new voter must be unreachable or low on disk space before the planner cancels its move.
pub const MOVE_CANCEL_DELAY: Duration = Duration::from_secs(60);
/// Number of consecutive times that moves to a node are canceled for lack of disk space before the planner stops
/// choosing that node. A single cancellation may have another cause than the moves.
pub const SPACE_CANCELS_MAX: u8 = 2;
/// Time for which a leaving node must be unreachable before it is removed without draining its clients.
pub const NODE_STOPPED_DELAY: Duration = Duration::from_secs(10);
/// Time for which a store that is still taking over from an earlier one must be unreachable before a request to replace
/// its node retires it. Until then, such a request counts as a repetition of the previous one.
pub const NEW_STORE_LOST_DELAY: Duration = Duration::from_secs(60);
/// Maximum number of planning rounds per slot in a dry run. A slot needs only a few, so this limit only guards against
/// a planner that does not converge.
pub const DRY_RUN_ROUNDS_PER_SLOT: usize = 16;
