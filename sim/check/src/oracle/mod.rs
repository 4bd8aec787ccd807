//! Guarantees, one file each: pure functions over a history and the logs that the disk held at the end.
//! A timeout or a lost connection means "unknown", never "did not happen".

mod accounts;
mod acks;
mod audience;
mod batch;
mod bypass;
mod bystanders;
mod calls;
mod canonical;
mod comeback;
mod commands;
mod conversations;
mod cursors;
mod deleted;
mod delivery;
mod disband;
mod durable;
mod echo;
mod events;
mod farewell;
mod fifo;
mod forwards;
mod found;
mod halt;
mod hooks;
mod idempotent;
mod idle;
mod ids;
mod isolation;
mod kick;
mod lagging;
mod lists;
mod log;
mod majority;
mod members;
mod neighbours;
mod once;
mod online;
mod order;
pub mod pages;
mod presence;
mod progress;
mod prompt;
mod recovery;
mod refusal;
mod retry;
mod rows;
mod served;
mod session;
mod space;
mod stop;
mod transient;
mod view;
pub mod window;

use crate::history::model::Maybe;
use crate::history::{Event, History, IntentIx, LinkIx, UserIx, Violation};
use std::collections::BTreeMap;
use wukong_api::api::{ApiAnswer, ApiRequest};
use wukong_api::store::Record;

/// The log of each channel, by index, as the disk held it in the end.
pub type Logs = [Vec<Record>];

/// Looks for a violation; the number of things it could judge otherwise.
pub type Check = fn(&History, &Logs) -> Result<u64, Violation>;

/// Every oracle by name.
pub const ALL: [(&str, Check); 54] = [
    ("durable", durable::check),
    ("log", log::check),
    ("once", once::check),
    ("idempotent", idempotent::check),
    ("ids", ids::check),
    ("acks", acks::check),
    ("refusal", refusal::check),
    ("echo", echo::check),
    ("order", order::check),
    ("view", view::check),
    ("retry", retry::check),
    ("delivery", delivery::check),
    ("prompt", prompt::check),
    ("lagging", lagging::check),
    ("comeback", comeback::check),
    ("neighbours", neighbours::check),
    ("session", session::check),
    ("halt", halt::check),
    ("stop", stop::check),
    ("calls", calls::check),
    ("space", space::check),
    ("window", window::check),
    ("bypass", bypass::check),
    ("disband", disband::check),
    ("members", members::check),
    ("audience", audience::check),
    ("transient", transient::check),
    ("isolation", isolation::check),
    ("kick", kick::check),
    ("farewell", farewell::check),
    ("idle", idle::check),
    ("cursors", cursors::check),
    ("rows", rows::check),
    ("recovery", recovery::check),
    ("commands", commands::check),
    ("fifo", fifo::check),
    ("canonical", canonical::check),
    ("progress", progress::check),
    ("lists", lists::check),
    ("pages", pages::check),
    ("online", online::check),
    ("accounts", accounts::check),
    ("batch", batch::check),
    ("found", found::check),
    ("conversations", conversations::check),
    ("events", events::check),
    ("deleted", deleted::check),
    ("notify", hooks::notify::check),
    ("offline", hooks::offline::check),
    ("status", hooks::status::check),
    ("streams", hooks::streams::check),
    ("letters", hooks::letters::check),
    ("checks", hooks::checks::check),
    ("unhindered", hooks::unhindered::check),
];

/// Those of clusters, each with the number of nodes that it takes.
const OF_CLUSTERS: [(usize, (&str, Check)); 5] = [
    (2, ("forwards", forwards::check)),
    (2, ("served", served::check)),
    (2, ("minority", majority::closes)),
    (2, ("majority", majority::leads)),
    (3, ("bystanders", bystanders::check)),
];

/// The oracle that found a violation; none if the world did while it ran.
#[must_use]
pub fn finder(violation: &Violation) -> Option<&str> {
    Some(violation.what.strip_prefix('[')?.split_once(']')?.0)
}

/// Longer silences of a connection are noted.
pub const SILENT: u64 = wukong_api::limits::IDLE.as_nanos() as u64;

/// Judges a run: all violations, at most one per oracle, and how much each had to judge.
#[must_use]
pub fn judge(history: &History, logs: &Logs) -> (Vec<Violation>, Vec<(&'static str, u64)>) {
    let (mut violations, mut judged) = (Vec::new(), Vec::new());
    let more = OF_CLUSTERS.into_iter().filter(|(nodes, _)| history.nodes >= *nodes).map(|(_, oracle)| oracle);
    for (name, check) in ALL.iter().copied().chain(more) {
        match check(history, logs) {
            Ok(n) => judged.push((name, n)),
            Err(v) => violations.push(Violation { what: format!("[{name}] {}", v.what), ..v }),
        }
    }
    violations.sort_by_key(|v| v.at);
    (violations, judged)
}

fn broken<T>(invariant: &'static str, at: u64, what: String) -> Result<T, Violation> {
    Err(Violation { invariant, at, what })
}

/// One judgement of a message: on a connection, or by a call that waits for it.
struct Judged {
    intent: IntentIx,
    /// It was judged within this span, ns.
    from: u64,
    to: u64,
    /// None: the answer never came.
    reason: Option<u8>,
    id: i64,
    seq: u64,
    link: Option<LinkIx>,
}

/// Every judgement of the run. Of several SENDs of one intent on a connection an answer belongs to its own, or to the one before.
fn judgements(h: &History) -> Vec<Judged> {
    let mut asked: BTreeMap<(LinkIx, IntentIx), (Vec<u64>, usize)> = BTreeMap::new();
    let mut out = Vec::new();
    for (at, event) in &h.events {
        match *event {
            Event::SendIn { link, intent } => asked.entry((link, intent)).or_default().0.push(*at),
            Event::AckOut { link, intent, reason, id, seq, .. } => {
                let (times, answered) = asked.entry((link, intent)).or_default();
                let from = times.get(answered.saturating_sub(1)).copied().unwrap_or(0);
                *answered += 1;
                out.push(Judged { intent, from, to: *at, reason: Some(reason), id, seq, link: Some(link) });
            }
            _ => {}
        }
    }
    for ((link, intent), (times, answered)) in asked {
        let open = times.iter().skip(answered);
        let unanswered =
            |from: &u64| Judged { intent, from: *from, to: u64::MAX, reason: None, id: 0, seq: 0, link: Some(link) };
        out.extend(open.map(unanswered));
    }
    for call in &h.calls {
        let (Some(intent), ApiRequest::Send(q)) = (call.intent, &call.request) else { continue };
        let known = match &call.answer {
            Some(ApiAnswer::Sent(s)) if q.wait || q.check || !(q.channel_id.is_empty() || q.subscribers.is_empty()) => {
                Some((s.reason.0, s.message_id, s.seq))
            }
            _ => None,
        };
        let (reason, id, seq) = known.map_or((None, 0, 0), |(r, i, s)| (Some(r), i, s));
        let to = if reason.is_some() { call.ended.unwrap_or(u64::MAX) } else { u64::MAX };
        out.push(Judged { intent, from: call.began, to, reason, id, seq, link: None });
    }
    out
}

/// When each intent was first read, on any connection or by any call.
fn first_read(h: &History) -> Vec<u64> {
    let mut first = vec![u64::MAX; h.intents.len()];
    for (at, event) in &h.events {
        if let Event::SendIn { intent, .. } = event {
            let f = &mut first[*intent as usize];
            *f = (*f).min(*at);
        }
    }
    for call in &h.calls {
        if let Some(intent) = call.intent {
            let batch = h.intents[intent as usize].batch.max(1);
            for f in &mut first[intent as usize..(intent + batch) as usize] {
                *f = (*f).min(call.began);
            }
        }
    }
    first
}

/// Who a message is for: those it names, or whoever may be in its channel within the span.
fn recipient(h: &History, intent: IntentIx, user: UserIx, from: u64, to: u64) -> Maybe {
    let i = &h.intents[intent as usize];
    match i.channel {
        _ if !i.only.is_empty() => Maybe::is(i.only.contains(&user)),
        Some(c) => h.model().receives(h, c, user, from, to),
        None => Maybe::NO,
    }
}

/// The connections of each user.
struct LinksByUser(Vec<Vec<LinkIx>>);

impl LinksByUser {
    fn of(h: &History) -> Self {
        let mut all = vec![Vec::new(); h.users.len()];
        (0..).zip(&h.links).for_each(|(link, l)| all[l.user as usize].push(link));
        Self(all)
    }

    /// In order, those of everybody whom [`recipient`] does not rule out at once.
    fn candidates(&self, h: &History, intent: IntentIx) -> Vec<LinkIx> {
        let i = &h.intents[intent as usize];
        let pair = i.channel.filter(|_| i.only.is_empty()).and_then(|c| h.channels[h.origin(c) as usize].pair());
        let Some(pair) = pair else { return (0..h.links.len() as LinkIx).collect() };
        let mut all: Vec<LinkIx> = pair.iter().flat_map(|user| &self.0[*user as usize]).copied().collect();
        all.sort_unstable();
        all.dedup();
        all
    }
}

/// When each connection began to be served, and when it ended.
struct Spans {
    connected: Vec<Option<u64>>,
    ended: Vec<Option<u64>>,
    frozen: Vec<bool>,
}

fn spans(h: &History) -> Spans {
    let n = h.links.len();
    let mut s = Spans { connected: vec![None; n], ended: vec![None; n], frozen: vec![false; n] };
    for (at, event) in &h.events {
        match *event {
            Event::Connack { link, reason: 1 } => s.connected[link as usize] = Some(*at),
            Event::CloseOut { link, .. } | Event::Broken { link } => {
                s.ended[link as usize].get_or_insert(*at);
            }
            Event::Frozen { link, on: true } => s.frozen[link as usize] = true,
            _ => {}
        }
    }
    s
}

/// Links of the process that ends at the last crash or still runs are compared by their end only.
fn open_at(s: &Spans, link: LinkIx, at: u64) -> bool {
    s.ended[link as usize].is_none_or(|end| end > at)
}

#[cfg(test)]
pub(crate) mod synthetic {
    //! Histories made by hand.

    use super::*;
    use crate::clock::SEC;
    use crate::history::{Call, ChannelIx, Intent, LinkInfo, Wrongs};
    use bytes::Bytes;
    use wukong_api::api::ListChange;
    use wukong_api::ids::ChannelKey;
    use wukong_api::store::lists::List;
    use wukong_proto::Text;

    /// Two users, one channel, two connections (0 of the sender, 1 of the receiver), three messages.
    pub fn history(events: &[(u64, Event)]) -> History {
        let mut h = History::default();
        let (a, b) = (h.user("a"), h.user("b"));
        let channel = h.channel(a, b);
        for user in [a, b] {
            h.links.push(LinkInfo { device: user, user, version: 5, incarnation: 1, ..LinkInfo::default() });
        }
        for i in 0..3 {
            h.intents.push(Intent {
                from: a,
                device: 0,
                channel: Some(channel),
                client_seq: i + 1,
                no: Text::from(format!("m{i}")),
                bytes: 8,
                ..Intent::default()
            });
        }
        h.events = vec![(0, Event::Connack { link: 0, reason: 1 }), (0, Event::Connack { link: 1, reason: 1 })];
        h.events.extend(events.iter().map(|(s, e)| (s * SEC, *e)));
        h
    }

    /// A group `g` of which both are members from the first second on; its channel.
    pub fn group(h: &mut History) -> ChannelIx {
        let key = ChannelKey { id: Text::from("g"), kind: 2 };
        let channel = h.place(key, Vec::new());
        let uids = vec![Text::from("a"), Text::from("b")];
        members(h, 0, 1, ListChange::Add(uids));
        for i in &mut h.intents {
            i.channel = Some(channel);
        }
        channel
    }

    /// A change of the members of `g` that was answered; times are seconds.
    pub fn members(h: &mut History, began: u64, ended: u64, change: ListChange) {
        let channel = ChannelKey { id: Text::from("g"), kind: 2 };
        call(h, began, ended, ApiRequest::ChangeList { channel, list: List::Members, change }, ApiAnswer::Done);
    }

    pub fn call(h: &mut History, began: u64, ended: u64, request: ApiRequest, answer: ApiAnswer) {
        h.calls.push(Call::answered(request, began * SEC, ended * SEC, answer));
    }

    /// The same as `good` and `bad`, of a history that was worked on.
    pub fn fine(check: Check, h: &History, logs: &Logs) {
        assert!(check(h, logs).unwrap() > 0, "vacuous");
    }

    pub fn broken_by(check: Check, h: &History, logs: &Logs, invariant: &str) {
        let v = check(h, logs).unwrap_err();
        assert_eq!(v.invariant, invariant, "{}", v.what);
    }

    /// The log that holds messages 0, 1, … in order.
    pub fn log(n: u64) -> Vec<Vec<Record>> {
        vec![(0..n).map(record).collect()]
    }

    pub fn record(i: u64) -> Record {
        Record {
            seq: i + 1,
            message_id: 100 + i as i64,
            from_uid: Text::from("a"),
            client_msg_no: Text::from(format!("m{i}")),
            payload: Bytes::from(format!("{i:08x}")),
            ..Record::default()
        }
    }

    pub fn ack(intent: u32, seq: u64) -> Event {
        Event::AckOut { link: 0, intent, id: 99 + seq as i64, seq, reason: 1, wrong: Wrongs::default() }
    }

    pub fn recv(intent: u32, seq: u64) -> Event {
        let id = 99 + seq as i64;
        Event::RecvOut { link: 1, channel: 0, seq, id, intent, dup: false, wrong: Wrongs::default() }
    }

    pub fn stored(intent: u32, seq: u64) -> Event {
        Event::Stored { channel: 0, seq, intent, id: 99 + seq as i64, node: 0 }
    }

    pub fn send(intent: u32) -> Event {
        Event::SendIn { link: 0, intent }
    }

    pub fn good(check: Check, events: &[(u64, Event)], rows: u64) {
        assert!(check(&history(events), &log(rows)).unwrap() > 0, "vacuous");
    }

    pub fn bad(check: Check, events: &[(u64, Event)], rows: u64, invariant: &str) {
        let v = check(&history(events), &log(rows)).unwrap_err();
        assert_eq!(v.invariant, invariant, "{}", v.what);
    }
}
