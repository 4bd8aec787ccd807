//! Simulated clients: devices that behave like the published SDKs, and application backends.
//!
//! Devices log in, send and receive through the `Session` of the client crate. They encode frames themselves for the
//! cases that `Session` does not support: JSON-RPC, deliberate protocol violations and delayed acknowledgements.
//!
//! A *population* is a set of generated users whose devices share one configuration. An *intent* describes a message
//! that a device means to send; all retries of the message share one intent. The *active phase* is the part of a run in
//! which the workload and the faults run.

pub mod actor;
pub mod backend;
pub mod channel_setup;
pub mod hostile;
pub mod json;
mod read_back;
pub mod reads;
pub mod receive;
pub mod script;
pub mod send;
pub mod stream;
pub mod unusual_input;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use wukong_check::history::{ChannelIx, ConnIx, IntentIx, UserIx};
use wukong_check::rng::Rng;
use wukong_proto::Text;

/// The connection state of a device.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DeviceState {
    /// Not connected. The device reconnects if `Device::wants_connection` is set.
    Disconnected,
    /// The connection is open, but the device has not received a successful CONNACK yet.
    Connecting(ConnIx),
    /// Logged in on this connection.
    Active(ConnIx),
}

/// A simulated device of a user.
#[derive(Clone, Debug)]
pub struct Device {
    /// The uid and the device ID, such as `p0u1/dev0`. This is the source of the device's actions.
    pub name: Text,
    /// Time until which the device takes no random actions, in nanoseconds.
    pub idle_until: u64,
    /// The user that the device logs in as.
    pub user: UserIx,
    /// Device ID sent in CONNECT.
    pub id: Text,
    /// Device flag sent in CONNECT: 0 for app, 1 for web, 2 for PC.
    pub flag: u8,
    /// Protocol version sent in CONNECT.
    pub version: u8,
    /// `true` if the device uses JSON-RPC instead of the binary protocol.
    pub json: bool,
    /// Token for the next login. Empty if the device has none.
    pub token: Text,
    /// The node that the device connects to, modulo the node count. `None` means a random node each time.
    pub node: Option<usize>,
    /// The shard that accepts the device's connections. `None` means a random shard each time.
    pub shard: Option<u8>,
    /// Index of the device's population. `None` for a device that is driven by the scenario's `step` lines.
    pub population: Option<usize>,
    /// Users to whom the device sends direct messages.
    pub peers: Vec<UserIx>,
    /// Groups to which the device sends messages, even if its user is not allowed to send to them.
    pub groups: Vec<ChannelIx>,
    /// The current connection state.
    pub state: DeviceState,
    /// `true` if the device reconnects whenever it is disconnected.
    pub wants_connection: bool,
    /// Number of connections that ended or could not be opened since the last successful login.
    pub connect_failures: u32,
    /// Number of reconnects that were scheduled in the run.
    pub reconnects: u64,
    /// `true` if the device tries to log in as `user` without having a valid token.
    pub is_impostor: bool,
    /// The attack that the device carries out, if it is hostile.
    pub attack: Option<Box<hostile::Attack>>,
    /// `true` if the device sends a PING every 60 seconds during the active phase.
    pub sends_pings: bool,
    /// Fraction of RECVs that the device acknowledges immediately, in per mille.
    pub ack_share: u32,
    /// Source of the device's random choices. Each action and each connection replaces it.
    pub rng: Rng,
    /// Index of the device's key pair in `World::key_pairs`.
    pub key_pair_index: usize,
    /// The intent of each `client_seq` that the device has assigned, indexed by `client_seq - 1`.
    pub sent_intents: Vec<IntentIx>,
    /// SENDs without a SENDACK. The key is `client_seq` as a string, because the JavaScript SDK resends such SENDs in
    /// string order (10, 11, 8, 9).
    pub pending: BTreeMap<String, IntentIx>,
    /// Number of scheduled retries of SENDs that were rejected with a transient error.
    pub pending_resends: u32,
    /// Message ID and seq of each received message whose RECVACK is being withheld.
    pub unacked: Vec<(i64, u64)>,
    /// `true` if the device's population follows scripts instead of acting randomly.
    pub is_scripted: bool,
    /// The remaining steps of the device's script.
    pub script: VecDeque<script::ScriptStep>,
    /// The `client_msg_no` of each received message. Empty unless `is_scripted` is set.
    pub received_msg_nos: BTreeSet<Text>,
}
