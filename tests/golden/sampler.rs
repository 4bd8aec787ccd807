//! Builds sample values from `Deserialize` implementations.
//!
//! A sample is identified by a *path*, such as `ShardMsg:Credit.class:Push`. In a path, `.name` enters a field, and
//! `:Name` selects an alternative of an enum, an `Option` or a `bool`. Outside the path, the first alternative is used.
//! Collections have one element.
//!
//! Each number and string is a hash of its own path. Two swapped fields therefore change the encoded sample, and an
//! appended variant does not.

use serde::de::value::{MapDeserializer, SeqDeserializer};
use serde::de::{DeserializeOwned, DeserializeSeed, EnumAccess, IntoDeserializer, SeqAccess, VariantAccess, Visitor};
use serde::{Deserializer, forward_to_deserialize_any};
use serde_json::{Error, Result};
use std::any::type_name;
use std::cell::RefCell;
use std::iter::once;
use wukong_api::ids::Epoch;
use wukong_api::tables::Command;
use wukong_api::tables::config_entry::ConfigEntry;

type Names = &'static [&'static str];

/// A longer path means that a type contains itself through first variants.
const PATH_BYTES_MAX: usize = 1_000;

/// An alternative of an enum, an `Option` or a `bool` that was found while a sample was built.
pub struct Alternative {
    /// The path of the sample that selects this alternative.
    pub path: String,
    /// Alternatives with the same key need only one sample. Keys are not stored.
    pub key: String,
    pub is_selected: bool,
}

/// The source of the value at one position of a sample.
#[derive(Clone)]
pub struct Sampler<'a> {
    /// The path of the whole sample.
    target: &'a str,
    alternatives: &'a RefCell<Vec<Alternative>>,
    /// The path of this position.
    path: String,
    /// The position relative to the innermost struct or variant.
    site: String,
    /// The name of the enclosing newtype. It distinguishes the unnamed fields of a tuple.
    newtype: &'static str,
    /// Whether a byte string at this position must be a valid slot command.
    is_command: bool,
}

/// Returns the first name in `path`.
pub fn first_segment(path: &str) -> &str {
    path.split(['.', ':']).next().unwrap_or(path)
}

impl<'a> Sampler<'a> {
    /// Starts the sample with the path `target`. The alternatives that it passes are added to `alternatives`.
    pub fn new(target: &'a str, alternatives: &'a RefCell<Vec<Alternative>>) -> Self {
        let root = first_segment(target);
        Self { target, alternatives, path: root.into(), site: root.into(), newtype: "", is_command: false }
    }

    /// Builds the value at this position.
    pub fn value<T: DeserializeOwned>(&self) -> T {
        T::deserialize(self.clone()).unwrap_or_else(|error| {
            panic!("cannot build {}: {error}. A struct with `flatten` needs an entry in flattened.rs", self.target)
        })
    }

    /// Builds the value of the field `name`.
    pub fn get<T: DeserializeOwned>(&self, name: &str) -> T {
        self.field(name).value()
    }

    pub fn field(&self, name: &str) -> Self {
        assert!(self.path.len() < PATH_BYTES_MAX, "the type at {} contains itself", self.path);
        let (path, site) = (format!("{}.{name}", self.path), format!("{}.{name}", self.site));
        Self { path, site, newtype: "", ..*self }
    }

    /// Selects a variant of the enum `owner`. Returns its index, and the source of its fields.
    pub fn select(&self, owner: &str, names: Names) -> (usize, Self) {
        let requested = self.target.strip_prefix(&format!("{}:", self.path)).map_or(names[0], first_segment);
        // An enum may replace an `Option` if its second variant has the content of `Some`.
        let (index, name) = match names.iter().position(|name| *name == requested) {
            Some(index) => (index, requested),
            None if requested == "Some" => (1, requested),
            None => (0, names[0]),
        };
        self.alternatives.borrow_mut().extend(names.iter().enumerate().map(|(at, other)| Alternative {
            path: format!("{}:{}", self.path, if at == index { name } else { other }),
            // Every field gets its own sample of the second variant, which reveals swapped fields of the same enum.
            key: format!("{owner}:{other} {}", if at == 1 { self.site.as_str() } else { "" }),
            is_selected: at == index,
        }));
        (index, Self { path: format!("{}:{name}", self.path), site: format!("{owner}:{name}"), ..*self })
    }

    /// Selects `None`, or `Some` with the source of the content.
    pub fn option(&self) -> Option<Self> {
        let (index, content) = self.select(&self.site, &["None", "Some"]);
        (index == 1).then_some(content)
    }

    /// Returns a number from 256 to 16,255, which postcard encodes in two bytes.
    fn number(&self) -> u16 {
        256 + (crc32fast::hash(format!("{}{}", self.path, self.newtype).as_bytes()) % 16_000) as u16
    }

    fn named_fields(&self, names: Names) -> Fields<'a> {
        Fields(Vec::from_iter(names.iter().map(|name| self.field(name))).into_iter())
    }

    fn numbered_fields(&self, len: usize) -> Fields<'a> {
        Fields(Vec::from_iter((0..len).map(|at| self.field(&at.to_string()))).into_iter())
    }

    fn fill<'de, S: DeserializeSeed<'de>>(self, seed: S) -> Result<S::Value> {
        let is_command = type_name::<S::Value>().trim_end_matches('>').ends_with(type_name::<Command>());
        seed.deserialize(Self { is_command, ..self })
    }
}

macro_rules! numbers {
    ($($method:ident)*) => {$(
        fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
            visitor.visit_u16(self.number())
        }
    )*};
}

impl<'de> Deserializer<'de> for Sampler<'_> {
    type Error = Error;

    forward_to_deserialize_any! { char str string identifier ignored_any }

    numbers! {
        deserialize_u16 deserialize_u32 deserialize_u64 deserialize_u128 deserialize_f32 deserialize_f64
        deserialize_i16 deserialize_i32 deserialize_i64 deserialize_i128
    }

    fn is_human_readable(&self) -> bool {
        false
    }

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        visitor.visit_str(&format!("{:x}", self.number()))
    }

    fn deserialize_u8<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        visitor.visit_u8(self.number() as u8 | 0x80)
    }

    fn deserialize_i8<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        visitor.visit_i8(self.number() as i8)
    }

    fn deserialize_bool<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        visitor.visit_bool(self.select("bool", &["false", "true"]).0 == 1)
    }

    fn deserialize_bytes<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        match self.is_command {
            true => visitor.visit_bytes(&Command::Config(ConfigEntry).to_entry(Epoch(0))),
            false => visitor.visit_bytes(&self.number().to_be_bytes()),
        }
    }

    fn deserialize_byte_buf<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        self.deserialize_bytes(visitor)
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        match self.option() {
            Some(content) => visitor.visit_some(content),
            None => visitor.visit_none(),
        }
    }

    fn deserialize_unit<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        visitor.visit_unit()
    }

    fn deserialize_unit_struct<V: Visitor<'de>>(self, _: &'static str, visitor: V) -> Result<V::Value> {
        visitor.visit_unit()
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(self, newtype: &'static str, visitor: V) -> Result<V::Value> {
        visitor.visit_newtype_struct(Self { newtype, ..self })
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        visitor.visit_seq(SeqDeserializer::new(once(self)))
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        match crate::flattened::example(type_name::<V::Value>()) {
            Some(example) => example.deserialize_map(visitor),
            None => visitor.visit_map(MapDeserializer::new(once((self.field("key"), self.field("value"))))),
        }
    }

    fn deserialize_tuple<V: Visitor<'de>>(self, len: usize, visitor: V) -> Result<V::Value> {
        visitor.visit_seq(self.numbered_fields(len))
    }

    fn deserialize_tuple_struct<V: Visitor<'de>>(self, _: &'static str, len: usize, visitor: V) -> Result<V::Value> {
        self.deserialize_tuple(len, visitor)
    }

    fn deserialize_struct<V: Visitor<'de>>(self, _: &'static str, names: Names, visitor: V) -> Result<V::Value> {
        visitor.visit_seq(Self { site: type_name::<V::Value>().into(), ..self }.named_fields(names))
    }

    fn deserialize_enum<V: Visitor<'de>>(self, _: &'static str, names: Names, visitor: V) -> Result<V::Value> {
        let (index, content) = self.select(type_name::<V::Value>(), names);
        visitor.visit_enum(Variant(index, content))
    }
}

impl IntoDeserializer<'_, Error> for Sampler<'_> {
    type Deserializer = Self;

    fn into_deserializer(self) -> Self {
        self
    }
}

/// The index of a selected variant, and the source of its fields.
struct Variant<'a>(usize, Sampler<'a>);

impl<'de, 'a> EnumAccess<'de> for Variant<'a> {
    type Error = Error;
    type Variant = Sampler<'a>;

    fn variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<(S::Value, Sampler<'a>)> {
        seed.deserialize(self.0.into_deserializer()).map(|variant| (variant, self.1))
    }
}

impl<'de> VariantAccess<'de> for Sampler<'_> {
    type Error = Error;

    fn unit_variant(self) -> Result<()> {
        Ok(())
    }

    fn newtype_variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<S::Value> {
        self.fill(seed)
    }

    fn tuple_variant<V: Visitor<'de>>(self, len: usize, visitor: V) -> Result<V::Value> {
        visitor.visit_seq(self.numbered_fields(len))
    }

    fn struct_variant<V: Visitor<'de>>(self, names: Names, visitor: V) -> Result<V::Value> {
        visitor.visit_seq(self.named_fields(names))
    }
}

/// The sources of the remaining fields of a struct or tuple.
struct Fields<'a>(std::vec::IntoIter<Sampler<'a>>);

impl<'de> SeqAccess<'de> for Fields<'_> {
    type Error = Error;

    fn next_element_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>> {
        self.0.next().map(|field| field.fill(seed)).transpose()
    }
}

/// Builds a struct that has no `Deserialize`: `build!(s, Device { token, level: 1 })`. A field without an expression is
/// sampled. Within an expression, `s` is the sampler of that field. Write a renamed field as `new as old`.
macro_rules! build {
    (@value $s:ident, $field:tt as $old:ident $(, $value:expr)?) => { build!(@value $s, $old $(, $value)?) };
    (@value $s:ident, $field:tt) => { $s.get(stringify!($field)) };
    (@value $s:ident, $field:tt, $value:expr) => {{
        let $s = &$s.field(stringify!($field));
        let _ = $s;
        $value
    }};
    ($s:ident, $($type:ident)::+ { $($field:tt $(as $old:ident)? $(: $value:expr)?),* $(,)? }) => {
        $($type)::+ { $($field: build!(@value $s, $field $(as $old)? $(, $value)?)),* }
    };
}

/// Builds any variant of an enum that has no `Deserialize`. Each variant is written as for `build!`, a tuple variant as
/// `Name { 0: value }`. The list must be complete, and its first entry must stay the first.
macro_rules! variants {
    ($s:ident, $type:ident { $($variant:ident $fields:tt),* $(,)? }) => {{
        let names = &[$(stringify!($variant)),*];
        let (index, content) = $s.select(std::any::type_name::<$type>(), names);
        let $s = &content;
        let _ = $s;
        let value = match names[index] {
            $(stringify!($variant) => build!($s, $type::$variant $fields),)*
            _ => unreachable!(),
        };
        let ($($type::$variant { .. })|*) = value; // Append the missing variant to the list in `variants!`.
        value
    }};
}

pub(crate) use {build, variants};
