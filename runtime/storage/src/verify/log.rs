//! The logs of a slot's channels: every message, no gaps, their indexes, and the heads that tell where they end.

use super::{Channels, Check, rows};
use bytes::{Bytes, BytesMut};
use wukong_api::ids::{ChannelNo, SlotId};
use wukong_api::store::Family;
use wukong_api::store::keys;
use wukong_api::store::record::Record;
use wukong_api::store::rows::{Format, Place};

/// The log that is being read.
#[derive(Clone, Copy)]
struct Current {
    no: u64,
    first: u64,
    last: u64,
}

impl Check<'_> {
    pub(super) fn logs(&mut self, slot: SlotId, channels: &mut Channels) {
        let mut current: Option<Current> = None;
        self.scan(slot, Family::Log, |check, key, value| {
            check.count("messages");
            let (Some(ChannelNo(no)), Some(seq)) = (keys::parse_log_no(key), keys::parse_log_seq(key)) else {
                return check.problem(format!("log: the key {} is too short", rows::hex(key)));
            };
            match &mut current {
                Some(log) if log.no == no => {
                    let due = channels.due(no, log.last + 1);
                    check.expect(seq <= due, || {
                        format!("log: {}: messages {due} to {} are missing", channels.name(slot, no), seq - 1)
                    });
                    log.last = seq;
                }
                _ => {
                    let ended = current.replace(Current { no, first: seq, last: seq });
                    ended.into_iter().for_each(|log| check.log_ended(slot, log, channels));
                }
            }
            check.message(slot, no, seq, value, channels);
        });
        current.into_iter().for_each(|log| self.log_ended(slot, log, channels));
        let empty = channels.heads.values().filter(|head| !head.met && head.row.end.index > head.deleted.floor());
        let lost: Vec<String> = empty
            .map(|head| {
                let (no, end) = (head.row.channel_no.0, head.row.end.index);
                format!("log: {}: it should have {end} messages, and none is there", channels.name(slot, no))
            })
            .collect();
        lost.into_iter().for_each(|text| self.problem(text));
    }

    fn message(&mut self, slot: SlotId, no: u64, seq: u64, value: &Bytes, channels: &Channels) {
        let Ok(record) = Record::decode(seq, value) else {
            return self.problem(format!(
                "log: {}: the checksum or format of message {seq} is wrong",
                channels.name(slot, no)
            ));
        };
        if record.is_tombstone() {
            return;
        }
        let name = || channels.name(slot, no);
        let place = self.get(Family::Index, &keys::message_id(slot, record.message_id));
        let place = place.map(|row| Place::decode(&row));
        // A damaged row is told where the index is read.
        let found =
            matches!(&place, Some(Ok(p)) if p.channel_no.0 == no && p.seq == seq) || matches!(place, Some(Err(_)));
        self.expect(found, || {
            format!("index: {}: message {seq} cannot be found by its id {}", name(), record.message_id)
        });
        if let Some(head) = channels.heads.get(&no).filter(|_| !record.audience().is_empty()) {
            let whole =
                keys::audience_of(slot, ChannelNo(no), &record).all(|key| self.get(Family::Index, &key).is_some());
            self.expect(whole, || format!("index: {}: message {seq} lacks a row of its audience", name()));
            self.expect(seq <= head.row.audience_to, || {
                format!("raft: {}: the head does not know that message {seq} has an audience", name())
            });
        }
        // Imported messages may share a number, and so a row, which may have gone with another of them.
        let has_row = !record.client_msg_no.is_empty() && !record.is_imported();
        if has_row && !channels.doomed.contains(&no) && channels.due(no, seq) == seq {
            let mut key = BytesMut::new();
            keys::dedup_into(&mut key, slot, ChannelNo(no), &record.from_uid, &record.client_msg_no);
            let there = self.get(Family::Index, &key).is_some();
            self.expect(there, || {
                format!("index: {}: message {seq} has no dedup row: sent again, it would be stored again", name())
            });
        }
    }

    fn log_ended(&mut self, slot: SlotId, log: Current, channels: &mut Channels) {
        self.count("logs");
        let Current { no, first, last } = log;
        if channels.doomed.contains(&no) {
            return;
        }
        let name = channels.name(slot, no);
        let Some(head) = channels.heads.get_mut(&no) else {
            return self.problem(format!("log: {name}: no channel has this number"));
        };
        head.met = true;
        let (end, dirty) = (head.row.end.index, head.dirty);
        let (floor, due) = (head.deleted.floor(), head.deleted.first_outside(last + 1));
        self.expect(first <= floor + 1, || format!("log: {name}: messages {} to {} are missing", floor + 1, first - 1));
        self.expect(due > end, || format!("log: {name}: messages {due} to {end} are missing"));
        self.expect(dirty || last <= end, || {
            format!("raft: {name}: the head says that it is settled and ends at {end}, but its last message is {last}")
        });
    }
}

impl Channels {
    /// The first message of a log from `seq` on that is not deleted.
    pub(super) fn due(&self, no: u64, seq: u64) -> u64 {
        self.heads.get(&no).map_or(seq, |head| head.deleted.first_outside(seq))
    }

    /// The log in words.
    fn name(&self, slot: SlotId, no: u64) -> String {
        match self.heads.get(&no) {
            Some(head) => format!("channel {} (type {}), slot {slot}, number {no}", head.channel.id, head.channel.kind),
            None => format!("the log with number {no}, slot {slot}"),
        }
    }
}
