//! The names of the variants of [`Input`] and [`ApiRequest`]. A sweep fails if one of them never reaches a shard.
//!
//! The requests come from the core's own list. The inputs are matched exhaustively, so the simulator does not compile
//! until a new input is listed here.

use wukong_core::Input;
use wukong_core::api::ApiRequest;

/// The inputs, requests and kinds of registers that do not occur on a standalone node.
pub const CLUSTER_ONLY: &[&str] = &["PeerUp", "PeerDown", "PeerFrame", "Drain", "TransferSlot", "stream-text"];

/// The inputs and requests that occur only in runs with membership changes.
pub const MEMBERSHIP_ONLY: &[&str] = &["Topology", "DataCorrupt", "ChangeCluster"];

/// The requests that only the plugin host and the console send. The simulator has neither.
pub const PLUGIN_HOST_ONLY: &[&str] = &["ReadSettings", "ChangeSettings"];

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

macro_rules! request_names {
    ($($name:ident,)*) => {
        /// The names of all variants of [`ApiRequest`].
        pub const REQUESTS: &[&str] = &[$(stringify!($name),)*];

        /// Returns the name of the variant of `request`.
        #[must_use]
        pub const fn request_name(request: &ApiRequest) -> &'static str {
            match request {
                $(ApiRequest::$name(_) => stringify!($name),)*
            }
        }
    };
}

wukong_core::with_api_requests!(request_names);
