//! The possible values of the model's rows over time.
//!
//! A *version* is one possible value of a row, with the unfinished operations that it includes. An operation adds
//! versions while it runs. When it has succeeded, the versions without it end.

use super::Window;
use std::any::{Any, TypeId};
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use wukong_api::ids::ChannelKey;
use wukong_proto::Text;

/// The number of simultaneous versions of one row above which the oracle stops checking a run.
pub(super) const VERSIONS_MAX: usize = 200;

/// The type of a row. Each type is a table, in which a missing row has the default value.
pub(super) trait Row: Any + Clone + Default + PartialEq {}

impl<T: Any + Clone + Default + PartialEq> Row for T {}

/// A [`Row`] of any type.
pub(super) trait Value: Any {
    fn equals(&self, other: &dyn Value) -> bool;
}

impl<T: Row> Value for T {
    fn equals(&self, other: &dyn Value) -> bool {
        std::ptr::addr_eq(self, other) || (other as &dyn Any).downcast_ref() == Some(self)
    }
}

/// The key of a row within its table: a name such as a uid, a channel, both or neither.
#[derive(Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Key(Text, ChannelKey);

impl From<()> for Key {
    fn from((): ()) -> Self {
        Self::default()
    }
}

impl From<&Text> for Key {
    fn from(name: &Text) -> Self {
        Self(name.clone(), ChannelKey::default())
    }
}

impl From<&ChannelKey> for Key {
    fn from(channel: &ChannelKey) -> Self {
        Self(Text::EMPTY, channel.clone())
    }
}

impl From<(&Text, &ChannelKey)> for Key {
    fn from((uid, channel): (&Text, &ChannelKey)) -> Self {
        Self(uid.clone(), channel.clone())
    }
}

/// The table and the key of a row.
pub(super) type RowId = (TypeId, Key);

/// Identifies the changes that one operation makes at once.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ChangeId {
    pub operation: usize,
    /// Whether these are the changes in other slots, which can follow the response.
    pub is_deferred: bool,
    /// Whether the change may never happen, because the outcome of its call is unknown.
    pub is_optional: bool,
}

/// Returns the new value of a row, or `None` if the change cannot start from this value.
type ChangeFn = dyn Fn(&dyn Value) -> Option<Rc<dyn Value>>;

/// A change of one row.
pub(super) struct Change {
    pub row: RowId,
    pub is_deferred: bool,
    default: fn() -> Rc<dyn Value>,
    apply: Box<ChangeFn>,
}

impl Change {
    pub fn new<T: Row>(key: Key, is_deferred: bool, apply: impl Fn(&T) -> Option<T> + 'static) -> Self {
        let apply = move |old: &dyn Value| Some(Rc::new(apply((old as &dyn Any).downcast_ref()?)?) as Rc<dyn Value>);
        Self { row: (TypeId::of::<T>(), key), is_deferred, default: || Rc::new(T::default()), apply: Box::new(apply) }
    }
}

#[derive(Clone)]
struct Version {
    value: Rc<dyn Value>,
    applied: BTreeSet<ChangeId>,
    /// The earliest time at which the row can have had this value.
    since: u64,
}

impl Version {
    fn is_same(&self, other: &Self) -> bool {
        Rc::ptr_eq(&self.value, &other.value) && self.applied == other.applied
    }

    /// Returns whether `other` is redundant: it has the same value, and differs only by further optional changes.
    fn covers(&self, other: &Self) -> bool {
        Rc::ptr_eq(&self.value, &other.value)
            && self.applied.is_subset(&other.applied)
            && other.applied.difference(&self.applied).all(|change| change.is_optional)
    }
}

struct Versions {
    current: Vec<Version>,
    /// The versions that have ended, each with that time, oldest first.
    past: Vec<(Version, u64)>,
    /// The time at which the last operation that changed the row ended.
    changed_at: u64,
}

/// The versions of all rows.
#[derive(Default)]
pub(super) struct Rows {
    rows: BTreeMap<RowId, Versions>,
    /// The row of each version that was ever added, or excluded by [`Self::observe`].
    pub added: Vec<RowId>,
    /// The rows that were read since this set was last cleared.
    pub read: RefCell<BTreeSet<RowId>>,
}

impl Rows {
    /// Returns the values that a row may have had in `window`, without the changes of `operation`.
    pub fn values<T: Row>(&self, row: &RowId, (from, to): Window, operation: Option<usize>) -> Vec<Rc<T>> {
        self.read.borrow_mut().insert(row.clone());
        let Some(versions) = self.rows.get(row) else { return vec![Rc::default()] };
        let past = &versions.past[versions.past.partition_point(|(_, until)| *until <= from)..];
        let mut values: Vec<Rc<T>> = Vec::new();
        for version in versions.current.iter().chain(past.iter().map(|(version, _)| version)) {
            let is_own = version.applied.iter().any(|change| Some(change.operation) == operation);
            if version.since <= to
                && !is_own
                && !values.iter().any(|known| std::ptr::addr_eq(&**known, &*version.value))
            {
                values.extend((version.value.clone() as Rc<dyn Any>).downcast());
            }
        }
        values
    }

    /// Adds the versions that result from `change`, whose call started at `started`. Returns the number of versions.
    ///
    /// The changes `replaced` cannot follow this one.
    pub fn apply(&mut self, id: ChangeId, change: &Change, started: u64, replaced: &[ChangeId]) -> usize {
        let versions = self.rows.entry(change.row.clone()).or_insert_with(|| Versions {
            current: vec![Version { value: (change.default)(), applied: BTreeSet::new(), since: 0 }],
            past: Vec::new(),
            changed_at: 0,
        });
        for index in 0..versions.current.len() {
            let old = &versions.current[index];
            let value = if old.applied.contains(&id) { None } else { (change.apply)(&*old.value) };
            let Some(value) = value else { continue };
            // Equal values share one allocation, so that most comparisons are cheap.
            let same = versions.current.iter().find(|version| version.value.equals(&*value));
            let value = same.map_or(value, |version| version.value.clone());
            let mut new = Version { value, applied: old.applied.clone(), since: old.since.max(started) };
            new.applied.extend(replaced.iter().copied().chain([id]));
            if !versions.current.iter().any(|version| version.covers(&new)) {
                versions.current.push(new);
                self.added.push(change.row.clone());
            }
        }
        versions.current.len()
    }

    /// Ends a change of `row` at the time `now`. Returns `false` if `is_certain` is set but no version has the change.
    pub fn finish(&mut self, id: ChangeId, row: &RowId, is_certain: bool, now: u64) -> bool {
        let Some(versions) = self.rows.get_mut(row) else { return !is_certain };
        versions.changed_at = now;
        for mut version in std::mem::take(&mut versions.current) {
            if !version.applied.remove(&id) && is_certain {
                versions.past.push((version, now));
            } else if let Some(same) = versions.current.iter_mut().find(|other| other.is_same(&version)) {
                same.since = same.since.min(version.since);
            } else {
                versions.current.push(version);
            }
        }
        !versions.current.is_empty()
    }

    /// Records that the row had one of `values` in `window`. If nothing has changed it since, it has no other value.
    pub fn observe(&mut self, row: &RowId, values: &[Rc<dyn Value>], (from, to): Window) {
        let Some(versions) = self.rows.get_mut(row) else { return };
        if versions.changed_at <= from && versions.current.iter().all(|version| version.applied.is_empty()) {
            let is_excluded = |version: &mut Version| !values.iter().any(|value| value.equals(&*version.value));
            for version in versions.current.extract_if(.., is_excluded) {
                versions.past.push((version, to));
                // A pending change that this version made redundant must be applied again.
                self.added.push(row.clone());
            }
            versions.changed_at = to;
        }
    }
}
