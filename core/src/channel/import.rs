//! Imported messages at their channel (http-api 21.6). The server that they come from has judged them, and may have stored a resend twice,
//! so they pass neither the chain nor dedup. Their seq alone decides.

use super::Channels;
use crate::ctx::{Ctx, ack_unstored};
use crate::shard_msg::SendEvent;
use crate::store::Record;
use crate::store::record::Extras;
use alloc::boxed::Box;
use wukong_proto::ReasonCode;

impl Channels {
    #[cold]
    pub(super) fn admit_imported(&mut self, ctx: &mut Ctx, index: u32, mut event: Box<SendEvent>) {
        let channel = &self.slab[index as usize];
        // What is ready is appended in this order, or none of it is.
        let next_seq = channel.last_seq() + channel.admission.ready_len() as u64 + 1;
        let Some(original) = event.original().filter(|original| original.seq == next_seq) else {
            return ack_unstored(ctx, &event, ReasonCode::IDEMPOTENCY_CONFLICT);
        };
        event.from_uid = original.from_uid.clone();
        let admitted = self.prepare_send(index, event);
        if let Some(key) = admitted.key {
            self.dedup.insert_pending(key, admitted.payload_hash);
        }
        self.accept_send(ctx, index, admitted);
    }
}

/// Gives it back its id and its time. The drift stays that of today, so that it has the same age by both clocks.
#[cold]
pub(super) fn restore_original(record: &mut Record) {
    let Some(original) = record.extras.as_ref().and_then(|extras| extras.original.as_ref()) else { return };
    debug_assert_eq!(record.seq, original.seq, "it was admitted for this seq");
    (record.message_id, record.timestamp_ms) = (original.message_id, original.timestamp_ms);
    record.extras = Extras { imported: true, ..Extras::default() }.into_non_empty();
}
