//! INV-51 on the disks: a replica loses only rows that it knows to be deleted and has handed on, and in the end it has lost them all.

use super::INVARIANT;
use super::book::Book;
use crate::disk::Disk;
use crate::machine::Machine;
use crate::world::World;
use crate::world::truth::{head_of, log_of_key};
use bytes::Bytes;
use wukong_check::scenario::fault::Kind;
use wukong_core::ids::{ChannelKey, SlotId, slot_of};
use wukong_core::store::keys::{self, table};
use wukong_core::store::retention::{Deletions, SeqSet};
use wukong_core::store::rows::{ChannelHead, Format};
use wukong_core::store::{Family, Record, Write, WriteBatch};

impl<M: Machine> World<M> {
    /// What any node knows to be deleted of a channel.
    pub(crate) fn deleted_of(&self, key: &ChannelKey) -> SeqSet {
        self.archivist.books.iter().find(|book| book.key == *key).map(|book| book.deleted.clone()).unwrap_or_default()
    }

    fn has_jumps(&self) -> bool {
        self.sc.faults.iter().any(|fault| fault.kind == Kind::Jump)
    }

    /// A batch was written.
    pub(crate) fn note_retention(&mut self, n: usize, batch: &WriteBatch) {
        for write in batch.iter().take(if self.archivist.books.is_empty() { 0 } else { usize::MAX }) {
            if let Err(what) = self.judge_write(n, write) {
                self.violation(INVARIANT, format!("n{n}: {what}"));
            }
        }
    }

    /// The book and the head of the log that this key is of.
    fn book_of(&mut self, n: usize, key: &[u8]) -> Option<(&mut Book, ChannelHead)> {
        let (disk, slots) = (&self.nodes[n].storage.disk, self.sc.node.slots);
        self.archivist.books.iter_mut().find_map(|book| {
            let head = head_of(disk, slots, &book.key)?;
            (keys::log(slot_of(&book.key.id, slots), head.channel_no, 0)[..10] == key[..10]).then_some((book, head))
        })
    }

    fn judge_write(&mut self, n: usize, write: Write) -> Result<(), String> {
        match write {
            Write::Put { family: Family::Meta, key, value } if key[2] == table::DELETIONS => {
                let row = Deletions::decode(&Bytes::copy_from_slice(value)).map_err(|_| "damaged deletions")?;
                // A process that starts believes its calendar.
                let timed = !self.has_jumps() || (0..self.nodes.len()).all(|n| self.life(n) == 1);
                let book = self.archivist.books.iter_mut().find(|book| book.key == row.channel);
                book.ok_or("deletions of another channel")?.applied(&mut self.seen, &row.seqs, self.now, timed)?;
            }
            Write::Put { family: Family::Log, key, value } => {
                let Some((book, head)) = self.book_of(n, key) else { return Ok(()) };
                let seq = keys::parse_log_seq(key).unwrap_or_default();
                let record = Record::decode(seq, &Bytes::copy_from_slice(value)).map_err(|_| "a damaged row")?;
                let longest = book.written.entry(seq).or_default();
                *longest = (record.payload.len() as u64).max(*longest);
                if record.is_tombstone() {
                    may_lack(book, &head, seq)?;
                    self.seen.hit("a follower got a tombstone");
                }
            }
            Write::Delete { family: Family::Log, key } => {
                let (book, head) = self.book_of(n, key).ok_or("a row of another channel is pruned")?;
                may_lack(book, &head, keys::parse_log_seq(key).unwrap_or_default())?;
                self.seen.hit("rows were pruned");
            }
            _ => {}
        }
        Ok(())
    }

    pub(super) fn rule_unmet(&self) -> Option<String> {
        let overdue = |book: &Book| Some(format!("{} keeps {}", book.key.id, book.overdue(!self.has_jumps())?));
        self.archivist.books.iter().find_map(overdue)
    }

    /// What retention has still to do.
    pub(crate) fn retention_left(&self) -> Option<String> {
        let slots = self.sc.node.slots;
        let on_disks = |book: &Book| {
            let slot = slot_of(&book.key.id, slots);
            let wrong = |n: usize| Some(format!("n{n} {}", left(&self.nodes[n].storage.disk, slots, slot, book)?));
            self.hosts(slot).into_iter().find_map(wrong).map(|what| format!("{what} of {}", book.key.id))
        };
        let waits = || self.archivist.jobs.values().next().map(|job| format!("{:?} is not served", job.request));
        self.rule_unmet().or_else(waits).or_else(|| self.archivist.books.iter().find_map(on_disks))
    }
}

fn may_lack(book: &Book, head: &ChannelHead, seq: u64) -> Result<(), String> {
    if book.deleted.contains(seq) && seq <= head.distributed {
        return Ok(());
    }
    Err(format!("{} loses {seq}; deleted are {:?}, handed on {}", book.key.id, book.deleted, head.distributed))
}

fn left(disk: &Disk, slots: u16, slot: SlotId, book: &Book) -> Option<String> {
    let log = log_of_key(disk, slots, &book.key).unwrap_or_default();
    if let Some(record) = log.iter().find(|record| book.deleted.contains(record.seq)) {
        return Some(format!("still has message {}", record.seq));
    }
    book.acks.iter().find_map(|(seq, ack)| {
        if !book.deleted.contains(*seq) {
            return (!log.iter().any(|r| (r.seq, r.message_id) == (*seq, ack.id)))
                .then(|| format!("lacks message {seq}"));
        }
        let events = disk.row(Family::Meta, &keys::events(slot, &book.key, &ack.number.to_string()));
        (book.with_events.contains(seq) && events.is_some()).then(|| format!("still has the events of message {seq}"))
    })
}
