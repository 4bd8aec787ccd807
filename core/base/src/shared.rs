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
    fn write<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error>;
    fn share(plain: Self::Plain) -> Self;
}

pub fn serialize<T: Shared, S: Serializer>(value: &T, to: S) -> Result<S::Ok, S::Error> {
    value.write(to)
}

pub fn deserialize<'de, T: Shared, D: Deserializer<'de>>(from: D) -> Result<T, D::Error> {
    T::Plain::deserialize(from).map(T::share)
}

struct Written<'a, T>(&'a T);

impl<T: Shared> Serialize for Written<'_, T> {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        self.0.write(to)
    }
}

impl<T: Serialize + DeserializeOwned> Shared for Arc<T> {
    type Plain = T;
    fn write<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        T::serialize(self, to)
    }
    fn share(plain: T) -> Self {
        Self::new(plain)
    }
}

impl<T: Serialize + DeserializeOwned> Shared for Arc<[T]> {
    type Plain = Vec<T>;
    fn write<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        to.collect_seq(self.iter())
    }
    fn share(plain: Vec<T>) -> Self {
        plain.into()
    }
}

impl<T: Shared> Shared for Option<T> {
    type Plain = Option<T::Plain>;
    fn write<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        self.as_ref().map(Written).serialize(to)
    }
    fn share(plain: Self::Plain) -> Self {
        plain.map(T::share)
    }
}

impl<A: Array<Item: Shared>> Shared for SmallVec<A> {
    type Plain = Vec<<A::Item as Shared>::Plain>;
    fn write<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        to.collect_seq(self.iter().map(Written))
    }
    fn share(plain: Self::Plain) -> Self {
        plain.into_iter().map(Shared::share).collect()
    }
}
