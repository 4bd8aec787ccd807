//! A protobuf list whose length is limited during decoding. The limit bounds the memory that is allocated for a frame
//! from another node.

use alloc::vec::Vec;
use bytes::{Buf, BufMut};
use prost::encoding::{DecodeContext, WireType, message as field, skip_field};
use prost::{DecodeError, Message};

/// A message type that can be stored in a [`List`].
pub trait Element: Message + Default {
    /// Returns the number of items that this element contributes toward the limit
    /// [`FRAME_ITEMS_MAX`](super::FRAME_ITEMS_MAX): one for the element itself, plus one for each nested log item.
    fn weight(&self) -> usize {
        1
    }
}

/// A list of at most `MAX` messages. Decoding fails if there are more.
///
/// On the wire, a `List` is a message whose field 1 is repeated. A plain repeated field would be unsafe, because it has
/// no length limit: an empty element takes only two bytes on the wire but its full size in memory, so a small frame
/// could cause a large allocation.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct List<M, const MAX: usize>(pub Vec<M>);

impl<M: Element, const MAX: usize> Message for List<M, MAX> {
    fn encode_raw(&self, out: &mut impl BufMut) {
        field::encode_repeated(1, &self.0, out);
    }

    fn merge_field(
        &mut self,
        tag: u32,
        kind: WireType,
        buf: &mut impl Buf,
        ctx: DecodeContext,
    ) -> Result<(), DecodeError> {
        if tag != 1 {
            return skip_field(kind, tag, buf, ctx);
        }
        if self.0.len() >= MAX {
            return Err(too_many());
        }
        field::merge_repeated(kind, &mut self.0, buf, ctx)
    }

    fn encoded_len(&self) -> usize {
        field::encoded_len_repeated(1, &self.0)
    }

    fn clear(&mut self) {
        self.0.clear();
    }
}

#[expect(deprecated, reason = "the constructor is intended for manual implementations of Message, such as List")]
fn too_many() -> DecodeError {
    DecodeError::new("list has too many elements")
}
