//! The `failover` workload: kills a node that has many connections and active channels, and measures how long the
//! surviving nodes need to take over.
//!
//! The *victim* is the node that is killed. The *users* are connected to the victim and must reconnect. The *writers*
//! are connected to another node and send messages to groups that the victim leads.

use anyhow::{Context, Result, anyhow, bail};
use std::net::SocketAddr;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::{Duration, Instant};

use serde_json::json;
use wukong_client::{Event, OutgoingMessage};
use wukong_proto::{Flags, ReasonCode, Text};

use super::args::Args;
use super::message::MessageFactory;
use super::net::{ConnPool, NetEventKind};
use super::report::Report;
use super::self_host::LocalServer;
use super::server::Counters;
use super::target::Target;

/// The maximum number of concurrent logins while users reconnect.
const LOGINS_IN_FLIGHT_MAX: usize = 256;
/// The timeout for one round, in which every group must acknowledge one message.
const ROUND_TIMEOUT: Duration = Duration::from_secs(120);
/// The delay before resending messages that were rejected with a retryable error.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// The channel type of a group.
const GROUP: u8 = 2;

/// The connections that send to the groups. They are connected to a node that is not killed. Group `i` uses connection
/// `i % net.count()`.
struct Writers<'a> {
    net: ConnPool,
    groups: Vec<Text>,
    messages: &'a MessageFactory,
    payload: Vec<u8>,
    /// The number of messages that were resent after a retryable error.
    retries: u64,
}

impl Writers<'_> {
    fn send(&mut self, group: usize, seq: u64) -> Result<()> {
        self.messages.fill_payload(group as u32, seq, &mut self.payload);
        let message = OutgoingMessage {
            // `client_seq` identifies the group, so that the message can be resent if its SENDACK reports an error.
            client_seq: group as u32 + 1,
            client_msg_no: &self.messages.client_msg_no(group as u32, seq),
            channel_id: &self.groups[group],
            channel_type: GROUP,
            flags: Flags::RED_DOT,
            payload: &self.payload,
        };
        Ok(self.net.send(group % self.net.count(), &message)?)
    }

    /// Sends one message to every group at once and expects each to be stored at `seq`. Returns the arrival times of
    /// the SENDACKs in ascending order.
    fn send_round(&mut self, seq: u64, report: &mut Report) -> Result<Vec<Instant>> {
        let start = Instant::now();
        let mut acked = Vec::new();
        let mut events = Vec::new();
        let mut groups_to_send: Vec<usize> = (0..self.groups.len()).collect();
        let mut next_send_at = start;
        while acked.len() < self.groups.len() {
            if start.elapsed() > ROUND_TIMEOUT {
                bail!(
                    "only {} of {} channels accepted a message within {ROUND_TIMEOUT:?}",
                    acked.len(),
                    self.groups.len()
                );
            }
            if next_send_at <= Instant::now() {
                groups_to_send.drain(..).try_for_each(|group| self.send(group, seq))?;
                next_send_at = Instant::now() + RETRY_INTERVAL;
            }
            self.net.flush();
            self.net.poll(RETRY_INTERVAL, &mut events).context("cannot poll the sockets")?;
            for event in events.drain(..) {
                let ack = match event.kind {
                    NetEventKind::Event(Event::SendAck(ack)) => ack,
                    NetEventKind::Event(_) => continue,
                    NetEventKind::Lost(reason) => {
                        bail!("a sender lost its connection to a surviving node: {reason}");
                    }
                };
                if matches!(ack.reason, ReasonCode::RATE_LIMIT | ReasonCode::SYSTEM_ERROR) {
                    self.retries += 1;
                    groups_to_send
                        .extend((ack.client_seq as usize).checked_sub(1).filter(|group| *group < self.groups.len()));
                    continue;
                }
                if ack.reason != ReasonCode::SUCCESS || ack.message_seq != seq {
                    report.add_violation("wrong SENDACK", 1, format!("{ack:?}, expected seq {seq}"));
                }
                acked.push(event.at);
            }
        }
        Ok(acked)
    }
}

/// Returns `count` names that hash to slots led by one node. `node` is the address at which clients connect to that
/// node.
///
/// The names work as uids and as group IDs, because a user and a group with the same name hash to the same slot.
fn names_led_by(target: &Target, node: SocketAddr, prefix: &str, count: usize) -> Result<Vec<String>> {
    let nodes = target.nodes.as_ref().context("failover needs --nodes 3")?;
    // Generate twice as many candidates as an even distribution would need, plus a margin for small counts.
    let names: Vec<String> = (0..2 * nodes.http.len() * (count + 32)).map(|i| format!("{prefix}{i:06}")).collect();
    let routes = nodes.route(&target.api("failover")?, &names.iter().map(String::as_str).collect::<Vec<_>>())?;
    let led: Vec<String> =
        names.into_iter().zip(routes).filter(|(_, leader)| *leader == node).map(|(name, _)| name).collect();
    led.get(..count).map(<[String]>::to_vec).with_context(|| format!("the node at {node} leads too few slots"))
}

/// Creates groups in slots that `victim` (the node to be killed) leads, and connects the writers. Each group has two
/// members: one writer and one of `users`.
fn set_up_writers<'a>(
    args: &Args,
    target: &Target,
    messages: &'a MessageFactory,
    victim: SocketAddr,
    users: &[String],
) -> Result<Writers<'a>> {
    // `target.addr` is the first node, which is not killed.
    let uids = names_led_by(target, target.addr, &format!("d{}w", messages.run_id()), args.senders)?;
    let names = names_led_by(target, victim, &format!("d{}g", messages.run_id()), args.channels())?;
    let members = uids.iter().cycle().zip(users.iter().cycle()).map(|(writer, user)| vec![&**writer, &**user]);
    let groups: Vec<_> = names.iter().zip(members).map(|(name, members)| (name.clone(), GROUP, members)).collect();
    target.create_groups(&groups)?;
    let net = Target { nodes: None, ..target.clone() }.log_in_all(&uids)?;
    let groups = names.into_iter().map(Text::from).collect();
    Ok(Writers { net, groups, messages, payload: vec![0; args.payload], retries: 0 })
}

/// The result of reconnecting the users of the killed node.
struct ReconnectResult {
    /// The time at which the last login completed.
    finished_at: Instant,
    /// The number of users that failed to log in again.
    failed_logins: u64,
}

/// Manages the users' connections. Must run on a separate thread.
///
/// Logs the users in at `victim_target` and signals `ready_tx`. After a signal on `killed_rx`, logs them in at
/// `survivors`. The users stay connected until the sender of `killed_rx` is dropped.
fn run_users(
    [victim_target, survivors]: [&Target; 2],
    (uids, token): (&[String], &str),
    ready_tx: Sender<()>,
    killed_rx: &Receiver<()>,
) -> Result<ReconnectResult> {
    let connected = victim_target.log_in(victim_target.logins(uids, token))?;
    let _ = ready_tx.send(());
    killed_rx.recv().map_err(|_| anyhow!("the node was not killed"))?;
    drop(connected);
    let (_reconnected, logged_in) =
        survivors.log_in_with_limit(survivors.logins(uids, token), LOGINS_IN_FLIGHT_MAX, &mut |_| Ok(()))?;
    let reconnect = ReconnectResult { finished_at: Instant::now(), failed_logins: (uids.len() - logged_in) as u64 };
    let _ = killed_rx.recv();
    Ok(reconnect)
}

/// The measurements of the channel takeover.
struct TakeoverResult {
    killed_at: Instant,
    /// The arrival time of each channel's first SENDACK after the kill, in ascending order.
    acked: Vec<Instant>,
    /// The counters of the surviving nodes just before the kill.
    counters_before: Counters,
}

fn read_counters(target: &Target) -> Result<Counters> {
    target.metrics().as_deref().and_then(Counters::read).context("cannot read /metrics from a surviving node")
}

/// Activates all channels, kills their leader, and signals the users' thread to reconnect. Then sends one more message
/// to each channel and records when it is acknowledged.
fn kill_and_measure(
    writers: &mut Writers<'_>,
    victim: &mut LocalServer,
    survivors: &Target,
    killed_tx: Sender<()>,
    report: &mut Report,
) -> Result<TakeoverResult> {
    // The first round creates the channels. The second ensures that all of them are active at the same time.
    writers.send_round(1, report)?;
    writers.send_round(2, report)?;
    eprintln!("killing the node that leads the groups");
    let counters_before = read_counters(survivors)?;
    let killed_at = Instant::now();
    writers.retries = 0;
    victim.kill()?;
    let _ = killed_tx.send(());
    Ok(TakeoverResult { killed_at, counters_before, acked: writers.send_round(3, report)? })
}

/// Runs the `failover` workload.
///
/// Connects `--conns` users to the node `victim`, creates `--channels` active groups that this node leads, and kills
/// the node. The users then reconnect to the other nodes while one message is sent to each group.
///
/// # Errors
/// Fails if the run cannot be set up, or if the surviving nodes do not take over.
pub fn run(args: &Args, target: &Target, messages: &MessageFactory, victim: &mut LocalServer) -> Result<Report> {
    let mut report = Report::new("failover");
    let addr = if args.ws { victim.ws } else { victim.tcp };
    let victim_target = Target { addr, nodes: None, ..target.clone() };
    let survivors = Target { nodes: target.nodes.as_ref().map(|nodes| nodes.without(addr)), ..target.clone() };
    let uids: Vec<String> = (0..args.conns).map(|i| format!("d{}u{i:06}", messages.run_id())).collect();
    eprintln!("creating {} groups and connecting {} users", args.channels(), uids.len());
    let token = target.set_tokens(&uids)?;
    let mut writers = set_up_writers(args, target, messages, addr, &uids)?;

    let (ready_tx, ready_rx) = channel();
    let (killed_tx, killed_rx) = channel();
    let targets = [&victim_target, &survivors];
    let logins = (&uids[..], &token[..]);
    let (reconnect, takeover) = std::thread::scope(|scope| {
        let reconnect = scope.spawn(move || run_users(targets, logins, ready_tx, &killed_rx));
        let takeover =
            ready_rx.recv().ok().map(|()| kill_and_measure(&mut writers, victim, &survivors, killed_tx, &mut report));
        (reconnect.join(), takeover)
    });
    let takeover = takeover.transpose()?;
    let reconnect = reconnect.map_err(|_| anyhow!("the login thread panicked"))??;
    let TakeoverResult { killed_at, acked, counters_before } = takeover.context("the users failed to log in")?;
    let entries =
        read_counters(&survivors)?.since(&counters_before).get("wukongim_slot_entries_total").copied().unwrap_or(0.0);
    LocalServer::restart(std::slice::from_mut(victim), true, None)?;

    if reconnect.failed_logins > 0 {
        report.add_violation(
            "login failed",
            reconnect.failed_logins,
            format!("{} of {} users failed to reconnect", reconnect.failed_logins, uids.len()),
        );
    }
    let times = [reconnect.finished_at, acked[0], acked[acked.len() / 2], acked[acked.len() - 1]];
    let [reconnect_secs, first_ack_secs, half_acked_secs, all_acked_secs] =
        times.map(|at| (at - killed_at).as_secs_f64());
    let retries = writers.retries;
    report
        .add_row("killed", format!("a node with {} connections that led {} active channels", uids.len(), acked.len()));
    report.add_row(
        "users",
        format!("all reconnected after {reconnect_secs:.2} s, {LOGINS_IN_FLIGHT_MAX} at a time (closed loop)"),
    );
    report.add_row(
        "channels",
        format!(
            "first SENDACK after {first_ack_secs:.2} s, half after {half_acked_secs:.2} s, \
        all after {all_acked_secs:.2} s"
        ),
    );
    report
        .add_row("during failover", format!("{entries} slot log entries; {retries} messages were rejected and resent"));
    let results = json!({
        "registered_seconds": reconnect_secs, "first_ack_seconds": first_ack_secs,
        "half_acked_seconds": half_acked_secs, "all_acked_seconds": all_acked_secs,
        "slot_entries": entries, "retries": retries,
    });
    report.set("results", results);
    Ok(report)
}
