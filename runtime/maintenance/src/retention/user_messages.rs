//! Erases the messages of a user in all channels.

use super::erase::ALL_MESSAGES;
use super::{Retention, limits, step_cost};
use crate::pacing::Pacer;
use wukong_api::api::hooks::ListChannels;
use wukong_api::api::retention::{Deletion, Selection};
use wukong_api::error::Refusal;
use wukong_api::ids::{ChannelKey, SlotId, channel, channel_type, kind};
use wukong_net::concurrent;
use wukong_proto::Text;

impl Retention {
    /// Returns the number of messages that were erased, or would be erased in a dry run.
    pub(super) async fn erase_user_messages(&self, uid: &Text, dry_run: bool) -> Result<u64, Refusal> {
        let pacer = Pacer::new(&self.throttle);
        let erase = |slot| self.erase_slot_messages(&pacer, slot, uid, dry_run);
        Ok(concurrent::try_map(self.slot_ids(), limits::SLOTS_MAX, erase).await?.iter().sum())
    }

    async fn erase_slot_messages(
        &self,
        pacer: &Pacer<'_>,
        slot: SlotId,
        uid: &Text,
        dry_run: bool,
    ) -> Result<u64, Refusal> {
        let mut count = 0;
        let mut after = None;
        loop {
            let batch = pacer.admit(limits::ERASE_LISTING_COST).await;
            let channels = self.call_with_retries(ListChannels { slot, after }).await?;
            drop(batch);
            let Some(last) = channels.last() else { return Ok(count) };
            after = Some(last.clone());
            let erase = |channel| self.run_paced_deletion(pacer, user_deletion(channel, uid, dry_run));
            count += concurrent::try_map(channels, limits::ERASE_CHANNELS_MAX, erase).await?.iter().sum::<u64>();
        }
    }

    async fn run_paced_deletion(&self, pacer: &Pacer<'_>, mut deletion: Deletion) -> Result<u64, Refusal> {
        while !deletion.is_done() {
            let _batch = pacer.admit(step_cost(&deletion)).await;
            deletion = self.call_with_retries(deletion).await?;
        }
        Ok(deletion.count)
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
