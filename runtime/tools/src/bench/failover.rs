//! Workload `failover`: a node with many connections and active channels is killed, and the others take over.

use std::net::SocketAddr;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::{Duration, Instant};

use serde_json::json;
use wukong_client::{Event, Outgoing};
use wukong_proto::{Flags, ReasonCode, Text};

use super::args::Args;
use super::login::Pace;
use super::message::Messages;
use super::net::{Net, What};
use super::report::Report;
use super::self_host::SelfHost;
use super::server::Counters;
use super::target::Target;

/// Logins under way at a time after the death.
const IN_FLIGHT: usize = 256;
/// For one message in each channel.
const ROUND_MAX: Duration = Duration::from_secs(120);
/// Before messages that were refused for now are sent again.
const PAUSE: Duration = Duration::from_millis(100);
const GROUP: u8 = 2;

/// Connections at a node that stays, which write to the groups by turns.
struct Writers<'a> {
    net: Net,
    groups: Vec<Text>,
    messages: &'a Messages,
    payload: Vec<u8>,
    /// Messages that were refused for now, and sent again.
    repeated: u64,
}

impl Writers<'_> {
    fn send(&mut self, group: usize, seq: u64) -> Result<(), String> {
        self.messages.payload(group as u32, seq, &mut self.payload);
        let message = Outgoing {
            client_seq: group as u32 + 1,
            client_msg_no: &self.messages.name(group as u32, seq),
            channel_id: &self.groups[group],
            channel_type: GROUP,
            flags: Flags::RED_DOT,
            payload: &self.payload,
        };
        self.net.send(group % self.net.count(), &message).map_err(|e| e.to_string())
    }

    /// Sends the message `seq` to all groups at once. Returns when each was acknowledged, earliest first.
    fn round(&mut self, seq: u64, report: &mut Report) -> Result<Vec<Instant>, String> {
        let (begin, mut acked, mut happened) = (Instant::now(), Vec::new(), Vec::new());
        let (mut due, mut due_at): (Vec<usize>, _) = ((0..self.groups.len()).collect(), begin);
        while acked.len() < self.groups.len() {
            if begin.elapsed() > ROUND_MAX {
                return Err(format!(
                    "{} of {} channels took a message in {ROUND_MAX:?}",
                    acked.len(),
                    self.groups.len()
                ));
            }
            if due_at <= Instant::now() {
                due.drain(..).try_for_each(|group| self.send(group, seq))?;
                due_at = Instant::now() + PAUSE;
            }
            self.net.flush();
            self.net.poll(PAUSE, &mut happened).map_err(|e| format!("epoll: {e}"))?;
            for event in happened.drain(..) {
                let ack = match event.what {
                    What::Event(Event::SendAck(ack)) => ack,
                    What::Event(_) => continue,
                    What::Lost(why) => return Err(format!("a writer at a node that stays: {why}")),
                };
                if matches!(ack.reason, ReasonCode::RATE_LIMIT | ReasonCode::SYSTEM_ERROR) {
                    self.repeated += 1;
                    due.extend((ack.client_seq as usize).checked_sub(1).filter(|group| *group < self.groups.len()));
                    continue;
                }
                if ack.reason != ReasonCode::SUCCESS || ack.message_seq != seq {
                    report.flaw("wrong SENDACK", 1, format!("{ack:?}, expected seq {seq}"));
                }
                acked.push(event.at);
            }
        }
        Ok(acked)
    }
}

/// So many names whose slots the node with this address leads. A group lies in the slot of a user of the same name.
fn led_at(target: &Target, node: SocketAddr, prefix: &str, count: usize) -> Result<Vec<String>, String> {
    let nodes = target.nodes.as_ref().ok_or("failover needs --nodes 3")?;
    // Twice as many as an even spread would need, and some more for small counts.
    let names: Vec<String> = (0..2 * nodes.http.len() * (count + 32)).map(|i| format!("{prefix}{i:06}")).collect();
    let routes = nodes.route(&target.api("failover")?, &names.iter().map(String::as_str).collect::<Vec<_>>())?;
    let led: Vec<String> = names.into_iter().zip(routes).filter(|(_, at)| *at == node).map(|(name, _)| name).collect();
    led.get(..count).map(<[String]>::to_vec).ok_or_else(|| format!("the node at {node} leads too few slots"))
}

/// Makes the groups that `victim` leads, each of a writer and one of `users`, and connects the writers.
fn writers<'a>(
    args: &Args,
    target: &Target,
    messages: &'a Messages,
    victim: SocketAddr,
    users: &[String],
) -> Result<Writers<'a>, String> {
    let uids = led_at(target, target.addr, &format!("d{}w", messages.run()), args.senders)?;
    let names = led_at(target, victim, &format!("d{}g", messages.run()), args.channels())?;
    let members = uids.iter().cycle().zip(users.iter().cycle()).map(|(writer, user)| vec![&**writer, &**user]);
    let groups: Vec<_> = names.iter().zip(members).map(|(name, members)| (name.clone(), GROUP, members)).collect();
    target.make_groups(&groups)?;
    let net = Target { nodes: None, ..target.clone() }.log_in_all(&uids)?;
    let groups = names.into_iter().map(Text::from).collect();
    Ok(Writers { net, groups, messages, payload: vec![0; args.payload], repeated: 0 })
}

/// What the clients of the node that dies come to.
struct Back {
    /// When the last login was answered.
    at: Instant,
    refused: u64,
}

/// The users, on a thread of their own. They say when they are at `first`, go to `others` at the word, and stay until `words` is dropped.
fn users(
    [first, others]: [&Target; 2],
    (uids, token): (&[String], &str),
    there: Sender<()>,
    words: &Receiver<()>,
) -> Result<Back, String> {
    let connected = first.log_in(first.logins(uids, token))?;
    let _ = there.send(());
    words.recv().map_err(|_| "the node was not killed")?;
    drop(connected);
    let entered = others.enter(others.logins(uids, token), Pace::InFlight(IN_FLIGHT), &mut |_| Ok(()))?;
    let back = Back { at: Instant::now(), refused: uids.len() as u64 - entered.latency.len() };
    let _ = words.recv();
    Ok(back)
}

/// What the channels come to.
struct Taken {
    died: Instant,
    acked: Vec<Instant>,
    /// Counters of the nodes that stay, just before the death.
    before: Counters,
}

fn counters(target: &Target) -> Result<Counters, String> {
    target.metrics().as_deref().and_then(Counters::read).ok_or_else(|| "a node that stays has no metrics".into())
}

/// Makes all channels active, kills their node, tells the users, and writes to each channel once more.
fn strike(
    writers: &mut Writers<'_>,
    victim: &mut SelfHost,
    others: &Target,
    word: Sender<()>,
    report: &mut Report,
) -> Result<Taken, String> {
    // The first message makes a channel. The second leaves all of them active at once.
    writers.round(1, report)?;
    writers.round(2, report)?;
    eprintln!("their node is killed");
    let (before, died) = (counters(others)?, Instant::now());
    writers.repeated = 0;
    victim.kill()?;
    let _ = word.send(());
    Ok(Taken { died, before, acked: writers.round(3, report)? })
}

/// Connects `--conns` users to `victim`, has it lead `--channels` active groups, and kills it. Then the users connect to the other nodes
/// while each group is sent a message.
///
/// # Errors
/// No run took place, or the others did not take over.
pub fn run(args: &Args, target: &Target, messages: &Messages, victim: &mut SelfHost) -> Result<Report, String> {
    let mut report = Report::new("failover");
    let addr = if args.ws { victim.ws } else { victim.tcp };
    let first = Target { addr, nodes: None, ..target.clone() };
    let others = Target { nodes: target.nodes.as_ref().map(|nodes| nodes.without(addr)), ..target.clone() };
    let uids: Vec<String> = (0..args.conns).map(|i| format!("d{}u{i:06}", messages.run())).collect();
    eprintln!("{} groups are made, and {} users connect", args.channels(), uids.len());
    let token = target.set_tokens(&uids)?;
    let mut writers = writers(args, target, messages, addr, &uids)?;

    let ((there, are_there), (word, words)) = (channel(), channel());
    let (targets, logins) = ([&first, &others], (&uids[..], &token[..]));
    let (back, taken) = std::thread::scope(|scope| {
        let back = scope.spawn(move || users(targets, logins, there, &words));
        let taken = are_there.recv().ok().map(|()| strike(&mut writers, victim, &others, word, &mut report));
        (back.join(), taken)
    });
    let (taken, back) = (taken.transpose()?, back.map_err(|_| "the users' thread panicked")??);
    let Taken { died, acked, before } = taken.ok_or("the users did not get in")?;
    let entries = counters(&others)?.since(&before).get("wukongim_slot_entries_total").copied().unwrap_or(0.0);
    victim.restart(true, None)?;

    if back.refused > 0 {
        report.flaw("no login", back.refused, format!("{} of {} users did not come back", back.refused, uids.len()));
    }
    let times = [back.at, acked[0], acked[acked.len() / 2], acked[acked.len() - 1]];
    let ([registered, one, half, all], repeated) = (times.map(|at| (at - died).as_secs_f64()), writers.repeated);
    report.row("killed", format!("a node with {} connections that led {} active channels", uids.len(), acked.len()));
    report.row("users", format!("all registered again after {registered:.2} s, {IN_FLIGHT} at a time (closed loop)"));
    report.row("channels", format!("a message was taken by one after {one:.2} s, half {half:.2} s, all {all:.2} s"));
    report.row("meanwhile", format!("{entries} entries of slots; {repeated} messages were refused and sent again"));
    let figures = json!({
        "registered_seconds": registered, "first_ack_seconds": one, "half_acked_seconds": half,
        "all_acked_seconds": all, "slot_entries": entries, "repeated": repeated,
    });
    report.set("figures", figures);
    Ok(report)
}
