//! The serde `Deserializer` of all requests. It parses only the fields that the request type declares.

use super::json::JsonText;
use serde::de::{self, Deserialize, DeserializeSeed, Deserializer, IntoDeserializer, SeqAccess, Visitor};
use std::borrow::Cow;
use std::fmt;
use std::str::FromStr;

/// The maximum number of fields in one object. No route uses more than about 20.
pub const FIELDS_MAX: usize = 1_000;
/// The prefix of the serde name of a field whose own fields are in the enclosing object.
pub const FLATTEN_PREFIX: &str = "..";

/// The name and the unparsed value of a field.
pub type Field<'a> = (Cow<'a, str>, JsonText<'a>);

/// An invalid value. The text is the path to the value, which may be empty, followed by the problem, as in
/// `.a[2] must be a string`.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct InputError(String);

impl InputError {
    /// Adds `segment` to the start of the path.
    pub fn within(self, segment: impl fmt::Display) -> Self {
        Self(format!("{segment}{}{}", if self.0.starts_with(['.', '[']) { "" } else { " " }, self.0))
    }
}

impl de::Error for InputError {
    fn custom<T: fmt::Display>(message: T) -> Self {
        Self(message.to_string())
    }
}

/// Returns the error for a value that is not `expected`.
pub fn type_error<E: de::Error>(expected: &str) -> E {
    E::custom(format_args!("must be {expected}"))
}

/// Returns the fields of an object in their original order. `null` is read as an empty object.
pub fn parse_object(value: JsonText<'_>) -> Result<Vec<Field<'_>>, InputError> {
    if !value.is_object() && !value.is_null() {
        return Err(type_error("a JSON object"));
    }
    let mut fields = Vec::new();
    let mut count = 0;
    value.for_each_field(|name, value| {
        count += 1;
        if count <= FIELDS_MAX {
            fields.push((name, value));
        }
    });
    match count {
        ..=FIELDS_MAX => Ok(fields),
        n => Err(InputError(format!("has {n} fields, but at most {FIELDS_MAX} are allowed"))),
    }
}

/// The position of a value in the request, which determines how the value is parsed.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Source {
    /// The body or a field in it.
    Field,
    /// An element of an array. Unlike a field, it cannot be `null` if it is a number.
    Element,
    /// The query string as an object of strings, or one of these strings.
    Query,
}

/// One value of a request. A missing value is `null`.
pub struct Input<'a, 'de> {
    pub value: JsonText<'de>,
    pub source: Source,
    /// The fields of `value`, if they were already parsed.
    pub fields: Option<&'a [Field<'de>]>,
}

impl<'de> Input<'_, 'de> {
    pub fn new(value: JsonText<'de>, source: Source) -> Self {
        Self { value, source, fields: None }
    }

    fn integer<T: FromStr + Default>(&self, expected: &str) -> Result<T, InputError> {
        match self.source {
            Source::Query => Ok(self.value.string().and_then(|text| text.parse().ok()).unwrap_or_default()),
            Source::Field if self.value.is_null() => Ok(T::default()),
            _ => self.value.as_text().parse().map_err(|_| type_error(expected)),
        }
    }

    /// Returns the value of the field `name`.
    ///
    /// An exact match of the name takes precedence over a case-insensitive match. Among case-insensitive matches, the
    /// name that sorts first wins. If that name is repeated, its last value is used.
    pub fn field(&self, name: &str) -> Self {
        let fields = self.fields.unwrap_or_default().iter();
        let candidates = fields.filter(|(key, _)| match self.source {
            Source::Query => key == name,
            _ => key.eq_ignore_ascii_case(name),
        });
        let best = candidates.max_by(|(a, _), (b, _)| (a == name).cmp(&(b == name)).then_with(|| b.cmp(a)));
        let source = if self.source == Source::Query { Source::Query } else { Source::Field };
        Self::new(best.map_or(JsonText::NULL, |(_, value)| *value), source)
    }
}

impl<'de> Deserializer<'de> for Input<'_, 'de> {
    type Error = InputError;

    /// Provides the JSON text of the value, for the types that parse it themselves.
    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, InputError> {
        visitor.visit_borrowed_str(self.value.as_text())
    }

    fn deserialize_bool<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, InputError> {
        let from_integer = || self.integer::<i64>("a boolean or an integer").map(|number| number == 1);
        visitor.visit_bool(self.value.boolean().map_or_else(from_integer, Ok)?)
    }

    fn deserialize_u8<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, InputError> {
        visitor.visit_u8(self.integer("an integer from 0 to 255")?)
    }

    fn deserialize_u32<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, InputError> {
        visitor.visit_u32(self.integer("an integer from 0 to 4294967295")?)
    }

    fn deserialize_u64<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, InputError> {
        visitor.visit_u64(self.integer("a non-negative integer")?)
    }

    fn deserialize_i64<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, InputError> {
        visitor.visit_i64(self.integer("an integer from -2^63 to 2^63-1")?)
    }

    fn deserialize_str<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, InputError> {
        let text = self.value.string().or_else(|| self.value.is_null().then(Cow::default));
        visitor.visit_str(&text.ok_or_else(|| type_error::<InputError>("a string"))?)
    }

    fn deserialize_string<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, InputError> {
        self.deserialize_str(visitor)
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, InputError> {
        if self.value.is_null() { visitor.visit_none() } else { visitor.visit_some(self) }
    }

    /// `()` is a request without fields, so it accepts any value.
    fn deserialize_unit<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, InputError> {
        visitor.visit_unit()
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, InputError> {
        let entries = parse_object(self.value)?.into_iter();
        let entries = entries.map(|(name, value)| (name, Self::new(value, Source::Field)));
        visitor.visit_map(de::value::MapDeserializer::new(entries))
    }

    /// Provides a value for every field of the struct, in the order of their declaration.
    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        names: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, InputError> {
        let fields = self.fields.map_or_else(|| parse_object(self.value).map(Cow::Owned), |f| Ok(Cow::Borrowed(f)))?;
        let object = Input { value: self.value, source: self.source, fields: Some(&fields) };
        visitor.visit_seq(StructFields { object, names: names.iter() })
    }

    serde::forward_to_deserialize_any! {
        i8 i16 i32 u16 f32 f64 char bytes byte_buf unit_struct newtype_struct seq tuple tuple_struct enum
        identifier ignored_any
    }
}

impl<'de> IntoDeserializer<'de, InputError> for Input<'_, 'de> {
    type Deserializer = Self;

    fn into_deserializer(self) -> Self {
        self
    }
}

/// The remaining fields of a struct that is read from `object`.
struct StructFields<'a, 'de> {
    object: Input<'a, 'de>,
    names: std::slice::Iter<'static, &'static str>,
}

impl<'de> SeqAccess<'de> for StructFields<'_, 'de> {
    type Error = InputError;

    fn next_element_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>, InputError> {
        let parse = |name: &&str| match name.starts_with(FLATTEN_PREFIX) {
            true => seed.deserialize(Input { ..self.object }),
            false => seed.deserialize(self.object.field(name)).map_err(|error| error.within(format_args!(".{name}"))),
        };
        self.names.next().map(parse).transpose()
    }
}

/// Works only with [`Input`], whose `deserialize_any` provides the JSON text.
impl<'de> Deserialize<'de> for JsonText<'de> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(JsonText::NULL)
    }
}

impl<'de> Visitor<'de> for JsonText<'de> {
    type Value = Self;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("JSON text")
    }

    fn visit_borrowed_str<E>(self, text: &'de str) -> Result<Self, E> {
        Ok(JsonText(text))
    }
}
