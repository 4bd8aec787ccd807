//! The requests of operators and of the runtime's maintenance loops.

use super::{INVALID, Reply, Result, Rule, ensure, expect, require};
use crate::model::execution::Model;
use crate::model::state::{Channel, SettingGroup};
use wukong_api::api::auth::RenewSession;
use wukong_api::api::hooks::{
    DropDeadLetter, ListChannels, ListDeadLetters, ReadDeadLetter, ReadHookState, ReplayChannel, RetryDeadLetter,
};
use wukong_api::api::notifications::{
    FinishNotification, FinishNotifications, ListDueNotifications, QueueForTargets, QueueNotifications,
    RecordGroupMentions,
};
use wukong_api::api::retention::{
    EraseRows, FindUserLists, ReadAppliedIndex, ReadClock, ReadLocalStatus, ScanHookRows, ScanRetention, TruncateLog,
};
use wukong_api::api::{
    ChangeCluster, ChangeSettings, CloseConn, Import, OnlineStatus, ReadSettings, ScanFiles, TransferSlot,
};
use wukong_api::error::Refusal;
use wukong_api::ids::slot_of;
use wukong_api::store::lists::ListKind;

impl Rule for ChangeSettings {
    fn apply(&self, m: &Model<'_>, _: Reply<'_, Self>) -> Result {
        m.modify(&self.group, |group: &mut SettingGroup| {
            require(group.version == self.expected_version, Refusal::Busy)?;
            group.version += 1;
            for (key, value) in &self.changes {
                group.values.remove(key);
                group.values.extend(value.clone().map(|value| (key.clone(), value)));
            }
            Ok(())
        })
    }
}

impl Rule for ReadSettings {
    fn apply(&self, m: &Model<'_>, reply: Reply<'_, Self>) -> Result {
        let page = reply.get()?;
        let group = m.get::<SettingGroup>(&self.group);
        expect("the version", page.version, group.version)?;
        let is_new = self.known_version != Some(group.version);
        let values = group.values.iter().filter(|(key, _)| is_new && Some(*key) > self.after.as_ref());
        let values = values.take(if page.more { page.values.len().max(1) } else { usize::MAX });
        expect("the values", &page.values, &values.map(|(key, value)| (key.clone(), value.clone())).collect())
    }
}

impl Rule for FindUserLists {
    fn apply(&self, m: &Model<'_>, reply: Reply<'_, Self>) -> Result {
        require(self.slot.0 < m.h.slots, INVALID)?;
        let page = reply.get()?;
        let is_complete = self.after.is_none() && page.next.is_none();
        let mut channels = m.conversation_channels();
        channels.retain(|key| is_complete && slot_of(&key.id, m.h.slots) == self.slot);
        channels.extend(page.lists.iter().map(|(key, _)| key.clone()));
        m.for_each(&Vec::from_iter(channels), |key| {
            ListKind::ALL.into_iter().try_for_each(|list| {
                let is_listed = m.get::<Channel>(key).list(list).contains(&&self.uid);
                let is_reported = page.lists.contains(&(key.clone(), list));
                ensure(is_listed == is_reported, format_args!("on {list:?} of {}: {is_listed}", key.id))
            })
        })
    }
}

/// Declares requests that may succeed or be invalid, and that must not change what users see.
macro_rules! without_visible_effect {
    ($($request:ty),* $(,)?) => {$(
        impl Rule for $request {
            fn apply(&self, m: &Model<'_>, _: Reply<'_, Self>) -> Result {
                Ok(require(m.either(), INVALID)?)
            }
        }
    )*};
}

// The result depends on the hooks, the presence or the cluster. The workloads for those send and check these requests.
without_visible_effect!(ReadHookState, ListDeadLetters, ReadDeadLetter, RetryDeadLetter, DropDeadLetter, ReplayChannel);
without_visible_effect!(OnlineStatus, CloseConn, RenewSession, ChangeCluster, TransferSlot, ReadClock);
// The steps of maintenance loops. The model checks their effect in the requests that follow them.
without_visible_effect!(ListChannels, ScanRetention, ScanHookRows, ScanFiles, ReadLocalStatus, ReadAppliedIndex);
without_visible_effect!(QueueNotifications, ListDueNotifications, FinishNotification, FinishNotifications, TruncateLog);
without_visible_effect!(QueueForTargets, RecordGroupMentions);
// The generator produces only dry runs of an erasure, and imports that do not continue a log.
without_visible_effect!(EraseRows, Import);
