//! Parses JSON bodies and query strings with the same rules as upstream WuKongIM (http-api 2.2).
//!
//! In JSON, field names are case-insensitive. A missing or `null` field has the *zero value* of its type, as in Go: 0,
//! `false`, an empty string or an empty array. Integers must fit their type, and values are not converted between
//! types.
//!
//! In a query string, the first value of a repeated parameter is used, and an invalid number is read as 0.

use super::json::Json;
use super::response::HttpError;
use axum::extract::Query;
use axum::http::Uri;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde::de::{Deserialize, Deserializer, SeqAccess, Visitor};
use std::borrow::Cow;
use std::fmt;
use wukong_proto::Text;

/// The maximum number of fields in one object. No route uses more than about 20.
const FIELDS_MAX: usize = 1_000;
/// The first two bytes of gzip data.
const GZIP_MAGIC: [u8; 2] = [0x1f, 0x8b];
/// The maximum number of query parameters. Further parameters are ignored.
const PARAMS_MAX: usize = 100;

/// The fields of a JSON object, in their original order. Values are parsed on access.
///
/// The typed accessors return the zero value for a missing or `null` field, and an error for a field of the wrong type.
#[derive(Clone, Debug, Default)]
pub struct Fields<'a>(Vec<(Cow<'a, str>, Json<'a>)>);

fn type_error(name: &str, expected: &str) -> HttpError {
    HttpError::new(format!("{name} must be {expected}"))
}

fn parse_json(body: &[u8]) -> Result<Json<'_>, HttpError> {
    if body.is_empty() {
        return Err(HttpError::new("the request body is empty; expected JSON"));
    }
    if body.starts_with(&GZIP_MAGIC) {
        return Err(HttpError::new("compressed request bodies are not supported; send uncompressed JSON"));
    }
    Json::parse(body).map_err(|e| HttpError::new(format!("the body is not valid JSON: {e}")))
}

/// Returns `true` if `name` is a spelling of the field or query parameter `dry_run`.
pub fn is_dry_run(name: &str) -> bool {
    ["dry_run", "dryrun", "dry-run"].iter().any(|spelling| spelling.eq_ignore_ascii_case(name))
}

/// Parses a body that is a JSON array of at most `limit` strings. `null` is read as an empty array.
///
/// # Errors
/// Fails if the body is not such an array, or has more than `limit` elements.
pub fn parse_text_list(body: &[u8], limit: usize) -> Result<Vec<Text>, HttpError> {
    match parse_json(body)? {
        list if list.is_null() => Ok(Vec::new()),
        list if list.is_array() => parse_texts("the body", list, limit),
        _ => Err(type_error("the body", "a JSON array of strings")),
    }
}

fn parse_texts(name: &str, list: Json<'_>, limit: usize) -> Result<Vec<Text>, HttpError> {
    parse_array(name, list, limit, "an array of strings", |value| match value.string() {
        None => value.is_null().then(Text::default),
        Some(text) => Some(Text::from(&*text)),
    })
}

/// Parses each element of `list` with `parse_element`, which returns `None` for an invalid element.
///
/// Fails if an element is invalid or there are more than `limit` elements. Elements beyond the limit are not parsed,
/// only counted for the error message. In error messages, `name` identifies the array and `expected` describes its
/// type.
fn parse_array<'a, T>(
    name: &str,
    list: Json<'a>,
    limit: usize,
    expected: &str,
    parse_element: impl Fn(Json<'a>) -> Option<T>,
) -> Result<Vec<T>, HttpError> {
    let (mut elements, mut count, mut all_valid) = (Vec::new(), 0, true);
    list.for_each_element(|value| {
        count += 1;
        if count <= limit && all_valid {
            let value = parse_element(value);
            all_valid = value.is_some();
            elements.extend(value);
        }
    });
    match count {
        n if n > limit => {
            Err(HttpError::new(format!("{name} has {n} elements, but at most {limit} are allowed; split the request")))
        }
        _ if all_valid => Ok(elements),
        _ => Err(type_error(name, expected)),
    }
}

/// A JSON object that is an element of an array. Its fields are parsed on demand, so that the fields of all elements do
/// not have to be in memory at the same time.
#[derive(Clone, Copy, Debug)]
pub struct LazyObject<'a>(Json<'a>);

impl<'a> LazyObject<'a> {
    /// Parses the object's fields.
    ///
    /// # Errors
    /// Fails if the object has more than `FIELDS_MAX` fields.
    pub fn fields(self) -> Result<Fields<'a>, HttpError> {
        Fields::from_json("an array element", self.0)
    }
}

impl<'a> Fields<'a> {
    /// Parses a request body. `null` is read as an empty object.
    ///
    /// # Errors
    /// Fails if the body is empty, is not a JSON object, or has more than `FIELDS_MAX` fields. Also fails if it asks
    /// for a dry run, because a route that ignored that field would make a change that the caller does not expect.
    pub fn parse(body: &'a [u8]) -> Result<Self, HttpError> {
        let fields = Self::from_json("the body", parse_json(body)?)?;
        if fields.0.iter().any(|(name, value)| is_dry_run(name) && !value.is_null() && value.boolean() != Some(false)) {
            return Err(HttpError::new("this route does not support dry_run; omit the field to make the change"));
        }
        Ok(fields)
    }

    /// Checks the body of a request for a route that has no fields. Fails if it asks for a dry run.
    pub fn reject_dry_run(body: &'a [u8]) -> Result<(), HttpError> {
        if body.trim_ascii_start().starts_with(b"{") { Self::parse(body).map(drop) } else { Ok(()) }
    }

    /// Parses the body of a request that cannot be undone. `allowed` holds the lists of the route's fields.
    ///
    /// # Errors
    /// Fails if the body is not a JSON object, or has a field that is `null` or not allowed.
    pub fn parse_strict(body: &'a [u8], allowed: &[&[&str]]) -> Result<Self, HttpError> {
        let (fields, allowed) = (Self::from_json("the body", parse_json(body)?)?, allowed.concat());
        if let Some(name) = fields.names().find(|name| !allowed.iter().any(|k| k.eq_ignore_ascii_case(name))) {
            let allowed = if allowed.is_empty() { "no fields".to_owned() } else { allowed.join(", ") };
            return Err(HttpError::new(format!("unknown field {name:.64}; this route accepts {allowed}")));
        }
        if let Some(name) = fields.names().find(|name| !fields.has(name)) {
            return Err(HttpError::new(format!("{name} must not be null; set a value or omit the field")));
        }
        Ok(fields)
    }

    fn from_json(name: &str, value: Json<'a>) -> Result<Self, HttpError> {
        if !value.is_object() && !value.is_null() {
            return Err(type_error(name, "a JSON object"));
        }
        let (mut fields, mut count) = (Vec::new(), 0);
        value.for_each_field(|name, value| {
            count += 1;
            if count <= FIELDS_MAX {
                fields.push((name, value));
            }
        });
        match count {
            ..=FIELDS_MAX => Ok(Self(fields)),
            n => Err(HttpError::new(format!("{name} has {n} fields, but at most {FIELDS_MAX} are allowed"))),
        }
    }

    /// Returns the names of all fields.
    pub fn names(&self) -> impl Iterator<Item = &str> {
        self.0.iter().map(|(name, _)| &**name)
    }

    /// Returns whether the field is present and not `null`.
    pub fn has(&self, name: &str) -> bool {
        self.get(name).is_some()
    }

    /// Returns the fields of a nested object.
    pub fn object(&self, name: &str) -> Result<Self, HttpError> {
        self.get(name).map_or_else(|| Ok(Self::default()), |value| Self::from_json(name, value))
    }

    pub(super) fn array<T>(
        &self,
        name: &str,
        limit: usize,
        expected: &str,
        parse_element: impl Fn(Json<'a>) -> Option<T>,
    ) -> Result<Vec<T>, HttpError> {
        match self.get(name) {
            None => Ok(Vec::new()),
            Some(list) if list.is_array() => parse_array(name, list, limit, expected, parse_element),
            Some(_) => Err(type_error(name, "an array")),
        }
    }

    /// Returns an array of at most `limit` objects.
    pub fn objects(&self, name: &str, limit: usize) -> Result<Vec<LazyObject<'a>>, HttpError> {
        let parse_element = |value: Json<'a>| (value.is_object() || value.is_null()).then_some(LazyObject(value));
        self.array(name, limit, "an array of objects", parse_element)
    }

    /// Returns an array of at most `limit` strings.
    pub fn texts(&self, name: &str, limit: usize) -> Result<Vec<Text>, HttpError> {
        match self.get(name) {
            Some(list) if list.is_array() => parse_texts(name, list, limit),
            // The field is missing or is not an array. `array` returns the empty list or the type error.
            _ => self.array(name, limit, "", |_| None),
        }
    }

    /// Returns an array of at most `limit` integers.
    pub fn i64s(&self, name: &str, limit: usize) -> Result<Vec<i64>, HttpError> {
        self.array(name, limit, "an array of integers", |value| value.number()?.as_i64())
    }

    /// Reads an integer field as a boolean. Only 1 is true.
    pub fn flag(&self, name: &str) -> Result<bool, HttpError> {
        Ok(self.i64(name)? == 1)
    }

    /// Reads a boolean given as `true`, `false` or an integer. Among integers, only 1 is true.
    pub fn boolean(&self, name: &str) -> Result<bool, HttpError> {
        self.get(name).and_then(Json::boolean).map_or_else(|| self.flag(name), Ok)
    }

    /// Returns the value of a field, or `None` if it is missing or `null`.
    ///
    /// An exact match of the name takes precedence over a case-insensitive match. Among case-insensitive matches, the
    /// name that sorts first wins. If that name is repeated, its last value is used.
    pub(super) fn get(&self, name: &str) -> Option<Json<'a>> {
        let candidates = self.0.iter().filter(|(key, _)| key.eq_ignore_ascii_case(name));
        let (_, value) = candidates.max_by(|(a, _), (b, _)| (a == name).cmp(&(b == name)).then_with(|| b.cmp(a)))?;
        (!value.is_null()).then_some(*value)
    }

    fn string(&self, name: &str) -> Result<Cow<'a, str>, HttpError> {
        match self.get(name) {
            None => Ok(Cow::Borrowed("")),
            Some(value) => value.string().ok_or_else(|| type_error(name, "a string")),
        }
    }

    pub fn text(&self, name: &str) -> Result<String, HttpError> {
        self.string(name).map(Cow::into_owned)
    }

    /// Returns a field of any type as compact JSON text, or an empty string if the field is missing or `null`.
    pub fn json(&self, name: &str) -> String {
        self.get(name).map(Json::compact).unwrap_or_default()
    }

    /// Returns a string field. Fails if it is missing or blank.
    pub fn required(&self, name: &str) -> Result<String, HttpError> {
        let text = self.string(name)?;
        if text.trim().is_empty() { Err(HttpError::new(format!("{name} is required"))) } else { Ok(text.into_owned()) }
    }

    pub fn i64(&self, name: &str) -> Result<i64, HttpError> {
        match self.get(name) {
            None => Ok(0),
            Some(value) => value.number().and_then(|n| n.as_i64()).ok_or_else(|| type_error(name, "an integer")),
        }
    }

    /// Returns an integer that may exceed 2^53, and that may therefore also be given as a decimal string.
    pub fn large_i64(&self, name: &str) -> Result<i64, HttpError> {
        match self.get(name).and_then(Json::string) {
            Some(digits) => digits.parse().map_err(|_| type_error(name, "an integer or a string with its digits")),
            None => self.i64(name),
        }
    }

    pub fn u64(&self, name: &str) -> Result<u64, HttpError> {
        match self.get(name) {
            None => Ok(0),
            Some(value) => {
                value.number().and_then(|n| n.as_u64()).ok_or_else(|| type_error(name, "a non-negative integer"))
            }
        }
    }

    pub fn u32(&self, name: &str) -> Result<u32, HttpError> {
        u32::try_from(self.u64(name)?).map_err(|_| type_error(name, "an integer from 0 to 4294967295"))
    }

    pub fn u8(&self, name: &str) -> Result<u8, HttpError> {
        u8::try_from(self.u64(name)?).map_err(|_| type_error(name, "an integer from 0 to 255"))
    }

    /// Returns bytes given as a base64 string or as an array of integers from 0 to 255.
    pub fn bytes(&self, name: &str) -> Result<Vec<u8>, HttpError> {
        const EXPECTED: &str = "base64 with padding, or an array of integers from 0 to 255";
        match self.get(name) {
            None => Ok(Vec::new()),
            Some(list) if list.is_array() => {
                parse_array(name, list, usize::MAX, EXPECTED, |value| u8::try_from(value.number()?.as_u64()?).ok())
            }
            Some(text) => {
                let decode = |text: Cow<'_, str>| STANDARD.decode(&*text).ok();
                text.string().and_then(decode).ok_or_else(|| type_error(name, EXPECTED))
            }
        }
    }
}

/// The query parameters of a request, as decoded name-value pairs.
#[derive(Clone, Debug, Default)]
pub struct Params(Vec<(String, String)>);

impl<'de> Deserialize<'de> for Params {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct PairsVisitor;
        impl<'de> Visitor<'de> for PairsVisitor {
            type Value = Params;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("name-value pairs")
            }

            fn visit_seq<A: SeqAccess<'de>>(self, mut seq: A) -> Result<Params, A::Error> {
                let mut pairs = Vec::new();
                while pairs.len() < PARAMS_MAX
                    && let Some(pair) = seq.next_element()?
                {
                    pairs.push(pair);
                }
                Ok(Params(pairs))
            }
        }
        deserializer.deserialize_seq(PairsVisitor)
    }
}

impl Params {
    #[must_use]
    pub fn from_uri(uri: &Uri) -> Self {
        Query::try_from_uri(uri).map(|Query(params)| params).unwrap_or_default()
    }

    /// Returns the name-value pairs in their original order.
    #[must_use]
    pub fn into_pairs(self) -> Vec<(String, String)> {
        self.0
    }

    /// Returns the first value of a parameter, or `None` if it is missing.
    #[must_use]
    pub fn get(&self, name: &str) -> Option<&str> {
        self.0.iter().find(|(key, _)| key == name).map(|(_, value)| value.as_str())
    }

    /// Returns the first value of a parameter, or an empty string if it is missing.
    #[must_use]
    pub fn text(&self, name: &str) -> &str {
        self.get(name).unwrap_or_default()
    }

    /// Returns the first value of a required parameter.
    ///
    /// # Errors
    /// Fails if the parameter is missing or blank.
    pub fn required(&self, name: &str) -> Result<&str, HttpError> {
        let text = self.text(name);
        if text.trim().is_empty() { Err(HttpError::new(format!("{name} is required"))) } else { Ok(text) }
    }

    /// Parses a parameter as a number. Returns 0 if it is missing or invalid.
    #[must_use]
    pub fn number<T: std::str::FromStr + Default>(&self, name: &str) -> T {
        self.text(name).parse().unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse_fields(text: &str) -> Fields<'_> {
        Fields::parse(text.as_bytes()).unwrap()
    }

    #[test]
    fn field_names_ignore_case_and_prefer_exact_match() {
        let fields = parse_fields(r#"{"UID":"other","uid":"exact","LIMIT":3}"#);
        assert_eq!(fields.text("uid").unwrap(), "exact");
        assert_eq!(fields.i64("limit").unwrap(), 3);
        assert_eq!(parse_fields(r#"{"Uid":"u"}"#).text("uid").unwrap(), "u");
        assert_eq!(parse_fields(r#"{"uid":null,"UID":"x"}"#).text("uid").unwrap(), "");
        assert_eq!(parse_fields(r#"{"uid":"a","uid":"b","Uid":"c"}"#).text("uid").unwrap(), "b", "last value wins");
        assert_eq!(parse_fields(r#"{"Uid":"a","UID":"b","UID":"c"}"#).text("uid").unwrap(), "c", "first in sort order");
        assert_eq!(parse_fields(r#"{"\u0075id":"\u0061\n"}"#).text("uid").unwrap(), "a\n");
    }

    #[test]
    fn null_and_missing_fields_are_zero_values() {
        for text in [r#"{"a":null}"#, "{}", "null", r#"{"unknown":[{}]}"#] {
            let fields = parse_fields(text);
            assert_eq!(
                (fields.text("a").unwrap(), fields.i64("a").unwrap(), fields.u64("a").unwrap()),
                (String::new(), 0, 0)
            );
            assert_eq!((fields.u8("a").unwrap(), fields.bytes("a").unwrap()), (0, vec![]));
            assert!(fields.required("a").is_err());
        }
        assert!(parse_fields(r#"{"a":" \t"}"#).required("a").is_err());
    }

    #[test]
    fn field_types_are_not_coerced() {
        for value in ["300", "-1", "1.5", "1.0", "1e3", "\"1\"", "true", "[]", "{}", "99999999999999999999"] {
            assert!(parse_fields(&format!(r#"{{"a":{value}}}"#)).u8("a").is_err(), "{value}");
        }
        for value in ["1", "true", "[]"] {
            assert!(parse_fields(&format!(r#"{{"a":{value}}}"#)).text("a").is_err(), "{value}");
        }
        assert_eq!(parse_fields(r#"{"a":-9223372036854775808}"#).i64("a").unwrap(), i64::MIN);
        assert_eq!(parse_fields(r#"{"a":18446744073709551615}"#).u64("a").unwrap(), u64::MAX);
        assert!(parse_fields(r#"{"a":9223372036854775808}"#).i64("a").is_err());
        assert_eq!(parse_fields(r#"{"a":[1,255]}"#).bytes("a").unwrap(), [1, 255]);
        assert_eq!(parse_fields(r#"{"a":"Af8="}"#).bytes("a").unwrap(), [1, 255]);
        assert!(parse_fields(r#"{"a":[256]}"#).bytes("a").is_err());
    }

    #[test]
    fn array_length_is_limited() {
        let fields = parse_fields(r#"{"a":["x",null,"y"],"n":[1,-2],"o":[{"k":1},null],"h":{"K":1},"t":true}"#);
        assert_eq!(fields.texts("a", 3).unwrap(), ["x", "", "y"].map(Text::from));
        let message = fields.texts("a", 2).unwrap_err().msg;
        assert!(message.contains("3 elements") && message.contains("at most 2"), "{message}");
        assert_eq!(fields.i64s("n", 9).unwrap(), [1, -2]);
        assert_eq!(fields.objects("o", 2).unwrap()[0].fields().unwrap().u8("k").unwrap(), 1);
        assert!(fields.object("h").unwrap().flag("k").unwrap() && !fields.object("none").unwrap().flag("k").unwrap());
        assert!(fields.boolean("t").unwrap() && fields.flag("t").is_err() && fields.has("t") && !fields.has("u"));
        for name in ["h", "t"] {
            assert!(
                fields.texts(name, 9).is_err() && fields.i64s(name, 9).is_err() && fields.objects(name, 9).is_err(),
                "{name}"
            );
        }
        assert!(fields.texts("n", 9).is_err() && fields.i64s("a", 9).is_err() && fields.objects("a", 9).is_err());
        assert!(fields.object("a").is_err());
        assert_eq!(parse_text_list(b"[\"x\"]", 1).unwrap(), [Text::from("x")]);
        assert!(parse_text_list(b"null", 1).unwrap().is_empty());
        assert!(
            parse_text_list(b"{}", 1).is_err()
                && parse_text_list(b"[1]", 1).is_err()
                && parse_text_list(b"", 1).is_err()
        );
    }

    #[test]
    fn object_field_count_is_limited() {
        let make_object = |n: usize| format!("{{{}}}", vec!["\"\":0"; n].join(","));
        assert!(Fields::parse(make_object(FIELDS_MAX).as_bytes()).is_ok());
        let message = Fields::parse(make_object(FIELDS_MAX + 1).as_bytes()).unwrap_err().msg;
        assert!(message.contains("1001 fields"), "{message}");
        let nested = format!(r#"{{"a":{0},"b":[{0}]}}"#, make_object(FIELDS_MAX + 1));
        let fields = parse_fields(&nested);
        assert!(fields.object("a").is_err() && fields.objects("b", 1).unwrap()[0].fields().is_err());
    }

    #[test]
    fn query_parsing_is_lenient() {
        let parse_query = |text: &str| Params::from_uri(&text.parse().unwrap());
        let params = parse_query("/x?uid=a%40b+c&n=7&n=8&bad=1x&empty=&neg=-1");
        assert_eq!((params.text("uid"), params.number::<u8>("n"), params.number::<u8>("bad")), ("a@b c", 7, 0));
        assert_eq!((params.get("empty"), params.get("none"), params.number::<u8>("neg")), (Some(""), None, 0));
        assert!(
            params.required("empty").is_err() && params.required("none").is_err() && params.required("uid").is_ok()
        );
        assert_eq!(parse_query("/x").get("uid"), None);
        assert_eq!(parse_query("/x?a=1&b=%ff").text("a"), "1");
        let long_query = format!("/x?a=1&{}b=2", "&c".repeat(PARAMS_MAX));
        assert_eq!((parse_query(&long_query).text("a"), parse_query(&long_query).get("b")), ("1", None));
    }

    #[test]
    fn non_object_body_is_rejected() {
        for text in ["", " ", "[]", "1", "{", "{\"a\":}", "\u{FEFF}{}"] {
            assert!(Fields::parse(text.as_bytes()).is_err(), "{text:?}");
        }
    }
}
