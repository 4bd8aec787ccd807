//! The strings of a payload, for the index and for highlights alike. No tree of values is built: that would fail on JSON which other
//! parsers take, such as 1e999, half a surrogate pair or deep nesting, and its strings would reach a web page unescaped.

use bytes::Bytes;
use std::ops::Range;
use wukong_proto::events::is_json;

pub fn is_object(payload: &str) -> bool {
    payload.trim_start().starts_with('{') && is_json(payload.as_bytes())
}

/// A string in JSON.
pub struct StringLiteral {
    pub text: String,
    /// With its quotes.
    pub range: Range<usize>,
    /// It names a member.
    pub is_key: bool,
}

/// Visits every string of valid JSON with its place. `member` gives the place of a member from that of its object; names have the
/// place of their object, and elements that of their list.
pub fn visit_strings<P: Copy>(
    json: &str,
    root: P,
    child_path: impl Fn(P, &str) -> P,
    mut visit: impl FnMut(P, StringLiteral),
) {
    let (mut path, mut object_paths, mut bytes) = (root, Vec::new(), json.bytes().enumerate());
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
                let text: Bytes = serde_json::from_str(&json[start..end]).unwrap_or_default();
                let text = String::from_utf8_lossy(&text).into_owned();
                let (is_key, mut literal_path) = (json[end..].trim_start().starts_with(':'), path);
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
