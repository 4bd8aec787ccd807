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
use wukong_api::api::{ApiAnswer, ApiRequest};
use wukong_api::store::Record;

/// What is compared, in this order: the first difference is then the nearest to its cause.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Kind {
    Greetings,
    Answers,
    Stored,
    Read,
    Received,
}

impl Kind {
    const fn words(self) -> &'static str {
        match self {
            Self::Greetings => "reasons of CONNACKs for",
            Self::Answers => "reasons of SENDACKs for",
            Self::Stored => "stored in",
            Self::Read => "read of",
            Self::Received => "received by",
        }
    }
}

/// See the module. Empty when there are no scripts.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct External(BTreeMap<(Kind, String), Vec<String>>);

impl External {
    /// Of a run that is over, with the logs that it left.
    #[must_use]
    pub fn of(sc: &Scenario, h: &History, logs: &[Vec<Record>]) -> Self {
        let mut it = Self::default();
        if sc.populations.iter().all(|p| p.sends == 0) {
            return it;
        }
        let turns = sc.populations.iter().any(|p| p.turns);
        it.add_events(h);
        for (channel, log) in (0..).zip(logs) {
            it.add_records(h, turns, Kind::Stored, &h.show_channel(channel), log);
        }
        // Reads while others write see more or less; those of the end see all.
        let quiet = h.events.iter().find(|(_, event)| *event == Event::Quiet).map_or(u64::MAX, |(at, _)| *at);
        for call in h.calls.iter().filter(|c| c.began > quiet) {
            let (ApiRequest::MessageSync(asked), Some(ApiAnswer::Messages(page))) = (&call.request, &call.answer)
            else {
                continue;
            };
            let name = format!("{} by {}", h.show_channel(call.bounds[0].0), asked.login_uid);
            it.add_records(h, turns, Kind::Read, &name, &page.messages);
        }
        it
    }

    fn add_events(&mut self, h: &History) {
        let mut received: BTreeMap<(u32, u32), u64> = BTreeMap::new();
        let uid = |link: u32| h.users[h.links[link as usize].user as usize].to_string();
        let no = |intent: u32| &h.intents[intent as usize].no;
        for (_, event) in &h.events {
            match *event {
                Event::Connack { link, reason } => self.add(Kind::Greetings, uid(link), reason.to_string()),
                Event::AckOut { link, intent, reason, .. } => {
                    self.add(Kind::Answers, format!("{} of {}", no(intent), uid(link)), reason.to_string());
                }
                Event::RecvOut { link, intent, dup: false, .. } => {
                    let times = received.entry((link, intent)).or_default();
                    *times += 1;
                    let what = format!("{} ({times})", no(intent));
                    self.add(Kind::Received, uid(link), what);
                }
                _ => {}
            }
        }
        for of in self.0.values_mut() {
            of.sort();
            of.dedup();
        }
    }

    fn add(&mut self, kind: Kind, of: String, what: String) {
        self.0.entry((kind, of)).or_default().push(what);
    }

    fn add_records(&mut self, h: &History, turns: bool, kind: Kind, name: &str, records: &[Record]) {
        for record in records {
            let known = tag(&record.payload).and_then(|i| Some((i, h.intents.get(i as usize)?)));
            let whole = known.is_some_and(|(i, known)| {
                record.payload == payload(i, known.bytes)[..] && record.client_msg_no == known.no
            });
            let what = if whole { record.client_msg_no.to_string() } else { format!("{record:?}") };
            if turns {
                self.add(kind, format!("{name}, in all"), what.clone());
            }
            self.add(kind, format!("{name}, of {}", record.from_uid), what);
        }
    }

    /// Facts that can be compared.
    #[must_use]
    pub fn facts(&self) -> u64 {
        self.0.values().map(|list| list.len() as u64).sum()
    }

    /// The first difference, if there is one, in words.
    #[must_use]
    pub fn difference(&self, other: &Self, names: [&str; 2]) -> Option<String> {
        let none = Vec::new();
        let keys: BTreeSet<_> = self.0.keys().chain(other.0.keys()).collect();
        keys.into_iter().find_map(|key| {
            let (one, two) = (self.0.get(key).unwrap_or(&none), other.0.get(key).unwrap_or(&none));
            let at = (0..one.len().max(two.len())).find(|i| one.get(*i) != two.get(*i))?;
            let show = |list: &[String]| list.get(at).map_or_else(|| "nothing more".to_owned(), Clone::clone);
            let (kind, of) = (key.0.words(), &key.1);
            let (one, two) = (show(one), show(two));
            Some(format!("{kind} {of}, number {}: {one} in {}, {two} in {}", at + 1, names[0], names[1]))
        })
    }
}
