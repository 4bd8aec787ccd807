//! Scenarios: the complete input of a simulation run, and its text format.
//!
//! Each line has a keyword and `key=value` pairs. The keys are the field names of the corresponding struct. Durations
//! need a unit (`3s`, `20ms`, `5us`, `7ns`), ranges are written `1ms..20ms`, and booleans are `on` or `off`.
//!
//! A run has an *active phase*, in which the workload and the faults run, and then a *recovery phase* without faults.
//! The workload comes from *populations* (sets of simulated users and their devices) and from *backends* (simulated
//! application servers that call the API). A *command* is a message with the `sync_once` flag.
//!
//! [`generate`] creates a scenario from a seed. To reproduce a run later, save the text of its scenario:
//! after a change to the generator, the same seed may produce a different scenario.

pub mod actions;
pub mod change;
pub mod fault;
pub mod generate;
pub mod hooks;
pub mod line;
pub mod phase;
pub mod registers;
pub mod requests;
pub mod retention;
pub mod script;
pub mod zones;

use crate::clock::{MS, SEC, US};
use crate::rng::Rng;
use anyhow::{Result, anyhow};
use change::Change;
use fault::{Fault, FaultKind};
use line::{Line, lines};
use script::{DeviceLine, ScriptStep};
use std::fmt::Write as _;
use wukong_api::config::UserLimits;
use wukong_api::page_sizes::{PageSizes, Unit};

/// The maximum number of nodes in a scenario.
pub const NODES_MAX: u8 = 9;

/// First line of every scenario.
const MAGIC: &str = "wukong-scenario 1";

/// A preset for a limit of the server. Small limits make a short run reach code that handles a full cache or buffer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Size {
    /// The lowest preset, written `0`. The resulting limit is not always zero.
    Zero,
    /// A reduced limit, written `small`.
    Small,
    /// The production default, written `large`.
    Large,
}

/// The kinds of populations that the generator creates.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum PopulationKind {
    /// Ordinary chat between users and in groups.
    Chat,
    /// Many members that all send to one channel.
    HotChannel,
    /// All connections break at the same time, and the clients reconnect and resend.
    Storm,
    /// Several devices per user, which exercises device flags, device levels, tokens and kicks.
    MultiDevice,
    /// Misbehaving clients that send malformed frames and invalid SENDs, or never log in.
    Abuse,
}

/// The length of the recovery phase: the last part of a run, in which no faults are injected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RecoveryLength {
    /// The run ends after the final checks.
    Short,
    /// After the final checks, the run stays idle until all channels should have quiesced (stopped their timers) and
    /// been unloaded from memory.
    Long,
}

lines! {
    /// The `node` line: the number of nodes and their configuration.
    Node "node" {
        /// Number of nodes, from 1 to 9. Several nodes form one cluster.
        nodes: u8 = 1,
        /// Number of nodes that bootstrap the cluster, at most 7. The other nodes stay unused until a `change` line
        /// needs them. 0 means all nodes.
        initial: u8 = 0,
        /// The replication factor at the bootstrap: 1, 3 or 5.
        replicas: u8 = 3,
        /// The zone of each node ID, such as `abca`. By default, the nodes have no zones.
        zones: zones::Zones = zones::Zones::default(),
        /// Number of shards per node, from 1 to 16.
        shards: u8 = 1,
        /// Number of slots. Must be above 0.
        slots: u16 = 64,
        /// Number of rows in a slot's overlay (its in-memory row cache): 0 (`0`), 3 (`small`) or the default (`large`).
        ///
        /// In a cluster, the two reduced sizes also make replication to a peer pause as soon as 200 bytes are queued
        /// for that peer.
        overlay: Size = Size::Large,
        /// Size of the deduplication cache: 0 bytes (`0`), 512 bytes (`small`) or the default (`large`).
        dedup: Size = Size::Large,
        /// Number of work messages (logins and chat messages) that may be in flight from one shard to another: 64
        /// (`0`), 200 (`small`) or the default (`large`).
        credit: Size = Size::Large,
        /// If above 0, the exact number that replaces `credit`.
        credits: u32 = 0,
        /// If above 0, the number of events per turn and per run of one queue, and of messages per push.
        turn_size: u32 = 0,
        /// Divides the byte limits of the write queue and of the buffers for SENDs. Must be above 0.
        queue_divisor: u32 = 1,
        /// Exercises the encoding of shard messages (the messages that shards send to each other). 0 disables this.
        ///
        /// On a standalone node, one of every `wire` shard messages is encoded and decoded. In a cluster, a frame
        /// between nodes carries at most `wire * 256` bytes of shard messages.
        wire: u32 = 0,
        /// Output buffer size at which a connection is marked as lagging (its client reads too slowly): 2 KiB (`0`), 16
        /// KiB (`small`) or the default (`large`). Call this size the lag threshold.
        ///
        /// The two reduced sizes also change two other limits. First, the connection is closed when its buffer reaches
        /// eight times the lag threshold plus 24 KiB, instead of twice the threshold. Second, a lagging connection may
        /// miss only 256 messages instead of 1,024. The second change applies only if no population has a `payload`
        /// above the threshold.
        output_buffer: Size = Size::Large,
        /// Limits of conversation sync. With `0`, the server reads a user's stored rows 2 at a time and returns at most
        /// 3 conversations. With `small`, it reads them 3 at a time. `large` uses the defaults.
        conversations: Size = Size::Large,
        /// Per-user rate limit. `0` allows 5 messages, 2,000 bytes and 2 new chats per second, and `small` allows ten
        /// times as much. Both allow a burst of one more second's quota. `large` uses the defaults.
        rate_limit: Size = Size::Large,
        /// With `rate_limit=large`, whether users are untrusted, so that their logins and all their frames count.
        untrusted: bool = false,
        /// If above 0, each user's daily budget of stored bytes.
        daily_bytes: u64 = 0,
        /// Whether hostile clients attack, against small limits per address and the allow list for commands. Needs
        /// `token_auth` and `strict`, and excludes commands, visitors, hooks and `requests`.
        hostile: bool = false,
        /// Maximum total size of the output buffers of one shard: 8 KiB (`0`), 64 KiB (`small`) or the default
        /// (`large`).
        shard_output_buffer: Size = Size::Large,
        /// Admission control per shard. `0` allows 1 channel activation at a time, a wait of 2 ms for it, and memory
        /// for 16 channels. `small` allows 4 activations, 50 ms and 64 channels. `large` uses the defaults.
        admission: Size = Size::Large,
        /// Number of items per step in all paged operations, such as reading rows, appending messages and opening
        /// channels. `default` keeps the production sizes.
        page_size: line::PageSize = line::PageSize(None),
        /// With `page_size`, a seed from which each page size is chosen separately, from `page_size` up to its default.
        /// The sizes in bytes are reduced too. 0 gives every operation `page_size` items per step.
        page_mix: u64 = 0,
        /// Whether `page_size` also reduces the number of storage reads in flight and the number of keys per read.
        page_loads: bool = true,
        /// Whether CONNECT requires a valid token.
        token_auth: bool = false,
        /// Whether a manager token is configured.
        manager_token: bool = false,
        /// Whether a message in a person channel (a chat between two users) requires the sender to be on the
        /// recipient's allow list. A recipient with `allow_stranger` is exempt.
        person_whitelist: bool = false,
        /// Whether the strict permission rules apply, without implicit channel types. `backend` lines then disband no
        /// channels, because their oracles assume that a member can read the whole history.
        strict: bool = false,
        /// Whether the server-wide history visibility is `joined`. Such a scenario cannot have `groups` lines.
        history_joined: bool = false,
        /// Whether the directory is enabled. Only the `requests` workload supports it.
        directory: bool = false,
        /// Duration by which one shard starts later than the others, at every process start.
        shard_delay: line::Nanos = line::Nanos(0),
        /// Additional duration of each disk sync during the first second after a process starts.
        cold_sync: line::Nanos = line::Nanos(0),
        /// Number of applied entries that a slot's log retains. The log retains up to twice as many for a lagging
        /// follower. A follower that is further behind gets a snapshot in small chunks (usually 3 rows). 0 selects the
        /// production settings. Applies only to clusters.
        log_entries: u64 = 0,
        /// Seed for the hash maps of the server's core. It must not affect anything that clients see.
        hash_seed: u64 = 0,
        /// Time until which an operator upgrades the server: it starts at the previous feature level, its nodes
        /// restart with the new or the old version, and the level is raised. 0 means that the run has only the current
        /// version.
        upgrade_until: line::Nanos = line::Nanos(0),
        /// Time from which a process starts with the next revision of the shared settings. 0 disables this.
        revision_from: line::Nanos = line::Nanos(0),
        /// Bytes of disk space that a node keeps free. While space is low, a follower accepts a quarter of that.
        reserve: u64 = 512 << 20,
        /// Time over which a node closes its sessions before a graceful shutdown. Applies only to clusters.
        drain_time: line::Nanos = line::Nanos(0),
    }
}

impl Node {
    /// Returns the output buffer size in bytes at which a connection is marked as lagging, or `None` for the default.
    #[must_use]
    pub const fn lag_threshold(&self) -> Option<usize> {
        match self.output_buffer {
            Size::Zero => Some(2 * 1024),
            Size::Small => Some(16 * 1024),
            Size::Large => None,
        }
    }

    /// Returns the per-user rate limits that `rate_limit` selects.
    #[must_use]
    pub fn user_limits(&self) -> UserLimits {
        let limits = match self.rate_limit {
            Size::Zero => UserLimits { messages: 5, bytes: 2_000, new_chats: 2, ..UserLimits::NONE },
            Size::Small => UserLimits { messages: 50, bytes: 20_000, new_chats: 20, ..UserLimits::NONE },
            Size::Large if self.untrusted => {
                UserLimits { strict: true, daily_bytes: UserLimits::STRICT.daily_bytes, ..UserLimits::default() }
            }
            Size::Large => UserLimits::default(),
        };
        if self.daily_bytes > 0 { UserLimits { daily_bytes: self.daily_bytes, ..limits } } else { limits }
    }

    /// Returns the page sizes that `page_size`, `page_mix`, `page_loads` and `turn_size` select. The number of rows per
    /// snapshot chunk is not affected, because `log_entries` controls it.
    #[must_use]
    pub fn page_sizes(&self) -> PageSizes {
        match self.turn_size {
            0 => self.paged_sizes(),
            size => PageSizes { turn: size, drain: size, push: size, ..self.paged_sizes() },
        }
    }

    fn paged_sizes(&self) -> PageSizes {
        let default = PageSizes::default();
        let Some(size) = self.page_size.0 else { return default };
        let mut sizes = if self.page_mix == 0 {
            let counts = PageSizes::from_fn(|_, unit, default| if unit == Unit::Items { size } else { default });
            PageSizes { scan_bytes: size, member_lists_bytes: size, turn: default.turn, ..counts }
        } else {
            // Each size has its own RNG stream, so that a new size does not change the others.
            PageSizes::from_fn(|name, unit, default| {
                let choices =
                    if unit == Unit::Items { [size, size, 4 * size, default] } else { [1, 300, 4_096, default] };
                default.min(*Rng::fork(self.page_mix, name, 0).pick(&choices))
            })
        };
        sizes.snapshot = default.snapshot;
        // If a cluster has the smallest conversation limits, keep the default for `loads`, the limit on concurrent
        // storage reads. Such a run needs many reads: the checks at the end request all conversation pages of all users
        // at once, and each request reads all rows of its user.
        if !self.page_loads || (self.nodes > 1 && self.conversations == Size::Zero) {
            sizes.loads = default.loads;
        }
        if !self.page_loads {
            sizes.load_keys = default.load_keys;
        }
        sizes
    }

    /// Returns the maximum total size of the output buffers of one shard, in bytes.
    #[must_use]
    pub const fn shard_output_buffer_max(&self) -> usize {
        match self.shard_output_buffer {
            Size::Zero => 8 * 1024,
            Size::Small => 64 * 1024,
            Size::Large => wukong_api::config::limits::OUTPUT_BUFFER_TOTAL_MAX,
        }
    }
}

lines! {
    /// The `time` line: simulated latencies and the batching of inputs. Each latency is chosen uniformly from its
    /// range.
    Timing "time" {
        /// Selects other random latencies and batches for the same workload.
        variant: u64 = 0,
        /// Range of the one-way latency between a client and a node, in nanoseconds.
        net: (u64, u64) = (200 * US, 5 * MS),
        /// Range of the latency between two shards of one node, in nanoseconds.
        shard_msg: (u64, u64) = (US, 50 * US),
        /// Typical one-way latency between two nodes.
        link: line::Nanos = line::Nanos(300 * US),
        /// Range of the latency of a storage read, in nanoseconds.
        load: (u64, u64) = (20 * US, 2 * MS),
        /// Fraction of the storage reads that take up to 60 ms longer, per mille. Writes overtake such a read.
        slow_loads: u32 = 0,
        /// Range of the latency of a disk sync, in nanoseconds.
        sync: (u64, u64) = (100 * US, 3 * MS),
        /// Range of the delay before a shard processes the inputs that have arrived, in nanoseconds.
        turn: (u64, u64) = (0, 20 * US),
        /// Time for which each input, output, timer and queued event of a turn delays the shard's next turn.
        event: line::Nanos = line::Nanos(0),
        /// Maximum number of inputs that a shard processes before its outputs are drained.
        inputs: u32 = 8,
        /// Fraction of the client writes that are split into several chunks, per mille.
        chunk: u32 = 200,
        /// Interval of the periodic disk sync that makes lazy writes durable. A lazy write does not trigger a sync
        /// itself. 0 disables the periodic sync.
        lazy_sync: line::Nanos = line::Nanos(SEC),
    }
}

lines! {
    /// The `run` line: the length of the active phase, in which the workload and the faults run, and of the recovery
    /// phase after it.
    Run "run" {
        /// Minimum duration of the active phase.
        length: line::Nanos = line::Nanos(30 * SEC),
        /// Minimum number of inputs that the shards process. The active phase continues until this number is reached,
        /// but lasts at most ten times `length`.
        events: u64 = 0,
        /// Time at which the active phase ends, regardless of `length` and `events`. 0 means no such time.
        end: line::Nanos = line::Nanos(0),
        /// The length of the recovery phase: `short` or `long`.
        recovery: RecoveryLength = RecoveryLength::Short,
        /// Clock drift of node 0, in parts per million. The other nodes drift less, in alternating directions.
        drift: i64 = 0,
        /// Whether all processes are restarted at the start of the recovery phase.
        restart: bool = false,
        /// Whether backends change lists, flags, tokens and system accounts only while the slot has a working leader. A
        /// failed change leaves its value uncertain for a long time, so the oracles could check few reads of it.
        safe_writes: bool = false,
        /// Number of inputs for which node 0 is recorded and replayed, unless `inject` is set. Also enables timelines.
        record: u64 = 0,
        /// The injection sites of the core that are enabled in the active phase, with one bit per site.
        inject: u64 = 0,
    }
}

impl Run {
    /// Returns the earliest time at which the active phase can end, in nanoseconds.
    #[must_use]
    pub const fn min_length(&self) -> u64 {
        if self.end.0 > 0 { self.end.0 } else { self.length.0 }
    }
}

lines! {
    /// A `population` line: a set of generated clients and their behavior.
    ///
    /// Each device repeatedly chooses one action. The probability of an action is proportional to its weight.
    Population "population" {
        /// The kind of population that the generator chose. Used only for coverage counters.
        kind: PopulationKind = PopulationKind::Chat,
        /// Number of users.
        users: u32 = 10,
        /// Maximum number of devices per user. Each user has at least one.
        devices: u32 = 2,
        /// Number of other users that each user sends messages to.
        peers: u32 = 3,
        /// Mean think time: the duration between two actions of a device.
        think: line::Nanos = line::Nanos(500 * MS),
        /// Maximum number of SENDs per `send` action.
        burst: u32 = 3,
        /// Maximum payload size in bytes.
        payload: u32 = 64,
        /// Number of messages that each user sends by following a fixed script that does not depend on timing. With 0,
        /// there is no script, and devices choose random actions until the active phase ends.
        scripted_sends: u32 = 0,
        /// With `scripted_sends`: whether the two users of each channel take turns sending. This makes the order of the
        /// channel's messages independent of timing.
        alternate: bool = false,
        /// Fraction of the RECVs that are acknowledged immediately, per mille.
        ack: u32 = 950,
        /// Fraction of the devices that send PINGs, per mille.
        ping: u32 = 900,
        /// Fraction of the devices that use JSON-RPC, per mille.
        json: u32 = 0,
        /// Whether a device that is kicked during the active phase logs in again.
        relogin: bool = false,
        /// Mean duration before a device reconnects.
        backoff: line::Nanos = line::Nanos(500 * MS),
        /// Weight of sending a burst of messages.
        send: u32 = 100,
        /// Weight of aborting the connection.
        abort: u32 = 4,
        /// Weight of sending DISCONNECT.
        disconnect: u32 = 2,
        /// Weight of staying idle for 5 to 400 seconds.
        idle: u32 = 2,
        /// Weight of sending a malformed frame.
        garbage: u32 = 1,
        /// Weight of not reading from the connection for up to 20 seconds.
        freeze: u32 = 1,
        /// Weight of syncing messages or conversations through the API.
        sync: u32 = 6,
        /// Weight of replacing the device's token.
        set_token: u32 = 0,
        /// Weight of syncing the user's commands and then acknowledging them.
        command_sync: u32 = 0,
        /// Fraction of the connections that send nothing, or no valid CONNECT, per mille.
        no_login: u32 = 0,
        /// Fraction of the connections that the client closes before CONNACK arrives, per mille.
        early_close: u32 = 0,
        /// Number of additional devices that try to log in as one of the users without the correct token, or as the
        /// manager.
        impostors: u32 = 0,
        /// Interval at which all connections of the population are aborted. 0 disables this.
        storm: line::Nanos = line::Nanos(0),
        /// Fraction of the users that have a visitor uid (a uid that ends in `___vstr`), per mille.
        visitors: u32 = 0,
        /// Fraction of the SENDs that go to a group, per mille.
        group: u32 = 0,
        /// Fraction of the SENDs that are commands (`sync_once`), per mille.
        command: u32 = 0,
        /// Fraction of the SENDs that have the `no_persist` flag, per mille.
        no_persist: u32 = 0,
        /// Fraction of the SENDs that expire after 1 to 20 seconds, per mille.
        expire: u32 = 0,
        /// Fraction of the SENDs whose payload exceeds the size limit, per mille.
        oversized: u32 = 0,
        /// Fraction of the SENDs that are sent twice in a row, per mille.
        duplicate: u32 = 10,
        /// Fraction of the SENDs that reuse a `client_msg_no` with a different payload, per mille.
        conflict: u32 = 5,
        /// Fraction of the `send` actions that resend an acknowledged message, like an application that lost the
        /// SENDACK, per mille.
        resend_acked: u32 = 0,
        /// Fraction of the SENDs with a wrong signature, per mille.
        bad_signature: u32 = 5,
        /// Fraction of the SENDs with an invalid channel ID, per mille. The same fraction has an invalid channel type.
        bad_channel: u32 = 5,
        /// Fraction of the SENDs without a `client_msg_no`, per mille.
        no_msg_no: u32 = 20,
        /// Fraction of the SENDs that are not encrypted, per mille. Four times this value is also the probability that
        /// a client sends a message before it receives CONNACK.
        unencrypted: u32 = 20,
        /// Fraction of the SENDs in person channels that users address to themselves, per mille.
        to_self: u32 = 5,
    }
}

lines! {
    /// A `groups` line: channels with members, which a backend creates at the start of the run.
    Groups "groups" {
        /// Zero-based index of the population whose users send to these channels.
        population: u32 = 0,
        /// Number of channels.
        count: u32 = 1,
        /// The channel type (section 4.5 of docs/spec/semantics.md), from 2 to 255.
        channel_type: u8 = 2,
        /// Fraction of the population's users that are initially members, per mille.
        share: u32 = 800,
        /// Number of additional members that never connect.
        offline: u32 = 0,
        /// Number of the `offline` members whose uids sort before those of the population's users.
        offline_first: u32 = 0,
        /// Number of extra bytes in the uid of each `offline` member.
        uid_padding: u32 = 0,
    }
}

lines! {
    /// A `backend` line: an application backend that makes API calls while the clients chat.
    ///
    /// The backend repeatedly chooses one action. The probability of an action is proportional to its weight.
    Backend "backend" {
        /// Zero-based index of the population whose users and groups the backend acts on.
        population: u32 = 0,
        /// Mean duration between two actions.
        think: line::Nanos = line::Nanos(200 * MS),
        /// Weight of adding or removing members of a channel.
        members: u32 = 0,
        /// Weight of replacing all members of a channel.
        set_members: u32 = 0,
        /// Weight of changing the deny list of a channel.
        deny: u32 = 0,
        /// Weight of changing the allow list of a channel.
        allow: u32 = 0,
        /// Weight of changing the flags of a channel.
        flags: u32 = 0,
        /// Weight of disbanding a channel.
        disband: u32 = 0,
        /// Weight of changing the deny list or the allow list of a user.
        user_lists: u32 = 0,
        /// Weight of changing the flags of a user.
        user_flags: u32 = 0,
        /// Weight of adding system accounts.
        system_uids: u32 = 0,
        /// Weight of a read-only call, such as reading a list or the online status.
        read: u32 = 0,
        /// Weight of sending a message.
        send: u32 = 0,
        /// Weight of sending a command to a list of users.
        command: u32 = 0,
        /// Weight of logging out a user's devices.
        quit: u32 = 0,
        /// Weight of replacing a user's token.
        set_token: u32 = 0,
        /// Weight of starting a streamed message or appending an event to one.
        stream: u32 = 0,
        /// Weight of kicking one client connection.
        close: u32 = 0,
        /// Weight of ending one device of a user. If above 0, the session workload also ends devices that have a JWT.
        end_device: u32 = 0,
        /// Probability that an action reverts the latest change that has not been reverted yet, per mille.
        undo: u32 = 700,
        /// Fraction of the API sends that ask the server to respond only when the outcome is known, per mille.
        wait: u32 = 500,
        /// Fraction of the backend's group messages that have an audience (a list of the users who may see the
        /// message), per mille.
        audience: u32 = 0,
        /// Fraction of the backend's messages for which the server checks the sender's permissions, per mille.
        check_permissions: u32 = 0,
        /// Fraction of the `user_flags` actions that set `whitelist_only`, per mille. Only senders on the allow list
        /// can write to such a user.
        whitelist_only: u32 = 0,
    }
}

/// The complete input of a simulation run. The same scenario always produces the same run.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Scenario {
    /// Seed of all random choices during the run.
    pub seed: u64,
    /// The `node` line.
    pub node: Node,
    /// The `time` line.
    pub time: Timing,
    /// The `run` line.
    pub run: Run,
    /// The `population` lines. Other lines refer to them by index.
    pub populations: Vec<Population>,
    /// The `groups` lines.
    pub groups: Vec<Groups>,
    /// The `backend` lines.
    pub backends: Vec<Backend>,
    /// The `hooks` line.
    pub hooks: hooks::Hooks,
    /// The `retention` line.
    pub retention: retention::Retention,
    /// The `registers` line.
    pub registers: registers::Registers,
    /// The `requests` line.
    pub requests: requests::Requests,
    /// The `feed` lines.
    pub feeds: Vec<hooks::Feed>,
    /// The `interceptor` lines.
    pub interceptors: Vec<hooks::Interceptor>,
    /// The `device` lines, which declare scripted devices.
    pub devices: Vec<DeviceLine>,
    /// The `at` lines, which are the actions of the scripted devices.
    pub steps: Vec<ScriptStep>,
    /// The `fault` lines.
    pub faults: Vec<Fault>,
    /// The `change` lines, in the order in which the operator makes the changes.
    pub changes: Vec<Change>,
    /// The `actions` lines. `None` means that all actions of the generated workloads run.
    pub actions: Option<actions::ActionSet>,
}

impl Scenario {
    /// Parses and validates the text of a scenario. A `#` starts a comment.
    ///
    /// # Errors
    ///
    /// Returns an error if the text is not a valid scenario. A syntax error includes the line number.
    pub fn parse(text: &str) -> Result<Self> {
        let mut s = Self::default();
        let mut has_magic = false;
        for (index, raw) in text.lines().enumerate() {
            let line = raw.split('#').next().unwrap_or_default().trim();
            if line.is_empty() {
                continue;
            }
            if !has_magic {
                if line != MAGIC {
                    return Err(anyhow!("line {}: a scenario must start with `{MAGIC}`", index + 1));
                }
                has_magic = true;
                continue;
            }
            let mut words = line.split_whitespace();
            let word = words.next().unwrap_or_default();
            let rest: Vec<&str> = words.collect();
            s.parse_line(word, &rest).map_err(|e| anyhow!("line {}: {e}", index + 1))?;
        }
        if !has_magic {
            return Err(anyhow!("empty scenario: the first line must be `{MAGIC}`"));
        }
        s.validate()?;
        s.check_hooks()?;
        s.check_requests()?;
        s.check_changes()?;
        Ok(s)
    }

    fn parse_line(&mut self, word: &str, rest: &[&str]) -> Result<()> {
        match word {
            "seed" => self.seed = line::Value::parse(rest.first().copied().unwrap_or_default())?,
            // Only `sim check` reads these lines.
            "expect" => {}
            "node" => self.node.read(rest)?,
            "time" => self.time.read(rest)?,
            "run" => self.run.read(rest)?,
            "population" => self.populations.push(line::parse_fields(rest)?),
            "groups" => self.groups.push(line::parse_fields(rest)?),
            "backend" => self.backends.push(line::parse_fields(rest)?),
            "hooks" => self.hooks.read(rest)?,
            "retention" => self.retention.read(rest)?,
            "registers" => self.registers.read(rest)?,
            "requests" => self.requests = requests::Requests::parse(rest)?,
            "feed" => self.feeds.push(line::parse_fields(rest)?),
            "interceptor" => self.interceptors.push(line::parse_fields(rest)?),
            "fault" => self.faults.push(Fault::parse(rest)?),
            "change" => self.changes.push(Change::parse(rest)?),
            "device" => self.devices.push(DeviceLine::parse(rest)?),
            "at" => self.steps.push(ScriptStep::parse(rest)?),
            "actions" => self.actions.get_or_insert_default().read(rest)?,
            other => return Err(anyhow!("unknown keyword `{other}`; docs/internals/simulation.md lists them")),
        }
        Ok(())
    }

    fn validate(&self) -> Result<()> {
        if self.node.shards == 0 || self.node.shards > 16 {
            return Err(anyhow!("node: shards must be between 1 and 16, not {}", self.node.shards));
        }
        if !(1..=NODES_MAX).contains(&self.node.nodes) {
            return Err(anyhow!("node: nodes must be between 1 and {NODES_MAX}, not {}", self.node.nodes));
        }
        if self.node.page_size.0 == Some(0) {
            return Err(anyhow!("node: page_size must be above 0"));
        }
        if self.node.slots == 0 || self.node.queue_divisor == 0 {
            return Err(anyhow!("node: slots and queue_divisor must be above 0"));
        }
        for fault in &self.faults {
            let fault::Target::Zone(zone) = fault.fields.node else { continue };
            if !matches!(fault.kind, FaultKind::Crash | FaultKind::Shutdown | FaultKind::Isolate) {
                return Err(anyhow!("`{}`: only crash, shutdown and isolate apply to a zone", fault.line()));
            }
            if !self.node.zones.0.contains(zone) {
                return Err(anyhow!("`{}`: no node is in that zone; add it to `node zones=`", fault.line()));
            }
        }
        let populations = self.groups.iter().map(|g| g.population).chain(self.backends.iter().map(|b| b.population));
        if let Some(index) = populations.into_iter().find(|index| *index as usize >= self.populations.len()) {
            return Err(anyhow!("no population has index {index}; add a `population` line"));
        }
        if self.groups.iter().any(|g| g.channel_type < 2) {
            return Err(anyhow!("groups: channel_type must be between 2 and 255"));
        }
        for step in &self.steps {
            if !self.devices.iter().any(|d| d.name == step.device) {
                return Err(anyhow!("at: no device is named `{}`", step.device));
            }
        }
        Ok(())
    }

    /// Returns whether credit, queues or the CPU are so small or slow that an ordinary workload can exhaust them.
    #[must_use]
    pub const fn has_scarce_resources(&self) -> bool {
        self.node.credits > 0 || self.node.queue_divisor > 1 || self.time.event.0 > 10 * US
    }

    /// Formats the scenario as text that [`Self::parse`] accepts. Keys that have their default value are omitted.
    #[must_use]
    pub fn to_text(&self) -> String {
        let mut out = format!("{MAGIC}\nseed {:#x}\n", self.seed);
        let workloads = [self.hooks.line(), self.retention.line(), self.registers.line(), self.requests.line()];
        for line in [self.node.line(), self.time.line(), self.run.line()].into_iter().chain(workloads) {
            // A line without a space is only a keyword: all its keys have their defaults.
            if line.contains(' ') {
                let _ = writeln!(out, "{line}");
            }
        }
        let lines = (self.populations.iter().map(Line::line))
            .chain(self.groups.iter().map(Line::line))
            .chain(self.backends.iter().map(Line::line))
            .chain(self.feeds.iter().map(Line::line))
            .chain(self.interceptors.iter().map(Line::line))
            .chain(self.devices.iter().map(DeviceLine::line))
            .chain(self.steps.iter().map(ScriptStep::line))
            .chain(self.changes.iter().map(Change::line))
            .chain(self.faults.iter().map(Fault::line))
            .chain(self.actions.iter().flat_map(actions::ActionSet::lines));
        out.extend(lines.map(|line| {
            line + "
"
        }));
        out
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn generated_scenarios_round_trip_through_text() {
        for seed in 0..400 {
            let s = generate::generate(if seed % 2 == 0 { 1 } else { 3 }, seed, 10_000);
            let text = s.to_text();
            assert_eq!(Scenario::parse(&text).ok().as_ref(), Some(&s), "{text}");
        }
    }

    #[test]
    fn every_page_size_is_tiny_in_some_generated_cluster() {
        let generated: Vec<PageSizes> =
            (0..200).map(|seed| generate::generate(3, seed, 1_000).node.page_sizes()).collect();
        // `from_fn` visits the fields in the order in which `Debug` prints them.
        let values = |sizes: &PageSizes| -> Vec<u32> {
            format!("{sizes:?}").split([' ', ',']).filter_map(|word| word.parse().ok()).collect()
        };
        let mut index = 0;
        PageSizes::from_fn(|name, _, default| {
            let smallest = generated.iter().map(|sizes| values(sizes)[index]).min();
            assert!(name == "snapshot" || smallest <= Some(2), "{name} is at least {smallest:?}");
            index += 1;
            default
        });
    }

    #[test]
    fn parse_errors_name_their_cause() {
        for (text, message) in [
            ("", "empty"),
            ("seed 1", "line 1: a scenario must start"),
            ("wukong-scenario 1\nnode shards=0", "shards must be"),
            ("wukong-scenario 1\nnode shard=1", "`shard`"),
            ("wukong-scenario 1\nnode page_size=0", "page_size must be"),
            ("wukong-scenario 1\nrun length=5", "5"),
            ("wukong-scenario 1\nfault quake at=1s", "quake"),
            ("wukong-scenario 1\nat 1s d1 connect", "no device"),
            ("wukong-scenario 1\nactions backend0", "missing numbers"),
            ("wukong-scenario 1\ngroups population=0", "no population"),
            ("wukong-scenario 1\nrequests think=1s room_type=2", "room_type must be"),
            ("wukong-scenario 1\npopulation kind=herd", "herd"),
            ("wukong-scenario 1\nnode nodes=3 initial=4", "cannot bootstrap"),
            ("wukong-scenario 1\nnode nodes=3 zones=3", "expected letters"),
            ("wukong-scenario 1\nnode nodes=3 zones=ab\nfault crash node=zone-c", "no node is in that zone"),
            ("wukong-scenario 1\nchange pause", "several nodes"),
            ("wukong-scenario 1\nnode nodes=3\nchange join node=2 count=2", "below 3"),
            ("wukong-scenario 1\nnode nodes=3\nchange repair failure=lost", "that failure"),
        ] {
            let e = Scenario::parse(text).unwrap_err().to_string();
            assert!(e.contains(message), "{text:?}: {e}");
        }
    }
}
