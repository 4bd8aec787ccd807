//! Finds the members whom a deny list mutes. Old builds ended their membership rows, which are in other slots.

use super::old_rows;
use crate::Result;
use crate::repository::{Catalog, Manifest, Repository};
use crate::rows::Row;
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, PoisonError};
use wukong_api::ids::{SlotId, slot_of};
use wukong_api::store::Family;
use wukong_api::store::keys::{self, table};
use wukong_api::store::lists::{ChannelRecord, ListKind};
use wukong_api::store::rows::RowFormat;

/// Returns the keys of the muted members' membership rows. Reads each backup once, and skips its lost objects.
pub fn muted_memberships(repository: &Repository, manifest: &Manifest) -> Result<Arc<BTreeSet<Bytes>>> {
    let mut cache = repository.muted_memberships.lock().unwrap_or_else(PoisonError::into_inner);
    if let Some(muted) = cache.get(&manifest.name) {
        return Ok(Arc::clone(muted));
    }
    let (mut muted, slots) = (BTreeSet::new(), manifest.slots.len() as u16);
    for (slot, object) in (0..slots).zip(&manifest.slots) {
        let Some(catalog) = repository.try_get_value::<Catalog>(object)? else { continue };
        let lists = list_rows(repository, &catalog)?;
        let denied = lists.keys().filter(|key| key[2] == table::DENIED);
        muted.extend(denied.filter_map(|key| membership_key(&lists, (SlotId(slot), slots), key)));
    }
    Ok(Arc::clone(cache.entry(manifest.name.clone()).or_insert(Arc::new(muted))))
}

/// Returns the channel records, member lists and deny lists of one slot.
fn list_rows(repository: &Repository, catalog: &Catalog) -> Result<BTreeMap<Bytes, Bytes>> {
    let mut lists = BTreeMap::new();
    for object in &catalog.tables {
        let mut rows = repository.try_get(object)?.unwrap_or_default();
        while !rows.is_empty() {
            let Row { family, key, value } = Row::split_from(&mut rows)?;
            let is_list = key.get(2).is_some_and(|id| [table::RECORD, table::MEMBERS, table::DENIED].contains(id));
            lists.extend((family == Family::Meta && is_list).then_some((key, value)));
        }
    }
    Ok(lists)
}

/// Returns the key of the membership row for the deny list entry `denied`, if its user is a current member.
pub fn membership_key(lists: &BTreeMap<Bytes, Bytes>, (slot, slots): (SlotId, u16), denied: &Bytes) -> Option<Bytes> {
    let (channel, _, uid) = table::denied::parse(denied)?;
    let record = old_rows::reencode(table::RECORD, lists.get(&keys::record(slot, &channel))?).ok()?;
    let generation = ChannelRecord::decode(&record).ok()?.list(ListKind::Members).generation;
    let is_member = lists.contains_key(&keys::members(slot, &channel, generation, &uid));
    is_member.then(|| keys::membership(slot_of(&uid, slots), &uid, &channel))
}
