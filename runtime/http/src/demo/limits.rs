//! Connection limits of the chat page's port.

/// The maximum number of open connections. A small limit is enough, because a browser needs its connection only
/// briefly. At the limit, the connection that has been idle the longest is closed to accept a new one.
pub const CONNECTIONS_MAX: usize = 32;
/// The lowest connection limit, used when few file descriptors are available. It allows one connection that is being
/// served, and one newly accepted connection that waits to replace it.
pub const CONNECTIONS_MIN: usize = 2;
