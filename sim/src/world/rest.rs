//! The end of the quiet phase: nobody wants anything any more, so nothing is under way, and every sum that bounds what else is taken is
//! nothing again.

use super::{Event, Phase, World};
use crate::disk::Disk;
use crate::machine::Machine;
use wukong_check::clock::SEC;
use wukong_check::history::LinkIx;
use wukong_check::scenario::Quiet;
use wukong_check::scenario::fault::Kind;
use wukong_core::CloseCause;
use wukong_core::ids::slot_of;
use wukong_core::limits::{STREAM_IDLE, STREAM_SWEEP};
use wukong_core::store::{Family, keys};

/// Shards have this long to come to rest: rows of lists may still have to go, page by page.
const REST: u64 = 30 * SEC;
/// Text of messages that nobody adds to goes within this.
const TEXT: u64 = (STREAM_IDLE.as_secs() + 2 * STREAM_SWEEP.as_secs()) * SEC;

/// What clients leave behind who did not acknowledge all they got: it is gone after some repetitions only.
const UNACKNOWLEDGED: [&str; 2] = ["RECVs without RECVACK", "bytes of unacknowledged RECVs"];

impl<M: Machine> World<M> {
    /// Clients that are gone, and of which the server has not heard, are noticed: what waits for them is for nobody.
    pub(super) fn bury(&mut self) {
        if self.shell.is_some() {
            // Nobody looks into its shards.
            return;
        }
        for link in 0..self.links.len() as LinkIx {
            let l = &self.links[link as usize];
            if l.server_open && !l.client_open && !l.closing && l.life == self.life(l.node) {
                self.server_forgets(link, CloseCause::Peer);
            }
        }
    }

    /// A channel that may owe something is in memory, although nobody has asked for it since the start (INV-14).
    pub(super) fn check_dirty(&mut self) {
        // One that could not be read waits until it is wanted. Several nodes are compared instead.
        let unread = self.history.faults.iter().any(|(kind, ..)| matches!(kind, Kind::Miss | Kind::Read));
        let ([node], None, false) = (&self.nodes[..], &self.shell, unread) else { return };
        let forgotten = self.history.channels.iter().map(|c| &c.key).find(|key| {
            let dirty = keys::dirty(slot_of(&key.id, self.sc.node.slots), key);
            node.storage.disk.row(Family::Raft, &dirty).is_some()
                && node.process.seats.iter().all(|seat| seat.machine.replica(key).is_none())
        });
        if let Some(key) = forgotten {
            self.violation("INV-14", format!("{} may owe something, and nobody sees to it", key.id));
        }
    }

    /// Looks again and again until every shard is at rest.
    pub(super) fn check_rest(&mut self) {
        self.quiet.rests_from = if self.quiet.rests_from == 0 { self.now } else { self.quiet.rests_from };
        let long = self.sc.run.quiet == Quiet::Long;
        let shards = usize::from(self.sc.node.shards);
        let busy: Vec<String> = self
            .nodes
            .iter()
            .flat_map(|node| &node.process.seats)
            .enumerate()
            .flat_map(|(shard, seat)| seat.machine.under_way().into_iter().map(move |(name, n)| (shard, name, n)))
            .filter(|(_, name, _)| long || !UNACKNOWLEDGED.contains(name))
            .map(|(shard, name, n)| format!("{n} {name} at n{} shard {}", shard / shards, shard % shards))
            .chain(self.left_to_delete())
            .chain(self.wrong_in_registries())
            .collect();
        if busy.is_empty() {
            return self.check_text(long);
        }
        // Where two rows are a page much takes long; but it ends.
        let goes_on = self.rows_came_or_went() && self.now < self.quiet.rests_from + 10 * REST;
        if goes_on || self.now < self.quiet.rests_from + REST {
            return self.later(SEC / 2, Event::Check { phase: 6 });
        }
        self.violation("REST", format!("nobody wants anything, and there are still {}", busy.join(", ")));
        self.phase = Phase::Over;
    }

    /// The registries of all nodes name each connection that was let in and is open once, and none that has ended (INV-25 to 27).
    fn wrong_in_registries(&self) -> Option<String> {
        if self.shell.is_some() {
            return None;
        }
        let mut named = vec![0; self.links.len()];
        let seats = self.nodes.iter().flat_map(|node| &node.process.seats);
        seats.flat_map(|seat| seat.machine.registered()).for_each(|conn| named[conn.0 as usize] += 1);
        (0..).zip(self.links.iter().zip(named)).find_map(|(link, (l, named))| {
            let open = l.server_open && l.life == self.life(l.node);
            let due = usize::from(open && l.connected && !l.closing)..=usize::from(open);
            let is = if open { "open" } else { "ended" };
            (!due.contains(&named))
                .then(|| format!("{named} entries in registries for the {is} {}", self.history.show_link(link)))
        })
    }

    /// Lists of which the rows are still to go, as the disk of a node alone has them.
    fn left_to_delete(&self) -> Option<String> {
        let [_] = &self.nodes[..] else { return None };
        Some(self.rows_of(keys::table::DEAD))
            .filter(|n| *n > 0)
            .map(|n| format!("{n} lists on the disk that have to go"))
    }

    /// Commands of which users do not have the rows yet, where there are most.
    pub(super) fn rows_owed(&self) -> usize {
        self.rows_of(keys::table::OWED)
    }

    fn rows_of(&self, table: u8) -> usize {
        let of = |disk: &Disk| {
            let of_slot = |[a, b]: [u8; 2]| disk.rows(Family::Meta, &[a, b, table], &[a, b, table + 1]).count();
            (0..=self.sc.node.slots).map(u16::to_be_bytes).map(of_slot).sum()
        };
        self.nodes.iter().map(|node| of(&node.storage.disk)).max().unwrap_or(0)
    }

    /// What messages that were being written have in memory goes when nobody adds to them for long.
    fn check_text(&mut self, long: bool) {
        let bytes: usize = self.nodes.iter().flat_map(|n| &n.process.seats).map(|s| s.machine.stream_bytes()).sum();
        if !long || bytes == 0 {
            self.seen.text_forgotten += u64::from(self.quiet.awaits_text);
            self.phase = Phase::Over;
        } else if !std::mem::replace(&mut self.quiet.awaits_text, true) {
            self.quiet.rests_from = 0;
            self.later(TEXT, Event::Check { phase: 6 });
        } else {
            self.violation("REST", format!("{bytes} bytes of text are in memory that nobody has added to for long"));
            self.phase = Phase::Over;
        }
    }
}
