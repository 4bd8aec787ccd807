//! Records the acks, deliveries and webhook calls of a chaos run, and compares them with the stored messages.
//!
//! A user *writes* a message once, which creates it. The user may then *send* it several times, until it is
//! acknowledged. A *sync* is a read of a channel's messages through the HTTP API.

use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::{Duration, Instant};
use wukong_client::{Channel, Message, ReasonCode};
use wukong_tests::support::{SenderLog, SentMessage, StoredMessage, consistency};

/// Number of users. Each user is in one person channel and in two groups of four members.
pub const USERS: usize = 24;
pub const GROUPS: usize = USERS / 2;
/// Maximum number of unacknowledged messages per user and channel. At the limit, the user writes no new messages to
/// that channel.
const UNACKED_MAX: usize = 32;
/// The prefix of the `client_msg_no` of each message in an *idle group*, which has one message and is never written to
/// again.
pub const IDLE_PREFIX: &str = "idle";
/// Maximum number of examples that the report prints for each kind of violation.
const EXAMPLES_MAX: usize = 5;
/// If a failover takes longer than this, the test prints its duration below the output line of the fault.
const SLOW_FAILOVER_THRESHOLD: Duration = Duration::from_millis(500);

pub fn uid(user: usize) -> String {
    format!("user{user}")
}

/// Identifies a message. The `Display` form is used as its `client_msg_no`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct MessageKey {
    pub channel: usize,
    user: usize,
    /// Index of the message among those that `user` wrote to `channel`.
    number: usize,
}

impl MessageKey {
    pub fn parse(text: &str) -> MessageKey {
        let parts: Vec<usize> = text.split('-').flat_map(str::parse).collect();
        let [channel, user, number] = parts[..] else { panic!("unknown client_msg_no {text}") };
        MessageKey { channel, user, number }
    }

    pub fn payload(self) -> Vec<u8> {
        format!("{self} ").repeat(1 + self.number % 16).into_bytes()
    }
}

impl fmt::Display for MessageKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}-{}", self.channel, self.user, self.number)
    }
}

/// A set of seqs in one channel, stored as a contiguous prefix plus the seqs after the first gap.
#[derive(Default)]
pub struct SeqSet {
    /// All seqs from 1 to this value are in the set.
    pub watermark: u64,
    above_watermark: BTreeSet<u64>,
}

impl SeqSet {
    fn insert(&mut self, seq: u64) {
        if seq > self.watermark {
            self.above_watermark.insert(seq);
        }
        while self.above_watermark.remove(&(self.watermark + 1)) {
            self.watermark += 1;
        }
    }

    fn missing(&self, last_seq: u64) -> impl Iterator<Item = u64> {
        (self.watermark + 1..=last_seq).filter(|seq| !self.above_watermark.contains(seq))
    }
}

struct WrittenMessage {
    written_at: Instant,
    /// Number of messages that the user had written to the channel when this message was last sent. Messages that were
    /// written after that attempt must get a higher seq than this message (INV-42). Messages that were written between
    /// the first and the last attempt may get a lower seq, because the earlier attempts may have been rejected.
    count_at_last_send: usize,
    /// The message ID and seq from the SENDACK. `None` until the message is acknowledged.
    ack: Option<(i64, u64)>,
}

/// The state of one user in one channel.
#[derive(Default)]
pub struct MemberState {
    written: Vec<WrittenMessage>,
    unacked: BTreeSet<MessageKey>,
    /// The seqs that the user has seen in a SENDACK, a RECV or a sync.
    pub known_seqs: SeqSet,
}

/// The state of a group or a person channel.
#[derive(Default)]
pub struct ChannelState {
    pub name: String,
    pub members: BTreeMap<usize, MemberState>,
    /// Every `(seq, message ID)` pair that was reported to a user or to the webhook.
    reported: BTreeSet<(u64, i64)>,
    webhook_seqs: SeqSet,
    /// The time at which the channel's leader was killed. Reset to `None` when a message written after that time is
    /// acknowledged.
    leader_died_at: Option<Instant>,
}

impl ChannelState {
    /// Returns the channel as `user` addresses it. A person channel is named after the other user.
    pub fn for_viewer(&self, user: usize) -> Channel {
        if self.members.len() == 2 { Channel::person(&uid(user ^ 1)) } else { Channel::group(&self.name) }
    }
}

/// Everything that the users and the webhook have observed, and the violations found so far.
#[derive(Default)]
pub struct ExpectedState {
    /// All channels: first the groups, then the person channels.
    pub channels: Vec<ChannelState>,
    pub report: ChaosReport,
    /// The index of the node that received SIGTERM, while a `Shutdown` fault is active.
    pub stopping_node: Option<usize>,
    /// Messages that were unacknowledged when the stopping node closed their connection. Such a message is a violation
    /// only if the ack of its resend shows that the stopping node had already stored it.
    unacked_at_shutdown: BTreeSet<MessageKey>,
    /// If `true`, users write no new messages.
    pub writes_stopped: bool,
    /// For each channel, the last seq of its *history*: the messages that must not be pushed or sent to the webhook
    /// again. `None` if any message may be repeated.
    pub history_seqs: Option<Vec<u64>>,
    /// The time from the write to the ack of each message since the last call of [`Self::take_ack_p99`].
    ack_times: Vec<Duration>,
}

impl ExpectedState {
    pub fn new() -> ExpectedState {
        let new_channel = |kind: &str, size: usize, n: usize| ChannelState {
            name: format!("{kind}{n}"),
            members: (0..size).map(|offset| ((2 * n + offset) % USERS, MemberState::default())).collect(),
            ..ChannelState::default()
        };
        let channels =
            (0..GROUPS).map(|n| new_channel("group", 4, n)).chain((0..USERS / 2).map(|n| new_channel("pair", 2, n)));
        ExpectedState { channels: channels.collect(), ..ExpectedState::default() }
    }

    fn member(&mut self, channel: usize, user: usize) -> &mut MemberState {
        self.channels[channel]
            .members
            .get_mut(&user)
            .unwrap_or_else(|| panic!("user {user} is not a member of channel {channel}"))
    }

    fn members(&self) -> impl Iterator<Item = &MemberState> {
        self.channels.iter().flat_map(|channel| channel.members.values())
    }

    pub fn user_channels(&self, user: usize) -> Vec<usize> {
        (0..self.channels.len()).filter(|channel| self.channels[*channel].members.contains_key(&user)).collect()
    }

    pub fn unacked_messages(&self, user: usize) -> Vec<MessageKey> {
        self.members().flat_map(|member| &member.unacked).filter(|key| key.user == user).copied().collect()
    }

    /// Creates a message. Returns `None` if writes are stopped or the user has too many unacknowledged messages.
    pub fn new_message(&mut self, channel: usize, user: usize) -> Option<MessageKey> {
        let (writes_stopped, member) = (self.writes_stopped, self.member(channel, user));
        if writes_stopped || member.unacked.len() >= UNACKED_MAX {
            return None;
        }
        let key = MessageKey { channel, user, number: member.written.len() };
        member.written.push(WrittenMessage { written_at: Instant::now(), count_at_last_send: 0, ack: None });
        member.unacked.insert(key);
        Some(key)
    }

    /// Records a send attempt and returns the target channel.
    pub fn on_send(&mut self, key: MessageKey) -> Channel {
        self.report.sends += 1;
        let member = self.member(key.channel, key.user);
        member.written[key.number].count_at_last_send = member.written.len();
        self.channels[key.channel].for_viewer(key.user)
    }

    pub fn on_ack(&mut self, key: MessageKey, id: i64, seq: u64) {
        let member = self.member(key.channel, key.user);
        member.unacked.remove(&key);
        member.known_seqs.insert(seq);
        member.written[key.number].ack = Some((id, seq));
        let (written_at, channel) = (member.written[key.number].written_at, &mut self.channels[key.channel]);
        channel.reported.insert((seq, id));
        self.ack_times.push(written_at.elapsed());
        if let Some(died_at) = channel.leader_died_at.take_if(|died_at| *died_at < written_at) {
            let elapsed = died_at.elapsed();
            if elapsed > SLOW_FAILOVER_THRESHOLD {
                println!(
                    "{:11}{key} was the first ack, {elapsed:.1?} after the kill; it was written {:.1?} after the kill",
                    "",
                    written_at - died_at
                );
            }
            self.report.failover_times.push(elapsed);
        }
        // Bits 12 to 21 of a message ID hold the ID (index + 1) of the node that accepted the SEND, if that node took
        // part in the bootstrap. If it is the stopping node, it stored the message but sent no SENDACK.
        if self.unacked_at_shutdown.remove(&key)
            && self.stopping_node.is_some_and(|node| (id >> 12) & 1023 == node as i64 + 1)
        {
            self.report.add(Violation::AckMissedAtShutdown, format!("{key} was stored but not acknowledged"));
        }
    }

    pub fn on_refusal(&mut self, key: MessageKey, reason: ReasonCode) {
        *self.report.refusals.entry(reason.to_string()).or_default() += 1;
        if self.stopping_node.is_some() {
            self.report.add(Violation::AckMissedAtShutdown, format!("{key} was rejected: {reason}"));
        }
    }

    pub fn on_conn_closed(&mut self, node: usize, unacked: impl Iterator<Item = MessageKey>) {
        if self.stopping_node == Some(node) {
            self.unacked_at_shutdown.extend(unacked);
        } else if self.stopping_node.is_some() {
            self.report.extend(
                Violation::AckMissedAtShutdown,
                unacked.map(|key| format!("{key}: another node closed its connection")),
            );
        }
    }

    /// Records a message that `user` received in a RECV or a sync.
    pub fn on_delivery(&mut self, user: usize, message: &Message) {
        let key = MessageKey::parse(&message.client_msg_no);
        self.member(key.channel, user).known_seqs.insert(message.message_seq);
        self.channels[key.channel].reported.insert((message.message_seq, message.message_id));
        if message.payload != key.payload() || message.from != uid(key.user) {
            self.report.add(Violation::Altered, format!("{} received an altered message: {message:?}", uid(user)));
        }
    }

    /// Reports a violation if the message that the server has sent to `receiver` belongs to the history. Returns its
    /// key, or `None` for a message of an idle group.
    pub fn check_not_history(&mut self, receiver: &str, client_msg_no: &str, seq: u64) -> Option<MessageKey> {
        let key = (!client_msg_no.starts_with(IDLE_PREFIX)).then(|| MessageKey::parse(client_msg_no));
        if self.history_seqs.as_ref().is_some_and(|last_seqs| key.is_none_or(|key| seq <= last_seqs[key.channel])) {
            self.report.add(Violation::HistoryRepeated, format!("{receiver} received {client_msg_no} (seq {seq})"));
        }
        key
    }

    /// Returns the 99th percentile of the time from a write to its ack, and starts a new measurement.
    pub fn take_ack_p99(&mut self) -> Duration {
        let mut times = std::mem::take(&mut self.ack_times);
        times.sort_unstable();
        times.get(times.len() * 99 / 100).copied().unwrap_or_default()
    }

    pub fn on_webhook_message(&mut self, message: &Value) {
        let client_msg_no = message["client_msg_no"].as_str().expect("client_msg_no is a string");
        let seq = message["message_seq"].as_u64().expect("message_seq is a number");
        let Some(key) = self.check_not_history("the webhook", client_msg_no, seq) else { return };
        let channel = &mut self.channels[key.channel];
        // Report a seq that arrives for the first time after a higher seq. Duplicates are allowed.
        if channel.webhook_seqs.above_watermark.last() > Some(&seq)
            && channel.webhook_seqs.missing(seq).last() == Some(seq)
        {
            self.report.add(Violation::Reordered, format!("the webhook received {key} (seq {seq}) after a higher seq"));
        }
        channel.webhook_seqs.insert(seq);
        channel.reported.insert((seq, message["message_id"].as_i64().expect("message_id is a number")));
    }

    pub fn on_leader_died(&mut self, channels: impl Iterator<Item = usize>) {
        channels.for_each(|channel| self.channels[channel].leader_died_at = Some(Instant::now()));
    }

    pub fn is_failover_pending(&self) -> bool {
        self.channels.iter().any(|channel| channel.leader_died_at.is_some())
    }

    /// Returns the number of messages that each member of each channel has written.
    pub fn written_counts(&self) -> Vec<usize> {
        self.members().map(|member| member.written.len()).collect()
    }

    /// Returns `true` if all messages that are counted in `written_counts` are acknowledged. The argument is the result
    /// of an earlier call of the method with the same name.
    pub fn has_acked(&self, written_counts: &[usize]) -> bool {
        self.members()
            .zip(written_counts)
            .all(|(member, written_count)| member.unacked.first().is_none_or(|key| key.number >= *written_count))
    }

    /// Returns the highest reported seq of each channel.
    pub fn last_seqs(&self) -> Vec<u64> {
        self.channels.iter().map(|channel| channel.reported.last().map_or(0, |(seq, _)| *seq)).collect()
    }

    /// Returns `true` if the webhook and all members have every message up to `last_seqs`.
    pub fn has_delivered(&self, last_seqs: &[u64]) -> bool {
        let is_delivered = |(channel, last_seq): (&ChannelState, &u64)| {
            channel.webhook_seqs.watermark >= *last_seq
                && channel.members.values().all(|member| member.known_seqs.watermark >= *last_seq)
        };
        self.channels.iter().zip(last_seqs).all(is_delivered)
    }

    /// Compares channel `index` with its complete stored `log`, and adds any violations to the report.
    pub fn check_channel(&mut self, index: usize, log: &[StoredMessage]) {
        let (channel, report, last_seq) = (&self.channels[index], &mut self.report, log.len() as u64);
        let mut sender_logs = Vec::new();
        for (&user, member) in &channel.members {
            let key_for = |number| MessageKey { channel: index, user, number };
            let sent = member.written.iter().enumerate().map(|(number, message)| SentMessage {
                client_msg_no: key_for(number).to_string(),
                payload: key_for(number).payload(),
                ack: message.ack,
                refused: false,
            });
            sender_logs.push(SenderLog { uid: uid(user), sent: sent.collect() });
            report.extend(Violation::Unacked, member.unacked.iter().map(MessageKey::to_string));
            report.extend(
                Violation::Reordered,
                find_reordered(&member.written)
                    .map(|number| format!("{} is stored after a later message", key_for(number))),
            );
            report.extend(
                Violation::Undelivered,
                member.known_seqs.missing(last_seq).map(|seq| format!("{} seq {seq} to {}", channel.name, uid(user))),
            );
        }
        // Ignore the ordering result of `compare`. It assumes that rejected messages are never resent, but these users
        // resend them.
        let comparison = consistency::compare(log, &sender_logs.iter().collect::<Vec<_>>());
        report.acked += comparison.acked;
        report.extend(Violation::Lost, comparison.lost);
        report.extend(Violation::Duplicated, comparison.duplicated);
        report.extend(Violation::Altered, comparison.altered.into_iter().chain(comparison.gaps));
        let stored = log.iter().map(|stored| (stored.seq, stored.id)).collect();
        report.extend(
            Violation::Altered,
            channel
                .reported
                .difference(&stored)
                .map(|seq_and_id| format!("{} has no stored message with seq and ID {seq_and_id:?}", channel.name)),
        );
        report.extend(
            Violation::MissingAtWebhook,
            channel.webhook_seqs.missing(last_seq).map(|seq| format!("{} seq {seq}", channel.name)),
        );
    }
}

/// Returns the index of each message that is stored too late: its seq is higher than the seq of a message that was
/// written after its last send attempt.
fn find_reordered(written: &[WrittenMessage]) -> impl Iterator<Item = usize> {
    let mut min_seq_from = vec![u64::MAX; written.len() + 1];
    for (number, message) in written.iter().enumerate().rev() {
        min_seq_from[number] = min_seq_from[number + 1].min(message.ack.map_or(u64::MAX, |(_, seq)| seq));
    }
    (0..written.len())
        .filter(move |n| written[*n].ack.is_some_and(|(_, seq)| seq > min_seq_from[written[*n].count_at_last_send]))
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Violation {
    Lost,
    Duplicated,
    Reordered,
    Altered,
    Unacked,
    Undelivered,
    MissingAtWebhook,
    AckMissedAtShutdown,
    SlowTakeover,
    HistoryRepeated,
}

/// The label of each violation in the report. docs/operations/cluster.md explains them.
const LABELS: [(Violation, &str); 10] = [
    (Violation::Lost, "acknowledged and lost"),
    (Violation::Duplicated, "stored twice"),
    (Violation::Reordered, "out of order"),
    (Violation::Altered, "altered or invented"),
    (Violation::Unacked, "never acknowledged"),
    (Violation::Undelivered, "deliveries missing"),
    (Violation::MissingAtWebhook, "webhook messages missing"),
    (Violation::AckMissedAtShutdown, "acks missed at shutdown"),
    (Violation::SlowTakeover, "takeovers too slow"),
    (Violation::HistoryRepeated, "history sent again"),
];

#[derive(Default)]
pub struct ChaosReport {
    violations: BTreeMap<Violation, Vec<String>>,
    pub logins: usize,
    sends: usize,
    acked: usize,
    refusals: BTreeMap<String, usize>,
    /// For each group whose leader was killed, the time from the kill to the first ack of a new message.
    failover_times: Vec<Duration>,
}

impl ChaosReport {
    pub fn add(&mut self, violation: Violation, description: String) {
        self.violations.entry(violation).or_default().push(description);
    }

    fn extend(&mut self, violation: Violation, descriptions: impl IntoIterator<Item = String>) {
        descriptions.into_iter().for_each(|description| self.add(violation, description));
    }

    pub fn is_clean(&self) -> bool {
        self.violations.is_empty()
    }
}

impl fmt::Display for ChaosReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ChaosReport { acked, sends, logins, refusals, .. } = self;
        writeln!(
            f,
            "{acked} messages acknowledged with {sends} SENDs over {logins} connections; refusals: {refusals:?}"
        )?;
        for (violation, label) in LABELS {
            let descriptions = self.violations.get(&violation).map_or(&[][..], Vec::as_slice);
            writeln!(f, "{label:<32} {}", descriptions.len())?;
            descriptions.iter().take(EXAMPLES_MAX).try_for_each(|description| writeln!(f, "    {description}"))?;
        }
        let mut times: Vec<u128> = self.failover_times.iter().map(Duration::as_millis).collect();
        times.sort_unstable();
        let (failover_count, Some(worst)) = (times.len(), times.last()) else { return Ok(()) };
        write!(
            f,
            "first ack after a leader kill    median {} ms, worst {worst} ms, {failover_count} samples",
            times[failover_count / 2]
        )
    }
}

#[test]
fn each_kind_of_violation_is_detected() {
    // User 0 writes two messages to user 1 through the node with ID 1 (index 0), which stores them with the given
    // `seqs`. `GROUPS` is the index of their person channel.
    let first_violation = |seqs: [u64; 2], corrupt: fn(&mut ExpectedState, &mut Vec<StoredMessage>)| {
        let (mut expected, mut log) = (ExpectedState::new(), Vec::new());
        for seq in seqs {
            let (key, id) = (expected.new_message(GROUPS, 0).unwrap(), (1 << 12) + seq as i64);
            expected.on_send(key);
            expected.on_ack(key, id, seq);
            expected.member(GROUPS, 1).known_seqs.insert(seq);
            expected.channels[GROUPS].webhook_seqs.insert(seq);
            log.push(StoredMessage { seq, id, client_msg_no: key.to_string(), from: uid(0), payload: key.payload() });
        }
        log.sort_by_key(|stored| stored.seq);
        corrupt(&mut expected, &mut log);
        expected.check_channel(GROUPS, &log);
        expected.report.violations.into_keys().next()
    };
    assert_eq!(first_violation([1, 2], |_, _| {}), None);
    assert_eq!(first_violation([1, 2], |_, log| log.truncate(1)), Some(Violation::Lost));
    assert_eq!(
        first_violation([1, 2], |_, log| log.push(StoredMessage { seq: 3, id: 3, ..log[0].clone() })),
        Some(Violation::Duplicated)
    );
    assert_eq!(first_violation([2, 1], |_, _| {}), Some(Violation::Reordered));
    assert_eq!(
        first_violation([1, 2], |expected, _| expected.channels[GROUPS].reported.extend([(2, 7)])),
        Some(Violation::Altered)
    );
    assert_eq!(first_violation([1, 2], |expected, _| _ = expected.new_message(GROUPS, 1)), Some(Violation::Unacked));
    assert_eq!(
        first_violation([1, 2], |expected, _| expected.member(GROUPS, 1).known_seqs.watermark = 1),
        Some(Violation::Undelivered)
    );
    assert_eq!(
        first_violation([1, 2], |expected, _| expected.channels[GROUPS].webhook_seqs.watermark = 1),
        Some(Violation::MissingAtWebhook)
    );
    let at_shutdown = first_violation([1, 2], |expected, log| {
        let key = MessageKey::parse(&log[1].client_msg_no);
        expected.stopping_node = Some(0);
        expected.on_conn_closed(0, [key].into_iter());
        expected.on_ack(key, log[1].id, 2);
    });
    assert_eq!(at_shutdown, Some(Violation::AckMissedAtShutdown));
    let after_history = |client_msg_no: &str, seq| {
        let mut expected = ExpectedState { history_seqs: Some(vec![1]), ..ExpectedState::new() };
        expected.check_not_history("user1", client_msg_no, seq);
        expected.report.violations.into_keys().next()
    };
    let repeated = Some(Violation::HistoryRepeated);
    assert_eq!([after_history("0-0-0", 1), after_history("0-0-1", 2)], [repeated, None]);
    assert_eq!(after_history("idle7", 1), repeated);
}
