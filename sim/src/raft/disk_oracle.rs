//! The oracles that compare the decisions of replicas with the contents of the disks (cluster-and-raft 4.29).
//!
//! They check that quorums hold the committed entries (I11, I14), that a replica acts only in its slot's durable epoch
//! (I3, I16, I18), and that a new replica does not vote (I22). They load no replica, so they repair nothing.
//!
//! Throughout this file, `n` is a node index and `g` is a group index.

use super::cluster::Cluster;
use super::disk::DurableState;
use super::ghost::{GroupId, LostLog};
use super::{GroupNo, NodeNo, SLOT};
use std::sync::Arc;
use wukong_core::ids::{Epoch, Position};
use wukong_core::raft::config::{Config, Replica};
use wukong_core::raft::group::{Op, Role};
use wukong_core::raft::message::{Envelope, Message};

impl Cluster {
    /// Returns the slot's latest committed config.
    #[must_use]
    pub fn committed_config(&self) -> Arc<Config> {
        let committed = self.ghost.groups.get(&(SLOT, 0)).and_then(|slot| slot.config.as_ref());
        Arc::clone(committed.unwrap_or(&self.initial_config))
    }

    /// Returns the disk of replica `r` for the given generation of a group, if it has one.
    fn disk_of(&self, r: Replica, (g, generation): GroupId) -> Option<&DurableState> {
        self.nodes[self.locate(r)?].durable[g].as_ref().filter(|d| d.generation == generation)
    }

    /// Returns the only epoch in which a group may send messages, according to the slot's disk on node `n`.
    fn durable_epoch(&self, n: NodeNo) -> Epoch {
        self.nodes[n].durable[SLOT].as_ref().map_or(Epoch(0), |d| d.epoch)
    }

    /// Checks that the epoch of a message is neither above (I3) nor below (I16) the slot's durable epoch.
    pub fn check_sent_epoch(&mut self, n: NodeNo, g: GroupNo, m: &Envelope) {
        let name = m.message.name();
        let epoch = m.epoch;
        let durable = self.durable_epoch(n);
        if epoch != durable {
            let message = format!("n{n} g{g} sends {name} in epoch {epoch}, but its durable epoch is {durable}");
            self.report_violation(if epoch > durable { "I3" } else { "I16" }, message);
        }
    }

    /// Checks that a message from before the slot's durable epoch does not change a follower's log (I16).
    pub fn check_write_epoch(&mut self, n: NodeNo, g: GroupNo, op: &Op) {
        let changes_log = matches!(op, Op::Append(_) | Op::Truncate(_) | Op::ApplySnapshot { .. });
        let is_leader = self.nodes[n].groups[g].as_ref().is_some_and(|live| live.raft.role() == Role::Leader);
        let durable = self.durable_epoch(n);
        if let Some(epoch) = self.message_epoch.filter(|epoch| *epoch < durable && changes_log && !is_leader) {
            let message = format!("n{n} g{g} changes its log for epoch {epoch}, but its durable epoch is {durable}");
            self.report_violation("I16", message);
        }
    }

    /// Checks that a response to a probe comes from an intact replica and reports the end of its log (I18).
    pub fn check_probe_response(&mut self, n: NodeNo, g: GroupNo, end: Position) {
        let node = &self.nodes[n];
        let is_corrupt = [SLOT, g].iter().any(|g| node.durable[*g].as_ref().is_none_or(DurableState::is_corrupt));
        let log_end = node.groups[g].as_ref().map(|live| live.items.log.end());
        if is_corrupt || log_end != Some(end) {
            let message = format!("n{n} g{g} reports {end:?} to a probe; its log: {log_end:?}, corrupt: {is_corrupt}");
            self.report_violation("I18", message);
        }
    }

    /// Checks that the whole log of a leader that quiesces is committed and on its disk (I30).
    pub fn check_quiesced(&mut self, n: NodeNo, g: GroupNo) {
        let (Some(live), Some(disk)) = (&self.nodes[n].groups[g], &self.nodes[n].durable[g]) else { return };
        let end = live.items.log.end();
        let durable = disk.items.log.end();
        let hw = live.hw;
        if durable != end || hw != end.index {
            let message = format!("n{n} g{g} quiesces at {end:?}, but has committed {hw} and stored {durable:?}");
            self.report_violation("I30", message);
        }
    }

    /// Checks that a new replica of the slot starts in the epoch of the replica that the store has deleted (I16).
    pub fn check_new_replica(&mut self, n: NodeNo) {
        let deleted = self.ghost.deleted_epochs.get(&self.nodes[n].me());
        let epoch = self.durable_epoch(n);
        if let Some(deleted) = deleted.filter(|deleted| epoch < **deleted) {
            let message = format!("n{n} creates a replica in epoch {epoch} after deleting one in epoch {deleted}");
            self.report_violation("I16", message);
        }
    }

    /// Checks that a replica grants no vote or pre-vote while it is corrupt, or while it is the empty successor of a
    /// deleted replica (I22).
    pub fn check_vote_of_new_replica(&mut self, n: NodeNo, m: &Envelope) {
        if !matches!(m.message, Message::VoteResp { granted: true } | Message::PreVoteResp { granted: true, .. }) {
            return;
        }
        let Some(disk) = self.nodes[n].durable[SLOT].as_ref() else { return };
        let is_empty = self.ghost.deleted_epochs.contains_key(&m.from) && disk.items.log.end() == Position::default();
        if is_empty || disk.is_corrupt() {
            self.report_violation("I22", format!("n{n} grants a vote to {:?} before it has caught up", m.to));
        }
    }

    /// Checks that a quorum of the slot's active config on the leader has durably stored the log up to `hw` in this
    /// epoch (I11, I23).
    pub fn check_quorum(&mut self, n: NodeNo, g: GroupNo, epoch: Epoch, hw: u64) {
        let Some(config) = self.nodes[n].slot_replica().map(|slot| Arc::clone(slot.membership())) else { return };
        let id = self.group_id(n, g);
        let covers = |end: Position| end.epoch >= epoch && end.index >= hw;
        let lost_logs = self.ghost.groups.get(&id).map_or(&[][..], |ghost| &ghost.lost_logs);
        let has_entry = |r: Replica| {
            let is_on_disk = |d: &DurableState| {
                covers(d.items.log.end()) && !d.needs_repair || d.end_before_corruption.is_some_and(covers)
            };
            // The replica may have acknowledged the entry before its log was wiped or deleted.
            let was_on_disk = |l: &LostLog| l.replica == r && covers(l.end) && config.version < l.counts_below_version;
            self.disk_of(r, id).is_some_and(is_on_disk) || lost_logs.iter().any(was_on_disk)
        };
        // If the channel was deleted and created again, some replicas of the old generation may be gone, together with
        // the entries that they had acknowledged. The quorum cannot be verified in that case.
        let is_deleted = g != SLOT && self.ghost.channels.get(&g) != Some(&id.1);
        if !config.has_quorum(has_entry) && !is_deleted {
            let ends = self.describe_logs(&config, id);
            let message = format!("n{n} g{g} commits {hw} in epoch {epoch} without a quorum; the voters have {ends}");
            return self.report_violation("I11", message);
        }
        let on_own_disk = self.nodes[n].durable[g].as_ref().is_some_and(|d| d.items.log.end().index >= hw);
        if !on_own_disk {
            self.coverage.hit("commit before leader sync");
        }
        if !config.is_voter(self.nodes[n].me()) {
            self.coverage.hit("commit by non-voter leader");
        }
    }

    /// Checks I14 for the slot and for each channel that exists.
    pub fn check_all_acks(&mut self) {
        let channels = self.ghost.channels.iter().map(|(g, generation)| (*g, *generation));
        for id in channels.chain([(SLOT, 0)]).collect::<Vec<GroupId>>() {
            self.check_acks(id);
        }
    }

    /// Checks that no acknowledged entry can be lost (I14). It is a violation if the voters that lack the entry on disk
    /// form a quorum of the slot's committed config. Wiped and corrupt voters do not count toward that quorum.
    ///
    /// Only the last 64 acknowledged proposals are checked. By log matching (I5), they imply the earlier ones.
    fn check_acks(&mut self, id: GroupId) {
        let Some(ghost) = self.ghost.groups.get(&id) else { return };
        let config = self.committed_config();
        let lost = ghost.acks[ghost.acks.len().saturating_sub(64)..].iter().find(|(index, epoch, _)| {
            let has_entry = |d: &DurableState| {
                d.items.log.base.index >= *index || d.items.get(*index).is_some_and(|e| e.epoch.0 == *epoch)
            };
            let lacks_entry = |r| self.disk_of(r, id).is_none_or(|d| !has_entry(d) && !d.is_corrupt());
            config.has_quorum(|r| self.locate(r).is_some() && lacks_entry(r))
        });
        let Some(&(index, epoch, op)) = lost else { return };
        let (g, generation) = id;
        let ends = self.describe_logs(&config, id);
        let message = format!(
            "g{g}.{generation}: a quorum lacks acked entry {index} of epoch {epoch} (operation {op}); the voters have \
             {ends}"
        );
        self.report_violation("I14", message);
    }

    /// Formats the durable log end of each voter.
    fn describe_logs(&self, config: &Config, id: GroupId) -> String {
        let describe = |r: Replica| {
            let end = self.disk_of(r, id).map(|d| d.items.log.end());
            format!(
                "n{}: {}",
                super::node_of(r),
                end.map_or("no log".to_owned(), |p| format!("{}.{}", p.epoch, p.index))
            )
        };
        config.all_voters().into_iter().map(describe).collect::<Vec<_>>().join(", ")
    }
}
