//! Erases a channel or a user with all related data.
//!
//! A dry run takes the same steps, but counts the data instead of deleting it. A dry run after an erasure therefore
//! shows whether the erasure has left anything behind, for each kind of data in [`EraseStats`].

use super::{Retention, Subject, limits};
use wukong_api::api::retention::{
    Deletion, EraseRows, ErasedRows, FindUserLists, RowSubject, Selection, SetRule, UserLists,
};
use wukong_api::api::{ChangeList, ListChange, QuitDevices, ReadChannel, RequestSpec};
use wukong_api::error::Refusal;
use wukong_api::ids::{ChannelKey, SlotId, channel, channel_type, kind};
use wukong_api::store::keys::table;
use wukong_api::store::lists::ListKind;
use wukong_api::tables::owners::Tally;
use wukong_net::concurrent;
use wukong_proto::Text;
use wukong_types::retention::{EraseReport, EraseStats, RemainingData};

pub(super) const ALL_MESSAGES: Selection = Selection::Range { from: 1, to: u64::MAX };

impl Retention {
    /// Erases the data of `subject` unless `dry_run` is set, and then counts the data that remains.
    pub async fn erase_and_verify(&self, subject: Subject, dry_run: bool) -> Result<EraseReport, Refusal> {
        let subjects = match &subject {
            Subject::Channel(key) => RowSubject::of_channel(key),
            Subject::User(uid) => {
                channel::check_uid(uid)?;
                vec![RowSubject::User(uid.clone())]
            }
        };
        self.erase_with_rows(subject, &subjects, dry_run).await
    }

    /// Like [`Self::erase_and_verify`], but the caller selects the rows to erase with `subjects`.
    pub(super) async fn erase_with_rows(
        &self,
        subject: Subject,
        subjects: &[RowSubject],
        dry_run: bool,
    ) -> Result<EraseReport, Refusal> {
        let erased = if dry_run { EraseStats::default() } else { self.erase(&subject, subjects, false).await? };
        let stored = self.erase(&subject, subjects, true).await?;
        let residue = self.node_data.purge_indexes(subject).await?;
        let search_entries = residue.entries;
        let unchecked_nodes = residue.unchecked_nodes.len();
        Ok(EraseReport { erased, left: RemainingData { stored, search_entries, unchecked_nodes } })
    }

    async fn erase(&self, subject: &Subject, subjects: &[RowSubject], dry_run: bool) -> Result<EraseStats, Refusal> {
        // Count first, because the deletion of the messages removes most rows of streams.
        let before = self.erase_rows(subjects, true).await?;
        let stats = match subject {
            Subject::Channel(key) => self.erase_channel(key, dry_run).await?,
            Subject::User(uid) => self.erase_user(uid, dry_run).await?,
        };
        // The rows are erased last. Removing a user from a member list writes a membership row, and until then the
        // user can write further rows.
        let [devices, conversations, _, read_state] =
            if dry_run { before } else { self.erase_rows(subjects, false).await? };
        Ok(EraseStats { devices, conversations, streams: before[Tally::Streams as usize], read_state, ..stats })
    }

    /// Erases the rows of `subjects` in all tables. Returns their number for each [`Tally`].
    async fn erase_rows(&self, subjects: &[RowSubject], dry_run: bool) -> Result<[u64; 4], Refusal> {
        let mut totals = [0_u64; 4];
        for stage in scan_stages(subjects, self.slots, dry_run) {
            let scans = concurrent::try_map(stage, limits::CONCURRENT_TABLE_SCANS_MAX, |scan| self.erase_table(scan));
            for counts in scans.await? {
                totals.iter_mut().zip(counts).for_each(|(total, count)| *total += count);
            }
        }
        Ok(totals)
    }

    /// Runs all pages of one scan.
    async fn erase_table(&self, mut scan: EraseRows) -> Result<[u64; 4], Refusal> {
        let mut totals = [0_u64; 4];
        loop {
            let ErasedRows { counts, next } = match self.call_with_permit(scan.clone()).await {
                // The table has no rows yet, and older nodes do not know it. A deleted account needs the level itself.
                Err(Refusal::FeatureLevelTooLow { .. }) if !matches!(scan.subject, RowSubject::DeletedAccount(_)) => {
                    return Ok(totals);
                }
                result => result?,
            };
            totals.iter_mut().zip(counts).for_each(|(total, count)| *total += u64::from(count));
            if next.is_none() {
                return Ok(totals);
            }
            scan.after = next;
        }
    }

    /// Sends a request within the limit that all erasures share.
    async fn call_with_permit<R: RequestSpec>(&self, request: R) -> Result<R::Response, Refusal> {
        let _permit = self.table_scan_permits.acquire().await.map_err(|_| Refusal::Busy)?;
        self.call_with_retries(request).await
    }

    /// Executes a request that changes data. Does nothing in a dry run.
    async fn apply_change(&self, request: impl RequestSpec<Response = ()>, dry_run: bool) -> Result<(), Refusal> {
        if dry_run { Ok(()) } else { self.call_with_retries(request).await }
    }

    /// Erases the selected messages of a channel. Returns how many were erased, or would be erased in a dry run.
    async fn erase_messages(&self, channel: ChannelKey, selection: Selection, dry_run: bool) -> Result<u64, Refusal> {
        self.run_deletion(Deletion { dry_run, erase: true, ..Deletion::new(channel, selection) }).await
    }

    /// Clears the member, deny and allow lists of a channel. Returns the number of entries that they had.
    async fn clear_lists(&self, channel: &ChannelKey, dry_run: bool) -> Result<u64, Refusal> {
        let record = self.call_with_retries(ReadChannel { channel: channel.clone() }).await?.unwrap_or_default();
        // An interrupted replacement leaves a staged list, which the next replacement deletes.
        let has_rows = |list: &ListKind| record.list(*list).count > 0 || record.list(*list).staged != 0;
        for list in ListKind::ALL.into_iter().filter(has_rows) {
            let channel = channel.clone();
            let change = ListChange::Set(Vec::new());
            self.apply_change(ChangeList { channel, list, change }, dry_run).await?;
        }
        Ok(record.lists.iter().map(|list| list.count).sum())
    }

    /// Erases a channel's member, deny and allow lists, its messages and its retention rule. Members are removed first,
    /// so that they cannot send new messages during the erasure.
    async fn erase_channel(&self, key: &ChannelKey, dry_run: bool) -> Result<EraseStats, Refusal> {
        // The ID of a person or agent channel names its two participants. Such a channel needs no member list, so this
        // function clears no lists for it.
        let list_entries = if kind::pair(key).is_some() { 0 } else { self.clear_lists(key, dry_run).await? };
        // Command messages are stored in a separate channel.
        let command_channel = ChannelKey { id: channel::command_id(&key.id), kind: key.kind };
        let messages = self.erase_messages(key.clone(), ALL_MESSAGES, dry_run).await?
            + self.erase_messages(command_channel, ALL_MESSAGES, dry_run).await?;
        let remove_rule = SetRule { scope: key.clone(), rule: None };
        self.apply_change(remove_rule, dry_run).await?;
        Ok(EraseStats { messages, list_entries, ..EraseStats::default() })
    }

    /// Logs a user out, erases the user's messages, clears the user's own deny and allow lists, and removes the
    /// user from the lists of all channels. Scans every channel, because a user may have sent messages to a channel
    /// without ever being a member.
    async fn erase_user(&self, uid: &Text, dry_run: bool) -> Result<EraseStats, Refusal> {
        // Sign out all devices first: this removes their tokens and closes their connections.
        self.apply_change(QuitDevices { uid: uid.clone(), flags: (0..=u8::MAX).collect() }, dry_run).await?;
        let mut stats = EraseStats {
            list_entries: self.clear_lists(&channel::person_key(uid), dry_run).await?,
            ..EraseStats::default()
        };
        // The user leaves the member lists before the messages are deleted, so that no new ones can follow.
        let remove = |slot| self.remove_from_lists(slot, uid, dry_run);
        stats.list_entries +=
            concurrent::try_map(self.slot_ids(), limits::SLOTS_MAX, remove).await?.iter().sum::<u64>();
        stats.messages = self.erase_user_messages(uid, dry_run).await?;
        Ok(stats)
    }

    /// Removes a user from the member, deny and allow lists of all channels in a slot. Returns the number of removed
    /// entries.
    async fn remove_from_lists(&self, slot: SlotId, uid: &Text, dry_run: bool) -> Result<u64, Refusal> {
        let mut count = 0;
        let mut after = None;
        loop {
            let UserLists { mut lists, next } =
                self.call_with_permit(FindUserLists { slot, uid: uid.clone(), after }).await?;
            // A block belongs to the user who has set it. The erased user could log in again with the same uid.
            lists.retain(|(channel, list)| channel.kind != channel_type::PERSON || *list != ListKind::Denied);
            count += lists.len() as u64;
            if !dry_run {
                let remove = |(channel, list)| self.remove_from_list(slot, channel, list, uid);
                concurrent::try_map(lists, limits::ERASE_LISTS_MAX, remove).await?;
            }
            after = next;
            if after.is_none() {
                return Ok(count);
            }
        }
    }

    /// Removes a user from one list. The profile of a group that only its owner is in is that user's text. It goes
    /// first, because a repeated erasure would no longer find the group.
    async fn remove_from_list(
        &self,
        slot: SlotId,
        channel: ChannelKey,
        list: ListKind,
        uid: &Text,
    ) -> Result<(), Refusal> {
        if list == ListKind::Members && channel.kind == channel_type::GROUP {
            let record = self.call_with_permit(ReadChannel { channel: channel.clone() }).await?.unwrap_or_default();
            if record.owner() == Some(uid) && record.list(list).count == 1 {
                let subject = RowSubject::Channel(channel.clone());
                self.erase_table(EraseRows { slot, table: table::GROUP_PROFILE, subject, after: None, dry_run: false })
                    .await?;
            }
        }
        self.call_with_permit(ChangeList { channel, list, change: ListChange::Remove(vec![uid.clone()]) }).await
    }
}

/// Groups the scans of an erasure into consecutive stages. The scans of one stage may run concurrently.
fn scan_stages(subjects: &[RowSubject], slots: u16, dry_run: bool) -> [Vec<EraseRows>; 4] {
    let mut stages: [Vec<EraseRows>; 4] = Default::default();
    for scan in subjects.iter().flat_map(|subject| EraseRows::all(subject, slots, dry_run)) {
        // A feed goes before its attributes, so that no valid cursor misses their removal.
        let stage: usize = match scan.table {
            table::USER_FEED if !dry_run => 0,
            table::USER_CHANGE if !dry_run => 1,
            // A sync can write these rows while the user has membership rows.
            table::SYNC_STAMPS | table::SYNC_VERSION if !dry_run => 3,
            _ => 2,
        };
        stages[stage].push(scan);
    }
    stages
}

#[cfg(test)]
mod tests {
    use super::super::tests::retention;
    use super::*;
    use crate::fake_shards::FakeShards;
    use wukong_api::api::{ApiRequest, ApiResponse};
    use wukong_api::store::lists::ChannelRecord;

    #[tokio::test]
    async fn concurrent_erasures_leave_room_in_the_call_queue() {
        let (shards, subjects) = (FakeShards::new(|_| None), [RowSubject::User("u".into())]);
        let retention = retention(&shards, 64);
        let erasures = concurrent::map(0..8, 8, |_| retention.erase_rows(&subjects, true));
        shards.assert_stalls_with(limits::NODE_TABLE_SCANS_MAX..=limits::NODE_TABLE_SCANS_MAX, erasures).await;
    }

    #[tokio::test]
    async fn erasure_at_level_1_skips_the_tables_that_older_nodes_do_not_know() {
        let shards = FakeShards::new(|request| {
            let ApiRequest::EraseRows(scan) = &request else { return None };
            let refusal = match request.min_level() {
                1 if scan.table <= table::NOTIFICATION_QUEUE => {
                    return Some(ErasedRows { counts: [0; 4], next: None }.into());
                }
                1 => Refusal::invalid("the rows of this table cannot be erased"),
                required => Refusal::FeatureLevelTooLow { required, active: 1 },
            };
            Some(ApiResponse::Refused(refusal))
        });
        assert_eq!(retention(&shards, 64).erase_rows(&[RowSubject::User("u".into())], false).await, Ok([0; 4]));
    }

    #[tokio::test]
    async fn user_leaves_several_lists_of_a_slot_concurrently() {
        let shards = FakeShards::new(|request| {
            let lists = vec![(ChannelKey { id: "team".into(), kind: 2 }, ListKind::Members); 10];
            matches!(request, ApiRequest::FindUserLists(_)).then(|| UserLists { lists, next: None }.into())
        });
        let (retention, uid) = (retention(&shards, 64), "u".into());
        shards
            .assert_stalls_with(2..=limits::ERASE_LISTS_MAX, retention.remove_from_lists(SlotId(0), &uid, false))
            .await;
    }

    #[tokio::test]
    async fn staged_list_is_cleared_although_the_current_one_is_empty() {
        let shards = FakeShards::new(|request| {
            let mut record = ChannelRecord::default();
            record.list_mut(ListKind::Denied).staged = 7;
            matches!(request, ApiRequest::ReadChannel(_)).then(|| Some(Box::new(record)).into())
        });
        let channel = ChannelKey { id: "team".into(), kind: 2 };
        shards.assert_stalls_with(1..=1, retention(&shards, 64).clear_lists(&channel, false)).await;
    }

    #[test]
    fn only_the_feeds_of_a_user_are_erased_before_other_tables() {
        let early_tables = |dry_run| {
            let [first, second, ..] = scan_stages(&[RowSubject::User("u".into())], 64, dry_run);
            [first, second].map(|stage| Vec::from_iter(stage.iter().map(|scan| scan.table)))
        };
        assert_eq!(early_tables(false), [vec![table::USER_FEED], vec![table::USER_CHANGE]]);
        assert!(early_tables(true).iter().all(Vec::is_empty));
    }
}
