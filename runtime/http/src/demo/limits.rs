//! The limits of the chat page's port.

/// Open connections. A browser needs one for a moment only, and the one that has been idle for longest makes room.
pub const CONNECTIONS_MAX: usize = 32;
/// When few files may be open: one, and one that takes its place.
pub const CONNECTIONS_MIN: usize = 2;
