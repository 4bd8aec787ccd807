//! The names of the variants of [`Input`]. A sweep fails if one of them, or a request, never reaches a shard.
//!
//! The inputs are matched exhaustively, so the simulator does not compile until a new input is listed here.

use wukong_core::Input;

/// The inputs, requests and kinds of registers that do not occur on a standalone node.
pub const CLUSTER_ONLY: &[&str] = &["PeerUp", "PeerDown", "PeerFrame", "Drain", "TransferSlot", "stream-text"];

/// The inputs and requests that occur only in runs with membership changes.
pub const MEMBERSHIP_ONLY: &[&str] = &["Topology", "DataCorrupt", "ChangeCluster"];

macro_rules! input_names {
    ($($name:ident),*) => {
        /// The names of all variants of [`Input`].
        pub const INPUTS: &[&str] = &[$(stringify!($name)),*];

        /// Returns the name of the variant of `input`.
        #[must_use]
        pub const fn input_name(input: &Input) -> &'static str {
            match input {
                $(Input::$name { .. } => stringify!($name),)*
            }
        }
    };
}

input_names! {
    ConnOpened, ConnReceived, ConnDrained, ConnClosed, Completed, Call, PeerUp, PeerDown, PeerFrame, DiskSpace,
    DataCorrupt, Deadline, Drain, Shutdown, HookCompleted, Hooks, Limits, Topology, ShardMsg
}
