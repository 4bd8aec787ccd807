//! Serde support for fields that contain an `Arc`.
//!
//! With `#[serde(with = "wukong_base::shared")]`, an `Arc` is serialized as the value that it points to. Sharing is not
//! preserved: deserialization creates a new `Arc` for each value.

use alloc::sync::Arc;
use alloc::vec::Vec;
use core::fmt;
use serde::de::{DeserializeOwned, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use smallvec::{Array, SmallVec};

/// An `Arc`, or an `Option` or `SmallVec` of `Arc`s, that can be serialized by value.
pub trait Shared: Sized {
    /// The equivalent type without `Arc`, which is used for deserialization.
    type Plain: DeserializeOwned;
    /// Serializes `self` in the format of [`Self::Plain`].
    fn write<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error>;
    /// Wraps a deserialized value in new `Arc`s.
    fn from_plain(plain: Self::Plain) -> Self;
    /// Deserializes a value in the format of [`Self::Plain`].
    fn read<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Self::Plain::deserialize(deserializer).map(Self::from_plain)
    }
}

/// Serializes `value` as if it contained no `Arc`. Called by `#[serde(with)]`.
pub fn serialize<T: Shared, S: Serializer>(value: &T, serializer: S) -> Result<S::Ok, S::Error> {
    value.write(serializer)
}

/// Deserializes a value and wraps it in new `Arc`s. Called by `#[serde(with)]`.
pub fn deserialize<'de, T: Shared, D: Deserializer<'de>>(deserializer: D) -> Result<T, D::Error> {
    T::read(deserializer)
}

/// Deserializes a sequence, and applies `convert` to its elements. A short sequence needs no allocation.
pub fn read_small_vec<'de, T: Deserialize<'de>, A: Array, D: Deserializer<'de>>(
    deserializer: D,
    convert: fn(T) -> A::Item,
) -> Result<SmallVec<A>, D::Error> {
    deserializer.deserialize_seq(SmallVecVisitor::<T, A>(convert))
}

struct SmallVecVisitor<T, A: Array>(fn(T) -> A::Item);

impl<'de, T: Deserialize<'de>, A: Array> Visitor<'de> for SmallVecVisitor<T, A> {
    type Value = SmallVec<A>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a sequence")
    }

    fn visit_seq<S: SeqAccess<'de>>(self, mut seq: S) -> Result<SmallVec<A>, S::Error> {
        // The declared length is not trusted.
        let mut items = SmallVec::<A>::with_capacity(seq.size_hint().unwrap_or(0).min(1_024));
        while let Some(element) = seq.next_element::<T>()? {
            items.push((self.0)(element));
        }
        Ok(items)
    }
}

/// Adapts a [`Shared`] value to `Serialize`, for use inside options and sequences.
struct SerializeShared<'a, T>(&'a T);

impl<T: Shared> Serialize for SerializeShared<'_, T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.0.write(serializer)
    }
}

impl<T: Serialize + DeserializeOwned> Shared for Arc<T> {
    type Plain = T;
    fn write<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        T::serialize(self, serializer)
    }
    fn from_plain(plain: T) -> Self {
        Self::new(plain)
    }
}

impl<T: Serialize + DeserializeOwned> Shared for Arc<[T]> {
    type Plain = Vec<T>;
    fn write<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_seq(self.iter())
    }
    fn from_plain(plain: Vec<T>) -> Self {
        plain.into()
    }
}

impl<T: Shared> Shared for Option<T> {
    type Plain = Option<T::Plain>;
    fn write<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.as_ref().map(SerializeShared).serialize(serializer)
    }
    fn from_plain(plain: Self::Plain) -> Self {
        plain.map(T::from_plain)
    }
}

impl<A: Array<Item: Shared>> Shared for SmallVec<A> {
    type Plain = Vec<<A::Item as Shared>::Plain>;
    fn write<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_seq(self.iter().map(SerializeShared))
    }
    fn from_plain(plain: Self::Plain) -> Self {
        plain.into_iter().map(Shared::from_plain).collect()
    }
    fn read<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        read_small_vec::<<A::Item as Shared>::Plain, A, D>(deserializer, <A::Item as Shared>::from_plain)
    }
}
