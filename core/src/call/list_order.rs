//! Applies conflicting changes of one list in the order in which their calls reached the slot leader.
//!
//! A change reads the channel before it proposes its commands, and an addition reads more than a removal. Without this
//! module, an addition whose caller has given up could be applied after a later removal, and the removed user would
//! receive messages again. Changes that do not conflict run concurrently. Most changes wait only until the earlier
//! change is proposed, so that conflicting changes still share commits.

use super::CallEnv;
use crate::api::{ApiRequest, BlockUsers, ChangeGroup, ChangeList, GroupOp, ListChange};
use crate::ids::{ChannelKey, Epoch, channel};
use crate::map::BTreeMap;
use crate::store::lists::ListKind;
use alloc::collections::VecDeque;

/// Returns the list change of a request that must stay in order with the other changes of that list.
pub(super) fn ordered_change(request: &ApiRequest) -> Option<ChangeList> {
    match request {
        ApiRequest::ChangeGroup(request) => Some(member_change(request)),
        ApiRequest::BlockUsers(request) => Some(deny_list_change(request)),
        _ => None,
    }
}

/// An operation that keeps the members either adds a user who must be a member already, or removes no user.
pub(crate) fn member_change(ChangeGroup { channel, op, uids, .. }: &ChangeGroup) -> ChangeList {
    let change = match op {
        GroupOp::Create(_) | GroupOp::Add | GroupOp::SetRole(_) => ListChange::Add(uids.clone()),
        GroupOp::Mute { .. } | GroupOp::Accept { .. } | GroupOp::Join { .. } => ListChange::Add(uids.clone()),
        GroupOp::Remove | GroupOp::Update(_) | GroupOp::Disband => ListChange::Remove(uids.clone()),
        GroupOp::Ban | GroupOp::Unban | GroupOp::DropInvitation => ListChange::Remove(uids.clone()),
        GroupOp::CreateLink { .. } | GroupOp::RevokeLink { .. } => ListChange::Remove(uids.clone()),
    };
    ChangeList { channel: channel.clone(), list: ListKind::Members, change }
}

pub(crate) fn deny_list_change(BlockUsers { uid, uids }: &BlockUsers) -> ChangeList {
    ChangeList { channel: channel::person_key(uid), list: ListKind::Denied, change: ListChange::Add(uids.clone()) }
}

/// Specifies how long conflicting changes wait for the operation of a list change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ListHold {
    /// They wait at most until the call times out.
    UntilDeadline,
    /// They wait even if the call times out, because its last command can still be applied.
    UntilOutcome,
}

/// A list change that may still propose a command.
#[derive(Clone, Debug)]
struct PendingChange {
    list: ListKind,
    /// The change, with sorted uids. The uids of a replacement are omitted, because it conflicts with every change.
    change: ListChange,
    /// The latest earlier call with a conflicting change. `None` if this change may run.
    blocked_by: Option<u64>,
}

impl PendingChange {
    /// Returns whether the result depends on the order of the two changes.
    fn conflicts_with(&self, other: &Self) -> bool {
        self.list == other.list
            && match (&self.change, &other.change) {
                (ListChange::Set(_), _) | (_, ListChange::Set(_)) => true,
                (ListChange::Add(a), ListChange::Remove(b)) | (ListChange::Remove(a), ListChange::Add(b)) => {
                    let (short, long) = if a.len() < b.len() { (a, b) } else { (b, a) };
                    short.iter().any(|uid| long.binary_search(uid).is_ok())
                }
                _ => false,
            }
    }
}

/// The pending list changes of a shard's API calls.
#[derive(Clone, Debug, Default)]
pub(super) struct ListOrder {
    /// The changes by channel and call number.
    changes: BTreeMap<ChannelKey, BTreeMap<u64, PendingChange>>,
    /// The channel of each call in `changes`, and the epoch in which the call arrived.
    channels: BTreeMap<u64, (ChannelKey, Option<Epoch>)>,
    /// The calls whose wait has ended, and that must now be started.
    pub unblocked: VecDeque<u64>,
}

fn latest_conflict(changes: &BTreeMap<u64, PendingChange>, call: u64, change: &PendingChange) -> Option<u64> {
    changes.range(..call).rev().find(|(_, earlier)| earlier.conflicts_with(change)).map(|(call, _)| *call)
}

fn led_epoch(env: &CallEnv<'_>, channel: &ChannelKey) -> Option<Epoch> {
    env.slots.authority_epoch(env.slot_of(&channel.id))
}

impl ListOrder {
    /// Records the change of a new call. Returns `true` if the call must wait until it appears in `unblocked`.
    pub fn add(&mut self, env: &CallEnv<'_>, request: &ChangeList) -> bool {
        let call = env.call;
        let mut change = match &request.change {
            ListChange::Set(_) => ListChange::Set(alloc::vec::Vec::new()),
            other => other.clone(),
        };
        let (ListChange::Add(uids) | ListChange::Remove(uids) | ListChange::Set(uids)) = &mut change;
        uids.sort_unstable();
        let changes = self.changes.entry(request.channel.clone()).or_default();
        let pending = PendingChange { list: request.list, change, blocked_by: None };
        let blocked_by = latest_conflict(changes, call, &pending);
        changes.insert(call, PendingChange { blocked_by, ..pending });
        self.channels.insert(call, (request.channel.clone(), led_epoch(env, &request.channel)));
        blocked_by.is_some()
    }

    /// Returns whether this shard was elected again since the running call arrived. Another leader may then have
    /// applied later changes.
    pub fn is_overtaken(&self, env: &CallEnv<'_>) -> bool {
        self.channels.get(&env.call).is_some_and(|(channel, epoch)| led_epoch(env, channel) > *epoch)
    }

    /// Records that `call` will propose no further command. Does nothing if the call has no pending change.
    pub fn finish(&mut self, call: u64) {
        let Some((channel, _)) = self.channels.remove(&call) else { return };
        let Some(changes) = self.changes.get_mut(&channel) else { return };
        changes.remove(&call);
        let mut from = call;
        while let Some((&later, change)) = changes.range(from..).find(|(_, change)| change.blocked_by == Some(call)) {
            let blocked_by = latest_conflict(changes, later, change);
            changes.entry(later).and_modify(|change| change.blocked_by = blocked_by);
            self.unblocked.extend(blocked_by.is_none().then_some(later));
            from = later;
        }
        if changes.is_empty() {
            self.changes.remove(&channel);
        }
    }
}
