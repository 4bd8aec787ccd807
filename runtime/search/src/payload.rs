//! Scans the strings of a JSON payload, for both indexing and highlighting.
//!
//! The scanner does not build a `serde_json::Value`, because that fails on some JSON that other parsers accept, such as
//! `1e999`, an unpaired surrogate or deep nesting. Such a failure would be a security risk. Highlighting HTML-escapes
//! the strings that it finds, so the strings of a payload that it cannot parse could reach a web page unescaped.

use bytes::Bytes;
use std::ops::Range;
use wukong_proto::events::is_json;

pub fn is_object(payload: &str) -> bool {
    payload.trim_start().starts_with('{') && is_json(payload.as_bytes())
}

/// A string literal in a JSON document.
pub struct StringLiteral {
    /// The text with JSON escapes decoded.
    pub text: String,
    /// The byte range in the document, including the quotes.
    pub range: Range<usize>,
    /// `true` if the string is an object key.
    pub is_key: bool,
}

/// Calls `visit` with the path and the literal of every string in `json`, which must be valid JSON.
///
/// A *path* identifies a field, such as `about.title`, in a representation `P` that the caller chooses. `root` is the
/// path of the whole document. `child_path` computes the path of a field from the path of its object and the field
/// name. An object key is reported with the path of its object, and an array element with the path of its array.
pub fn visit_strings<P: Copy>(
    json: &str,
    root: P,
    child_path: impl Fn(P, &str) -> P,
    mut visit: impl FnMut(P, StringLiteral),
) {
    let mut path = root;
    let mut object_paths = Vec::new();
    let mut bytes = json.bytes().enumerate();
    while let Some((start, byte)) = bytes.next() {
        match byte {
            b'{' => object_paths.push(path),
            b'}' => path = object_paths.pop().unwrap_or(root),
            b'"' => {
                let end = loop {
                    match bytes.next() {
                        Some((at, b'"')) => break at + 1,
                        Some((_, b'\\')) => _ = bytes.next(),
                        Some(_) => {}
                        None => return,
                    }
                };
                // Decode to bytes, because decoding to a `String` fails on an unpaired surrogate.
                let text: Bytes = serde_json::from_str(&json[start..end]).unwrap_or_default();
                let text = String::from_utf8_lossy(&text).into_owned();
                let is_key = json[end..].trim_start().starts_with(':');
                let mut literal_path = path;
                if is_key {
                    literal_path = object_paths.last().copied().unwrap_or(root);
                    path = child_path(literal_path, &text);
                }
                visit(literal_path, StringLiteral { text, range: start..end, is_key });
            }
            _ => {}
        }
    }
}
