//! Serde support for fields that contain an `Arc`.
//!
//! With `#[serde(with = "wukong_base::shared")]`, an `Arc` is serialized as the value that it points to. Sharing is not
//! preserved: deserialization creates a new `Arc` for each value.

use alloc::sync::Arc;
use alloc::vec::Vec;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use smallvec::{Array, SmallVec};

/// An `Arc`, or an `Option` or `SmallVec` of `Arc`s, that can be serialized by value.
pub trait Shared {
    /// The equivalent type without `Arc`, which is used for deserialization.
    type Plain: DeserializeOwned;
    /// Serializes `self` in the format of [`Self::Plain`].
    fn write<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error>;
    /// Wraps a deserialized value in new `Arc`s.
    fn from_plain(plain: Self::Plain) -> Self;
}

/// Serializes `value` as if it contained no `Arc`. Called by `#[serde(with)]`.
pub fn serialize<T: Shared, S: Serializer>(value: &T, serializer: S) -> Result<S::Ok, S::Error> {
    value.write(serializer)
}

/// Deserializes a value and wraps it in new `Arc`s. Called by `#[serde(with)]`.
pub fn deserialize<'de, T: Shared, D: Deserializer<'de>>(deserializer: D) -> Result<T, D::Error> {
    T::Plain::deserialize(deserializer).map(T::from_plain)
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
}
