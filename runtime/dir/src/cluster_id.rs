//! The cluster id that is stored in a data directory.

use std::fmt;

/// Identifies the cluster that a data directory belongs to. Displayed as 32 hex digits.
///
/// The id is set by the operator, or generated randomly when a data directory is created. A node that joins a cluster
/// replaces its random id with the id of that cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ClusterId(pub u128);

impl fmt::Display for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}
