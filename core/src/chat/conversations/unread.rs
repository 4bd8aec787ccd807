//! The read position and the unread count of a conversation, for every route and filter (semantics 6.3.3).

use crate::call::CallEnv;
use crate::shard_msg::{ReadKind, ReadResponse};
use crate::store::rows::Membership;
use wukong_proto::Text;

/// Returns the read of a conversation's newest messages that the functions below need. It counts the unread messages
/// only if the channel has the seq `from`.
pub(crate) fn newest_read(membership: &Membership, from: u64, count: u64, bytes: u32) -> ReadKind {
    let read_to = membership.read_seq.max(membership.deleted_to);
    ReadKind::Newest { from, count, read_to, marked_seq: membership.marked_seq, bytes }
}

/// Like [`newest_read`] of one message, for a caller that does not need the content of that message.
pub(crate) fn count_read(env: &CallEnv<'_>, membership: &Membership, from: u64) -> ReadKind {
    match newest_read(membership, from, 1, 0) {
        ReadKind::Newest { read_to, marked_seq, .. } if env.ctx.can_batch_reads() => {
            ReadKind::Count { from, read_to, marked_seq }
        }
        newest => newest,
    }
}

/// Returns the seq up to which `uid` has read a channel. Sending a message counts as reading all earlier ones, unless
/// the user has marked the conversation as unread since then.
pub(crate) fn read_position(uid: &Text, membership: &Membership, response: &ReadResponse) -> u64 {
    let last_seq = response.last;
    let is_newest_own = response.records.last().is_some_and(|record| record.from_uid == *uid && record.seq == last_seq);
    let own_last_seq = if is_newest_own { last_seq } else { response.own_last };
    let replied_to = if own_last_seq > membership.marked_seq { own_last_seq } else { 0 };
    membership.read_seq.max(replied_to).max(membership.deleted_to).min(last_seq)
}

/// Returns the number of unread messages. It is at least 1 while the conversation is marked as unread.
pub(crate) fn unread_count(uid: &Text, membership: &Membership, response: &ReadResponse) -> u64 {
    let read_to = read_position(uid, membership, response);
    let is_marked = membership.marked_seq.min(response.last) > read_to.max(response.deleted_to);
    (response.last - read_to).saturating_sub(response.hidden).max(u64::from(is_marked))
}
