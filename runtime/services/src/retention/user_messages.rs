//! Erases the messages of a user in all channels.

use super::batches::full_batch_len;
use super::erase::ALL_MESSAGES;
use super::{Retention, limits};
use futures_util::future::try_join_all;
use std::collections::VecDeque;
use tokio::time::Instant;
use wukong_api::api::hooks::ListChannels;
use wukong_api::api::retention::{Deletion, Selection};
use wukong_api::error::Refusal;
use wukong_api::ids::{ChannelKey, SlotId, channel, channel_type, kind};
use wukong_proto::Text;

impl Retention {
    /// Returns the number of messages that were erased, or would be erased in a dry run.
    pub(super) async fn erase_user_messages(&self, uid: &Text, dry_run: bool) -> Result<u64, Refusal> {
        let mut listings: Vec<_> =
            (0..self.slots).map(|slot| ListChannels { slot: SlotId(slot), after: None }).collect();
        let (mut pending, mut count) = (VecDeque::new(), 0);
        while !(listings.is_empty() && pending.is_empty()) {
            let full_batch = full_batch_len(&pending);
            if full_batch.is_none() && !listings.is_empty() {
                let channels = self.next_channels(&mut listings).await?;
                pending.extend(channels.into_iter().map(|channel| user_deletion(channel, uid, dry_run)));
                continue;
            }
            let (started, len) = (Instant::now(), full_batch.unwrap_or(pending.len()));
            let steps: Vec<_> = pending.drain(..len).map(|step| self.call_with_retries(step)).collect();
            for deletion in try_join_all(steps).await? {
                if deletion.is_done() {
                    count += deletion.count;
                } else {
                    pending.push_front(deletion);
                }
            }
            if full_batch.is_some() {
                self.throttle.pause_after(started).await;
            }
        }
        Ok(count)
    }

    /// Runs some of `listings` and returns their channels. Adds the requests for the following pages.
    async fn next_channels(&self, listings: &mut Vec<ListChannels>) -> Result<Vec<ChannelKey>, Refusal> {
        let requests = listings.split_off(listings.len().saturating_sub(limits::CONCURRENT_SCANS_MAX));
        let calls: Vec<_> = requests.iter().map(|request| self.call_with_retries(request.clone())).collect();
        let pages = try_join_all(calls).await?;
        for (ListChannels { slot, .. }, page) in requests.into_iter().zip(&pages) {
            listings.extend(page.last().map(|last| ListChannels { slot, after: Some(last.clone()) }));
        }
        Ok(pages.concat())
    }
}

/// Selects all messages of a channel whose ID names the user, as a participant, the visitor or the only recipient.
/// In other channels, selects the messages that the user sent or that are addressed to the user alone.
fn user_deletion(channel: ChannelKey, uid: &Text, dry_run: bool) -> Deletion {
    let is_own_channel = kind::participants(&channel).any(|named| named == &**uid);
    // The temporary channel with the hash of `a,b` belongs to the two users `a` and `b`.
    let is_only_recipient = channel.kind == channel_type::TEMP
        && !uid.contains(',')
        && channel::base_id(&channel.id) == &*channel::temp_channel_id(std::slice::from_ref(uid));
    let selection = if is_own_channel || is_only_recipient { ALL_MESSAGES } else { Selection::User(uid.clone()) };
    Deletion { dry_run, erase: true, ..Deletion::new(channel, selection) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn erasure_keeps_the_commands_for_other_recipients() {
        let erases_all = |recipients: &[Text], uid: &str| {
            let id = channel::command_id(&channel::temp_channel_id(recipients));
            user_deletion(ChannelKey { id, kind: channel_type::TEMP }, &uid.into(), false).selection == ALL_MESSAGES
        };
        let both = [Text::from("a"), Text::from("b")];
        assert_eq!(
            [erases_all(&both[..1], "a"), erases_all(&both, "a"), erases_all(&both, "a,b")],
            [true, false, false]
        );
    }
}
