//! Fields that hold an `Arc` are written as what it points to: `#[serde(with = "crate::shared")]`.

use alloc::sync::Arc;
use alloc::vec::Vec;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use smallvec::{Array, SmallVec};

/// An `Arc`, or an option or list of them.
pub trait Shared {
    /// The same without `Arc`.
    type Plain: DeserializeOwned;
    fn write<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error>;
    fn from_plain(plain: Self::Plain) -> Self;
}

pub fn serialize<T: Shared, S: Serializer>(value: &T, serializer: S) -> Result<S::Ok, S::Error> {
    value.write(serializer)
}

pub fn deserialize<'de, T: Shared, D: Deserializer<'de>>(deserializer: D) -> Result<T, D::Error> {
    T::Plain::deserialize(deserializer).map(T::from_plain)
}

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
