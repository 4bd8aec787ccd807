//! A postcard deserializer that converts every [`Instant`] from the sender's clock to the receiver's clock.
//!
//! Each process has its own monotonic clock, so an unconverted `Instant` from another node would be meaningless.
//! Converting in the deserializer ensures that no field is missed. Primitive values are delegated to postcard. Compound
//! values are handled here, so that their nested values also pass through this deserializer.

use crate::limits;
use postcard::de_flavors::Slice;
use postcard::{Error, Result};
use serde::de::{DeserializeSeed, EnumAccess, IntoDeserializer, MapAccess, SeqAccess, VariantAccess, Visitor};
use serde::{Deserialize, Deserializer};
use wukong_base::time::Instant;

/// The monotonic clock readings of both nodes for one frame. The default leaves timestamps unchanged.
#[derive(Clone, Copy, Debug, Default)]
pub struct Clocks {
    /// The sender's clock when it sent the frame.
    pub sent_at: Instant,
    /// The receiver's clock when the frame arrived.
    pub received_at: Instant,
}

impl Clocks {
    /// Converts `at` to the receiver's clock, so that it is as far from `received_at` as it was from `sent_at`.
    fn translate(self, at: Instant) -> Instant {
        // `since` saturates at zero, so at most one of the two differences is nonzero.
        if at == Instant::NEVER { at } else { self.received_at + at.since(self.sent_at) - self.sent_at.since(at) }
    }
}

/// Decodes one value from the start of `bytes`, and returns it with the remaining bytes.
pub(super) fn take<'de, T: Deserialize<'de>>(bytes: &'de [u8], clocks: Clocks) -> Result<(T, &'de [u8])> {
    let mut reader =
        Reader { inner: postcard::Deserializer::from_bytes(bytes), clocks, element_budget: bytes.len(), depth: 0 };
    Ok((T::deserialize(&mut reader)?, reader.inner.finalize()?))
}

struct Reader<'de> {
    inner: postcard::Deserializer<'de, Slice<'de>>,
    clocks: Clocks,
    /// The number of elements that further sequences and maps may still declare. It starts at the length of the input,
    /// because each element takes at least one byte. This stops a corrupt length from causing a huge allocation.
    element_budget: usize,
    /// The current nesting depth of enums. It is limited to prevent a stack overflow.
    depth: usize,
}

impl<'de> Reader<'de> {
    /// Reads the length of a sequence or map, and returns an accessor for its elements.
    fn read_elements(&mut self) -> Result<Elements<'_, 'de>> {
        let remaining = usize::deserialize(&mut self.inner)?;
        self.element_budget = self.element_budget.checked_sub(remaining).ok_or(Error::DeserializeUnexpectedEnd)?;
        Ok(Elements { reader: self, remaining })
    }
}

type Names = &'static [&'static str];

/// Implements the listed `Deserializer` methods by delegating to postcard.
macro_rules! delegate_to_postcard {
    ($($method:ident)*) => {$(
        fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
            self.inner.$method(visitor)
        }
    )*};
}

impl<'de> Deserializer<'de> for &mut Reader<'de> {
    type Error = Error;

    delegate_to_postcard! {
        deserialize_any deserialize_ignored_any deserialize_identifier
        deserialize_unit deserialize_bool deserialize_char
        deserialize_i8 deserialize_i16 deserialize_i32 deserialize_i64 deserialize_i128 deserialize_f32 deserialize_f64
        deserialize_u8 deserialize_u16 deserialize_u32 deserialize_u64 deserialize_u128
        deserialize_str deserialize_string deserialize_bytes deserialize_byte_buf
    }

    fn is_human_readable(&self) -> bool {
        false
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(self, name: &'static str, visitor: V) -> Result<V::Value> {
        // serde identifies a newtype only by its name.
        if name != "Instant" {
            return visitor.visit_newtype_struct(self);
        }
        let at = self.clocks.translate(Instant::deserialize(&mut self.inner)?);
        visitor.visit_newtype_struct(at.0.into_deserializer())
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        if bool::deserialize(&mut self.inner)? { visitor.visit_some(self) } else { visitor.visit_none() }
    }

    fn deserialize_unit_struct<V: Visitor<'de>>(self, _: &'static str, visitor: V) -> Result<V::Value> {
        visitor.visit_unit()
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        visitor.visit_seq(self.read_elements()?)
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        visitor.visit_map(self.read_elements()?)
    }

    fn deserialize_tuple<V: Visitor<'de>>(self, remaining: usize, visitor: V) -> Result<V::Value> {
        visitor.visit_seq(Elements { reader: self, remaining })
    }

    fn deserialize_tuple_struct<V: Visitor<'de>>(self, _: &'static str, len: usize, visitor: V) -> Result<V::Value> {
        self.deserialize_tuple(len, visitor)
    }

    fn deserialize_struct<V: Visitor<'de>>(self, _: &'static str, fields: Names, visitor: V) -> Result<V::Value> {
        self.deserialize_tuple(fields.len(), visitor)
    }

    fn deserialize_enum<V: Visitor<'de>>(self, _: &'static str, _: Names, visitor: V) -> Result<V::Value> {
        if self.depth == limits::SHARD_MSG_DEPTH_MAX {
            return Err(Error::DeserializeBadEnum);
        }
        self.depth += 1;
        let value = visitor.visit_enum(&mut *self);
        self.depth -= 1;
        value
    }
}

impl<'de> EnumAccess<'de> for &mut Reader<'de> {
    type Error = Error;
    type Variant = Self;

    fn variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<(S::Value, Self)> {
        let variant_index = u32::deserialize(&mut self.inner)?;
        seed.deserialize(variant_index.into_deserializer()).map(|variant| (variant, self))
    }
}

impl<'de> VariantAccess<'de> for &mut Reader<'de> {
    type Error = Error;

    fn unit_variant(self) -> Result<()> {
        Ok(())
    }

    fn newtype_variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<S::Value> {
        seed.deserialize(self)
    }

    fn tuple_variant<V: Visitor<'de>>(self, len: usize, visitor: V) -> Result<V::Value> {
        self.deserialize_tuple(len, visitor)
    }

    fn struct_variant<V: Visitor<'de>>(self, fields: Names, visitor: V) -> Result<V::Value> {
        self.deserialize_tuple(fields.len(), visitor)
    }
}

/// Gives serde access to the remaining elements of a sequence, map, tuple or struct.
struct Elements<'a, 'de> {
    reader: &'a mut Reader<'de>,
    remaining: usize,
}

impl<'de> SeqAccess<'de> for Elements<'_, 'de> {
    type Error = Error;

    // Inlining this into every field of every message adds a third to the crate's compile time.
    #[cfg_attr(debug_assertions, inline(never))]
    fn next_element_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>> {
        if self.remaining == 0 {
            return Ok(None);
        }
        self.remaining -= 1;
        seed.deserialize(&mut *self.reader).map(Some)
    }

    fn size_hint(&self) -> Option<usize> {
        Some(self.remaining)
    }
}

impl<'de> MapAccess<'de> for Elements<'_, 'de> {
    type Error = Error;

    fn next_key_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>> {
        self.next_element_seed(seed)
    }

    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value> {
        seed.deserialize(&mut *self.reader)
    }
}
