//! Hides the commands that a user sends to a group from the members who have blocked that user.
//!
//! The deny list of a recipient is in the recipient's slot, which this shard leads. The results of its lookups are
//! cached. If one is missing, the push is parked during a load, which keeps the order of the slot's pushes. Other
//! pushes need no lookup.

use super::online::OnlineIndex;
use super::{PusherLoad, limits};
use crate::error::CloseReason;
use crate::ids::channel::person_key;
use crate::ids::{Epoch, SlotId, kind};
use crate::map::{BTreeMap, BTreeSet};
use crate::router::Router;
use crate::shard_msg::{Delivery, Notification, Push};
use crate::store::lists::{ChannelRecord, ListKind};
use crate::store::rows::CorruptRow;
use crate::store::{Family, Query, QueryResult, keys};
use crate::user::Users;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::time::Duration;
use wukong_proto::Text;
use wukong_proto::content::is_command;

/// The result of looking up a sender in a recipient's deny list.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BlockVerdict {
    /// The recipient has not blocked the sender.
    Allowed,
    /// The recipient has blocked the sender.
    Blocked,
    /// The lookup has failed, so the command is hidden. No stored message may be skipped on an open connection, so a
    /// stored command also closes the recipient's connections. The clients then reconnect and sync.
    Unreadable,
}

/// The verdicts by recipient and sender, each with the epoch of the recipient's slot in which it holds. An empty sender
/// stands for all senders.
#[derive(Clone, Debug, Default)]
struct Verdicts(BTreeMap<(Text, Text), (Epoch, BlockVerdict)>);

impl Verdicts {
    fn get(&self, uid: &Text, sender: &Text, epoch: Epoch) -> Option<BlockVerdict> {
        let find = |sender: Text| self.0.get(&(uid.clone(), sender)).filter(|(known, _)| *known == epoch);
        find(Text::EMPTY).or_else(|| find(sender.clone())).map(|(_, verdict)| *verdict)
    }
}

/// A verdict that must be loaded.
#[derive(Clone, Debug)]
pub(super) struct Lookup {
    uid: Text,
    sender: Text,
    /// The epoch of the recipient's slot.
    epoch: Epoch,
    /// The generation that the load assumes for the deny list.
    generation: u64,
}

impl Lookup {
    /// Decodes the recipient's record and the sender's entry. Returns `None`, and corrects the assumed generation, if
    /// the lookup must be repeated.
    fn decode(
        &mut self,
        record: Option<QueryResult>,
        entry: Option<QueryResult>,
    ) -> Result<Option<BlockVerdict>, CorruptRow> {
        let list = *QueryResult::decode_row::<ChannelRecord>(record)?.unwrap_or_default().list(ListKind::Denied);
        if list.count == 0 {
            self.sender = Text::EMPTY;
            return Ok(Some(BlockVerdict::Allowed));
        }
        if core::mem::replace(&mut self.generation, list.generation) != list.generation {
            return Ok(None);
        }
        let entry = entry.and_then(|entry| entry.into_row().ok()).ok_or(CorruptRow)?;
        Ok(Some(if entry.is_some() { BlockVerdict::Blocked } else { BlockVerdict::Allowed }))
    }
}

/// The lookups for the first parked push of one slot.
#[derive(Clone, Debug, Default)]
struct PushCheck {
    /// The loaded verdicts. They hold for this push even if a list changes, so that frequent changes cannot delay it.
    verdicts: Verdicts,
    /// The lookups of the load in flight. Empty if there is no load.
    loading: Vec<Lookup>,
    load_id: u64,
    /// The value of [`Blocks::change_count`] at the start of the load.
    change_count: u64,
}

/// The blocks that concern the pushes of one shard.
#[derive(Clone, Debug, Default)]
pub(super) struct Blocks {
    cache: Verdicts,
    checks: BTreeMap<SlotId, PushCheck>,
    last_load_id: u64,
    /// The number of changes of users' records and lists. A load that overlaps one is not cached.
    change_count: u64,
}

/// Returns the sender of `delivery` if it is a user's command in a group.
pub fn command_sender<'a>(ctx: &Router, delivery: &'a Delivery) -> Option<&'a Text> {
    let record = delivery.record().filter(|record| !kind::is_two_party(delivery.channel.kind) && !record.by_backend)?;
    // Reading the payload of every message would slow down ordinary pushes.
    let may_have_command_type = || {
        record.flags.no_persist()
            || ctx.config.access.content.as_ref().is_some_and(|rules| rules.allows_stored_commands())
    };
    let is_user_command = record.flags.sync_once() || (may_have_command_type() && is_command(&record.payload));
    (is_user_command && !ctx.is_system_uid(&record.from_uid)).then_some(&record.from_uid)
}

/// Returns the online recipients of `push`, each with the slot and its epoch.
fn online_recipients(
    ctx: &mut Router,
    users: &Users,
    index: &mut OnlineIndex,
    push: &Push,
) -> Vec<(Text, SlotId, Epoch)> {
    let mut online = Vec::new();
    for entry in &push.recipients {
        let with_slot = |uid: &Text| (uid.clone(), entry.slot, entry.epoch);
        if let Some(id) = entry.uids.id() {
            let positions = index.positions(ctx, users, (push.id.reply_to.shard, id), entry);
            online.extend(positions.iter().map(|position| with_slot(&entry.uids[*position as usize])));
        } else {
            online.extend(entry.uids.iter().filter(|uid| users.is_online(uid)).map(with_slot));
        }
    }
    online
}

/// Closes the connections of `uid` without a DISCONNECT, which SDKs would treat as a kick.
fn close_conns(ctx: &mut Router, users: &Users, uid: &Text) {
    for conn in users.registered_conns(uid).iter().map(|entry| entry.conn) {
        let reason = CloseReason::Lagging;
        ctx.notify(conn.shard, Notification::Kick { conn, disconnect: None, after: Duration::ZERO, reason });
    }
}

/// Returns whether `push` has a command that a recipient may have blocked.
pub(super) fn has_user_command(ctx: &Router, push: &Push) -> bool {
    push.deliveries.iter().any(|delivery| command_sender(ctx, delivery).is_some())
}

impl Blocks {
    /// Hides the commands in `push` from the online recipients who have blocked their senders. Returns the missing
    /// lookups, as many as fit in one load. The push may be delivered only if there are none.
    ///
    /// A push must be the first parked one of its slot, unless the slot has no parked pushes.
    pub fn apply(&self, ctx: &mut Router, users: &Users, index: &mut OnlineIndex, push: &mut Push) -> Vec<Lookup> {
        let online = online_recipients(ctx, users, index, push);
        let mut missing = Vec::new();
        let mut senders = BTreeSet::new();
        let mut to_close = BTreeSet::new();
        for delivery in &mut push.deliveries {
            let Some(sender) = command_sender(ctx, delivery).cloned() else { continue };
            let is_new_sender = senders.insert(sender.clone());
            let mut blockers = Vec::new();
            for (uid, slot, epoch) in online.iter().filter(|(uid, ..)| *uid != sender) {
                let loaded = || self.checks.get(slot)?.verdicts.get(uid, &sender, *epoch);
                match self.cache.get(uid, &sender, *epoch).or_else(loaded) {
                    Some(BlockVerdict::Blocked) => blockers.push(uid.clone()),
                    Some(BlockVerdict::Unreadable) => {
                        to_close.extend((delivery.seq() > 0).then_some(uid));
                        blockers.push(uid.clone());
                    }
                    None if is_new_sender && missing.len() < limits::BLOCK_LOOKUPS_PER_LOAD => {
                        missing.push(Lookup { uid: uid.clone(), sender: sender.clone(), epoch: *epoch, generation: 0 });
                    }
                    _ => {}
                }
            }
            if !blockers.is_empty() {
                let hidden_from = &mut Arc::make_mut(delivery).hidden_from;
                hidden_from.extend(blockers);
                hidden_from.sort_unstable();
                hidden_from.dedup();
            }
        }
        if missing.is_empty() {
            to_close.into_iter().for_each(|uid| close_conns(ctx, users, uid));
        }
        missing
    }

    /// Returns whether the first parked push of `slot` waits for a load.
    pub fn is_loading(&self, slot: SlotId) -> bool {
        self.checks.get(&slot).is_some_and(|check| !check.loading.is_empty())
    }

    /// Loads `lookups` for the first parked push of `slot`. Does nothing if there are none.
    pub fn load(&mut self, ctx: &mut Router, slot: SlotId, lookups: Vec<Lookup>) {
        if lookups.is_empty() {
            return;
        }
        self.last_load_id += 1;
        let row_keys = lookups.iter().flat_map(|Lookup { uid, sender, generation, .. }| {
            let key = person_key(uid);
            [keys::record(slot, &key), keys::denied(slot, &key, *generation, sender)]
        });
        let queries = row_keys.map(|key| Query::Get { family: Family::Meta, key });
        ctx.load(PusherLoad::Blocks { slot, load_id: self.last_load_id }, queries);
        let check = self.checks.entry(slot).or_default();
        check.loading = lookups;
        check.load_id = self.last_load_id;
        check.change_count = self.change_count;
    }

    /// Handles the results of [`Self::load`]. They are `None` if the load failed.
    pub fn on_loaded(&mut self, ctx: &mut Router, slot: SlotId, load_id: u64, results: Option<Vec<QueryResult>>) {
        let Some(check) = self.checks.get_mut(&slot).filter(|check| check.load_id == load_id) else { return };
        if self.cache.0.len() >= limits::BLOCK_CACHE_MAX {
            self.cache.0.clear();
        }
        let mut results = results.unwrap_or_default().into_iter();
        let mut repeated = Vec::new();
        for mut lookup in core::mem::take(&mut check.loading) {
            let Some(verdict) = lookup.decode(results.next(), results.next()).unwrap_or(Some(BlockVerdict::Unreadable))
            else {
                repeated.push(lookup);
                continue;
            };
            let key = (lookup.uid.detached(), lookup.sender.detached());
            if verdict != BlockVerdict::Unreadable && check.change_count == self.change_count {
                self.cache.0.insert(key.clone(), (lookup.epoch, verdict));
            }
            check.verdicts.0.insert(key, (lookup.epoch, verdict));
        }
        self.load(ctx, slot, repeated);
    }

    /// Ends the lookups for the first parked push of `slot`, because it has left the queue.
    pub fn finish(&mut self, slot: SlotId) {
        self.checks.remove(&slot);
    }

    /// Removes the cached verdicts of the recipient `uid`, whose record or lists have changed.
    pub fn on_user_changed(&mut self, uid: &Text) {
        self.change_count += 1;
        let entries = self.cache.0.range((uid.clone(), Text::EMPTY)..).map(|(key, _)| key);
        for key in Vec::from_iter(entries.take_while(|(other, _)| other == uid).cloned()) {
            self.cache.0.remove(&key);
        }
    }
}
