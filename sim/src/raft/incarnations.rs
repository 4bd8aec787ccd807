//! Checks invariant I28 of docs/spec/cluster-and-raft.md: once a node has sent a message in a newer incarnation, it
//! sends none in an older one. Also checks that a node never names a wiped store as the sender of a message.
//!
//! A *store* is a node's data directory, identified here by a [`Replica`]. The *incarnation* is the number of process
//! starts on a store. Wiping the disk gives the node a new store, whose incarnation count starts again.

use wukong_core::ids::Incarnation;
use wukong_core::raft::config::Replica;

/// The store and incarnation of the latest message that each node has sent.
#[derive(Clone, Debug, Default)]
pub struct IncarnationTracker(Vec<(Option<Replica>, Incarnation)>);

impl IncarnationTracker {
    /// Checks and records a message from node `n`. `from` and `incarnation` are the sender fields of the message.
    /// `store` is the node's current store.
    ///
    /// # Errors
    /// Returns an error if `from` is not `store`, or if that store has already sent a message in a newer incarnation.
    pub(crate) fn check_sender(
        &mut self,
        n: usize,
        store: Replica,
        from: Replica,
        incarnation: Incarnation,
    ) -> Result<(), String> {
        if from != store {
            return Err(format!("n{n} sends a message as {from:?}, but its current store is {store:?}"));
        }
        if self.0.len() <= n {
            self.0.resize(n + 1, (None, Incarnation(0)));
        }
        let (known, newest) = &mut self.0[n];
        if *known != Some(store) {
            *known = Some(store);
            *newest = incarnation;
        }
        if incarnation < *newest {
            return Err(format!("n{n} sends a message in incarnation {} after {}", incarnation.0, newest.0));
        }
        *newest = incarnation;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::replica;

    #[test]
    fn non_decreasing_incarnations_are_accepted() {
        let mut tracker = IncarnationTracker::default();
        let (old, new) = (replica(2, 0), replica(2, 1));
        for incarnation in [1, 1, 2, 5] {
            assert_eq!(tracker.check_sender(2, old, old, Incarnation(incarnation)), Ok(()));
        }
        assert_eq!(
            tracker.check_sender(2, new, new, Incarnation(1)),
            Ok(()),
            "a new store restarts the incarnation count"
        );
    }

    #[test]
    fn message_from_older_incarnation_is_rejected() {
        let mut tracker = IncarnationTracker::default();
        let store = replica(1, 0);
        assert_eq!(tracker.check_sender(1, store, store, Incarnation(2)), Ok(()));
        assert!(tracker.check_sender(1, store, store, Incarnation(1)).unwrap_err().contains("incarnation 1 after 2"));
    }

    #[test]
    fn message_from_wiped_store_is_rejected() {
        let mut tracker = IncarnationTracker::default();
        assert!(
            tracker
                .check_sender(0, replica(0, 1), replica(0, 0), Incarnation(9))
                .unwrap_err()
                .contains("current store")
        );
    }
}
