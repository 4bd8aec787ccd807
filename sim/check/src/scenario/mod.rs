//! A scenario: everything that decides a run, as text. The text is the artefact of record; seeds die with generators.

mod cluster;
pub mod edge_cases;
pub mod fault;
pub mod hooks;
pub mod line;
pub mod plan;
pub mod retention;
pub mod script;
pub mod workload;

use crate::clock::{MS, SEC, US};
use fault::Fault;
use line::{Line, lines};
use script::{DeviceLine, ScriptStep};
use std::fmt::Write as _;
use wukong_api::config::UserLimits;
use wukong_api::page_sizes::PageSizes;

/// First line of every scenario.
const MAGIC: &str = "wukong-scenario 1";

/// How much a bounded memory may hold.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Size {
    Zero,
    Small,
    Large,
}

/// Sorts of populations that the generator makes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum PopulationKind {
    Chat,
    /// Many senders and members of one channel.
    HotChannel,
    /// Connections break together, and everybody resends.
    Storm,
    /// Several devices per user, with flags, levels, tokens and kicks.
    MultiDevice,
    Abuse,
}

/// Whether the run ends with a short quiet phase or one in which everything settles and leaves memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RecoveryLength {
    Short,
    Long,
}

lines! {
    /// The node under test.
    Node "node" {
        /// So many of them, which are one cluster.
        nodes: u8 = 1,
        shards: u8 = 1,
        slots: u16 = 64,
        /// Rows a slot keeps in memory.
        overlay: Size = Size::Large,
        /// Memory of recent message keys.
        dedup: Size = Size::Large,
        /// Mail that may be on its way between two shards: 64, 200, or the default.
        credit: Size = Size::Large,
        /// Alone: one in so many mails goes through the codec. Several nodes: a frame holds so many times 256 bytes of mail. 0: neither.
        wire: u32 = 0,
        /// How much may wait for a client before it lags: 2 KiB, 16 KiB, or the default. It may miss 32, 256 or 1024 messages
        /// while it does not read, and is closed when eight times as much waits (the default: twice).
        output_buffer: Size = Size::Large,
        /// Rows of a user that are read at once, and conversations of one answer: 2 and 3, 3 and the default, or the defaults.
        conversations: Size = Size::Large,
        /// What one user may do in a second, and once more at once: 5 messages of 2,000 bytes and 2 new chats, ten times that, or the
        /// default.
        rate_limit: Size = Size::Large,
        /// How much may wait for all clients of a shard: 8 KiB, 64 KiB, or the default.
        shard_output_buffer: Size = Size::Large,
        /// How much is done at once where more may follow: rows read, messages appended, channels opened, and so on.
        page_size: line::PageSize = line::PageSize(None),
        token_auth: bool = false,
        /// There is a manager token.
        manager_token: bool = false,
        /// A person is written to by those alone whom they allow.
        person_whitelist: bool = false,
        /// Of several: settled channels are compared; without, nothing hides what replication itself forgets.
        anti_entropy: bool = true,
        /// Several nodes have the cluster's slot, as those of every seed do. Older scenarios depend on their timing without it.
        cluster_slot: bool = false,
        /// One shard begins so much later than the others, whenever the process starts.
        shard_delay: line::Nanos = line::Nanos(0),
        /// In the first second after each start a sync takes so much longer.
        cold_sync: line::Nanos = line::Nanos(0),
        /// Entries that a slot's log keeps, in chunks of three rows what it sends instead; 0: as in production.
        log_entries: u64 = 0,
        /// Another seed for the hash maps of the core; no client may see the difference.
        hash_seed: u64 = 0,
    }
}

impl Node {
    /// Bytes waiting for a client from which on it lags; none: the default.
    #[must_use]
    pub const fn lag_threshold(&self) -> Option<usize> {
        match self.output_buffer {
            Size::Zero => Some(2 * 1024),
            Size::Small => Some(16 * 1024),
            Size::Large => None,
        }
    }

    /// What one user may do.
    #[must_use]
    pub fn user_limits(&self) -> UserLimits {
        match self.rate_limit {
            Size::Zero => UserLimits { messages: 5, bytes: 2_000, new_chats: 2, burst: 1 },
            Size::Small => UserLimits { messages: 50, bytes: 20_000, new_chats: 20, burst: 1 },
            Size::Large => UserLimits::default(),
        }
    }

    /// How much the shards do at once. Chunks of snapshots are as `log_entries` says.
    #[must_use]
    pub fn page_sizes(&self) -> PageSizes {
        let Some(size) = self.page_size.0 else { return PageSizes::default() };
        // In the end all pages of all users are asked for at once, and each reads all rows of its user.
        let loads = if self.nodes > 1 && self.conversations == Size::Zero { PageSizes::default().loads } else { size };
        PageSizes { snapshot: PageSizes::default().snapshot, loads, ..PageSizes::all(size) }
    }

    /// Bytes that may wait for all clients of a shard.
    #[must_use]
    pub const fn shard_output_buffer_max(&self) -> usize {
        match self.shard_output_buffer {
            Size::Zero => 8 * 1024,
            Size::Small => 64 * 1024,
            Size::Large => wukong_api::limits::OUTPUT_BUFFER_TOTAL_MAX,
        }
    }
}

lines! {
    /// Latencies as ranges, and how inputs are gathered. Durations are nanoseconds.
    Timing "time" {
        net: (u64, u64) = (200 * US, 5 * MS),
        shard_msg: (u64, u64) = (US, 50 * US),
        /// Between two nodes, on average.
        link: line::Nanos = line::Nanos(300 * US),
        load: (u64, u64) = (20 * US, 2 * MS),
        sync: (u64, u64) = (100 * US, 3 * MS),
        /// Wait before a shard handles what arrived.
        turn: (u64, u64) = (0, 20 * US),
        /// Inputs handled before outputs are drained: 1 to this many.
        inputs: u32 = 8,
        /// Per mille of client writes that are cut into chunks.
        chunk: u32 = 200,
        /// Longest time without a sync when only lazy batches wait; 0 = for ever.
        lazy_sync: line::Nanos = line::Nanos(SEC),
    }
}

lines! {
    /// How long the active phase lasts, and what follows it.
    Run "run" {
        length: line::Nanos = line::Nanos(30 * SEC),
        /// The active phase goes on until so many inputs were handled (but never ten times as long as `length`).
        events: u64 = 0,
        recovery: RecoveryLength = RecoveryLength::Short,
        /// Clock rate against true time, parts per million.
        drift: i64 = 0,
        /// An operator restarts the process when the faults have ended.
        restart: bool = false,
    }
}

lines! {
    /// Generated clients and what they tend to do. Weights are relative; shares are per mille.
    Population "population" {
        /// Of which sort the generator made it; only counted.
        kind: PopulationKind = PopulationKind::Chat,
        users: u32 = 10,
        /// Devices per user, 1 to this many.
        devices: u32 = 2,
        /// Peers each user talks to.
        peers: u32 = 3,
        /// Mean time between two actions of a device.
        think: line::Nanos = line::Nanos(500 * MS),
        /// SENDs per action, 1 to this many.
        burst: u32 = 3,
        /// Longest payload.
        payload: u32 = 64,
        /// Messages of each user, by a script that no timing changes; 0: they do as they like until the run calms down.
        scripted_sends: u32 = 0,
        /// By their scripts two speak in turns, so that the order of a channel is determined.
        alternate: bool = false,
        /// Share of RECVs that are acknowledged at once.
        ack: u32 = 950,
        /// Share of devices that ping.
        ping: u32 = 900,
        /// Share of devices that speak JSON-RPC.
        json: u32 = 0,
        /// Mean time before a lost connection is made again.
        backoff: line::Nanos = line::Nanos(500 * MS),
        send: u32 = 100,
        abort: u32 = 4,
        disconnect: u32 = 2,
        idle: u32 = 2,
        garbage: u32 = 1,
        freeze: u32 = 1,
        sync: u32 = 6,
        set_token: u32 = 0,
        /// Reads its commands, and then acknowledges them.
        command_sync: u32 = 0,
        /// A connection that says nothing, or half of a CONNECT.
        no_login: u32 = 0,
        /// Goes before the login is answered.
        early_close: u32 = 0,
        /// People who log in as one of the users without the token, or as the manager.
        impostors: u32 = 0,
        /// All connections of the population break, this often.
        storm: line::Nanos = line::Nanos(0),
        /// Of the users the share whose uid is that of a visitor.
        visitors: u32 = 0,
        /// Of the SENDs the share that: goes to a group; is a command; is not stored; expires within seconds; is too long.
        group: u32 = 0,
        command: u32 = 0,
        no_persist: u32 = 0,
        expire: u32 = 0,
        oversized: u32 = 0,
        /// Of the SENDs, the share that: is repeated at once; reuses a key with another payload; has a wrong
        /// signature; names an impossible channel; has no client_msg_no; is not encrypted; goes to oneself.
        duplicate: u32 = 10,
        conflict: u32 = 5,
        /// Of the actions the share that sends again what was acknowledged, as an application does that forgot it.
        resend_acked: u32 = 0,
        bad_signature: u32 = 5,
        bad_channel: u32 = 5,
        no_msg_no: u32 = 20,
        unencrypted: u32 = 20,
        to_self: u32 = 5,
    }
}

lines! {
    /// Channels with members, made by the back end when the run begins.
    Groups "groups" {
        /// The population whose users speak in them.
        population: u32 = 0,
        count: u32 = 1,
        /// Type of the channels (semantics 4.5).
        channel_type: u8 = 2,
        /// Share of the users who are members at first.
        share: u32 = 800,
        /// Members who never connect, and how many of them come before the users in the order of uids.
        offline: u32 = 0,
        offline_first: u32 = 0,
        /// Their uids are so many bytes longer.
        uid_padding: u32 = 0,
    }
}

lines! {
    /// A back end that changes things while people talk. Weights are relative; shares are per mille.
    Backend "backend" {
        /// The population it is concerned with.
        population: u32 = 0,
        think: line::Nanos = line::Nanos(200 * MS),
        /// Somebody joins or leaves; all members are replaced; the deny list, or the allow list, of a channel changes.
        members: u32 = 0,
        set_members: u32 = 0,
        deny: u32 = 0,
        allow: u32 = 0,
        /// Flags of a channel; a channel is disbanded.
        flags: u32 = 0,
        disband: u32 = 0,
        /// Lists, or flags, of a user.
        user_lists: u32 = 0,
        user_flags: u32 = 0,
        system_uids: u32 = 0,
        cursor: u32 = 0,
        read: u32 = 0,
        send: u32 = 0,
        batch: u32 = 0,
        /// Commands to a list of users.
        command: u32 = 0,
        quit: u32 = 0,
        set_token: u32 = 0,
        /// Events of messages that are written while they are read.
        stream: u32 = 0,
        /// Share of changes that are taken back soon after, and of messages whose outcome is waited for.
        undo: u32 = 700,
        wait: u32 = 500,
        /// Share of its messages in groups that have an audience, and of its messages that are judged by the sender's rights.
        audience: u32 = 0,
        check_permissions: u32 = 0,
        /// Share of a user's flags with which only those on their allow list may write to them.
        whitelist_only: u32 = 0,
    }
}

/// Everything that decides a run.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Scenario {
    pub seed: u64,
    pub node: Node,
    pub time: Timing,
    pub run: Run,
    pub populations: Vec<Population>,
    pub groups: Vec<Groups>,
    pub backends: Vec<Backend>,
    pub hooks: hooks::Hooks,
    pub retention: retention::Retention,
    pub feeds: Vec<hooks::Feed>,
    pub interceptors: Vec<hooks::Interceptor>,
    pub devices: Vec<DeviceLine>,
    pub steps: Vec<ScriptStep>,
    pub faults: Vec<Fault>,
}

impl Scenario {
    /// # Errors
    /// The text is not a scenario; the message names the line.
    pub fn parse(text: &str) -> Result<Self, String> {
        let mut s = Self::default();
        let mut magic = false;
        for (index, raw) in text.lines().enumerate() {
            let line = raw.split('#').next().unwrap_or_default().trim();
            if line.is_empty() {
                continue;
            }
            if !magic {
                if line != MAGIC {
                    return Err(format!("line {}: a scenario begins with `{MAGIC}`", index + 1));
                }
                magic = true;
                continue;
            }
            let mut words = line.split_whitespace();
            let word = words.next().unwrap_or_default();
            let rest: Vec<&str> = words.collect();
            s.parse_line(word, &rest).map_err(|e| format!("line {}: {e}", index + 1))?;
        }
        if !magic {
            return Err(format!("empty: a scenario begins with `{MAGIC}`"));
        }
        s.validate()?;
        s.check_hooks()?;
        Ok(s)
    }

    fn parse_line(&mut self, word: &str, rest: &[&str]) -> Result<(), String> {
        match word {
            "seed" => self.seed = line::Value::parse(rest.first().copied().unwrap_or_default())?,
            "node" => self.node.read(rest)?,
            "time" => self.time.read(rest)?,
            "run" => self.run.read(rest)?,
            "population" => self.populations.push(line::parse_fields(rest)?),
            "groups" => self.groups.push(line::parse_fields(rest)?),
            "backend" => self.backends.push(line::parse_fields(rest)?),
            "hooks" => self.hooks.read(rest)?,
            "retention" => self.retention.read(rest)?,
            "feed" => self.feeds.push(line::parse_fields(rest)?),
            "interceptor" => self.interceptors.push(line::parse_fields(rest)?),
            "fault" => self.faults.push(Fault::parse(rest)?),
            "device" => self.devices.push(DeviceLine::parse(rest)?),
            "at" => self.steps.push(ScriptStep::parse(rest)?),
            other => return Err(format!("`{other}` begins no line of a scenario")),
        }
        Ok(())
    }

    fn validate(&self) -> Result<(), String> {
        if self.node.shards == 0 || self.node.shards > 16 {
            return Err("node: shards must be between 1 and 16".into());
        }
        if !(1..=9).contains(&self.node.nodes) {
            return Err("node: nodes must be between 1 and 9".into());
        }
        if self.node.page_size.0 == Some(0) {
            return Err("node: page_size must be above 0".into());
        }
        if self.node.slots == 0 {
            return Err("node: slots must be above 0".into());
        }
        let populations = self.groups.iter().map(|g| g.population).chain(self.backends.iter().map(|b| b.population));
        if let Some(index) = populations.into_iter().find(|index| *index as usize >= self.populations.len()) {
            return Err(format!("no population has the number {index}"));
        }
        if self.groups.iter().any(|g| g.channel_type < 2) {
            return Err("groups: channel_type must be between 2 and 255".into());
        }
        for step in &self.steps {
            if !self.devices.iter().any(|d| d.name == step.device) {
                return Err(format!("at: no device is named `{}`", step.device));
            }
        }
        Ok(())
    }

    /// The text this scenario is parsed from; only what differs from the defaults.
    #[must_use]
    pub fn to_text(&self) -> String {
        let mut out = format!("{MAGIC}\nseed {:#x}\n", self.seed);
        for line in [self.node.line(), self.time.line(), self.run.line(), self.hooks.line(), self.retention.line()] {
            if line.contains(' ') {
                let _ = writeln!(out, "{line}");
            }
        }
        self.populations.iter().for_each(|p| {
            let _ = writeln!(out, "{}", p.line());
        });
        let groups = self.groups.iter().map(Line::line).chain(self.backends.iter().map(Line::line));
        let hooks = self.feeds.iter().map(Line::line).chain(self.interceptors.iter().map(Line::line));
        groups.chain(hooks).chain(self.devices.iter().map(DeviceLine::line)).for_each(|line| {
            let _ = writeln!(out, "{line}");
        });
        self.steps.iter().for_each(|s| {
            let _ = writeln!(out, "{}", s.line());
        });
        self.faults.iter().for_each(|f| {
            let _ = writeln!(out, "{}", f.line());
        });
        out
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn generated_scenarios_round_trip_through_text() {
        for seed in 0..200 {
            let s = plan::generate_on(1, seed, 10_000);
            let text = s.to_text();
            assert_eq!(Scenario::parse(&text).as_ref(), Ok(&s), "{text}");
        }
    }

    #[test]
    fn parse_errors_name_their_cause() {
        for (text, message) in [
            ("", "empty"),
            ("seed 1", "line 1: a scenario begins"),
            ("wukong-scenario 1\nnode shards=0", "shards must be"),
            ("wukong-scenario 1\nnode shard=1", "`shard`"),
            ("wukong-scenario 1\nnode page_size=0", "page_size must be"),
            ("wukong-scenario 1\nrun length=5", "5"),
            ("wukong-scenario 1\nfault quake at=1s", "quake"),
            ("wukong-scenario 1\nat 1s d1 connect", "no device"),
            ("wukong-scenario 1\ngroups population=0", "no population"),
            ("wukong-scenario 1\npopulation kind=herd", "herd"),
        ] {
            let e = Scenario::parse(text).unwrap_err();
            assert!(e.contains(message), "{text:?}: {e}");
        }
    }
}
