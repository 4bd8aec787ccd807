//! Input as the reference takes it (http-api 2.2). JSON: member names in any case, `null` as the zero value, integers
//! that fit their width, nothing else. Query parameters: the first value counts, what is no number is 0.

use super::answer::Failed;
use super::json::Json;
use axum::extract::Query;
use axum::http::Uri;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde::de::{Deserialize, Deserializer, SeqAccess, Visitor};
use std::borrow::Cow;
use std::fmt;
use wukong_proto::Text;

/// Members of one object; no route knows more than a score.
const MEMBERS_MAX: usize = 1_000;
/// What a body that is compressed with gzip begins with.
const GZIP: [u8; 2] = [0x1f, 0x8b];
/// Parameters of a query that are looked at.
const PARAMS_MAX: usize = 100;

/// The members of a request body, as they stand in it.
#[derive(Clone, Debug, Default)]
pub struct Members<'a>(Vec<(Cow<'a, str>, Json<'a>)>);

fn wrong(name: &str, wanted: &str) -> Failed {
    Failed::new(format!("{name} must be {wanted}"))
}

fn json(body: &[u8]) -> Result<Json<'_>, Failed> {
    if body.is_empty() {
        return Err(Failed::new("the body is empty; JSON is expected"));
    }
    if body.starts_with(&GZIP) {
        return Err(Failed::new("the body is compressed, which is not understood here: send it as it is"));
    }
    Json::parse(body).map_err(|e| Failed::new(format!("the body is not valid JSON: {e}")))
}

/// A body that is an array of texts, at most so many.
///
/// # Errors
/// It is something else, or longer.
pub fn text_list(body: &[u8], most: usize) -> Result<Vec<Text>, Failed> {
    match json(body)? {
        list if list.is_null() => Ok(Vec::new()),
        list if list.is_array() => texts("the body", list, most),
        _ => Err(wrong("the body", "a JSON array of strings")),
    }
}

fn texts(name: &str, list: Json<'_>, most: usize) -> Result<Vec<Text>, Failed> {
    few(name, list, most, "an array of strings", |value| match value.string() {
        None => value.is_null().then(Text::default),
        Some(text) => Some(Text::from(&*text)),
    })
}

/// The elements of an array, each read as it should be. What is beyond the limit is counted only.
fn few<'a, T>(
    name: &str,
    list: Json<'a>,
    most: usize,
    wanted: &str,
    read: impl Fn(Json<'a>) -> Option<T>,
) -> Result<Vec<T>, Failed> {
    let (mut taken, mut count, mut fine) = (Vec::new(), 0, true);
    list.elements(|value| {
        count += 1;
        if count <= most && fine {
            let value = read(value);
            fine = value.is_some();
            taken.extend(value);
        }
    });
    match count {
        n if n > most => Err(Failed::new(format!(
            "{name} has {n} elements; at most {most} are taken in one request, ask again for the rest"
        ))),
        _ if fine => Ok(taken),
        _ => Err(wrong(name, wanted)),
    }
}

/// An element of an array of objects. Its members are read when they are wanted, so that those of all elements are never there at once.
#[derive(Clone, Copy, Debug)]
pub struct Child<'a>(Json<'a>);

impl<'a> Child<'a> {
    /// # Errors
    /// It has too many members.
    pub fn members(self) -> Result<Members<'a>, Failed> {
        Members::of("an element", self.0)
    }
}

impl<'a> Members<'a> {
    /// # Errors
    /// The body is empty, not JSON, or not an object.
    pub fn parse(body: &'a [u8]) -> Result<Self, Failed> {
        Self::of("the body", json(body)?)
    }

    fn of(name: &str, value: Json<'a>) -> Result<Self, Failed> {
        if !value.is_object() && !value.is_null() {
            return Err(wrong(name, "a JSON object"));
        }
        let (mut members, mut count) = (Vec::new(), 0);
        value.members(|name, value| {
            count += 1;
            if count <= MEMBERS_MAX {
                members.push((name, value));
            }
        });
        match count {
            ..=MEMBERS_MAX => Ok(Self(members)),
            n => Err(Failed::new(format!("{name} has {n} members; at most {MEMBERS_MAX} are taken"))),
        }
    }

    /// The names of all members.
    pub fn names(&self) -> impl Iterator<Item = &str> {
        self.0.iter().map(|(name, _)| &**name)
    }

    /// Whether the member is there and not null.
    pub fn has(&self, name: &str) -> bool {
        self.get(name).is_some()
    }

    /// A member that is an object itself; an empty one if it is not there.
    pub fn child(&self, name: &str) -> Result<Self, Failed> {
        self.get(name).map_or_else(|| Ok(Self::default()), |value| Self::of(name, value))
    }

    fn list<T>(
        &self,
        name: &str,
        most: usize,
        wanted: &str,
        read: impl Fn(Json<'a>) -> Option<T>,
    ) -> Result<Vec<T>, Failed> {
        match self.get(name) {
            None => Ok(Vec::new()),
            Some(list) if list.is_array() => few(name, list, most, wanted, read),
            Some(_) => Err(wrong(name, "an array")),
        }
    }

    /// An array of objects, at most so many.
    pub fn children(&self, name: &str, most: usize) -> Result<Vec<Child<'a>>, Failed> {
        let read = |value: Json<'a>| (value.is_object() || value.is_null()).then_some(Child(value));
        self.list(name, most, "a JSON object", read)
    }

    /// An array of texts, at most so many.
    pub fn texts(&self, name: &str, most: usize) -> Result<Vec<Text>, Failed> {
        match self.get(name) {
            Some(list) if list.is_array() => texts(name, list, most),
            _ => self.list(name, most, "", |_| None),
        }
    }

    /// An array of integers, at most so many.
    pub fn i64s(&self, name: &str, most: usize) -> Result<Vec<i64>, Failed> {
        self.list(name, most, "an array of integers", |value| value.number()?.as_i64())
    }

    /// An integer as a truth value: only 1 is true.
    pub fn flag(&self, name: &str) -> Result<bool, Failed> {
        Ok(self.i64(name)? == 1)
    }

    /// The same, which may also be `true` or `false`.
    pub fn boolean(&self, name: &str) -> Result<bool, Failed> {
        self.get(name).and_then(Json::boolean).map_or_else(|| self.flag(name), Ok)
    }

    /// A member that is there and not null; an exact name goes before one in another case, and the last of the same name counts.
    fn get(&self, name: &str) -> Option<Json<'a>> {
        let same = self.0.iter().filter(|(key, _)| key.eq_ignore_ascii_case(name));
        let (_, value) = same.max_by(|(a, _), (b, _)| (a == name).cmp(&(b == name)).then_with(|| b.cmp(a)))?;
        (!value.is_null()).then_some(*value)
    }

    fn string(&self, name: &str) -> Result<Cow<'a, str>, Failed> {
        match self.get(name) {
            None => Ok(Cow::Borrowed("")),
            Some(value) => value.string().ok_or_else(|| wrong(name, "a string")),
        }
    }

    pub fn text(&self, name: &str) -> Result<String, Failed> {
        self.string(name).map(Cow::into_owned)
    }

    /// The JSON text of a member, whatever it is, without blanks between its parts; empty if it is not there.
    pub fn json(&self, name: &str) -> String {
        self.get(name).map(Json::compact).unwrap_or_default()
    }

    /// A text that is not blank.
    pub fn needed(&self, name: &str) -> Result<String, Failed> {
        let text = self.string(name)?;
        if text.trim().is_empty() { Err(Failed::new(format!("{name} is required"))) } else { Ok(text.into_owned()) }
    }

    pub fn i64(&self, name: &str) -> Result<i64, Failed> {
        match self.get(name) {
            None => Ok(0),
            Some(value) => value.number().and_then(|n| n.as_i64()).ok_or_else(|| wrong(name, "an integer")),
        }
    }

    pub fn u64(&self, name: &str) -> Result<u64, Failed> {
        match self.get(name) {
            None => Ok(0),
            Some(value) => {
                value.number().and_then(|n| n.as_u64()).ok_or_else(|| wrong(name, "an integer of 0 or more"))
            }
        }
    }

    pub fn u32(&self, name: &str) -> Result<u32, Failed> {
        u32::try_from(self.u64(name)?).map_err(|_| wrong(name, "an integer from 0 to 4294967295"))
    }

    pub fn u8(&self, name: &str) -> Result<u8, Failed> {
        u8::try_from(self.u64(name)?).map_err(|_| wrong(name, "an integer from 0 to 255"))
    }

    /// Numbers from 0 to 255, as an array or as base64 of the bytes.
    pub fn bytes(&self, name: &str) -> Result<Vec<u8>, Failed> {
        const WANTED: &str = "base64 with padding, or an array of integers from 0 to 255";
        match self.get(name) {
            None => Ok(Vec::new()),
            Some(list) if list.is_array() => {
                few(name, list, usize::MAX, WANTED, |value| u8::try_from(value.number()?.as_u64()?).ok())
            }
            Some(text) => {
                let decode = |text: Cow<'_, str>| STANDARD.decode(&*text).ok();
                text.string().and_then(decode).ok_or_else(|| wrong(name, WANTED))
            }
        }
    }
}

/// The query of a request.
#[derive(Clone, Debug, Default)]
pub struct Params(Vec<(String, String)>);

impl<'de> Deserialize<'de> for Params {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        struct Pairs;
        impl<'de> Visitor<'de> for Pairs {
            type Value = Params;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("names with values")
            }

            fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<Params, A::Error> {
                let mut pairs = Vec::new();
                while pairs.len() < PARAMS_MAX
                    && let Some(pair) = list.next_element()?
                {
                    pairs.push(pair);
                }
                Ok(Params(pairs))
            }
        }
        from.deserialize_seq(Pairs)
    }
}

impl Params {
    #[must_use]
    pub fn of(uri: &Uri) -> Self {
        Query::try_from_uri(uri).map(|Query(params)| params).unwrap_or_default()
    }

    /// Names and values, in their order.
    #[must_use]
    pub fn into_pairs(self) -> Vec<(String, String)> {
        self.0
    }

    /// The first value.
    #[must_use]
    pub fn get(&self, name: &str) -> Option<&str> {
        self.0.iter().find(|(key, _)| key == name).map(|(_, value)| value.as_str())
    }

    #[must_use]
    pub fn text(&self, name: &str) -> &str {
        self.get(name).unwrap_or_default()
    }

    /// The first value, if it is not blank.
    ///
    /// # Errors
    /// It is, or absent.
    pub fn needed(&self, name: &str) -> Result<&str, Failed> {
        let text = self.text(name);
        if text.trim().is_empty() { Err(Failed::new(format!("{name} is required"))) } else { Ok(text) }
    }

    /// A number of the type wanted; 0 for what is none.
    #[must_use]
    pub fn number<T: std::str::FromStr + Default>(&self, name: &str) -> T {
        self.text(name).parse().unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn members(text: &str) -> Members<'_> {
        Members::parse(text.as_bytes()).unwrap()
    }

    #[test]
    fn names_match_in_any_case_and_exact_ones_go_first() {
        let m = members(r#"{"UID":"other","uid":"exact","LIMIT":3}"#);
        assert_eq!(m.text("uid").unwrap(), "exact");
        assert_eq!(m.i64("limit").unwrap(), 3);
        assert_eq!(members(r#"{"Uid":"u"}"#).text("uid").unwrap(), "u");
        assert_eq!(members(r#"{"uid":null,"UID":"x"}"#).text("uid").unwrap(), "");
        assert_eq!(members(r#"{"uid":"a","uid":"b","Uid":"c"}"#).text("uid").unwrap(), "b", "the last counts");
        assert_eq!(members(r#"{"Uid":"a","UID":"b","UID":"c"}"#).text("uid").unwrap(), "c", "the first in order");
        assert_eq!(members(r#"{"\u0075id":"\u0061\n"}"#).text("uid").unwrap(), "a\n");
    }

    #[test]
    fn null_and_absent_are_zero() {
        for text in [r#"{"a":null}"#, "{}", "null", r#"{"unknown":[{}]}"#] {
            let m = members(text);
            assert_eq!((m.text("a").unwrap(), m.i64("a").unwrap(), m.u64("a").unwrap()), (String::new(), 0, 0));
            assert_eq!((m.u8("a").unwrap(), m.bytes("a").unwrap()), (0, vec![]));
            assert!(m.needed("a").is_err());
        }
        assert!(members(r#"{"a":" \t"}"#).needed("a").is_err());
    }

    #[test]
    fn types_are_not_bent() {
        for value in ["300", "-1", "1.5", "1.0", "1e3", "\"1\"", "true", "[]", "{}", "99999999999999999999"] {
            assert!(members(&format!(r#"{{"a":{value}}}"#)).u8("a").is_err(), "{value}");
        }
        for value in ["1", "true", "[]"] {
            assert!(members(&format!(r#"{{"a":{value}}}"#)).text("a").is_err(), "{value}");
        }
        assert_eq!(members(r#"{"a":-9223372036854775808}"#).i64("a").unwrap(), i64::MIN);
        assert_eq!(members(r#"{"a":18446744073709551615}"#).u64("a").unwrap(), u64::MAX);
        assert!(members(r#"{"a":9223372036854775808}"#).i64("a").is_err());
        assert_eq!(members(r#"{"a":[1,255]}"#).bytes("a").unwrap(), [1, 255]);
        assert_eq!(members(r#"{"a":"Af8="}"#).bytes("a").unwrap(), [1, 255]);
        assert!(members(r#"{"a":[256]}"#).bytes("a").is_err());
    }

    #[test]
    fn lists_have_a_limit() {
        let m = members(r#"{"a":["x",null,"y"],"n":[1,-2],"o":[{"k":1},null],"h":{"K":1},"t":true}"#);
        assert_eq!(m.texts("a", 3).unwrap(), ["x", "", "y"].map(Text::from));
        let told = m.texts("a", 2).unwrap_err().msg;
        assert!(told.contains("3 elements") && told.contains("at most 2"), "{told}");
        assert_eq!(m.i64s("n", 9).unwrap(), [1, -2]);
        assert_eq!(m.children("o", 2).unwrap()[0].members().unwrap().u8("k").unwrap(), 1);
        assert!(m.child("h").unwrap().flag("k").unwrap() && !m.child("none").unwrap().flag("k").unwrap());
        assert!(m.boolean("t").unwrap() && m.flag("t").is_err() && m.has("t") && !m.has("u"));
        for name in ["h", "t"] {
            assert!(m.texts(name, 9).is_err() && m.i64s(name, 9).is_err() && m.children(name, 9).is_err(), "{name}");
        }
        assert!(m.texts("n", 9).is_err() && m.i64s("a", 9).is_err() && m.children("a", 9).is_err());
        assert!(m.child("a").is_err());
        assert_eq!(text_list(b"[\"x\"]", 1).unwrap(), [Text::from("x")]);
        assert!(text_list(b"null", 1).unwrap().is_empty());
        assert!(text_list(b"{}", 1).is_err() && text_list(b"[1]", 1).is_err() && text_list(b"", 1).is_err());
    }

    #[test]
    fn an_object_has_a_limit_too() {
        let object = |n: usize| format!("{{{}}}", vec!["\"\":0"; n].join(","));
        assert!(Members::parse(object(MEMBERS_MAX).as_bytes()).is_ok());
        let told = Members::parse(object(MEMBERS_MAX + 1).as_bytes()).unwrap_err().msg;
        assert!(told.contains("1001 members"), "{told}");
        let inner = format!(r#"{{"a":{0},"b":[{0}]}}"#, object(MEMBERS_MAX + 1));
        let m = members(&inner);
        assert!(m.child("a").is_err() && m.children("b", 1).unwrap()[0].members().is_err());
    }

    #[test]
    fn parameters_are_lenient() {
        let params = |text: &str| Params::of(&text.parse().unwrap());
        let p = params("/x?uid=a%40b+c&n=7&n=8&bad=1x&empty=&neg=-1");
        assert_eq!((p.text("uid"), p.number::<u8>("n"), p.number::<u8>("bad")), ("a@b c", 7, 0));
        assert_eq!((p.get("empty"), p.get("none"), p.number::<u8>("neg")), (Some(""), None, 0));
        assert!(p.needed("empty").is_err() && p.needed("none").is_err() && p.needed("uid").is_ok());
        assert_eq!(params("/x").get("uid"), None);
        assert_eq!(params("/x?a=1&b=%ff").text("a"), "1");
        let many = format!("/x?a=1&{}b=2", "&c".repeat(PARAMS_MAX));
        assert_eq!((params(&many).text("a"), params(&many).get("b")), ("1", None));
    }

    #[test]
    fn what_is_not_an_object_is_refused() {
        for text in ["", " ", "[]", "1", "{", "{\"a\":}", "\u{FEFF}{}"] {
            assert!(Members::parse(text.as_bytes()).is_err(), "{text:?}");
        }
    }
}
