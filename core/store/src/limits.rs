//! Limits of the tables and of the cluster bootstrap.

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
