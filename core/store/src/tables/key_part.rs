//! The parts of which the catalog of tables composes keys. A part without a length must be the last one of its key.

use crate::tables::owners::Names;
use bytes::{Buf, BufMut, Bytes, BytesMut};
use wukong_base::ids::{self, ChannelKey, ChannelNo, FeedKind, Receiver, ShardId};
use wukong_proto::Text;

/// One part of a key.
pub trait Part {
    /// The argument from which the part is built.
    type Arg<'a>;
    /// The parsed part.
    type Value;

    /// Returns the encoded size in bytes.
    fn size(arg: Self::Arg<'_>) -> usize;
    /// Appends the part to `key`.
    fn put(key: &mut BytesMut, arg: Self::Arg<'_>);
    /// Removes the part from the front of `key`. Returns `None` if it is malformed.
    fn take(key: &mut Bytes) -> Option<Self::Value>;
    /// Records the user, channel, log or message that the part names, if any.
    fn name(_: &Self::Value, _: &mut Names) {}
}

/// Each entry has the argument and value types, the field of [`Names`] that it sets, the size, `put` and `take`.
macro_rules! parts {
    ($key:ident, $v:ident; $(
        #[$doc:meta] $part:ident($arg:ty) -> $value:ty $(as $field:ident)?, $size:expr, $put:expr, $take:expr;
    )*) => {
        /// Identifies an implementation of [`Part`].
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Kind {
            $(#[$doc] $part,)*
        }

        $(
            #[$doc]
            pub enum $part {}

            impl Part for $part {
                type Arg<'a> = $arg;
                type Value = $value;

                fn size($v: Self::Arg<'_>) -> usize {
                    let _ = $v;
                    $size
                }

                fn put($key: &mut BytesMut, $v: Self::Arg<'_>) {
                    $put
                }

                fn take($key: &mut Bytes) -> Option<$value> {
                    $take
                }

                $(fn name(value: &$value, names: &mut Names) {
                    names.$field = Some(Clone::clone(value));
                })?
            }
        )*
    };
}

parts! { key, v;
    /// One byte.
    U8(u8) -> u8, 1, key.put_u8(v), key.try_get_u8().ok();
    /// A `u16`.
    U16(u16) -> u16, 2, key.put_u16(v), key.try_get_u16().ok();
    /// A `u64`.
    U64(u64) -> u64, 8, key.put_u64(v), key.try_get_u64().ok();
    /// Bytes without a length.
    Tail(&'a [u8]) -> Bytes, v.len(), key.put_slice(v), Some(core::mem::take(key));
    /// A string without a length.
    TextTail(&'a str) -> Text, v.len(), key.put_slice(v.as_bytes()), Text::try_from(core::mem::take(key)).ok();
    /// A string that is preceded by its `u16` length.
    Text16(&'a str) -> Text, 2 + v.len(), crate::keys::put_text16(key, v),
        U16::take(key).and_then(|n| text(key, n.into()));
    /// A uid as [`Text16`].
    Uid(&'a str) -> Text as user, 2 + v.len(), Text16::put(key, v), Text16::take(key);
    /// A uid without a length.
    UidTail(&'a str) -> Text as user, v.len(), TextTail::put(key, v), TextTail::take(key);
    /// A uid that ends at the `0xff` of the following [`MarkedSeq`]. This byte never occurs in UTF-8.
    Viewer(&'a str) -> Text as user, v.len(), TextTail::put(key, v), text(key, key.len().checked_sub(9)?);
    /// The MD5 hash of a uid.
    UidHash([u8; 16]) -> [u8; 16], 16, key.put_slice(&v), key.try_get_u128().ok().map(u128::to_be_bytes);
    /// The MD5 hash of any other text.
    Md5([u8; 16]) -> [u8; 16], 16, key.put_slice(&v), UidHash::take(key);
    /// A channel id as [`Text16`], and the `u8` channel type.
    Channel(&'a ChannelKey) -> ChannelKey as channel, 3 + v.id.len(),
        { crate::keys::put_text16(key, &v.id); key.put_u8(v.kind) },
        Some(ChannelKey { id: Text16::take(key)?, kind: U8::take(key)? });
    /// The `u64` generation of a channel log, which is unique within the slot.
    Generation(u64) -> u64 as generation, 8, key.put_u64(v), U64::take(key);
    /// The `u64` seq of a message.
    Seq(u64) -> u64 as seq, 8, key.put_u64(v), U64::take(key);
    /// `0xff` and a [`Seq`].
    MarkedSeq(u64) -> u64 as seq, 9, { key.put_u8(0xff); key.put_u64(v) },
        U8::take(key).filter(|mark| *mark == 0xff).and_then(|_| U64::take(key));
    /// The `u64` number of a channel log in the local store.
    LogNo(ChannelNo) -> ChannelNo, 8, key.put_u64(v.0), U64::take(key).map(ChannelNo);
    /// A `u64` Raft epoch.
    Epoch(ids::Epoch) -> ids::Epoch, 8, key.put_u64(v.0), U64::take(key).map(ids::Epoch);
    /// A `u8` shard id.
    Shard(ShardId) -> ShardId, 1, key.put_u8(v.0), U8::take(key).map(ShardId);
    /// A `u16` hook receiver and a `u8` kind of event.
    HookFeed(ids::Feed) -> ids::Feed, 3, { key.put_u16(v.to.0); key.put_u8(v.kind as u8) },
        Some(ids::Feed { to: Receiver(U16::take(key)?), kind: *FeedKind::ALL.get(usize::from(U8::take(key)?))? });
}

fn text(key: &mut Bytes, len: usize) -> Option<Text> {
    Text::try_from((len <= key.len()).then(|| key.split_to(len))?).ok()
}
