//! Finds the senders whom a user has blocked. Their messages cause no notification and no mention in any channel, and
//! a command sync omits their commands to groups.

use crate::call::step::Step;
use crate::call::{CallEnv, StepResult};
use crate::error::Refusal;
use crate::ids::channel::person_key;
use crate::store::Record;
use crate::store::keys::table;
use crate::store::lists::{ChannelRecord, ListKind};
use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use wukong_proto::Text;

/// The generation of a user's own deny list. `None` if the list is empty.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct DenyList(Option<u64>);

/// Returns the sender of `message`, unless blocks do not apply to that sender.
pub(crate) fn blockable_sender<'a>(env: &CallEnv<'_>, message: &'a Record) -> Option<&'a Text> {
    (!message.by_backend && !env.ctx.is_system_uid(&message.from_uid)).then_some(&message.from_uid)
}

impl DenyList {
    /// `record` is that of the user's person key.
    pub fn of(record: Option<&ChannelRecord>) -> Self {
        Self(
            record
                .map(|record| record.list(ListKind::Denied))
                .filter(|list| list.count > 0)
                .map(|list| list.generation),
        )
    }

    /// Returns whether the user has blocked no sender.
    pub const fn is_empty(self) -> bool {
        self.0.is_none()
    }

    /// Passes those of `senders` to `next` whom `uid` has blocked. This shard leads the user's slot.
    pub fn find(
        self,
        env: &mut CallEnv<'_>,
        uid: &Text,
        mut senders: BTreeSet<Text>,
        next: impl Step<BTreeSet<Text>>,
    ) -> StepResult {
        let Some(generation) = self.0.filter(|_| !senders.is_empty()) else { return next(env, BTreeSet::new()) };
        let slot = env.slot_of(uid);
        let key = person_key(uid);
        let entries = Vec::from_iter(senders.iter().map(|sender| table::denied::get(slot, &key, generation, sender)));
        env.load((table::record::get(slot, &key), entries)).while_leading(slot).then(move |env, (record, entries)| {
            // The entries of a replaced list may already be deleted.
            if record.unwrap_or_default().list(ListKind::Denied).generation != generation {
                return Err(Refusal::Busy);
            }
            let mut entries = entries.into_iter();
            senders.retain(|_| entries.next().flatten().is_some());
            next(env, senders)
        })
    }

    /// Passes those of `messages` to `next` whose senders `uid` has not blocked.
    pub fn filter(
        self,
        env: &mut CallEnv<'_>,
        uid: &Text,
        mut messages: Vec<Record>,
        next: impl Step<Vec<Record>>,
    ) -> StepResult {
        if self.0.is_none() {
            return next(env, messages);
        }
        let senders = messages.iter().filter_map(|message| blockable_sender(env, message)).cloned().collect();
        self.find(env, uid, senders, move |env, blocked: BTreeSet<Text>| {
            messages.retain(|message| blockable_sender(env, message).is_none_or(|sender| !blocked.contains(sender)));
            next(env, messages)
        })
    }
}
