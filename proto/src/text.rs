//! [`Text`], an immutable UTF-8 string in a reference-counted buffer. All string fields of client frames use this type.

use alloc::string::String;
use core::borrow::Borrow;
use core::fmt;
use core::hash::{Hash, Hasher};
use core::ops::Deref;

use bytes::Bytes;
use serde::de::{Deserialize, Deserializer, Visitor};
use serde::ser::{Serialize, Serializer};

/// An immutable UTF-8 string backed by [`Bytes`]. Neither cloning it nor creating it from a slice of another `Bytes`
/// copies the data.
///
/// A `Text` compares and sorts like `str`, but hashes like `[u8]`. To look up a `Text` key in a map, pass a byte slice.
///
/// A `Text` from a decoded frame points into the chunk of bytes that was read from the socket, and keeps that whole
/// chunk alive. Call [`detached`](Text::detached) before storing such a text for a long time.
#[derive(Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Text(Bytes);

/// The error from converting bytes that are not valid UTF-8 into a [`Text`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid UTF-8 at byte offset {valid_up_to}")]
pub struct InvalidUtf8 {
    /// The length of the valid prefix in bytes.
    pub valid_up_to: usize,
}

impl Text {
    /// Returns `part`, which must be a substring of this text, as a text that shares this text's memory.
    ///
    /// # Panics
    ///
    /// Panics if `part` is not empty and does not point into this text.
    #[must_use]
    pub fn slice_ref(&self, part: &str) -> Text {
        Text(self.0.slice_ref(part.as_bytes()))
    }

    /// The empty string.
    pub const EMPTY: Text = Text::from_static("");

    /// Creates a `Text` from a static string without allocating.
    #[must_use]
    pub const fn from_static(text: &'static str) -> Text {
        Text(Bytes::from_static(text.as_bytes()))
    }

    /// Returns the text as a `&str`.
    ///
    /// This validates the UTF-8 again, because the crate forbids `unsafe`. The cost is linear in the length, and small
    /// for short ASCII strings.
    #[must_use]
    pub fn as_str(&self) -> &str {
        core::str::from_utf8(&self.0).expect("a Text is only built from valid UTF-8")
    }

    /// Returns the UTF-8 bytes. Unlike [`as_str`](Self::as_str), this does not validate them.
    #[must_use]
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    /// Returns the underlying buffer without copying it.
    #[must_use]
    pub fn into_bytes(self) -> Bytes {
        self.0
    }

    /// Returns the length in bytes.
    #[must_use]
    pub fn len(&self) -> usize {
        self.0.len()
    }

    /// Returns `true` if the length is 0.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns a copy in a new allocation, so that a long-lived text does not keep a received chunk alive.
    #[must_use]
    pub fn detached(&self) -> Text {
        Text(copy_concat(&[&self.0]))
    }

    /// Concatenates `parts` into a new allocation.
    #[must_use]
    pub fn concat<const N: usize>(parts: [&str; N]) -> Text {
        Text(copy_concat(&parts.map(str::as_bytes)))
    }
}

/// Inline storage for short strings, such as most uids and channel IDs. With `Bytes::from_owner`, the data and the
/// reference count share one allocation.
struct ShortBuffer {
    len: u8,
    bytes: [u8; ShortBuffer::MAX],
}

impl ShortBuffer {
    /// The capacity in bytes. Including the reference count, the allocation is 56 bytes, which takes a 64-byte
    /// allocator block.
    const MAX: usize = 47;
}

impl AsRef<[u8]> for ShortBuffer {
    fn as_ref(&self) -> &[u8] {
        &self.bytes[..usize::from(self.len)]
    }
}

/// Concatenates `parts` into a new allocation, using a `ShortBuffer` if the result fits.
fn copy_concat(parts: &[&[u8]]) -> Bytes {
    let len = parts.iter().map(|part| part.len()).sum();
    if !(1..=ShortBuffer::MAX).contains(&len) {
        return Bytes::from(parts.concat());
    }
    let mut short = ShortBuffer { len: len as u8, bytes: [0; ShortBuffer::MAX] };
    let mut rest = short.bytes.as_mut_slice();
    for part in parts {
        let (target, tail) = rest.split_at_mut(part.len());
        target.copy_from_slice(part);
        rest = tail;
    }
    Bytes::from_owner(short)
}

impl TryFrom<Bytes> for Text {
    type Error = InvalidUtf8;

    fn try_from(bytes: Bytes) -> Result<Text, InvalidUtf8> {
        match core::str::from_utf8(&bytes) {
            Ok(_) => Ok(Text(bytes)),
            Err(error) => Err(InvalidUtf8 { valid_up_to: error.valid_up_to() }),
        }
    }
}

impl From<&str> for Text {
    fn from(text: &str) -> Text {
        Text(copy_concat(&[text.as_bytes()]))
    }
}

impl From<String> for Text {
    fn from(text: String) -> Text {
        Text(Bytes::from(text))
    }
}

impl From<Text> for Bytes {
    fn from(text: Text) -> Bytes {
        text.0
    }
}

impl Deref for Text {
    type Target = str;

    fn deref(&self) -> &str {
        self.as_str()
    }
}

impl Borrow<[u8]> for Text {
    fn borrow(&self) -> &[u8] {
        self.as_bytes()
    }
}

impl AsRef<[u8]> for Text {
    fn as_ref(&self) -> &[u8] {
        self.as_bytes()
    }
}

impl AsRef<str> for Text {
    fn as_ref(&self) -> &str {
        self.as_str()
    }
}

impl Hash for Text {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.as_bytes().hash(state);
    }
}

impl PartialEq<str> for Text {
    fn eq(&self, other: &str) -> bool {
        self.as_bytes() == other.as_bytes()
    }
}

impl PartialEq<&str> for Text {
    fn eq(&self, other: &&str) -> bool {
        self.as_bytes() == other.as_bytes()
    }
}

impl PartialEq<Text> for str {
    fn eq(&self, other: &Text) -> bool {
        self.as_bytes() == other.as_bytes()
    }
}

impl PartialEq<Text> for &str {
    fn eq(&self, other: &Text) -> bool {
        self.as_bytes() == other.as_bytes()
    }
}

impl fmt::Debug for Text {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self.as_str(), f)
    }
}

impl fmt::Display for Text {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self.as_str(), f)
    }
}

impl Serialize for Text {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self)
    }
}

impl<'de> Deserialize<'de> for Text {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_str(TextVisitor)
    }
}

/// Builds a `Text` directly from `&str`, so that a short text uses a `ShortBuffer`. Going through a `String` would be
/// slower: the first clone of such a text can need a second allocation, for the reference count.
struct TextVisitor;

impl Visitor<'_> for TextVisitor {
    type Value = Text;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a string")
    }

    fn visit_str<E>(self, text: &str) -> Result<Text, E> {
        Ok(Text::from(text))
    }
}

#[cfg(test)]
mod tests {
    extern crate std;
    use alloc::collections::BTreeMap;
    use alloc::format;
    use std::collections::HashMap;
    use std::hash::{BuildHasher, RandomState};

    use super::*;

    #[test]
    fn text_compares_hashes_and_formats_like_str() {
        let names = ["", "a", "ab", "b", "群一", "群二", "\u{10FFFF}"];
        let state = RandomState::new();
        for left in names {
            assert_eq!(state.hash_one(Text::from(left)), state.hash_one(left.as_bytes()));
            assert_eq!(format!("{} {:?}", Text::from(left), Text::from(left)), format!("{left} {left:?}"));
            let text = Text::from(left);
            for right in names {
                let other = Text::from(right);
                assert_eq!(text.cmp(&other), left.cmp(right));
                assert_eq!(text == other, left == right);
                assert_eq!(text == right, left == right);
            }
        }
        let hashed: HashMap<Text, usize> = names.iter().map(|n| (Text::from(*n), n.len())).collect();
        let sorted: BTreeMap<Text, usize> = names.iter().map(|n| (Text::from(*n), n.len())).collect();
        for name in names {
            assert_eq!(hashed.get(name.as_bytes()), Some(&name.len()));
            assert_eq!(sorted.get(name.as_bytes()), Some(&name.len()));
        }
    }

    #[test]
    fn text_shares_buffer_until_detached() {
        let bytes = Bytes::from(alloc::vec![b'x'; 100]);
        let text = Text::try_from(bytes.slice(10..20)).unwrap();
        assert_eq!(text.as_bytes().as_ptr(), bytes[10..].as_ptr());
        assert_eq!(text.clone().into_bytes().as_ptr(), bytes[10..].as_ptr());
        assert_ne!(text.detached().as_bytes().as_ptr(), bytes[10..].as_ptr());
        assert_eq!(text.detached(), text);
        for len in [0, 1, ShortBuffer::MAX, ShortBuffer::MAX + 1, 100] {
            assert_eq!(Text::try_from(bytes.slice(..len)).unwrap().detached().as_bytes(), &bytes[..len]);
        }
    }

    #[test]
    fn invalid_utf8_is_rejected() {
        let refused = Text::try_from(Bytes::from_static(b"ab\xff"));
        assert_eq!(refused, Err(InvalidUtf8 { valid_up_to: 2 }));
        assert_eq!(Text::try_from(Bytes::from_static(b"\xed\xa0\x80")), Err(InvalidUtf8 { valid_up_to: 0 }));
        assert_eq!(Text::default(), Text::EMPTY);
        assert!(Text::from_static("").is_empty());
    }
}
