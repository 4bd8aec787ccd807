//! What a run looks like from outside, without what timing decides: the same scripts without faults give the same, whoever runs
//! the shards.
//!
//! Compared are, for every user, how its connections were greeted and how each of its messages was answered; for every channel
//! what is stored of each sender, in the sender's order, and the whole order when the scripts have turns; what readers of a channel
//! were given; and who received what how often on one connection, over all connections of a user. Not compared: seqs and ids
//! (who comes first of several senders is a matter of timing), timestamps, which connection of a user received something,
//! repetitions of RECVs and of SENDACKs.

use crate::history::payloads::{payload, tag};
use crate::history::{Event, History};
use crate::scenario::Scenario;
use std::collections::{BTreeMap, BTreeSet};
use wukong_api::api::{ApiRequest, ApiResponse};
use wukong_api::store::Record;

/// What is compared, in this order: the first difference is then the nearest to its cause.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Category {
    ConnAcks,
    SendAcks,
    Stored,
    Read,
    Received,
}

impl Category {
    const fn label(self) -> &'static str {
        match self {
            Self::ConnAcks => "reasons of CONNACKs for",
            Self::SendAcks => "reasons of SENDACKs for",
            Self::Stored => "stored in",
            Self::Read => "read of",
            Self::Received => "received by",
        }
    }
}

/// See the module. Empty when there are no scripts.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ExternalView(BTreeMap<(Category, String), Vec<String>>);

impl ExternalView {
    /// Of a run that is over, with the logs that it left.
    #[must_use]
    pub fn new(sc: &Scenario, h: &History, logs: &[Vec<Record>]) -> Self {
        let mut view = Self::default();
        if sc.populations.iter().all(|p| p.scripted_sends == 0) {
            return view;
        }
        let alternate = sc.populations.iter().any(|p| p.alternate);
        view.add_events(h);
        for (channel, log) in (0..).zip(logs) {
            view.add_records(h, alternate, Category::Stored, &h.show_channel(channel), log);
        }
        // Reads while others write see more or less; those of the end see all.
        let recovery_start =
            h.events.iter().find(|(_, event)| *event == Event::RecoveryStarted).map_or(u64::MAX, |(at, _)| *at);
        for call in h.calls.iter().filter(|c| c.started > recovery_start) {
            let (ApiRequest::MessageSync(request), Some(ApiResponse::Messages(page))) = (&call.request, &call.response)
            else {
                continue;
            };
            let name = format!("{} by {}", h.show_channel(call.bounds[0].0), request.login_uid);
            view.add_records(h, alternate, Category::Read, &name, &page.messages);
        }
        view
    }

    fn add_events(&mut self, h: &History) {
        let mut received: BTreeMap<(u32, u32), u64> = BTreeMap::new();
        let uid = |conn: u32| h.users[h.conns[conn as usize].user as usize].to_string();
        let msg_no = |intent: u32| &h.intents[intent as usize].msg_no;
        for (_, event) in &h.events {
            match *event {
                Event::Connack { conn, reason } => self.add(Category::ConnAcks, uid(conn), reason.to_string()),
                Event::AckOut { conn, intent, reason, .. } => {
                    self.add(Category::SendAcks, format!("{} of {}", msg_no(intent), uid(conn)), reason.to_string());
                }
                Event::RecvOut { conn, intent, dup: false, .. } => {
                    let count = received.entry((conn, intent)).or_default();
                    *count += 1;
                    let entry = format!("{} ({count})", msg_no(intent));
                    self.add(Category::Received, uid(conn), entry);
                }
                _ => {}
            }
        }
        for entries in self.0.values_mut() {
            entries.sort();
            entries.dedup();
        }
    }

    fn add(&mut self, category: Category, subject: String, entry: String) {
        self.0.entry((category, subject)).or_default().push(entry);
    }

    fn add_records(&mut self, h: &History, alternate: bool, category: Category, name: &str, records: &[Record]) {
        for record in records {
            let known = tag(&record.payload).and_then(|i| Some((i, h.intents.get(i as usize)?)));
            let intact = known.is_some_and(|(i, known)| {
                record.payload == payload(i, known.bytes)[..] && record.client_msg_no == known.msg_no
            });
            let entry = if intact { record.client_msg_no.to_string() } else { format!("{record:?}") };
            if alternate {
                self.add(category, format!("{name}, in all"), entry.clone());
            }
            self.add(category, format!("{name}, of {}", record.from_uid), entry);
        }
    }

    /// Facts that can be compared.
    #[must_use]
    pub fn entry_count(&self) -> u64 {
        self.0.values().map(|list| list.len() as u64).sum()
    }

    /// The first difference, if there is one, in words.
    #[must_use]
    pub fn first_difference(&self, other: &Self, names: [&str; 2]) -> Option<String> {
        let empty = Vec::new();
        let keys: BTreeSet<_> = self.0.keys().chain(other.0.keys()).collect();
        keys.into_iter().find_map(|key| {
            let (left, right) = (self.0.get(key).unwrap_or(&empty), other.0.get(key).unwrap_or(&empty));
            let at = (0..left.len().max(right.len())).find(|i| left.get(*i) != right.get(*i))?;
            let show = |list: &[String]| list.get(at).map_or_else(|| "nothing more".to_owned(), Clone::clone);
            let (category, subject) = (key.0.label(), &key.1);
            let (left, right) = (show(left), show(right));
            Some(format!("{category} {subject}, number {}: {left} in {}, {right} in {}", at + 1, names[0], names[1]))
        })
    }
}
