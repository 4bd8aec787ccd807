//! A serde deserializer that reads no input, but takes each value from the pool of its field.

use super::{KINDS, Pools, Subject};
use crate::rng::Rng;
use serde::de::value::{Error, MapDeserializer};
use serde::de::{self, DeserializeSeed, IntoDeserializer, Visitor};
use wukong_api::ids::ChannelKey;

/// The state of the generation of one request.
pub(super) struct Source<'a> {
    pub pools: &'a Pools,
    pub subject: &'a Subject,
    pub rng: Rng,
    /// The name of the request.
    pub request: &'static str,
    /// A number that makes the content of the request unique.
    pub number: u64,
    /// The name of the innermost field, newtype or variant.
    pub field: &'static str,
    /// The channel whose ID was generated last, so that its type can follow.
    pub channel: ChannelKey,
    /// For each text and list so far, whether it is a list.
    pub sized_fields: Vec<bool>,
    /// The index in `sized_fields` of the field that gets a given size, and that size.
    resized: Option<(usize, usize)>,
    /// The number of the next element while a resized list is generated, which makes its elements distinct.
    pub long_list_position: Option<usize>,
}

impl<'a> Source<'a> {
    pub fn new(
        pools: &'a Pools,
        subject: &'a Subject,
        rng: Rng,
        (kind, number): (usize, u64),
        resized: Option<(usize, usize)>,
    ) -> Self {
        let channel = subject.channel.clone();
        let request = KINDS[kind];
        let sized_fields = Vec::new();
        Self {
            pools,
            subject,
            rng,
            request,
            number,
            field: "",
            channel,
            sized_fields,
            resized,
            long_list_position: None,
        }
    }

    /// Records a text or a list. Returns its size if it is the field that `resized` selects.
    fn given_size(&mut self, is_list: bool) -> Option<usize> {
        self.sized_fields.push(is_list);
        self.resized.filter(|(field, _)| field + 1 == self.sized_fields.len()).map(|(_, size)| size)
    }

    fn sized_text(&mut self) -> String {
        let mut text = self.text();
        if let Some(size) = self.given_size(false) {
            text.insert_str(0, if text.is_empty() { "chat-" } else { "" });
            text.truncate(text.floor_char_boundary(size));
            text.push_str(&"x".repeat(size - text.len()));
        }
        text
    }

    fn fields<'de, V: Visitor<'de>>(&mut self, names: Vec<&'static str>, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_seq(Fields { source: self, names: names.into_iter() })
    }
}

macro_rules! numbers {
    ($($method:ident $visit:ident $number:ty,)*) => {$(
        fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
            visitor.$visit(self.number_for(size_of::<$number>() == 1) as $number)
        }
    )*};
}

impl<'de> de::Deserializer<'de> for &mut Source<'_> {
    type Error = Error;

    numbers! {
        deserialize_any visit_u8 u8,
        deserialize_u16 visit_u16 u16,
        deserialize_u32 visit_u32 u32,
        deserialize_u64 visit_u64 u64,
        deserialize_u128 visit_u128 u128,
        deserialize_i64 visit_i64 i64,
    }

    serde::forward_to_deserialize_any!(u8 i8 i16 i32 f32 f64 char identifier ignored_any);

    fn deserialize_bool<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_bool(self.rng.chance(self.share_of_true()))
    }

    fn deserialize_str<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_string(self.sized_text())
    }

    fn deserialize_string<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.deserialize_str(visitor)
    }

    fn deserialize_bytes<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_byte_buf(self.sized_text().into_bytes())
    }

    fn deserialize_byte_buf<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.deserialize_bytes(visitor)
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        if self.rng.chance(self.share_of_some()) { visitor.visit_some(self) } else { visitor.visit_none() }
    }

    fn deserialize_unit<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_unit()
    }

    fn deserialize_unit_struct<V: Visitor<'de>>(self, _: &str, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_unit()
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(self, name: &'static str, visitor: V) -> Result<V::Value, Error> {
        self.field = name;
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        let usual_length = self.length();
        let Some(length) = self.given_size(true) else { return self.deserialize_tuple(usual_length, visitor) };
        // The fields after the list must not depend on its length.
        let rng = self.rng.clone();
        self.long_list_position = Some(self.rng.index(6) * 100);
        let list = self.deserialize_tuple(length, visitor);
        self.long_list_position = None;
        self.rng = rng;
        list
    }

    fn deserialize_tuple<V: Visitor<'de>>(self, length: usize, visitor: V) -> Result<V::Value, Error> {
        self.fields(vec![self.field; length], visitor)
    }

    fn deserialize_tuple_struct<V: Visitor<'de>>(self, _: &str, length: usize, visitor: V) -> Result<V::Value, Error> {
        self.deserialize_tuple(length, visitor)
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_map(MapDeserializer::new(std::iter::empty::<((), ())>()))
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        name: &str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        // The ID of a key in a list belongs to any channel, and that of a single key to the subject.
        let is_item = name == "ChannelKey" && self.field == "channels";
        self.fields(if is_item { vec!["channels"; 2] } else { fields.to_vec() }, visitor)
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        name: &str,
        variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.field = if name == "ApiRequest" { self.request } else { self.variant(variants) };
        visitor.visit_enum(self)
    }
}

/// The fields of a struct, or the elements of a list or tuple.
struct Fields<'a, 'b> {
    source: &'a mut Source<'b>,
    names: std::vec::IntoIter<&'static str>,
}

impl<'de> de::SeqAccess<'de> for Fields<'_, '_> {
    type Error = Error;

    fn next_element_seed<T: DeserializeSeed<'de>>(&mut self, seed: T) -> Result<Option<T::Value>, Error> {
        let Some(name) = self.names.next() else { return Ok(None) };
        self.source.field = name;
        seed.deserialize(&mut *self.source).map(Some)
    }
}

impl<'de> de::EnumAccess<'de> for &mut Source<'_> {
    type Error = Error;
    type Variant = Self;

    fn variant_seed<T: DeserializeSeed<'de>>(self, seed: T) -> Result<(T::Value, Self), Error> {
        Ok((seed.deserialize(self.field.into_deserializer())?, self))
    }
}

impl<'de> de::VariantAccess<'de> for &mut Source<'_> {
    type Error = Error;

    fn unit_variant(self) -> Result<(), Error> {
        Ok(())
    }

    fn newtype_variant_seed<T: DeserializeSeed<'de>>(self, seed: T) -> Result<T::Value, Error> {
        seed.deserialize(self)
    }

    fn tuple_variant<V: Visitor<'de>>(self, length: usize, visitor: V) -> Result<V::Value, Error> {
        self.fields(vec![self.field; length], visitor)
    }

    fn struct_variant<V: Visitor<'de>>(self, fields: &'static [&'static str], visitor: V) -> Result<V::Value, Error> {
        self.fields(fields.to_vec(), visitor)
    }
}
