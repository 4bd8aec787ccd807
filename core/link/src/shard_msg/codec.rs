//! Encodes and decodes batches: sequences of shard messages in postcard format.
//!
//! Several shard messages often share one [`Delivery`], which holds a chat message for its recipients. If the encoder
//! has recently written the same delivery to the batch, it writes an empty placeholder instead of a second copy. Each
//! shard message is followed by a list of *back references*, which map its placeholders to the original deliveries.

use super::reader::{Clocks, take};
use crate::FrameError;
use crate::limits;
use alloc::sync::Arc;
use alloc::vec::Vec;
use bytes::Bytes;
use postcard::ser_flavors::{Flavor, Size};
use serde::Serialize;
use wukong_api::shard_msg::{Delivery, MsgRun, ShardMsg};
use wukong_base::encoding::ShortFields;
use wukong_base::ids::ChannelKey;
use wukong_store::Record;

/// The back references of one message, in order. Each is a pair: the placeholder's index among the message's
/// deliveries, and the original's index among the deliveries that the batch contains in full.
type BackRefs = Vec<(usize, usize)>;

/// The initial buffer capacity for one message. Most encoded shard messages are smaller.
const TYPICAL_MSG_BYTES: usize = 256;
/// Maximum capacity in bytes of a buffer that a link keeps for its next batch.
const REUSED_BYTES_MAX: usize = 64 * 1024;

/// The encoder for one batch of shard messages.
#[derive(Clone, Debug, Default)]
pub struct Batch {
    bytes: Vec<u8>,
    /// The deliveries that were written in full, which back references point to.
    originals: Vec<Arc<Delivery>>,
    /// The empty delivery that is written in place of a repeated one. It is created on first use.
    placeholder: Option<Arc<Delivery>>,
}

impl Batch {
    /// Creates a batch that contains one message.
    #[must_use]
    pub fn from_msg(msg: ShardMsg) -> Self {
        let mut batch = Self { bytes: Vec::with_capacity(TYPICAL_MSG_BYTES), ..Self::default() };
        batch.put(msg);
        batch
    }

    /// Makes an empty batch use the memory of `sent`, unless that is too large to keep.
    pub(super) fn reuse_buffer(&mut self, sent: Bytes) {
        if self.bytes.is_empty() && sent.is_unique() {
            let mut buffer = Vec::from(sent);
            buffer.clear();
            if buffer.capacity() <= REUSED_BYTES_MAX {
                self.bytes = buffer;
            }
        }
    }

    /// Appends a message. Returns the number of its deliveries that were replaced by back references.
    pub fn put(&mut self, mut msg: ShardMsg) -> usize {
        let mut back_refs = BackRefs::new();
        let mut at = 0;
        self.originals.reserve(expected_deliveries(&msg));
        msg.for_each_delivery(|delivery| {
            let mut recent = self.originals.iter().enumerate().rev().take(limits::SHARD_LINK_DEDUP_WINDOW);
            if let Some((index, _)) = recent.find(|(_, original)| Arc::ptr_eq(original, delivery)) {
                let new_placeholder = || Arc::new(Delivery::message(ChannelKey::default(), Record::default(), None));
                *delivery = self.placeholder.get_or_insert_with(new_placeholder).clone();
                back_refs.push((at, index));
            } else {
                self.originals.push(delivery.clone());
            }
            at += 1;
        });
        append(&(&msg, &back_refs), &mut self.bytes);
        back_refs.len()
    }

    /// Returns the bytes encoded so far.
    #[must_use]
    pub fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// Consumes the batch and returns its encoded bytes.
    #[must_use]
    pub fn into_bytes(self) -> Vec<u8> {
        self.bytes
    }
}

/// Decodes the messages of a batch, and uses `clocks` to convert their timestamps to the local clock.
///
/// Payloads are copied, so that a retained payload does not keep the whole frame in memory.
///
/// # Errors
/// Returns [`FrameError::Malformed`] if the bytes are not a valid [`Batch`].
pub fn decode(mut batch: &[u8], clocks: Clocks) -> Result<Vec<ShardMsg>, FrameError> {
    let mut msgs = Vec::new();
    let mut originals = Vec::<Arc<Delivery>>::new();
    while !batch.is_empty() {
        let ((mut msg, back_refs), rest) =
            take::<(ShardMsg, BackRefs)>(batch, clocks).map_err(|_| FrameError::Malformed)?;
        let mut back_refs = back_refs.into_iter().peekable();
        let mut at = 0;
        originals.reserve(expected_deliveries(&msg));
        // An invalid back reference is never consumed, so it fails the check below.
        msg.for_each_delivery(|delivery| {
            match back_refs.next_if(|(position, index)| *position == at && *index < originals.len()) {
                Some((_, index)) => *delivery = Arc::clone(&originals[index]),
                None => originals.push(delivery.clone()),
            }
            at += 1;
        });
        if back_refs.next().is_some() {
            return Err(FrameError::Malformed);
        }
        msgs.push(msg);
        batch = rest;
    }
    Ok(msgs)
}

/// Estimates the number of deliveries in a run. Returns 0 for any other message.
fn expected_deliveries(msg: &ShardMsg) -> usize {
    match msg {
        ShardMsg::Run(MsgRun::Pushes(pushes)) => pushes.len(),
        ShardMsg::Run(MsgRun::Deliveries { bodies, .. }) => bodies.len(),
        _ => 0,
    }
}

/// Appends the postcard encoding of `value` to `to`.
pub(super) fn append(value: &impl Serialize, to: &mut Vec<u8>) {
    postcard::serialize_with_flavor(value, ShortFields(Append(to)))
        .expect("shard messages always serialize: no variant is skipped and all sequence lengths are known");
}

/// Returns the number of bytes that [`append`] would add.
pub(super) fn encoded_len(value: &impl Serialize) -> usize {
    postcard::serialize_with_flavor(value, Size::default()).unwrap_or(usize::MAX)
}

/// A postcard output that appends to an existing vector.
struct Append<'a>(&'a mut Vec<u8>);

impl Flavor for Append<'_> {
    type Output = ();

    #[inline]
    fn try_push(&mut self, byte: u8) -> postcard::Result<()> {
        self.0.push(byte);
        Ok(())
    }

    #[inline]
    fn try_extend(&mut self, bytes: &[u8]) -> postcard::Result<()> {
        self.0.extend_from_slice(bytes);
        Ok(())
    }

    fn finalize(self) -> postcard::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use wukong_api::shard_msg::WorkClass;

    #[test]
    fn only_an_empty_batch_reuses_a_buffer_and_only_a_small_one() {
        let (mut batch, msg) = (Batch::default(), ShardMsg::Credit { class: WorkClass::Push, count: 1 });
        batch.reuse_buffer(alloc::vec![1_u8; REUSED_BYTES_MAX].into());
        batch.reuse_buffer(alloc::vec![2_u8; REUSED_BYTES_MAX + 1].into());
        batch.put(msg.clone());
        batch.reuse_buffer(alloc::vec![3_u8; 8].into());
        assert_eq!(batch.bytes.capacity(), REUSED_BYTES_MAX);
        assert_eq!(batch.bytes(), Batch::from_msg(msg).bytes());
    }
}
