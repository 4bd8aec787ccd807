//! The model of all attributes and change feeds. The oracle of each kind maps its calls to these rules: versions never
//! decrease, removed attributes are not served, devices converge, and no cursor is reset without a reason.

use crate::history::Violation;
use crate::history::chat::ChatCall;
use crate::oracle::violation;
use std::collections::BTreeMap;
use std::fmt::Debug;
use wukong_api::api::ChangeCursor;

/// The version of an attribute that was permanently deleted or erased.
pub const REMOVED: u64 = u64::MAX;

/// Checks that no read returns a lower version than a call that had ended before it started. Each item has a call, the
/// key of an attribute, and the version in the response. The `acks` of writes may repeat an old version.
pub fn check_versions<'a, K: Ord + Debug>(
    invariant: &'static str,
    acks: impl IntoIterator<Item = (&'a ChatCall, K, u64)>,
    reads: impl IntoIterator<Item = (&'a ChatCall, K, u64)>,
) -> Result<(), Violation> {
    let acks = Vec::from_iter(acks);
    let reads = Vec::from_iter(reads);
    let mut first_seen = BTreeMap::new();
    for (call, key, version) in acks.iter().chain(&reads) {
        let at = first_seen.entry((key, *version)).or_insert(call.ended);
        *at = call.ended.min(*at);
    }
    for (call, key, version) in &reads {
        let mut higher = first_seen.range((key, *version)..=(key, REMOVED)).skip(1);
        if let Some(((_, newer), _)) = higher.find(|(_, at)| **at < call.started) {
            let text = format!("{:?} returned version {version} of {key:?} after version {newer}", call.request);
            return violation(invariant, call.ended, text);
        }
    }
    Ok(())
}

/// Describes the first difference between the values of a device that has followed a feed and those of a new device.
/// Only the values for which `is_synced` returns `true` must be equal.
pub fn divergence<K: Ord, V: PartialEq + Debug>(
    cached: &BTreeMap<K, V>,
    fresh: &BTreeMap<K, V>,
    is_synced: impl Fn(&V) -> bool,
) -> Option<String> {
    let (key, _) =
        cached.iter().chain(fresh).find(|(key, value)| is_synced(value) && cached.get(*key) != fresh.get(*key))?;
    Some(format!("the device has {:?}, but the server has {:?}", cached.get(key), fresh.get(key)))
}

/// Returns whether a feed that keeps at least its last `kept` changes may answer `cursor` with `next` and `is_reset`.
#[must_use]
pub fn is_valid_step(cursor: Option<ChangeCursor>, next: ChangeCursor, is_reset: bool, kept: u64) -> bool {
    cursor.map_or(is_reset, |cursor| !is_reset || next.position > cursor.position.saturating_add(kept))
}
