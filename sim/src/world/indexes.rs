//! The rows of a disk agree with each other whenever it is looked at: indexes name what is in the logs, and nothing else.

use super::World;
use super::truth::{head_of, heads, log_of_key};
use crate::machine::Machine;
use bytes::Bytes;
use std::collections::BTreeMap;
use wukong_core::ids::{ChannelNo, SlotId, slot_of};
use wukong_core::store::rows::{Counter, DedupRow, Format, Place};
use wukong_core::store::{Family, keys};

/// What a sender has in a log.
#[derive(Debug, Default)]
struct Sent {
    seqs: Vec<u64>,
    /// The last one that their row has to know: what is above the head row's commit index is read again by whoever takes it up.
    known: u64,
}

/// Why a row has to be there.
struct Origin<'a> {
    kind: &'static str,
    channel: &'a str,
    seq: u64,
}

impl std::fmt::Display for Origin<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} of {} seq {}", self.kind, self.channel, self.seq)
    }
}

impl<M: Machine> World<M> {
    /// In the end, and at each crash.
    pub fn check_all_indexes(&mut self) {
        (0..self.nodes.len()).for_each(|n| self.check_indexes(n));
    }

    pub(super) fn check_indexes(&mut self, n: usize) {
        if !self.mode.oracles {
            return;
        }
        match self.wrong_index(n) {
            Ok(rows) => *self.seen.hits.entry("index rows judged").or_default() += rows,
            Err(what) => self.violation("INDEX", format!("n{n} {what}")),
        }
    }

    /// The log of this row is on its way out.
    fn index_is_doomed(&self, n: usize, key: &Bytes, value: &Bytes) -> bool {
        let slot = SlotId(u16::from_be_bytes([key[0], key[1]]));
        let no = if key[2] == keys::table::MESSAGE_ID {
            Place::decode(value).map_or(ChannelNo(0), |p| p.channel_no)
        } else {
            keys::parse_doomed(key).unwrap_or_default()
        };
        self.nodes[n].storage.disk.row(Family::Raft, &keys::doomed(slot, no)).is_some()
    }

    fn wrong_index(&self, n: usize) -> Result<u64, String> {
        let (disk, slots) = (&self.nodes[n].storage.disk, self.sc.node.slots);
        let channels = heads(disk, slots);
        let mut expected: BTreeMap<Bytes, (Bytes, Origin)> = BTreeMap::new();
        let mut senders: BTreeMap<Bytes, Sent> = BTreeMap::new();
        for channel in &channels {
            let Some(head) = head_of(disk, slots, channel) else { continue };
            let (slot, no) = (slot_of(&channel.id, slots), head.channel_no);
            let is_exact = disk.row(Family::Raft, &keys::dirty(slot, channel)).is_none();
            let exact_to = if is_exact { head.end.index } else { head.hw };
            let (deleted, mut seq) = (self.deleted_of(channel), 0);
            for r in log_of_key(disk, slots, channel)?.iter().filter(|r| !r.is_tombstone()) {
                let due = deleted.first_outside(seq + 1);
                seq = r.seq;
                if seq > due {
                    return Err(format!("{}: {seq} where {due} is due", channel.id));
                }
                let what = |kind| Origin { kind, channel: &channel.id, seq };
                if !r.client_msg_no.is_empty() {
                    let row = DedupRow { seq, message_id: r.message_id, payload_hash: r.sent_hash() };
                    let key = keys::dedup(slot, no, &r.from_uid, &r.client_msg_no);
                    // A resend that was cut from the log again has taken the key of a deleted message with it.
                    let may_lack = deleted.contains(seq) && disk.row(Family::Index, &key).is_none();
                    if !may_lack {
                        expected.insert(key, (row.to_bytes(), what("dedup row")));
                    }
                }
                let key = Bytes::copy_from_slice(&keys::message_id(slot, r.message_id));
                expected.insert(key, (Place { channel_no: no, seq }.to_bytes(), what("id row")));
                if !r.audience().is_empty() {
                    if seq > head.audience_to {
                        return Err(format!("the head row does not know of the {}", what("audience")));
                    }
                    for uid in r.audience().iter().map(|uid| uid.as_str()).chain(["", &r.from_uid]) {
                        expected.insert(keys::audience(slot, no, uid, seq), (Bytes::new(), what("audience row")));
                    }
                }
                let sent = senders.entry(keys::sender(slot, no, &r.from_uid)).or_default();
                if seq <= exact_to {
                    sent.known = seq;
                }
                sent.seqs.push(seq);
            }
            if deleted.last() > 0 {
                // The row of a sender outlives their messages.
                let (from, to) = keys::index_of(slot, keys::table::SENDER, no);
                for (key, _) in disk.rows(Family::Index, &from, &to) {
                    senders.entry(key.clone()).or_default().seqs.extend(deleted.runs().iter().cloned().flatten());
                }
            }
        }
        let mut found = 0;
        for (key, row) in disk.all(Family::Index) {
            if self.history.deletes && self.index_is_doomed(n, key, &row.value) {
                continue;
            }
            if key.get(2) == Some(&keys::table::SENDER) {
                let last = Counter::decode(&row.value).map_or(0, |c| c.value);
                if !senders.get(key).is_some_and(|s| last >= s.known && s.seqs.contains(&last)) {
                    return Err(format!("sender row {key:?} says {last}, the log {:?}", senders.get(key)));
                }
            } else if expected.get(key).is_none_or(|(value, _)| *value != row.value) {
                let should = expected.get(key).map_or("nothing".to_owned(), |(_, what)| what.to_string());
                return Err(format!("an index row differs from its log: {key:?}, should be {should}"));
            } else {
                found += 1;
            }
        }
        let is_missing = |key: &Bytes| disk.row(Family::Index, key).is_none();
        if let Some((key, _)) = senders.iter().find(|(key, s)| s.known > 0 && is_missing(key)) {
            return Err(format!("the sender row {key:?} is missing"));
        }
        match expected.iter().find(|(key, _)| found < expected.len() && is_missing(key)) {
            Some((_, (_, what))) => Err(format!("the {what} is missing")),
            None => Ok((expected.len() + senders.len()) as u64),
        }
    }
}
