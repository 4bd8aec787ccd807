//! The encoding of the types that other crates define.

use super::{Decoded, Field, Reader, Value, encode_as, enumeration, message, put_repeated};
use crate::rows::{CorruptRow, Replica};
use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;
use bytes::Bytes;
use prost::encoding::{WireType, encode_varint};
use wukong_base::ids::access_rules::HistoryVisibility;
use wukong_base::ids::{
    ChannelKey, ConnId, ConnRef, Epoch, Feed, FeedKind, Incarnation, NodeId, Position, Receiver, ShardAddr, SlotId,
    StoreId,
};
use wukong_proto::{Actor, Text};

/// A text can become part of a key, where its length is a `u16`.
const TEXT_BYTES_MAX: usize = u16::MAX as usize;

impl Value for u64 {
    const WIRE_TYPE: WireType = WireType::Varint;

    fn put_value(&self, out: &mut Vec<u8>) {
        encode_varint(*self, out);
    }

    fn get_value(r: &mut Reader<'_>) -> Decoded<Self> {
        r.varint()
    }
}

impl Value for Bytes {
    fn put_value(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(self);
    }

    fn get_value(r: &mut Reader<'_>) -> Decoded<Self> {
        Ok(r.buffer.slice_ref(core::mem::take(&mut r.rest)))
    }
}

impl Value for Text {
    fn put_value(&self, out: &mut Vec<u8>) {
        assert!(self.len() <= TEXT_BYTES_MAX, "text field of a row is longer than 64 KiB");
        out.extend_from_slice(self.as_bytes());
    }

    fn get_value(r: &mut Reader<'_>) -> Decoded<Self> {
        Self::try_from(Bytes::get_value(r)?).ok().filter(|text| text.len() <= TEXT_BYTES_MAX).ok_or(CorruptRow)
    }
}

impl<T: Value> Value for Box<T> {
    const WIRE_TYPE: WireType = T::WIRE_TYPE;

    fn put_value(&self, out: &mut Vec<u8>) {
        T::put_value(self, out);
    }

    fn get_value(r: &mut Reader<'_>) -> Decoded<Self> {
        T::get_value(r).map(Self::new)
    }
}

impl<A: Field, B: Field> Value for (A, B) {
    fn put_value(&self, out: &mut Vec<u8>) {
        self.0.put_field(1, out);
        self.1.put_field(2, out);
    }

    fn get_value(r: &mut Reader<'_>) -> Decoded<Self> {
        Ok((A::get_field(1, r)?, B::get_field(2, r)?))
    }
}

impl<T: Value> Field for [T; 3] {
    fn put_field(&self, tag: u16, out: &mut Vec<u8>) {
        put_repeated(self, tag, out);
    }

    fn get_field(tag: u16, r: &mut Reader<'_>) -> Decoded<Self> {
        let mut next = || Option::<T>::get_field(tag, r)?.ok_or(CorruptRow);
        Ok([next()?, next()?, next()?])
    }
}

impl Field for BTreeMap<String, String> {
    fn put_field(&self, tag: u16, out: &mut Vec<u8>) {
        Vec::from_iter(self.clone()).put_field(tag, out);
    }

    fn get_field(tag: u16, r: &mut Reader<'_>) -> Decoded<Self> {
        let entries = Vec::<(String, String)>::get_field(tag, r)?;
        entries.is_sorted_by(|a, b| a.0 < b.0).then(|| entries.into_iter().collect()).ok_or(CorruptRow)
    }
}

encode_as!(String: Bytes, |text| text.clone().into(), |bytes| Self::from_utf8(bytes.into()).ok());
encode_as!(bool: u64, |flag| u64::from(*flag), |n| (n <= 1).then_some(n == 1));
encode_as!(u8: u64, |n| u64::from(*n), |n| n.try_into().ok());
encode_as!(u16: u64, |n| u64::from(*n), |n| n.try_into().ok());
encode_as!(u32: u64, |n| u64::from(*n), |n| n.try_into().ok());
encode_as!(i64: u64, |n| n.cast_unsigned(), |n| Some(n.cast_signed()));
encode_as!([u8; 16]: Bytes, |array| Bytes::copy_from_slice(array), |bytes| bytes[..].try_into().ok());
encode_as!(u128: (u64, u64), |n| ((n >> 64) as u64, *n as u64), |n| Some(Self::from(n.0) << 64 | Self::from(n.1)));
encode_as!(Actor: Text, |actor| actor.login_uid().clone(), |uid| Some(Self::from_login_uid(uid)));
encode_as!(ConnId: u64, |id| id.0, |n| Some(Self(n)));
encode_as!(Epoch: u64, |epoch| epoch.0, |n| Some(Self(n)));
encode_as!(Incarnation: u64, |incarnation| incarnation.0, |n| Some(Self(n)));
encode_as!(NodeId: u16, |id| id.0, |n| Some(Self(n)));
encode_as!(Receiver: u16, |receiver| receiver.0, |n| Some(Self(n)));
encode_as!(ShardAddr: u64, |addr| addr.0, |n| Some(Self(n)));
encode_as!(SlotId: u16, |id| id.0, |n| Some(Self(n)));
encode_as!(StoreId: u128, |id| id.0, |n| Some(Self(n)));
enumeration!(FeedKind { 0 Stored, 1 Offline, 2 Status, 3 Stream, 4 Updated, 5 Members, 6 Reports });
enumeration!(HistoryVisibility { 0 All, 1 Joined });
message!(ChannelKey { 1 id, 2 kind });
message!(ConnRef { 1 shard, 2 id });
message!(Feed { 1 to, 2 kind });
message!(Position { 1 epoch, 2 index });
message!(Replica { 1 node, 2 store });
