//! The metrics of slot moves.

crate::counters! {
    /// The counters of slot moves. The leader of a slot counts them.
    MoveCounters:
    /// New targets that slot leaders have proposed. Each target starts, changes or cancels the move of a slot.
    slot_targets_proposed,
    /// Membership changes that slot leaders have proposed, such as adding a learner or leaving a joint configuration.
    slot_member_changes,
}
