//! [`Text`], an immutable UTF-8 string that is cheap to clone. All string fields of client frames use this type.

use alloc::string::String;
use core::borrow::Borrow;
use core::cmp::Ordering;
use core::fmt;
use core::hash::{Hash, Hasher};
use core::ops::{Deref, Range};

use bytes::Bytes;
use serde::de::{Deserialize, Deserializer, Visitor};
use serde::ser::{Serialize, Serializer};

/// An immutable UTF-8 string. Up to 23 bytes are stored inline, which saves an allocation, a reference count and a
/// cache miss. A longer text is backed by [`Bytes`], and its clones share that memory.
///
/// A `Text` compares and sorts like `str`, but hashes like `[u8]`. To look up a `Text` key in a map, pass a byte slice.
///
/// A long `Text` from a decoded frame points into the chunk of bytes that was read from the socket, and keeps that
/// whole chunk alive. Call [`detached`](Text::detached) before storing such a text for a long time.
#[derive(Clone)]
pub struct Text(Storage);

#[derive(Clone)]
enum Storage {
    Inline(ShortBuffer<INLINE_MAX>),
    Shared(Bytes),
}

/// Maximum length of an inline text in bytes. With this limit, a `Text` is no larger than a `Bytes`.
const INLINE_MAX: usize = 23;
/// Maximum length in bytes of a copied text that shares one 64-byte allocator block with its reference count.
const SINGLE_ALLOCATION_MAX: usize = 47;

/// The error from converting bytes that are not valid UTF-8 into a [`Text`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid UTF-8 at byte offset {valid_up_to}")]
pub struct InvalidUtf8 {
    /// The length of the valid prefix in bytes.
    pub valid_up_to: usize,
}

impl Text {
    /// Returns `part`, which must be a substring of this text, without allocating.
    ///
    /// # Panics
    ///
    /// May panic if `part` does not point into this text.
    #[must_use]
    pub fn slice_ref(&self, part: &str) -> Text {
        match &self.0 {
            Storage::Shared(bytes) if part.len() > INLINE_MAX => {
                Text(Storage::Shared(bytes.slice_ref(part.as_bytes())))
            }
            _ => Text::from(part),
        }
    }

    /// Returns the text in `range` of `buffer`. Only a long text takes a reference to `buffer`.
    ///
    /// # Errors
    ///
    /// Fails if the bytes are not valid UTF-8.
    ///
    /// # Panics
    ///
    /// Panics if `range` is out of bounds.
    pub fn from_range(buffer: &Bytes, range: Range<usize>) -> Result<Text, InvalidUtf8> {
        let text = validate(&buffer[range.clone()])?;
        Ok(if text.len() <= INLINE_MAX { Text::from(text) } else { Text(Storage::Shared(buffer.slice(range))) })
    }

    /// The empty string.
    pub const EMPTY: Text = Text(Storage::Inline(ShortBuffer::EMPTY));

    /// Creates a `Text` from a static string without allocating.
    #[must_use]
    pub const fn from_static(text: &'static str) -> Text {
        Text(Storage::Shared(Bytes::from_static(text.as_bytes())))
    }

    /// Returns the text as a `&str`.
    ///
    /// This validates the UTF-8 again, because the crate forbids `unsafe`. The cost is linear in the length, and small
    /// for short ASCII strings.
    #[must_use]
    pub fn as_str(&self) -> &str {
        core::str::from_utf8(self.as_bytes()).expect("a Text is only built from valid UTF-8")
    }

    /// Returns the UTF-8 bytes. Unlike [`as_str`](Self::as_str), this does not validate them.
    #[inline]
    #[must_use]
    pub fn as_bytes(&self) -> &[u8] {
        match &self.0 {
            Storage::Inline(short) => short.as_ref(),
            Storage::Shared(bytes) => bytes,
        }
    }

    /// Converts the text into a buffer. This allocates for an inline text, so prefer [`as_bytes`](Self::as_bytes).
    #[must_use]
    pub fn into_bytes(self) -> Bytes {
        match self.0 {
            Storage::Inline(ShortBuffer { len: 0, .. }) => Bytes::new(),
            // A plain copy would allocate again when it is first cloned.
            Storage::Inline(short) => Bytes::from_owner(short),
            Storage::Shared(bytes) => bytes,
        }
    }

    /// Returns the length in bytes.
    #[inline]
    #[must_use]
    pub fn len(&self) -> usize {
        self.as_bytes().len()
    }

    /// Returns `true` if the length is 0.
    #[inline]
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.as_bytes().is_empty()
    }

    /// Returns a copy that shares no memory, so that a long-lived text does not keep a received chunk alive.
    #[must_use]
    pub fn detached(&self) -> Text {
        copy_concat(&[self.as_bytes()])
    }

    /// Concatenates `parts`.
    #[must_use]
    pub fn concat<const N: usize>(parts: [&str; N]) -> Text {
        copy_concat(&parts.map(str::as_bytes))
    }
}

/// Up to `N` bytes and their length.
#[derive(Clone, Copy)]
struct ShortBuffer<const N: usize> {
    bytes: [u8; N],
    len: u8,
}

impl<const N: usize> ShortBuffer<N> {
    const EMPTY: Self = Self { bytes: [0; N], len: 0 };

    /// Concatenates `parts`, which must fit.
    fn concat(parts: &[&[u8]]) -> Self {
        let mut short = Self::EMPTY;
        for part in parts {
            short.bytes[usize::from(short.len)..][..part.len()].copy_from_slice(part);
            short.len += part.len() as u8;
        }
        short
    }
}

impl<const N: usize> AsRef<[u8]> for ShortBuffer<N> {
    fn as_ref(&self) -> &[u8] {
        &self.bytes[..usize::from(self.len)]
    }
}

/// Copies `parts`, which must be valid UTF-8, into the cheapest storage for their total length.
fn copy_concat(parts: &[&[u8]]) -> Text {
    let len: usize = parts.iter().map(|part| part.len()).sum();
    Text(if len <= INLINE_MAX {
        Storage::Inline(ShortBuffer::concat(parts))
    } else if len <= SINGLE_ALLOCATION_MAX {
        Storage::Shared(Bytes::from_owner(ShortBuffer::<SINGLE_ALLOCATION_MAX>::concat(parts)))
    } else {
        Storage::Shared(Bytes::from(parts.concat()))
    })
}

fn validate(bytes: &[u8]) -> Result<&str, InvalidUtf8> {
    core::str::from_utf8(bytes).map_err(|error| InvalidUtf8 { valid_up_to: error.valid_up_to() })
}

impl Default for Text {
    #[inline]
    fn default() -> Text {
        Text::EMPTY
    }
}

impl TryFrom<Bytes> for Text {
    type Error = InvalidUtf8;

    fn try_from(bytes: Bytes) -> Result<Text, InvalidUtf8> {
        let text = validate(&bytes)?;
        Ok(if text.len() <= INLINE_MAX { Text::from(text) } else { Text(Storage::Shared(bytes)) })
    }
}

impl From<&str> for Text {
    #[inline]
    fn from(text: &str) -> Text {
        if text.is_empty() { Text::EMPTY } else { copy_concat(&[text.as_bytes()]) }
    }
}

impl From<String> for Text {
    fn from(text: String) -> Text {
        if text.len() <= INLINE_MAX { Text::from(text.as_str()) } else { Text(Storage::Shared(Bytes::from(text))) }
    }
}

impl From<Text> for Bytes {
    fn from(text: Text) -> Bytes {
        text.into_bytes()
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

impl PartialEq for Text {
    #[inline]
    fn eq(&self, other: &Text) -> bool {
        self.as_bytes() == other.as_bytes()
    }
}

impl Eq for Text {}

impl PartialOrd for Text {
    #[inline]
    fn partial_cmp(&self, other: &Text) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Text {
    #[inline]
    fn cmp(&self, other: &Text) -> Ordering {
        self.as_bytes().cmp(other.as_bytes())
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
        // Postcard encodes both alike, and the bytes need no UTF-8 validation.
        if serializer.is_human_readable() {
            serializer.serialize_str(self)
        } else {
            serializer.serialize_bytes(self.as_bytes())
        }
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
                let other = Text::from_static(right);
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
    fn long_text_shares_buffer_until_detached() {
        let bytes = Bytes::from(alloc::vec![b'x'; 100]);
        let text = Text::try_from(bytes.slice(10..40)).unwrap();
        assert_eq!(text.as_bytes().as_ptr(), bytes[10..].as_ptr());
        assert_eq!(text.clone().into_bytes().as_ptr(), bytes[10..].as_ptr());
        assert_ne!(text.detached().as_bytes().as_ptr(), bytes[10..].as_ptr());
        assert_eq!(text.detached(), text);
    }

    #[test]
    fn text_of_any_length_keeps_its_content_and_is_inline_if_short() {
        assert_eq!(size_of::<Text>(), size_of::<Bytes>());
        let source: String = ('0'..='z').collect();
        let (buffer, whole) = (Bytes::from(source.clone()), Text::from(source.as_str()));
        for len in 0..source.len() {
            let part = &source[..len];
            for text in [
                Text::from(part).detached(),
                Text::from(String::from(part)),
                Text::concat([&part[..len / 2], &part[len / 2..]]),
                Text::try_from(buffer.slice(..len)).unwrap(),
                Text::from_range(&buffer, 0..len).unwrap(),
                whole.slice_ref(&whole.as_str()[..len]),
            ] {
                assert_eq!(matches!(text.0, Storage::Inline(_)), len <= INLINE_MAX);
                assert_eq!(text.slice_ref(text.as_str()), part);
                assert_eq!(text.into_bytes(), part.as_bytes());
            }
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
