//! The quiet phase: faults end, clients come back and get their answers, then everything is read and checked.

use super::replicas::ALIKE;
use super::truth::end_of;
use super::{Event, Phase, World};
use crate::machine::{ChannelLook, Machine};
use crate::world::client::{Device, State};
use std::ops::Range;
use wukong_check::clock::SEC;
use wukong_check::history::Event as Happened;
use wukong_check::oracle::pages::WHOLE;
use wukong_check::scenario::fault::Kind;
use wukong_check::scenario::{Quiet, Size};
use wukong_core::Input;
use wukong_core::api::{ApiAnswer, ApiRequest, ConversationSync, MessageSync};
use wukong_core::ids::channel::{MANAGER_UID, SYSTEM_UID};
use wukong_core::limits::{PACE_PAUSE_MAX, SYNC_MESSAGES_MAX};
use wukong_core::store::lists::List;

/// How long clients may take to get all their answers.
const SETTLE_MAX: u64 = 240 * SEC;
/// What is stored has been written to whoever is there within this.
const LULL: u64 = 6 * SEC;
/// How long the final reads may take.
const READ_MAX: u64 = 60 * SEC;
/// After that, everything stored has been delivered.
const DELIVER: u64 = 8 * SEC;
/// Long enough to settle a channel (10 s), evict it (60 s), and some.
const LONG: u64 = 100 * SEC;

/// Of more users than this only so many read in one second: all at once would be refused as too many.
const READERS: usize = 100;

/// Where the quiet phase is.
#[derive(Clone, Debug, Default)]
pub struct Progress {
    began: u64,
    /// When all clients must have their answers.
    patience_ends: u64,
    first_call: usize,
    reads_began: u64,
    /// So many users, and so many channels, have had their final reads.
    readers: usize,
    pub settled: bool,
    /// Since when nothing is owed to anybody.
    rested: Option<u64>,
    /// Rows of each family on each disk at the last look.
    rows: Vec<usize>,
    /// Nobody has said anything for a while.
    lulled: bool,
    /// Everybody has said one thing more.
    probed: bool,
    /// Final reads were answered completely.
    pub read: bool,
    /// Since when shards are looked at until they rest; text in memory has had its time to go.
    pub(super) rests_from: u64,
    pub(super) awaits_text: bool,
}

/// Between two turns of a shard when nothing goes wrong.
const TURN_MAX: u64 = 100_000;

impl<M: Machine> World<M> {
    pub(super) fn begin_quiet(&mut self) {
        self.phase = Phase::Settling;
        self.quiet.began = self.now;
        if self.has_more_to_say() {
            self.violation("INV-50", "somebody has not come to the end of their script".to_owned());
        }
        // A sync that hangs goes on hanging, and what is late stays late.
        let over = self.history.faults.iter_mut().filter(|(kind, ..)| !matches!(kind, Kind::Stall | Kind::Late));
        over.for_each(|(_, _, to)| *to = (*to).min(self.now));
        // Of somebody beyond their limits one SEND passes at least in each pause.
        let mut unanswered = vec![0; self.history.users.len()];
        for d in &self.devices {
            unanswered[d.user as usize] += d.pending.len() as u64 + u64::from(d.again);
        }
        let unanswered = unanswered.into_iter().max().unwrap_or(0);
        let paced = if self.sc.node.pace == Size::Large { 0 } else { unanswered * PACE_PAUSE_MAX.as_nanos() as u64 };
        self.quiet.patience_ends = self.now + SETTLE_MAX + paced;
        self.happened(Happened::Quiet);
        self.mend_wires();
        self.make_peace();
        for n in 0..self.nodes.len() {
            let was_low = self.now < self.nodes[n].storage.low_until;
            self.nodes[n].storage.heal();
            if was_low {
                self.tell_space(n);
            }
        }
        // A processor that cannot keep up with its clients is a fault, too.
        let (from, to) = self.sc.time.turn;
        self.sc.time.turn = (from.min(TURN_MAX), to.min(TURN_MAX));
        for n in 0..self.nodes.len() {
            self.nodes[n].armed = None;
            if self.sc.run.restart {
                self.crash(n, wukong_check::scenario::fault::Keep::All, SEC);
            }
            for shard in 0..self.shards_up(n) {
                self.nodes[n].process.seats[usize::from(shard)].paused_until = 0;
                self.nodes[n].process.seats[usize::from(shard)].force_turn(self.now);
                self.poke(n, shard);
            }
        }
        for link in 0..self.links.len() as u32 {
            self.freeze(link, false);
        }
        for device in 0..self.devices.len() as u32 {
            let d = &mut self.devices[device as usize];
            d.wanted |= d.population.is_some() && !matches!(d.state, State::Off);
            d.wanted &= !d.stranger;
            match d.state {
                State::Off => self.come_back(device),
                State::Active(link) => self.later(SEC, Event::Ping { device, link }),
                State::Connecting(_) => {}
            }
        }
        self.later(2 * SEC, Event::Check { phase: 1 });
    }

    pub(super) fn check(&mut self, phase: u8) {
        match phase {
            0 => {
                if self.phase == Phase::Active && !self.active_over() {
                    self.later(SEC, Event::Check { phase: 0 });
                }
            }
            1 => self.check_settled(),
            2 if self.hooks_settle() => self.final_reads(),
            2 => self.later(SEC, Event::Check { phase }),
            3 => self.check_reads(),
            4 => {
                self.bury();
                self.later(SEC, Event::Check { phase: 7 });
            }
            5 => self.check_alike(),
            6 => self.check_rest(),
            7 => self.check_left(),
            8 => self.read_on(),
            _ => self.phase = Phase::Over,
        }
    }

    fn active_over(&self) -> bool {
        let populated = !self.sc.populations.is_empty();
        let length = self.sc.run.length.0;
        self.now >= length && (!populated || self.now >= 10 * length)
    }

    fn check_settled(&mut self) {
        let waits =
            |d: &&Device| d.wanted && (!matches!(d.state, State::Active(_)) || !d.pending.is_empty() || d.again > 0);
        let waiting = self.devices.iter().filter(waits).count();
        let due = self.due.iter().filter(|d| !d.done).count();
        let seats = self.nodes.iter().flat_map(|node| &node.process.seats);
        let behind: usize = seats.map(|s| s.machine.catching_up()).sum();
        let runs = self.is_whole();
        let owed = self.rows_owed();
        if waiting == 0 && due == 0 && behind == 0 && owed == 0 && runs {
            // Whoever lacks something gets it although nobody says a word.
            if self.sc.node.audit && !self.quiet.probed && !self.are_alike() {
                return;
            }
            // First nobody says anything: the next message would take along what was forgotten.
            if !std::mem::replace(&mut self.quiet.lulled, true) {
                self.later(LULL, Event::Check { phase: 1 });
                return;
            }
            if !std::mem::replace(&mut self.quiet.probed, true) {
                self.check_dirty();
                self.probes();
                self.later(2 * SEC, Event::Check { phase: 1 });
                return;
            }
            self.quiet.settled = true;
            self.phase = Phase::Checking;
            self.later(DELIVER, Event::Check { phase: 2 });
            return;
        }
        self.renew_tokens();
        // A ban that was on its way through another node may have arrived behind the call that lifts it.
        if self.nodes.len() > 1 && waiting > 0 && (self.now - self.quiet.began) / SEC == 30 {
            self.make_peace();
        }
        if self.now > self.quiet.patience_ends {
            let up = if runs {
                format!("{:?}", self.all_looks())
            } else {
                "a process is down, not linked or not ready, or a slot has no leader".into()
            };
            let example = self.devices.iter().enumerate().find(|(_, d)| waits(d));
            let example = example.map(|(i, d)| {
                let first = d.pending.iter().next();
                format!("device {i}: {:?}, {} unanswered ({first:?}), {} to repeat", d.state, d.pending.len(), d.again)
            });
            self.violation(
                "INV-50",
                format!(
                    "{waiting} devices and {due} calls still wait, {behind} connections catch up, and {owed} rows are owed to users, {} s \
                     after faults ended; {up}; {}",
                    (self.now - self.quiet.began) / SEC,
                    example.unwrap_or_default()
                ),
            );
            self.phase = Phase::Over;
            return;
        }
        self.later(SEC, Event::Check { phase: 1 });
    }

    /// Several nodes have become equal; if not, they are looked at again, until they have had their time.
    fn are_alike(&mut self) -> bool {
        let Some(what) = self.unlike() else { return true };
        if self.is_becoming_alike() {
            self.later(SEC, Event::Check { phase: 1 });
            return false;
        }
        self.violation("CONVERGENCE", format!("although nobody says anything, {what}"));
        true
    }

    /// They have not had their time yet, which begins anew as long as rows come to a disk: a snapshot in chunks of three rows takes long.
    fn is_becoming_alike(&mut self) -> bool {
        if self.rows_came_or_went() {
            self.quiet.rested = None;
        }
        let since = *self.quiet.rested.get_or_insert(self.now);
        self.now < since + ALIKE
    }

    /// Whether any disk has other numbers of rows than at the last look.
    pub(super) fn rows_came_or_went(&mut self) -> bool {
        let rows: Vec<usize> = self.nodes.iter().flat_map(|node| node.storage.disk.sizes()).collect();
        let changed = self.quiet.rows != rows;
        self.quiet.rows = rows;
        changed
    }

    /// Every user lists the conversations and pages every channel from the start (INV-36).
    fn final_reads(&mut self) {
        self.quiet.first_call = self.history.calls.len();
        if self.nodes.len() > 1 && !self.sc.node.audit {
            let channels = 0..self.history.channels.len() as u32;
            // What was acknowledged may be of a generation that is over.
            let is_open = |(acked, written)| acked < written || self.history.deletes;
            let open = channels.filter(|c| is_open(self.bounds(*c)));
            self.history.cluster.decided = open.filter_map(|c| Some((c, self.log(c).ok()?.len()))).collect();
        }
        self.read_on();
    }

    fn read_on(&mut self) {
        let (users, channels) = (self.history.users.len(), self.history.channels.len());
        let from = self.quiet.readers;
        let to = if users > READERS { from + READERS } else { usize::MAX };
        (self.quiet.readers, self.quiet.reads_began) = (to, self.now);
        self.read_users(from as u32..to.min(users) as u32);
        self.read_channels(from as u32..to.min(channels) as u32);
        if to < users.max(channels) {
            return self.later(SEC, Event::Check { phase: 8 });
        }
        self.list_members();
        self.later(2 * SEC, Event::Check { phase: 3 });
    }

    fn read_users(&mut self, users: Range<u32>) {
        for user in users {
            let uid = self.history.users[user as usize].clone();
            if [SYSTEM_UID, MANAGER_UID].contains(&uid.as_str()) {
                continue;
            }
            let mine = self.channels_of(user);
            let query = ConversationSync { msg_count: 3, ..ConversationSync::default() };
            self.conversations(user, query.clone(), false);
            if self.history.conversations_max.is_some() {
                // One answer may not hold them all; pages do, the last of them empty.
                let page_size = 2 + i64::from(user % 2);
                for page in 1..=mine.len() as i64 / page_size + 2 {
                    self.conversations(user, ConversationSync { page, page_size, ..query.clone() }, false);
                }
            }
            for limit in [WHOLE, 2 + user % 2] {
                let page = ApiRequest::UserChannels { uid: uid.clone(), after: None, limit };
                self.call(page, false, mine.clone());
            }
            self.call(ApiRequest::ConversationChannels { uid }, false, mine);
            self.command_sync(user);
        }
    }

    fn read_channels(&mut self, channels: Range<u32>) {
        for channel in channels {
            let Some((a, b)) = self.readers(channel) else { continue };
            let (_, last) = self.bounds(channel);
            // At least two pages, and one that would end behind the log.
            let page = (1 + last / 2).min(SYNC_MESSAGES_MAX as u64);
            let w = |start, limit, up| MessageSync { start, limit, up, ..MessageSync::default() };
            self.messages(a, channel, w(0, SYNC_MESSAGES_MAX, false), true);
            // Each of them sees messages that are hidden from the other, so both must have read all.
            let unfinished = Some(a).filter(|_| last > SYNC_MESSAGES_MAX as u64);
            for reader in unfinished.into_iter().chain([b]) {
                let mut start = 1;
                while start + page <= last {
                    self.messages(reader, channel, w(start, page as i64, true), false);
                    start += page;
                }
                self.messages(reader, channel, w(start, SYNC_MESSAGES_MAX, true), false);
            }
        }
    }

    /// Of two tokens that were stored at once either may be the one that counts: who cannot come in gets another one.
    fn renew_tokens(&mut self) {
        let since = (self.now - self.quiet.began) / SEC;
        if !self.sc.node.tokens || since < 16 || !since.is_multiple_of(16) {
            return;
        }
        // Whoever is refused stays until the server closes, which is nearly all the time.
        let out = |d: &&Device| d.wanted && !matches!(d.state, State::Active(_));
        let mut flags: Vec<(u32, u8)> = self.devices.iter().filter(out).map(|d| (d.user, d.flag)).collect();
        flags.sort_unstable();
        flags.dedup();
        for (user, flag) in flags {
            let token = wukong_proto::Text::from(format!("anew {}", self.history.calls.len()));
            self.set_token(user, flag, token, 0);
        }
    }

    /// Two who read a channel in the end; nobody reads what is never stored.
    fn readers(&self, channel: u32) -> Option<(u32, u32)> {
        let c = &self.history.channels[channel as usize];
        if c.key.id.starts_with(crate::world::client::backend::ONLINE_COMMANDS) {
            return None;
        }
        let person = |u: u32| ![SYSTEM_UID, MANAGER_UID].contains(&self.history.users[u as usize].as_str());
        match c.users[..] {
            [a, b, ..] => Some(if person(a) && person(b) {
                (a, b)
            } else if person(a) {
                (a, a)
            } else {
                (b, b)
            }),
            [a] => Some((a, a)),
            [] => {
                let people: Vec<u32> = (0..self.history.users.len() as u32).filter(|u| person(*u)).collect();
                let n = people.len();
                Some((people[channel as usize % n], people[(channel as usize + 1) % n]))
            }
        }
    }

    /// The lists of all channels with members.
    fn list_members(&mut self) {
        let keys: Vec<_> = self.history.channels.iter().filter(|c| c.origin.is_none()).map(|c| c.key.clone()).collect();
        use wukong_core::ids::channel_type as t;
        for key in keys.into_iter().filter(|k| !matches!(k.kind, t::PERSON | t::TEMP)) {
            self.call(ApiRequest::ReadChannel { channel: key.clone() }, false, Vec::new());
            for list in List::ALL {
                // Members who never connect are hundreds.
                let some = if self.sc.groups.iter().any(|g| g.pad > 0) { 200 } else { 2 };
                for limit in [WHOLE, some] {
                    let (channel, after) = (key.clone(), wukong_proto::Text::default());
                    self.call(ApiRequest::ReadList { channel, list, after, limit }, false, Vec::new());
                }
            }
        }
    }

    fn check_reads(&mut self) {
        let calls = &self.history.calls[self.quiet.first_call..];
        let open = calls.iter().filter(|c| c.ended.is_none()).count();
        if open > 0 && self.now < self.quiet.reads_began + READ_MAX {
            self.later(SEC, Event::Check { phase: 3 });
            return;
        }
        let bad = calls.iter().find(|c| matches!(c.answer, Some(ApiAnswer::Refused(_)) | None));
        let bad = bad.map(|c| format!("a read in the quiet phase was not served: {:?} -> {:?}", c.request, c.answer));
        self.quiet.read = bad.is_none();
        if let Some(what) = bad {
            self.violation("INV-36", what);
        }
        self.check_alike();
    }

    /// Several nodes become equal.
    fn check_alike(&mut self) {
        if let Some(what) = self.unlike() {
            if self.is_becoming_alike() {
                self.later(SEC, Event::Check { phase: 5 });
                return;
            }
            self.violation("CONVERGENCE", what);
        }
        match self.sc.run.quiet {
            Quiet::Short => {
                self.bury();
                self.check_rest();
            }
            Quiet::Long => self.later(LONG, Event::Check { phase: 4 }),
        }
    }

    /// Who holds which replica, and how far it is.
    fn replicas_in_memory(&self) -> Vec<String> {
        let mut all = Vec::new();
        for (n, node) in self.nodes.iter().enumerate() {
            for channel in &self.history.channels {
                let look = node.process.seats.iter().find_map(|seat| seat.machine.replica(&channel.key));
                if let Some(ChannelLook { leads, committed, distributed, .. }) = look {
                    let role = if leads { "leads" } else { "follows" };
                    all.push(format!("n{n} {role} {} ({distributed} of {committed} handed on)", channel.key.id));
                }
            }
        }
        all
    }

    /// Memory that nobody needs was given back (INV-41).
    fn check_left(&mut self) {
        let open = self.links.iter().filter(|l| l.life == self.life(l.node) && l.server_open).count();
        // The leader of their slot counts users, wherever they are connected.
        let mut users: Vec<u32> = self
            .links
            .iter()
            .filter(|l| l.life == self.life(l.node) && l.server_open && l.connected && !l.closing)
            .map(|l| self.devices[l.device as usize].user)
            .collect();
        users.sort_unstable();
        users.dedup();
        let looks = self.all_looks();
        let sum = |f: fn(&crate::machine::Look) -> usize| looks.iter().map(f).sum::<usize>();
        let (connections, online, channels) = (sum(|l| l.connections), sum(|l| l.users_online), sum(|l| l.channels));
        if connections != open {
            self.violation("INV-41", format!("{connections} connections are remembered, {open} are open"));
        }
        if online != users.len() {
            self.violation("INV-41", format!("{online} users count as online, {} are connected", users.len()));
        }
        // Who reads has all by now; a client that is gone reads nothing, and the server may not have noticed yet.
        let (backlog, waits) = (sum(|l| l.backlog) as u64, self.waits());
        if backlog != waits {
            self.violation("BACKLOG", format!("{backlog} bytes count as waiting for clients, and {waits} do"));
        }
        if channels != 0 {
            let which = self.replicas_in_memory().join(", ");
            let what = format!("{channels} channels are in memory {} s after the last message: {which}", LONG / SEC);
            self.violation("INV-41", what);
        }
        for n in 0..self.nodes.len() {
            self.check_heads(n);
        }
        self.seen.long_quiet += 1;
        self.check_rest();
    }

    /// What a disk says of channels that settled.
    fn check_heads(&mut self, n: usize) {
        let repaired = self.repaired_channels();
        for channel in 0..self.history.channels.len() as u32 {
            let disk = &self.nodes[n].storage.disk;
            let Some(head) = super::truth::head(disk, &self.history, self.sc.node.slots, channel) else { continue };
            // A deleted log never quiesces, and its length says nothing about the channel's current generation.
            if self.keeps_deleted_log(n, channel) {
                continue;
            }
            let current = (0..self.nodes.len()).filter(|node| !self.keeps_deleted_log(*node, channel));
            let end = |node: usize| end_of(&self.nodes[node].storage.disk, &self.history, self.sc.node.slots, channel);
            let last = current.map(end).max().unwrap_or_default();
            let left_behind = !repaired.contains(&channel) && self.may_be_forgotten(n, channel, head.end.index + 1);
            let at = if left_behind { head.end.index.min(last) } else { last };
            if head.end.index != at || head.hw != at || head.distributed != at {
                let name = self.history.show_channel(channel);
                let (end, hw, distributed) = (head.end.index, head.hw, head.distributed);
                let what = format!("{name}: settled at {last}, n{n} says end {end} hw {hw} distributed {distributed}");
                self.violation("INV-14", what);
            }
        }
    }
}

impl<M> super::process::Seat<M> {
    /// A turn that waited for the end of a pause comes now.
    pub(super) fn force_turn(&mut self, now: u64) {
        self.inbox.push_back((now, Input::Deadline));
        self.allow_turn();
    }
}
