//! The externally visible result of a simulation run, without the details that depend on timing.
//!
//! A scenario with scripted clients and no faults must give the same result in two simulators: `sim`, which simulates
//! the runtime, and `sim-runtime`, which uses the production networking code. A scripted client sends a fixed number of
//! messages.
//!
//! The comparison includes:
//!
//! - the CONNACK reason codes of each user and the SENDACK reason codes of each message;
//! - the stored messages of each channel, in order per sender (and in total order if the scripted senders take turns);
//! - the messages that clients read from each channel at the end of the run;
//! - the messages that each user received, and for each message the highest number of times that one connection
//!   received it.
//!
//! The comparison excludes:
//!
//! - seqs and message IDs, because timing decides the order of concurrent senders;
//! - timestamps;
//! - which of a user's connections received a message;
//! - retransmitted RECVs and repeated SENDACKs.

use crate::history::payloads::{payload, tag};
use crate::history::{Event, History};
use crate::scenario::Scenario;
use std::collections::{BTreeMap, BTreeSet};
use wukong_api::api::{ApiRequest, ApiResponse};
use wukong_api::store::Record;

/// The kinds of compared data, in comparison order. Causes come before their effects, so the first difference that is
/// found is the most useful one to report.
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

/// The timing-independent result of a run, as lists of text entries by category and subject (user, message or channel).
///
/// The view is empty if no client population of the scenario sets `scripted_sends`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ExternalView(BTreeMap<(Category, String), Vec<String>>);

impl ExternalView {
    /// Builds the view of a finished run from its history and its final channel logs (indexed like
    /// `History::channels`).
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
        // The result of a read that is concurrent with writes depends on timing. Compare only the reads of the recovery
        // phase (the last part of the run), which see all messages.
        let recovery_start =
            h.events.iter().find(|(_, event)| *event == Event::RecoveryStarted).map_or(u64::MAX, |(at, _)| *at);
        for call in h.calls.iter().filter(|c| c.started > recovery_start) {
            let (ApiRequest::MessageSync(request), Some(ApiResponse::Messages(page))) = (&call.request, &call.response)
            else {
                continue;
            };
            let name = format!("{} by {}", h.show_channel(call.acked_seqs[0].0), request.actor.login_uid());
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

    /// Adds the messages in `records` to one list per sender. If the senders take turns (`alternate`), also adds them
    /// to a list for all senders.
    ///
    /// A message that is unchanged since it was sent appears as its `client_msg_no`. Any other message is printed in
    /// full.
    fn add_records(&mut self, h: &History, alternate: bool, category: Category, name: &str, records: &[Record]) {
        for record in records {
            let known = tag(&record.payload).and_then(|i| Some((i, h.intents.get(i as usize)?)));
            let intact = known.is_some_and(|(i, known)| {
                record.payload == payload(i, known.bytes)[..] && record.client_msg_no == known.msg_no
            });
            let entry = if intact { record.client_msg_no.to_string() } else { format!("{record:?}") };
            if alternate {
                self.add(category, format!("{name}, all senders"), entry.clone());
            }
            self.add(category, format!("{name}, sender {}", record.from_uid), entry);
        }
    }

    /// Returns the total number of entries in the view.
    #[must_use]
    pub fn entry_count(&self) -> u64 {
        self.0.values().map(|list| list.len() as u64).sum()
    }

    /// Describes the first difference from `other`, or returns `None` if the views are equal.
    ///
    /// `names` holds the labels of `self` and `other` to use in the description.
    #[must_use]
    pub fn first_difference(&self, other: &Self, names: [&str; 2]) -> Option<String> {
        let empty = Vec::new();
        let keys: BTreeSet<_> = self.0.keys().chain(other.0.keys()).collect();
        keys.into_iter().find_map(|key| {
            let left = self.0.get(key).unwrap_or(&empty);
            let right = other.0.get(key).unwrap_or(&empty);
            let at = (0..left.len().max(right.len())).find(|i| left.get(*i) != right.get(*i))?;
            let show = |list: &[String]| list.get(at).map_or_else(|| "no entry".to_owned(), Clone::clone);
            let category = key.0.label();
            let subject = &key.1;
            let left = show(left);
            let right = show(right);
            Some(format!("{category} {subject}, entry {}: {left} in {}, {right} in {}", at + 1, names[0], names[1]))
        })
    }
}
