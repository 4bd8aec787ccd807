//! Simulated clients: devices that behave like the published SDKs. They log in, send and receive through the `Session` of the client's
//! crate; what that does not write (JSON-RPC, broken rules, acknowledgements kept for later) they encode themselves.

pub mod actor;
pub mod backend;
pub mod channel_setup;
pub mod json;
pub mod reads;
pub mod receive;
pub mod script;
pub mod send;
pub mod stream;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use wukong_check::history::{ChannelIx, ConnIx, IntentIx, UserIx};
use wukong_check::rng::Rng;
use wukong_proto::Text;

/// Where a device is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DeviceState {
    /// Not connected; `wanted` says whether it will come back by itself.
    Disconnected,
    /// CONNECT is on its way.
    Connecting(ConnIx),
    Active(ConnIx),
}

/// One device of a user.
#[derive(Clone, Debug)]
pub struct Device {
    pub user: UserIx,
    pub id: Text,
    pub flag: u8,
    pub version: u8,
    /// It speaks JSON-RPC.
    pub json: bool,
    pub token: Text,
    /// Shard that accepts its connections; none = any.
    pub shard: Option<u8>,
    /// Generator it belongs to; none = scripted.
    pub population: Option<usize>,
    pub peers: Vec<UserIx>,
    /// Channels with members that it speaks in, whether it may or not.
    pub groups: Vec<ChannelIx>,
    pub state: DeviceState,
    /// It wants to be connected.
    pub wants_connection: bool,
    /// Connections that ended or could not be opened since it was last let in.
    pub connect_failures: u32,
    /// It belongs to somebody else than its user, whose tokens it does not have.
    pub is_impostor: bool,
    pub sends_pings: bool,
    /// Share of RECVs acknowledged at once, per mille.
    pub ack_share: u32,
    pub rng: Rng,
    /// Which of the world's key pairs it uses.
    pub key_pair_index: usize,
    /// Intents by client_seq (the first is 1).
    pub sent_intents: Vec<IntentIx>,
    /// Not yet answered, by client_seq as text: the JavaScript SDK repeats them in that order.
    pub pending: BTreeMap<String, IntentIx>,
    /// Refused for a passing reason, to be sent again.
    pub pending_resends: u32,
    /// Highest seq received per channel id as the client sees it.
    pub last_received_seqs: BTreeMap<Text, u64>,
    /// Messages not acknowledged yet.
    pub unacked: Vec<(i64, u64)>,
    /// Distinguishes wake-ups of an earlier life from current ones.
    pub timer_generation: u32,
    /// Its population has scripts.
    pub is_scripted: bool,
    /// What it will say then; and what it has read then, by `client_msg_no`.
    pub script: VecDeque<script::ScriptStep>,
    pub received_msg_nos: BTreeSet<Text>,
}
