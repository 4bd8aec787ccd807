//! A postcard deserializer that converts every [`Instant`] from the sender's clock to the receiver's clock.
//!
//! Converting in the deserializer ensures that no field is missed. Primitive values are delegated to postcard. Compound
//! values are handled here, so that their nested values also pass through this deserializer.

use postcard::de_flavors::Slice;
use postcard::{Error, Result};
use serde::de::{DeserializeSeed, EnumAccess, IntoDeserializer, MapAccess, SeqAccess, VariantAccess, Visitor};
use serde::{Deserialize, Deserializer};
use wukong_base::limits;
use wukong_base::time::Instant;

/// The monotonic clock readings of both nodes for one frame. The default leaves timestamps unchanged.
#[derive(Clone, Copy, Debug, Default)]
pub struct Clocks {
    /// The sender's clock when it sent the frame.
    pub writer: Instant,
    /// The receiver's clock when the frame arrived.
    pub reader: Instant,
}

impl Clocks {
    fn translate(self, at: Instant) -> Instant {
        if at == Instant::NEVER { at } else { self.reader + at.since(self.writer) - self.writer.since(at) }
    }
}

/// Decodes one value from the start of `bytes`, and returns it with the remaining bytes.
pub(super) fn take<'de, T: Deserialize<'de>>(bytes: &'de [u8], clocks: Clocks) -> Result<(T, &'de [u8])> {
    let mut reader =
        Reader { plain: postcard::Deserializer::from_bytes(bytes), clocks, elements: bytes.len(), depth: 0 };
    Ok((T::deserialize(&mut reader)?, reader.plain.finalize()?))
}

struct Reader<'de> {
    plain: postcard::Deserializer<'de, Slice<'de>>,
    clocks: Clocks,
    /// The remaining budget for sequence lengths. Each element takes at least one byte, so the input's length bounds
    /// the total.
    elements: usize,
    /// The current nesting depth of enums. It is limited to prevent a stack overflow.
    depth: usize,
}

impl<'de> Reader<'de> {
    fn list(&mut self) -> Result<Elements<'_, 'de>> {
        let remaining = usize::deserialize(&mut self.plain)?;
        self.elements = self.elements.checked_sub(remaining).ok_or(Error::DeserializeUnexpectedEnd)?;
        Ok(Elements { reader: self, remaining })
    }
}

type Names = &'static [&'static str];

macro_rules! plain {
    ($($method:ident)*) => {$(
        fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
            self.plain.$method(visitor)
        }
    )*};
}

impl<'de> Deserializer<'de> for &mut Reader<'de> {
    type Error = Error;

    plain! {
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
        if name != "Instant" {
            return visitor.visit_newtype_struct(self);
        }
        let at = self.clocks.translate(Instant::deserialize(&mut self.plain)?);
        visitor.visit_newtype_struct(at.0.into_deserializer())
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        if bool::deserialize(&mut self.plain)? { visitor.visit_some(self) } else { visitor.visit_none() }
    }

    fn deserialize_unit_struct<V: Visitor<'de>>(self, _: &'static str, visitor: V) -> Result<V::Value> {
        visitor.visit_unit()
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        visitor.visit_seq(self.list()?)
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        visitor.visit_map(self.list()?)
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
        let number = u32::deserialize(&mut self.plain)?;
        seed.deserialize(number.into_deserializer()).map(|variant| (variant, self))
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

struct Elements<'a, 'de> {
    reader: &'a mut Reader<'de>,
    remaining: usize,
}

impl<'de> SeqAccess<'de> for Elements<'_, 'de> {
    type Error = Error;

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
