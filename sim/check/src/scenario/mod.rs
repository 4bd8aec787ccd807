//! A scenario: everything that decides a run, as text. The text is the artefact of record; seeds die with generators.

mod cluster;
pub mod corners;
pub mod fault;
pub mod hooks;
pub mod line;
pub mod people;
pub mod plan;
pub mod retention;
pub mod script;

use crate::clock::{MS, SEC, US};
use fault::Fault;
use line::{Line, lines};
use script::{DeviceLine, Step};
use std::fmt::Write as _;
use wukong_api::config::UserLimits;
use wukong_api::pages::Pages;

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
pub enum Sort {
    Chat,
    /// Many senders and members of one channel.
    Hot,
    /// Connections break together, and everybody resends.
    Storm,
    /// Several devices per user, with flags, levels, tokens and kicks.
    Roam,
    Abuse,
}

/// Whether the run ends with a short quiet phase or one in which everything settles and leaves memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Quiet {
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
        outbound: Size = Size::Large,
        /// Rows of a user that are read at once, and conversations of one answer: 2 and 3, 3 and the default, or the defaults.
        chats: Size = Size::Large,
        /// What one user may do in a second, and once more at once: 5 messages of 2,000 bytes and 2 new chats, ten times that, or the
        /// default.
        pace: Size = Size::Large,
        /// How much may wait for all clients of a shard: 8 KiB, 64 KiB, or the default.
        backlog: Size = Size::Large,
        /// How much is done at once where more may follow: rows read, messages appended, channels opened, and so on.
        pages: line::PageSize = line::PageSize(None),
        tokens: bool = false,
        /// There is a manager token.
        manager: bool = false,
        /// A person is written to by those alone whom they allow.
        allowing: bool = false,
        /// Of several: settled channels are compared; without, nothing hides what replication itself forgets.
        audit: bool = true,
        /// Several nodes have the cluster's slot, as those of every seed do. Older scenarios depend on their timing without it.
        state: bool = false,
        /// One shard begins so much later than the others, whenever the process starts.
        late: line::Span = line::Span(0),
        /// In the first second after each start a sync takes so much longer.
        cold: line::Span = line::Span(0),
        /// Entries that a slot's log keeps, in chunks of three rows what it sends instead; 0: as in production.
        log: u64 = 0,
        /// Another seed for the hash maps of the core; no client may see the difference.
        hash: u64 = 0,
    }
}

impl Node {
    /// Bytes waiting for a client from which on it lags; none: the default.
    #[must_use]
    pub const fn lagging(&self) -> Option<usize> {
        match self.outbound {
            Size::Zero => Some(2 * 1024),
            Size::Small => Some(16 * 1024),
            Size::Large => None,
        }
    }

    /// What one user may do.
    #[must_use]
    pub fn user_limits(&self) -> UserLimits {
        match self.pace {
            Size::Zero => UserLimits { messages: 5, bytes: 2_000, new_chats: 2, burst: 1 },
            Size::Small => UserLimits { messages: 50, bytes: 20_000, new_chats: 20, burst: 1 },
            Size::Large => UserLimits::default(),
        }
    }

    /// How much the shards do at once. Chunks of snapshots are as `log` says.
    #[must_use]
    pub fn pages(&self) -> Pages {
        let Some(size) = self.pages.0 else { return Pages::default() };
        // In the end all pages of all users are asked for at once, and each reads all rows of its user.
        let loads = if self.nodes > 1 && self.chats == Size::Zero { Pages::default().loads } else { size };
        Pages { snapshot: Pages::default().snapshot, loads, ..Pages::all(size) }
    }

    /// Bytes that may wait for all clients of a shard.
    #[must_use]
    pub const fn backlog_max(&self) -> usize {
        match self.backlog {
            Size::Zero => 8 * 1024,
            Size::Small => 64 * 1024,
            Size::Large => wukong_api::limits::BACKLOG_MAX,
        }
    }
}

lines! {
    /// Latencies as ranges, and how inputs are gathered. Durations are nanoseconds.
    Timing "time" {
        net: (u64, u64) = (200 * US, 5 * MS),
        mail: (u64, u64) = (US, 50 * US),
        /// Between two nodes, on average.
        wire: line::Span = line::Span(300 * US),
        load: (u64, u64) = (20 * US, 2 * MS),
        sync: (u64, u64) = (100 * US, 3 * MS),
        /// Wait before a shard handles what arrived.
        turn: (u64, u64) = (0, 20 * US),
        /// Inputs handled before outputs are drained: 1 to this many.
        inputs: u32 = 8,
        /// Per mille of client writes that are cut into chunks.
        chunk: u32 = 200,
        /// Longest time without a sync when only lazy batches wait; 0 = for ever.
        lazy: line::Span = line::Span(SEC),
    }
}

lines! {
    /// How long the active phase lasts, and what follows it.
    Run "run" {
        length: line::Span = line::Span(30 * SEC),
        /// The active phase goes on until so many inputs were handled (but never ten times as long as `length`).
        events: u64 = 0,
        quiet: Quiet = Quiet::Short,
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
        kind: Sort = Sort::Chat,
        users: u32 = 10,
        /// Devices per user, 1 to this many.
        devices: u32 = 2,
        /// Peers each user talks to.
        peers: u32 = 3,
        /// Mean time between two actions of a device.
        think: line::Span = line::Span(500 * MS),
        /// SENDs per action, 1 to this many.
        burst: u32 = 3,
        /// Longest payload.
        payload: u32 = 64,
        /// Messages of each user, by a script that no timing changes; 0: they do as they like until the run calms down.
        sends: u32 = 0,
        /// By their scripts two speak in turns, so that the order of a channel is determined.
        turns: bool = false,
        /// Share of RECVs that are acknowledged at once.
        ack: u32 = 950,
        /// Share of devices that ping.
        ping: u32 = 900,
        /// Share of devices that speak JSON-RPC.
        json: u32 = 0,
        /// Mean time before a lost connection is made again.
        backoff: line::Span = line::Span(500 * MS),
        send: u32 = 100,
        cut: u32 = 4,
        bye: u32 = 2,
        idle: u32 = 2,
        garbage: u32 = 1,
        freeze: u32 = 1,
        sync: u32 = 6,
        token: u32 = 0,
        /// Reads its commands, and then acknowledges them.
        commands: u32 = 0,
        /// A connection that says nothing, or half of a CONNECT.
        mute: u32 = 0,
        /// Goes before the login is answered.
        hang: u32 = 0,
        /// People who log in as one of the users without the token, or as the manager.
        strangers: u32 = 0,
        /// All connections of the population break, this often.
        storm: line::Span = line::Span(0),
        /// Of the users the share whose uid is that of a visitor.
        visitors: u32 = 0,
        /// Of the SENDs the share that: goes to a group; is a command; is not stored; expires within seconds; is too long.
        group: u32 = 0,
        command: u32 = 0,
        passing: u32 = 0,
        expire: u32 = 0,
        big: u32 = 0,
        /// Of the SENDs, the share that: is repeated at once; reuses a key with another payload; has a wrong
        /// signature; names an impossible channel; has no client_msg_no; is not encrypted; goes to oneself.
        again: u32 = 10,
        conflict: u32 = 5,
        /// Of the actions the share that sends again what was acknowledged, as an application does that forgot it.
        repeat: u32 = 0,
        badkey: u32 = 5,
        badchannel: u32 = 5,
        nokey: u32 = 20,
        plain: u32 = 20,
        myself: u32 = 5,
    }
}

lines! {
    /// Channels with members, made by the back end when the run begins.
    Groups "groups" {
        /// The population whose users speak in them.
        of: u32 = 0,
        count: u32 = 1,
        /// Type of the channels (semantics 4.5).
        kind: u8 = 2,
        /// Share of the users who are members at first.
        share: u32 = 800,
        /// Members who never connect, and how many of them come before the users in the order of uids.
        pad: u32 = 0,
        before: u32 = 0,
        /// Their uids are so many bytes longer.
        longer: u32 = 0,
    }
}

lines! {
    /// A back end that changes things while people talk. Weights are relative; shares are per mille.
    Backend "backend" {
        /// The population it is concerned with.
        of: u32 = 0,
        think: line::Span = line::Span(200 * MS),
        /// Somebody joins or leaves; all members are replaced; the deny list, or the allow list, of a channel changes.
        members: u32 = 0,
        set: u32 = 0,
        deny: u32 = 0,
        allow: u32 = 0,
        /// Flags of a channel; a channel is disbanded.
        flags: u32 = 0,
        disband: u32 = 0,
        /// Lists, or flags, of a user.
        person: u32 = 0,
        ban: u32 = 0,
        system: u32 = 0,
        cursor: u32 = 0,
        read: u32 = 0,
        send: u32 = 0,
        batch: u32 = 0,
        /// Commands to a list of users.
        push: u32 = 0,
        quit: u32 = 0,
        token: u32 = 0,
        /// Events of messages that are written while they are read.
        stream: u32 = 0,
        /// Share of changes that are taken back soon after, and of messages whose outcome is waited for.
        undo: u32 = 700,
        wait: u32 = 500,
        /// Share of its messages in groups that have an audience, and of its messages that are judged by the sender's rights.
        audience: u32 = 0,
        check: u32 = 0,
        /// Share of a user's flags with which only those on their allow list may write to them.
        closed: u32 = 0,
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
    pub checkers: Vec<hooks::Checker>,
    pub devices: Vec<DeviceLine>,
    pub steps: Vec<Step>,
    pub faults: Vec<Fault>,
}

impl Scenario {
    /// # Errors
    /// The text is not a scenario; the message names the line.
    pub fn parse(text: &str) -> Result<Self, String> {
        let mut s = Self::default();
        let mut magic = false;
        for (at, raw) in text.lines().enumerate() {
            let line = raw.split('#').next().unwrap_or_default().trim();
            if line.is_empty() {
                continue;
            }
            if !magic {
                if line != MAGIC {
                    return Err(format!("line {}: a scenario begins with `{MAGIC}`", at + 1));
                }
                magic = true;
                continue;
            }
            let mut words = line.split_whitespace();
            let word = words.next().unwrap_or_default();
            let rest: Vec<&str> = words.collect();
            s.parse_line(word, &rest).map_err(|e| format!("line {}: {e}", at + 1))?;
        }
        if !magic {
            return Err(format!("empty: a scenario begins with `{MAGIC}`"));
        }
        s.check()?;
        s.check_hooks()?;
        Ok(s)
    }

    fn parse_line(&mut self, word: &str, rest: &[&str]) -> Result<(), String> {
        match word {
            "seed" => self.seed = line::Value::parse(rest.first().copied().unwrap_or_default())?,
            "node" => self.node.read(rest)?,
            "time" => self.time.read(rest)?,
            "run" => self.run.read(rest)?,
            "population" => self.populations.push(line::made(rest)?),
            "groups" => self.groups.push(line::made(rest)?),
            "backend" => self.backends.push(line::made(rest)?),
            "hooks" => self.hooks.read(rest)?,
            "retention" => self.retention.read(rest)?,
            "feed" => self.feeds.push(line::made(rest)?),
            "checker" => self.checkers.push(line::made(rest)?),
            "fault" => self.faults.push(Fault::parse(rest)?),
            "device" => self.devices.push(DeviceLine::parse(rest)?),
            "at" => self.steps.push(Step::parse(rest)?),
            other => return Err(format!("`{other}` begins no line of a scenario")),
        }
        Ok(())
    }

    fn check(&self) -> Result<(), String> {
        if self.node.shards == 0 || self.node.shards > 16 {
            return Err("node: shards must be between 1 and 16".into());
        }
        if !(1..=9).contains(&self.node.nodes) {
            return Err("node: nodes must be between 1 and 9".into());
        }
        if self.node.pages.0 == Some(0) {
            return Err("node: pages must be above 0".into());
        }
        if self.node.slots == 0 {
            return Err("node: slots must be above 0".into());
        }
        let of = self.groups.iter().map(|g| g.of).chain(self.backends.iter().map(|b| b.of));
        if let Some(of) = of.into_iter().find(|of| *of as usize >= self.populations.len()) {
            return Err(format!("no population has the number {of}"));
        }
        if self.groups.iter().any(|g| g.kind < 2) {
            return Err("groups: kind must be between 2 and 255".into());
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
    pub fn text(&self) -> String {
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
        let hooks = self.feeds.iter().map(Line::line).chain(self.checkers.iter().map(Line::line));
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
    fn generated_scenarios_survive_their_text() {
        for seed in 0..200 {
            let s = plan::generate_on(1, seed, 10_000);
            let text = s.text();
            assert_eq!(Scenario::parse(&text).as_ref(), Ok(&s), "{text}");
        }
    }

    #[test]
    fn mistakes_are_named() {
        for (text, message) in [
            ("", "empty"),
            ("seed 1", "line 1: a scenario begins"),
            ("wukong-scenario 1\nnode shards=0", "shards must be"),
            ("wukong-scenario 1\nnode shard=1", "`shard`"),
            ("wukong-scenario 1\nnode pages=0", "pages must be"),
            ("wukong-scenario 1\nrun length=5", "5"),
            ("wukong-scenario 1\nfault quake at=1s", "quake"),
            ("wukong-scenario 1\nat 1s d1 connect", "no device"),
            ("wukong-scenario 1\ngroups of=0", "no population"),
            ("wukong-scenario 1\npopulation kind=herd", "herd"),
        ] {
            let e = Scenario::parse(text).unwrap_err();
            assert!(e.contains(message), "{text:?}: {e}");
        }
    }
}
