//! Other nodes come, go and speak, and slots change their leaders.

use super::Shard;
use crate::audit::Around;
use crate::channel::dirty;
use crate::ids::Epoch;
use crate::ids::ShardAddr;
use crate::ids::{Incarnation, LinkClass, LinkEnd, NodeId, PeerProcess, SlotId};
use crate::link::{Group, Item};
use crate::mail::Notice;
use crate::mutants::Mutant;
use crate::note::Note;
use crate::raft::config::Replica;
use crate::raft::group as raft;
use crate::route::Route;
use crate::tables::Outcome;
use alloc::vec::Vec;
use bytes::Bytes;

impl Shard {
    pub(super) fn on_peer_up(&mut self, peer: PeerProcess) {
        self.ctx.links.up(peer);
        self.ctx.expected.remove(&peer.node);
        if self.ctx.peer(peer.node) == Some(&peer) && !self.ctx.config.alone() {
            if let Some(before) = self.ctx.linked(peer.node) {
                self.on_unlinked(before);
            }
            self.ctx.mail_links.up(peer);
            self.on_linked(peer);
        }
        let Self { ctx, channels, slots, .. } = self;
        slots.on_peer_up(ctx, peer);
        channels.elect_for_lost(ctx, slots);
        self.on_returned(Replica { node: peer.node, store: peer.store });
        self.drain_slots();
    }

    /// A replica takes part again: channels in memory call it if it lacks something, and anti-entropy soon looks at the others.
    pub(super) fn on_returned(&mut self, back: Replica) {
        self.channels.on_returned(&mut self.ctx, &mut self.slots, back);
        self.audits.on_returned(&mut self.ctx);
    }

    pub(super) fn on_peer_down(&mut self, node: NodeId, incarnation: Incarnation, end: LinkEnd) {
        let end = self.ctx.plant(Mutant::MailOverflowElects, end, LinkEnd::Lost);
        let gone = self.ctx.peer(node).filter(|peer| peer.incarnation == incarnation).map(|peer| peer.store);
        if end == LinkEnd::Reset {
            self.ctx.expect_back(node, incarnation);
        }
        self.ctx.links.down(node, incarnation);
        if let Some(process) = self.ctx.linked(node).filter(|process| process.incarnation() == incarnation) {
            self.on_unlinked(process);
        }
        let Self { ctx, channels, slots, .. } = self;
        if end == LinkEnd::Lost {
            if let Some(store) = gone {
                slots.on_peer_down(ctx, Replica { node, store });
                channels.on_peer_down(ctx, slots, Replica { node, store });
            }
            channels.elect_for_lost(ctx, slots);
        }
        self.drain_slots();
    }

    pub(super) fn on_peer_frame(&mut self, node: NodeId, incarnation: Incarnation, frame: &Bytes) {
        if wukong_proto::peer::frame_class(frame) == Some(LinkClass::Mail as u8) {
            return self.on_mail_frame(node, frame);
        }
        let mut items = core::mem::take(&mut self.ctx.link_items);
        if let Err(error) = self.ctx.links.receive(node, incarnation, frame, &mut items) {
            self.ctx.note(Note::PeerBroken { node, error });
        }
        if self.ctx.mutant(Mutant::BulkCreditKept) {
            self.ctx.links.keep_bulk_credit();
        }
        for item in items.drain(..) {
            self.on_item(item);
        }
        self.ctx.link_items = items;
        self.drain_slots();
    }

    fn on_mail_frame(&mut self, node: NodeId, frame: &Bytes) {
        let Some((from, mails)) = self.ctx.receive_mail(node, frame) else { return };
        for mail in mails {
            self.on_mail(from, mail);
        }
    }

    fn on_item(&mut self, item: Item) {
        let Self { ctx, channels, slots, .. } = self;
        match item {
            Item::Group { ref group, .. } if item.class() == LinkClass::Data && !ctx.takes_entries(group) => {
                ctx.counters.entries_put_off += 1;
            }
            Item::Group { group: Group::Slot(slot), envelope } => slots.on_peer(ctx, slot, envelope),
            Item::Group { group: Group::Channel { channel, generation }, envelope } => {
                channels.on_peer(ctx, slots, &channel, generation, raft::Input::Message(envelope));
            }
            Item::Assign { channel, assignment } => {
                let generation = assignment.generation;
                channels.on_peer(ctx, slots, &channel, generation, raft::Input::Assign(assignment));
            }
            Item::Handover { channel, generation, target } => {
                channels.on_peer(ctx, slots, &channel, generation, raft::Input::Handover { target });
            }
            Item::Report { channel, generation, from, report } => {
                channels.on_report(ctx, slots, &channel, generation, from, report);
            }
            Item::Audit { slot, from, scan, said } => {
                self.audits.on_said(&mut Around { ctx, slots, channels }, slot, from, scan, said);
            }
            // Who is alive the links say; load is for placement, which is not decided here yet.
            Item::Ping(_) => {}
        }
    }

    /// Mail reaches this process from now on, once and in order, until [`Self::on_unlinked`].
    fn on_linked(&mut self, peer: PeerProcess) {
        self.ctx.open_accounts(peer.addrs());
        self.conns.call_leaders(&mut self.ctx);
        let slots = self.served((0..self.ctx.config.slots).map(SlotId));
        for to in peer.addrs() {
            self.ctx.tell(to, Notice::Leads { slots: slots.clone() });
        }
        self.tell_willing();
        for slot in (0..self.ctx.config.slots).map(SlotId).filter(|slot| self.slots.leads(*slot)) {
            dirty::ask_voters(&mut self.ctx, slot, |voter| voter.node == peer.node);
        }
        if self.slots.leads(SlotId(0)) {
            self.system.read(&mut self.ctx);
        }
    }

    /// Mail to and from the process of this shard may have been lost, and no more of it comes. The same process may be linked again.
    fn on_unlinked(&mut self, process: ShardAddr) {
        self.ctx.close_accounts(process);
        self.ctx.end_lease(process);
        self.grants.on_unlinked();
        self.on_willing(process.node(), None);
        self.tell_willing();
        self.channels.on_heads_lost(&mut self.ctx, &mut self.slots, process);
        self.channels.forget_dirty_at(process);
        self.ctx.routes.vacate(|_, leader| leader.is_beside(process));
        self.ctx.unlink_forwards(process);
        self.ctx.unlink_asks(process);
        self.cluster_pusher.on_unlinked(process);
        self.channels.recall_pushes(&mut self.ctx, process);
        self.users.on_unlinked(&mut self.ctx, process);
        self.conns.call_leaders(&mut self.ctx);
    }

    /// Slots have another leader, another epoch, or no leader that mail reaches.
    pub(super) fn on_routes(&mut self) {
        self.ctx.reroute_forwards();
        self.ctx.wake_lease_waiters();
        self.ctx.routes.clear_changed();
        self.ctx.reroute_asks();
        self.cluster_pusher.on_routes();
        self.channels.reroute_pushes(&mut self.ctx);
        self.conns.call_leaders(&mut self.ctx);
    }

    /// The one place where a slot becomes warm: after its roll call, and again after a node with connections of it was unlinked.
    pub(super) fn on_roll(&mut self, slot: SlotId, epoch: Epoch, outcome: Outcome) {
        let Self { ctx, users, feeds, .. } = self;
        let first = !users.is_rebuilt(slot);
        if users.on_roll(ctx, slot, epoch, outcome) && first {
            feeds.on_rebuilt(ctx, users, slot);
        }
    }

    /// Tells everybody that this shard has begun or ceased to serve a slot. It knows so itself at once.
    pub(super) fn announce(&mut self, slot: SlotId) {
        if self.ctx.config.alone() {
            return;
        }
        self.wake_transfers();
        let me = self.ctx.me();
        let notice = match self.slots.epoch_led(slot) {
            Some(epoch) => {
                self.ctx.routes.learn(slot, Route { epoch, leader: me });
                Notice::Leads { slots: alloc::vec![(slot, epoch)] }
            }
            None => {
                self.ctx.routes.vacate(|of, leader| of == slot && leader == me);
                Notice::Resigns { slot }
            }
        };
        for to in self.ctx.all_shards().into_iter().filter(|to| *to != me) {
            self.ctx.tell(to, notice.clone());
        }
    }

    fn served(&self, among: impl Iterator<Item = SlotId>) -> Vec<(SlotId, Epoch)> {
        among.filter_map(|slot| Some((slot, self.slots.epoch_led(slot)?))).collect()
    }
}
