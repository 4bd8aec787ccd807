//! The index of the three event pools, with their queues, chains and handlers (semantics 2).
//!
//! A *pool* is one stage of event processing. It has bounded [queues](Queue), and an event passes through one of its
//! *chains* of [handlers](Handler). Every shard runs all three pools on its one thread.
//!
//! | Pool | Work | Chains | Modules |
//! |---|---|---|---|
//! | `user` | Checks a client's frames | `login`, `send`, `sub` | [`crate::conn`], [`crate::user`] |
//! | `channel` | Authorizes, orders and stores messages | `channel` | [`crate::channel`] |
//! | `pusher` | Delivers messages to connections | `push` | [`crate::pusher`] |
//!
//! A message passes the chains `send`, `channel` and `push`, in that order. A handler that waits for the disk or for
//! another node returns, and a later input continues the chain. Only the checks that never wait are arrays of
//! functions.
//!
//! # Where a new check belongs
//!
//! | The check concerns | Add it to |
//! |---|---|
//! | The fields or the sender of a SEND | `USER_SEND_CHAIN` in [`crate::conn::chain`], and to [`Handler`] |
//! | The fields or the number of SUBs | `SUB_CHAIN` in [`crate::conn::subscriptions::chain`], and to [`Handler`] |
//! | The fields or the address of a login (CONNECT) | `CONNECT_CHAIN` in [`crate::conn::connect_chain`] |
//! | The state of a login's user authority | `PRECHECK_CHAIN` in [`crate::user::chain`] |
//! | The stored rows of a user who logs in (not the manager) | `AUTHENTICATE_CHAIN` in [`crate::user::chain`] |
//! | A channel's flags or lists | The rules of [`crate::store::access::authorize`] |
//!
//! The names in quotes below are metric labels. List a new one in docs/operations/monitoring.md.
#![allow(rustdoc::private_intra_doc_links, reason = "the index links to the private code of each handler")]

pub use wukong_api::pools::{HandlerMetrics, QueueMetrics};

use crate::limits;

/// Declares [`Queue`] and [`Handler`], and the labels of their metrics.
macro_rules! pools {
    ($(pool $pool:literal {
        queues { $($(#[$queue_doc:meta])* $queue:ident = $queue_name:literal up to $capacity:expr,)* }
        $(chain $chain:literal { $($(#[$handler_doc:meta])* $handler:ident = $handler_name:literal,)* })*
    })*) => {
        /// A kind of queue.
        #[derive(Clone, Copy, Debug)]
        pub enum Queue {
            $($(#[doc = concat!("Pool `", $pool, "`:")] $(#[$queue_doc])* $queue,)*)*
        }

        /// A handler of a chain. A handler whose name ends in `Wait` waits for the disk, another node or a hook.
        #[derive(Clone, Copy, Debug)]
        pub enum Handler {
            $($($(#[doc = concat!("Pool `", $pool, "`, chain `", $chain, "`:")] $(#[$handler_doc])* $handler,)*)*)*
        }

        /// The empty metrics of each [`Queue`].
        pub(crate) const QUEUES: &[QueueMetrics] = &[$($(QueueMetrics::new($pool, $queue_name, $capacity),)*)*];
        /// The chain and the name of each [`Handler`].
        pub(crate) const HANDLERS: &[(&str, &str)] = &[$($($(($chain, $handler_name),)*)*)*];
    };
}

pools! {
    pool "user" {
        queues {
            /// Logins that wait for a quorum, or for their rows or token check: [`crate::user::Users::on_connect`].
            Logins = "logins" up to limits::LOGINS_MAX,
            /// SENDs that wait at their connection for a lookup, a lease or credit: [`crate::conn::Conns::send`].
            SendBytes = "send_bytes" up to limits::SENDS_BUFFERED_BYTES_MAX,
            /// SENDs that were routed to their channel and have no outcome yet:
            /// [`crate::router::Router::start_forward`].
            RoutedBytes = "routed_bytes" up to limits::SENDS_BUFFERED_BYTES_MAX,
        }
        // Runs on the user authority, after the owner's checks in `conn/connect_chain.rs`.
        chain "login" {
            /// Waits until a quorum confirms the slot's leadership: [`crate::user::Users::on_confirmed`].
            LoginQuorumWait = "quorum_wait",
            /// Runs the checks of [`crate::user::chain`] that need no load: [`crate::user::Users::precheck`].
            LoginPrecheck = "precheck",
            /// Waits for the backend's token check and the user's rows: [`crate::user::Users::load_rows`].
            LoginLoadWait = "load_wait",
            /// Runs the checks of [`crate::user::chain`] for the token and the ban:
            /// [`crate::user::Users::on_login_rows`].
            LoginAuthenticate = "authenticate",
            /// Registers the connection, and kicks those that it replaces: [`crate::user::Users::register`].
            LoginRegister = "register",
        }
        // Runs on the owner of the sender's connection.
        chain "send" {
            /// Checks the fields and the content: [`crate::conn::chain::validate`].
            SendValidate = "validate",
            /// Restricts a visitor to the channels for visitors: [`crate::conn::chain::check_visitor`].
            SendVisitor = "visitor",
            /// Rejects a sender who has a send ban: [`crate::conn::chain::check_send_ban`].
            SendSendBan = "send_ban",
            /// Finds the channel authority: [`crate::conn::chain::route`].
            SendRoute = "route",
        }
        // Runs on the owner of the connection, except for the last handler, which runs on the channel authority.
        chain "sub" {
            /// Checks the fields: [`crate::conn::subscriptions::chain::validate`].
            SubValidate = "validate",
            /// Limits the number of subscriptions: [`crate::conn::subscriptions::chain::check_limits`].
            SubLimit = "limit",
            /// Checks the channel's flags and lists: [`crate::channel::Channels::on_subscribers_loaded`].
            SubAuthorize = "authorize",
        }
    }

    pool "channel" {
        queues {
            /// The SENDs of one channel that wait for their append or ack: [`crate::channel::Channels::find_queue`].
            ChannelSends = "sends" up to limits::CHANNEL_QUEUE_MAX,
            /// The messages of one channel that wait for distribution: [`crate::channel::Channels::commit`].
            ChannelOutgoing = "outgoing" up to limits::OUTGOING_ENTRIES_MAX,
        }
        // Runs on the channel authority.
        chain "channel" {
            /// Activates the channel and queues the SEND: [`crate::channel::Channels::on_send`].
            ChannelEnqueue = "enqueue",
            /// Checks the sender's permission with [`crate::store::access::authorize`]:
            /// [`crate::channel::Channels::admit_queue`].
            ChannelAuthorize = "authorize",
            /// Finds the first seq of a resent message: [`crate::channel::Channels::deduplicate`].
            ChannelDedup = "dedup",
            /// Assigns the seqs, and appends one batch to the channel's Raft log: [`crate::channel::Channels::append`].
            ChannelAppend = "append",
            /// Waits until a quorum has the batch on disk, before its SENDACKs and pushes:
            /// [`crate::channel::Channels::commit`].
            ChannelCommitWait = "commit_wait",
        }
    }

    pool "pusher" {
        queues {
            /// Pushes to one shard that it has not finished: [`crate::router::Router::consume_credit`].
            Pushes = "pushes" up to limits::PUSHES_MAX,
            /// Deliveries that wait to be sent to one shard of another node: [`crate::pusher::Pusher::enqueue`].
            OwnerBytes = "owner_bytes" up to limits::OWNER_QUEUE_BYTES,
        }
        // Runs on the recipient's user authority, except for `recv`, which runs on the owner of the connection.
        chain "push" {
            /// Finds the connections of the recipients: [`crate::pusher::Pusher::enqueue`].
            PushLookup = "lookup",
            /// Sends deliveries to the owner of their connections: [`crate::pusher::Pusher::run_owner_queue`].
            PushDispatch = "dispatch",
            /// Encrypts and queues one RECV: [`crate::conn::Conns::deliver`].
            PushRecv = "recv",
            /// In a cluster, waits until the deliveries and the leadership are confirmed:
            /// [`crate::pusher::Pusher::try_ack`].
            PushConfirmWait = "confirm_wait",
        }
    }
}
