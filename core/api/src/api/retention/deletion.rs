//! The API request that runs one step of a deletion of messages (semantics 6.9).

use super::{HookRowPage, HookRowPosition};
use crate::api::spec::{CheckResult, Validate, check_stored_id, check_uid, invalid};
use crate::limits;
use alloc::vec::Vec;
use serde::{Deserialize, Serialize};
use wukong_base::ids::ChannelKey;
use wukong_proto::{Actor, Text};
use wukong_store::retention::{RetentionRule, SeqSet};

/// Selects the messages to delete. Only messages that exist at the first step of the deletion can be selected.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Selection {
    /// A range of seqs.
    Range {
        /// The first seq to delete (inclusive).
        from: u64,
        /// The last seq to delete (inclusive).
        to: u64,
    },
    /// The messages whose seq, id or `client_msg_no` is listed.
    Explicit {
        /// The seqs to delete.
        seqs: Vec<u64>,
        /// The message ids to delete.
        ids: Vec<i64>,
        /// The `client_msg_no` values of the messages to delete.
        client_msg_nos: Vec<Text>,
        /// Only messages of this sender are deleted. Empty means any sender, and is not allowed together with
        /// `client_msg_nos`, because different senders may use the same `client_msg_no`.
        from_uid: Text,
    },
    /// All messages that this user sent.
    Sender(Text),
    /// The messages that have expired or exceed the channel's retention rule. The rule in this variant is the default
    /// for a channel that has no rule of its own.
    ///
    /// Messages that still have to be pushed to their recipients are kept. So are unexpired messages that a hook task
    /// covers. A dead letter does not keep its messages.
    Rule(RetentionRule),
    /// All messages that this user sent, and those that only this user and their sender may see.
    User(Text),
}

/// A deletion of messages in one channel. Each step returns the updated value, which is the input of the next step.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Deletion {
    /// The channel, in stored form.
    pub channel: ChannelKey,
    /// The messages to delete.
    pub selection: Selection,
    /// The party for which the messages are deleted. A user must have access to the channel, and messages that are
    /// hidden from the user are not deleted.
    #[serde(rename = "login_uid")]
    pub actor: Actor,
    /// If `true`, the messages are counted but not deleted.
    pub dry_run: bool,
    /// If `true`, the deletion is part of an erasure: a SEND that reuses the `client_msg_no` of a deleted message is a
    /// new message. Otherwise such a SEND is a resend, which must not bring the message back.
    pub erase: bool,
    /// The number of messages that a deletion by rule deleted while they were in a dead letter. Included in `count`.
    pub undelivered: u64,
    /// The number of messages deleted so far. It omits the messages of a step whose response was lost.
    pub count: u64,
    /// Whether a deletion by rule skipped messages that have not been delivered to a hook receiver yet.
    pub blocked_by_hooks: bool,
    /// Whether a deletion by rule could not check the age of a message, because the node does not trust its clock.
    pub blocked_by_clock: bool,
    /// The position at which the next step continues.
    pub progress: DeletionProgress,
}

impl Validate for Deletion {
    fn check(&self) -> CheckResult {
        check_stored_id(&self.channel.id)?;
        check_stored_id(self.actor.login_uid())?;
        match &self.selection {
            Selection::Sender(uid) | Selection::User(uid) => check_uid(uid),
            Selection::Explicit { from_uid, .. } if from_uid.len() > limits::UID_MAX => check_uid(from_uid),
            Selection::Explicit { client_msg_nos, from_uid, .. }
                if !client_msg_nos.is_empty() && from_uid.is_empty() =>
            {
                invalid("client_msg_nos requires from_uid, because different senders may use the same client_msg_no")
            }
            Selection::Explicit { seqs, ids, client_msg_nos, .. }
                if seqs.len() + ids.len() + client_msg_nos.len() > limits::FIND_MESSAGES_MAX
                    || client_msg_nos.iter().any(|client_msg_no| client_msg_no.len() > limits::CLIENT_MSG_NO_MAX) =>
            {
                invalid("specify at most 1000 messages per call; each client_msg_no must be at most 255 bytes")
            }
            _ => Ok(()),
        }
    }
}

impl Deletion {
    /// Creates a deletion by the backend that is ready for its first step.
    #[must_use]
    pub fn new(channel: ChannelKey, selection: Selection) -> Self {
        Self {
            channel,
            selection,
            actor: Actor::Backend,
            dry_run: false,
            erase: false,
            undelivered: 0,
            count: 0,
            blocked_by_hooks: false,
            blocked_by_clock: false,
            progress: DeletionProgress::default(),
        }
    }

    /// Returns whether the deletion is complete. If so, no read that starts from now on returns the deleted messages. A
    /// deletion by [`Selection::Rule`] does not give this guarantee, because it skips [`DeletionStage::Fence`].
    #[must_use]
    pub fn is_done(&self) -> bool {
        self.progress.stage == DeletionStage::Done
    }

    /// Runs a step of [`DeletionStage::HookTasks`]. `page` must have been read after the deletion reached that stage.
    ///
    /// No task for a message is then missed. The deletion ends at or below the channel's `distributed` watermark, which
    /// advances only after the hook tasks for the messages up to it are committed.
    pub fn record_hook_rows(&mut self, page: &HookRowPage) {
        let progress = &mut self.progress;
        let known = if page.is_dead_letter { &mut progress.dead_lettered } else { &mut progress.pending };
        let found = page.seqs.iter().filter(|(channel, _)| *channel == self.channel).map(|(_, seqs)| seqs);
        // The deletion has passed the seqs below `from`, so they must not count toward the limit.
        let all: SeqSet = found.filter(|seqs| seqs.end > progress.from).chain(known.runs()).cloned().collect();
        let rest = all.runs().get(limits::DELETE_PAGE).filter(|_| !page.is_dead_letter).map(|run| run.start..u64::MAX);
        *known = all.runs().iter().take(limits::DELETE_PAGE).cloned().chain(rest).collect();
        progress.hook_tasks_checked = page.next.is_none();
        progress.stage = page.next.clone().map_or(DeletionStage::Scan, DeletionStage::HookTasks);
    }
}

/// The state that a [`Deletion`] carries from one step to the next.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeletionProgress {
    /// The stage that the next step runs.
    pub stage: DeletionStage,
    /// The channel's generation at the first step. The deletion ends if the generation changes.
    pub generation: u64,
    /// The first seq that remains to be scanned (inclusive).
    pub from: u64,
    /// The last seq that remains to be scanned (inclusive).
    pub to: u64,
    /// The rule that is being enforced. The deletion ends if the channel's rule changes.
    pub rule: RetentionRule,
    /// All messages up to this seq exceed the rule's count limit or byte limit.
    pub cutoff_seq: u64,
    /// Whether the rule is known to keep a message below `from`. If so, the rule keeps all later messages too, and they
    /// are deleted only if their own lifetime (`expire`) has ended.
    pub retained: bool,
    /// Whether a message below `from` was kept but will expire later. If so, future scans for expired messages must not
    /// skip the range from that message on.
    pub retained_expiring: bool,
    /// Whether the [`DeletionStage::HookTasks`] stage has finished, so that the following fields are complete.
    pub hook_tasks_checked: bool,
    /// The seqs that a hook receiver still needs. After `DELETE_PAGE` ranges, one more covers all later seqs.
    pub pending: SeqSet,
    /// The seqs that are in dead letters. Holds at most `DELETE_PAGE` ranges.
    pub dead_lettered: SeqSet,
}

/// The stage of a [`Deletion`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum DeletionStage {
    /// Determines the range of seqs to scan.
    #[default]
    Start,
    /// Reads the log backward to find the seq at which the rule's count limit or byte limit is exceeded.
    Measure {
        /// The highest seq that has not been measured yet.
        seq: u64,
        /// The number of messages above `seq`.
        count: u64,
        /// The payload bytes of the messages above `seq`.
        bytes: u64,
    },
    /// Scans the hook tasks for messages that the rule must keep, and the dead letters for messages to report.
    HookTasks(HookRowPosition),
    /// Reads the log page by page and deletes the selected messages.
    Scan,
    /// Removes the rows of the deleted messages from the tables that have many rows per message.
    Sweep,
    /// Waits until all reachable shards have stopped pushing the deleted messages, and no former leader of the slot can
    /// still return them. Dry runs and deletions by rule skip this stage.
    Fence,
    /// The deletion is complete.
    Done,
}
