//! Admits messages that are imported from another server to their channel (http-api 21.6).
//!
//! Imported messages skip authorization, because the source server has already authorized them. They also skip
//! deduplication: the source server may have stored a resent message twice, and both copies must keep their seqs. Only
//! the seq decides whether a message is accepted.

use crate::channel::Channels;
use crate::router::{Router, ack_unstored};
use crate::shard_msg::SendEvent;
use crate::store::Record;
use crate::store::record::Extras;
use alloc::boxed::Box;
use wukong_proto::ReasonCode;

impl Channels {
    /// Accepts an imported message if its original seq is the next seq of the channel. Otherwise rejects it with
    /// `IDEMPOTENCY_CONFLICT`.
    #[cold]
    pub(super) fn admit_imported(&mut self, ctx: &mut Router, index: u32, mut event: Box<SendEvent>) {
        let channel = &self.slab[index as usize];
        // SENDs that were already admitted are appended in order or not at all, so the seq that this message would get
        // is already known.
        let next_seq = channel.last_seq() + channel.write.admission.ready_len() as u64 + 1;
        let Some(original) = event.import_source().filter(|original| original.seq == next_seq) else {
            return ack_unstored(ctx, &event, ReasonCode::IDEMPOTENCY_CONFLICT);
        };
        event.from_uid = original.from_uid.clone();
        let admitted = self.prepare_send(index, event);
        if let Some(key) = admitted.key {
            self.writes.dedup.insert_pending(key, admitted.payload_hash);
        }
        self.accept_send(ctx, index, admitted);
    }
}

/// Restores the original message ID and timestamp of an imported message, and marks it as imported.
///
/// `record.drift_ms` (the steady clock time minus the wall clock time) is left unchanged. The message's steady clock
/// time therefore moves back with its timestamp, and the message has the same age on both clocks.
#[cold]
pub(super) fn restore_original(record: &mut Record) {
    let Some(original) = record.extras.as_ref().and_then(|extras| extras.original.as_ref()) else { return };
    debug_assert_eq!(record.seq, original.seq, "an imported message must be appended at its original seq");
    record.message_id = original.message_id;
    record.timestamp_ms = original.timestamp_ms;
    record.extras =
        Extras { imported: true, audience: record.audience().to_vec(), ..Extras::default() }.into_non_empty();
}
