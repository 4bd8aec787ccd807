//! Cached data from the slots of other shards. The slot leaders send invalidations for it, and leases limit how long it
//! may be used if an invalidation is lost (see `lease.rs`).

use super::Router;
use super::limits;
use crate::ids::{Address, slot_of};
use crate::instrument::Site;
use crate::map::BTreeSet;
use crate::route::Route;
use crate::shard_msg::{ContactMetadata, Invalidation, SendEvent, ShardResponse};
use wukong_proto::Text;

/// The SENDs that had arrived when data about a user was requested. The response holds for them even if
/// [`Router::contact_version`] has changed since (INV-46), because frequent changes would otherwise starve them.
#[derive(Clone, Debug, Default)]
pub struct EarlierSends {
    /// The version of the route to the user's slot. A former leader may lack changes from before these SENDs.
    route_version: u32,
    message_ids: BTreeSet<i64>,
}

impl EarlierSends {
    /// Records the `sends` that wait for a request about `uid`, which is about to be sent.
    pub fn new<'a>(ctx: &Router, uid: &str, sends: impl Iterator<Item = &'a SendEvent>) -> Self {
        Self { route_version: ctx.route_version(uid), message_ids: sends.map(|event| event.message_id).collect() }
    }

    /// Returns whether the response about `uid` holds for `event`. Like any cached data, it also needs a lease.
    pub fn contains(&self, ctx: &Router, uid: &str, event: &SendEvent) -> bool {
        self.message_ids.contains(&event.message_id) && self.route_version == ctx.route_version(uid)
    }

    /// Removes `event`, and returns whether no SEND remains.
    pub fn remove(&mut self, event: &SendEvent) -> bool {
        self.message_ids.remove(&event.message_id);
        self.message_ids.is_empty()
    }
}

impl Router {
    /// Returns the sorted uids of the system accounts, without the built-in one. `None` until they are received from
    /// the leader of slot 0.
    pub fn system_uids(&self) -> Option<&[Text]> {
        self.system_uids.as_deref()
    }

    /// Returns whether `uid` is the built-in system user or a system account (semantics 1.11).
    pub fn is_system_uid(&self, uid: &str) -> bool {
        let is_listed = |uids: &[Text]| uids.binary_search_by(|u| (**u).cmp(uid)).is_ok();
        uid == crate::ids::channel::SYSTEM_UID
            || self.system_uids.as_deref().is_some_and(is_listed)
            || is_listed(&self.ctx.config.hooks.system_uids)
    }

    const fn contact_bucket(hash: u32) -> usize {
        hash as usize % limits::CONTACT_CACHE_VERSION_BUCKETS
    }

    /// Returns the version of the cached data about `uid`. That data is the user's send ban and the results of *contact
    /// checks*, which test a sender against the user's deny list and allow list.
    ///
    /// The version changes when the user's stored record, deny list or allow list changes, or when an invalidation may
    /// have been missed. Data that was requested under another version is stale.
    pub fn contact_version(&self, uid: &str) -> u32 {
        let changes = self.contact_versions[Self::contact_bucket(crc32fast::hash(uid.as_bytes()))];
        // A change of the slot's leader also changes the version, because invalidations may have been lost.
        changes.wrapping_add(self.route_version(uid))
    }

    fn route_version(&self, uid: &str) -> u32 {
        self.routes.version(slot_of(uid, self.ctx.config.slots))
    }

    /// Returns the result of a contact check of any sender with the recipient `uid`, if `uid` is known to have no
    /// record. Like any cached data, the result may be used only under a lease.
    pub fn cached_contact(&self, uid: &str) -> Option<ContactMetadata> {
        let cache_version = *self.users_without_record.get(uid.as_bytes())?;
        let contact = ContactMetadata { has_no_record: true, cache_version, ..ContactMetadata::default() };
        (cache_version == self.contact_version(uid)).then_some(contact)
    }

    /// Caches the result of a contact check with the recipient `uid` if it holds for every sender. The user's other
    /// channels on this shard then need no check of their own.
    pub fn cache_contact(&mut self, uid: &str, contact: ContactMetadata) {
        if self.ctx.instruments.inject(Site::ContactCacheDropped, None) {
            self.invalidate_contacts(uid);
        }
        if contact.has_no_record {
            if self.users_without_record.len() >= limits::CONTACT_CACHE_USERS_MAX / self.ctx.config.queue_divisor {
                self.users_without_record.clear();
            }
            self.users_without_record.insert(uid.as_bytes().into(), contact.cache_version);
        }
    }

    /// Invalidates the cached data about `uid` after the user's stored record, deny list or allow list has changed. See
    /// [`Self::contact_version`].
    fn invalidate_contacts(&mut self, uid: &str) {
        let version = &mut self.contact_versions[Self::contact_bucket(crc32fast::hash(uid.as_bytes()))];
        *version = version.wrapping_add(1);
    }

    /// Applies an invalidation to this shard's caches, and then acknowledges it.
    pub fn on_invalidate(&mut self, reply_to: Address<u64>, invalidation: Invalidation) {
        match invalidation {
            Invalidation::User(uid) => self.invalidate_contacts(&uid),
            // The acknowledgment is all that is needed. This invalidation is for data that only a slot's leader caches,
            // and a former leader has already stopped using its cache when this message arrives.
            Invalidation::FormerLeader => {}
            // `Conns` handles deleted message IDs (see `conn/deleted_ids.rs`).
            Invalidation::Messages(_) => {}
            // Ignore a list from an earlier leader of slot 0.
            Invalidation::SystemUids(epoch, _) if epoch < self.system_uids_source.epoch => {}
            Invalidation::SystemUids(epoch, uids) => {
                self.system_uids = Some(uids);
                self.system_uids_source = Route { epoch, leader: reply_to.shard };
                self.wake_lease_waiters();
            }
        }
        let from = self.ctx.me();
        let lease_scope = self.ctx.members.lease_scope(self.ctx.now.mono);
        self.respond(reply_to.shard, ShardResponse::Invalidated { call: reply_to.id, from, lease_scope });
    }
}
