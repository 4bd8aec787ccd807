//! The strings of a payload, for the index and for highlights alike. No tree of values is built: that would fail on JSON which other
//! parsers take, such as 1e999, half a surrogate pair or deep nesting, and its strings would reach a web page unescaped.

use bytes::Bytes;
use std::ops::Range;
use wukong_proto::events::is_json;

pub fn is_object(payload: &str) -> bool {
    payload.trim_start().starts_with('{') && is_json(payload.as_bytes())
}

/// A string in JSON.
pub struct Literal {
    pub text: String,
    /// With its quotes.
    pub at: Range<usize>,
    /// It names a member.
    pub is_name: bool,
}

/// Visits every string of valid JSON with its place. `member` gives the place of a member from that of its object; names have the
/// place of their object, and elements that of their list.
pub fn strings<P: Copy>(json: &str, root: P, member: impl Fn(P, &str) -> P, mut visit: impl FnMut(P, Literal)) {
    let (mut place, mut objects, mut bytes) = (root, Vec::new(), json.bytes().enumerate());
    while let Some((start, byte)) = bytes.next() {
        match byte {
            b'{' => objects.push(place),
            b'}' => place = objects.pop().unwrap_or(root),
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
                let (is_name, mut own) = (json[end..].trim_start().starts_with(':'), place);
                if is_name {
                    own = objects.last().copied().unwrap_or(root);
                    place = member(own, &text);
                }
                visit(own, Literal { text, at: start..end, is_name });
            }
            _ => {}
        }
    }
}
