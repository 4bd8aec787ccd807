//! A channel or a user with everything. A dry run walks the same way and counts, so after an erasure it is the proof that nothing is left.

use super::{Retention, UNEXPECTED};
use serde::Serialize;
use wukong_api::api::retention::{RetentionAnswer, RetentionRequest, Selection};
use wukong_api::api::{ApiAnswer, ApiRequest, ListChange};
use wukong_api::error::Refusal;
use wukong_api::ids::{ChannelKey, SlotId, channel, kind};
use wukong_api::store::lists::List;
use wukong_proto::Text;

const EVERYTHING: Selection = Selection::Range { from: 1, to: u64::MAX };

/// What went, or would go.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Erased {
    pub messages: u64,
    /// Of lists of members, and of deny and allow lists.
    pub list_entries: u64,
    pub conversations: u64,
    pub devices: u64,
}

impl Retention {
    async fn change(&self, request: ApiRequest, dry_run: bool) -> Result<(), Refusal> {
        if dry_run { Ok(()) } else { self.ask(request).await.map(drop) }
    }

    /// Returns how many were on them.
    async fn empty_lists(&self, channel: &ChannelKey, dry_run: bool) -> Result<u64, Refusal> {
        let ApiAnswer::Channel(record) = self.ask(ApiRequest::ReadChannel { channel: channel.clone() }).await? else {
            return Err(UNEXPECTED);
        };
        let record = record.unwrap_or_default();
        for list in List::ALL.into_iter().filter(|list| record.list(*list).count > 0) {
            let (channel, change) = (channel.clone(), ListChange::Set(Vec::new()));
            self.change(ApiRequest::ChangeList { channel, list, change }, dry_run).await?;
        }
        Ok(record.lists.iter().map(|list| list.count).sum())
    }

    /// The members go first, so that they write no more.
    pub(crate) async fn erase_channel(&self, key: &ChannelKey, dry_run: bool) -> Result<Erased, Refusal> {
        let list_entries = if kind::pair(key).is_some() { 0 } else { self.empty_lists(key, dry_run).await? };
        let commands = ChannelKey { id: channel::command(&key.id), kind: key.kind };
        let messages =
            self.delete(key.clone(), EVERYTHING, dry_run).await? + self.delete(commands, EVERYTHING, dry_run).await?;
        let rule = RetentionRequest::SetRule { scope: key.clone(), rule: None };
        self.change(ApiRequest::Retention(Box::new(rule)), dry_run).await?;
        Ok(Erased { messages, list_entries, ..Erased::default() })
    }

    /// Every channel is looked at: a user may have written where they never were a member.
    pub(crate) async fn erase_user(&self, uid: &Text, dry_run: bool) -> Result<Erased, Refusal> {
        channel::check_uid(uid).map_err(Refusal::invalid)?;
        self.change(ApiRequest::QuitDevices { uid: uid.clone(), flags: (0..=u8::MAX).collect() }, dry_run).await?;
        let mut erased =
            Erased { list_entries: self.empty_lists(&channel::person(uid), dry_run).await?, ..Erased::default() };
        for slot in (0..self.slots).map(SlotId) {
            erased.list_entries += self.unlist(slot, uid, dry_run).await?;
            erased.messages += self.delete_messages(slot, uid, dry_run).await?;
        }
        // Last, because leaving a list writes a row of theirs.
        let mut after = None;
        loop {
            let answer = self.step(RetentionRequest::Forget { uid: uid.clone(), after, dry_run }).await?;
            let RetentionAnswer::Forget { devices, conversations, next } = answer else { return Err(UNEXPECTED) };
            (erased.devices, erased.conversations) = (erased.devices + devices, erased.conversations + conversations);
            after = next;
            if after.is_none() {
                return Ok(erased);
            }
        }
    }

    async fn unlist(&self, slot: SlotId, uid: &Text, dry_run: bool) -> Result<u64, Refusal> {
        let (mut count, mut after) = (0, None);
        loop {
            let answer = self.step(RetentionRequest::Lists { slot, uid: uid.clone(), after }).await?;
            let RetentionAnswer::Lists { on, next } = answer else { return Err(UNEXPECTED) };
            for (channel, list) in on {
                let change = ListChange::Remove(vec![uid.clone()]);
                self.change(ApiRequest::ChangeList { channel, list, change }, dry_run).await?;
                count += 1;
            }
            after = next;
            if after.is_none() {
                return Ok(count);
            }
        }
    }

    /// All of the channels that are named after them, and their own of the others.
    async fn delete_messages(&self, slot: SlotId, uid: &Text, dry_run: bool) -> Result<u64, Refusal> {
        let (mut count, mut after) = (0, None);
        while let Some(channels) = self.channels(slot, &mut after).await? {
            for key in channels {
                let theirs = kind::participants(&key, false).chain(kind::visitor(&key)).any(|named| named == &**uid);
                let selection = if theirs { EVERYTHING } else { Selection::Sender(uid.clone()) };
                count += self.delete(key, selection, dry_run).await?;
            }
        }
        Ok(count)
    }
}
