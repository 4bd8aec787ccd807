//! Tests the parsing rules of bodies and query strings.

use super::*;
use serde::Deserialize;
use utoipa::ToSchema;
use wukong_proto::Text;
use wukong_types::Empty;

pub(super) fn parse<T: DeserializeOwned>(body: &str) -> Result<T, HttpError> {
    RequestFields::new(body.as_bytes(), Source::Field)?.read()
}

#[derive(Deserialize)]
struct One<T> {
    uid: T,
}

/// Parses `value` as the value of a field.
fn field<T: DeserializeOwned>(value: &str) -> Result<T, String> {
    parse::<One<T>>(&format!(r#"{{"uid":{value}}}"#)).map(|one| one.uid).map_err(|error| error.msg)
}

#[test]
fn field_names_ignore_case_and_prefer_exact_match() {
    let uid = |body| parse::<One<String>>(body).unwrap().uid;
    assert_eq!(uid(r#"{"UID":"other","uid":"exact"}"#), "exact");
    assert_eq!(uid(r#"{"Uid":"u"}"#), "u");
    assert_eq!(uid(r#"{"uid":null,"UID":"x"}"#), "");
    assert_eq!(uid(r#"{"uid":1,"uid":"b","Uid":"c"}"#), "b", "last value wins");
    assert_eq!(uid(r#"{"Uid":"a","UID":"b","UID":"c"}"#), "c", "first in sort order");
    assert_eq!(uid(r#"{"\u0075id":"\u0061\n"}"#), "a\n");
    assert_eq!(field::<One<u8>>(r#"{"UID":3}"#).unwrap().uid, 3);
}

#[test]
fn null_and_missing_fields_are_zero_values() {
    for text in [r#"{"uid":null}"#, "{}", "null", r#"{"unknown":[{}]}"#] {
        assert_eq!(parse::<One<String>>(text).unwrap().uid, "");
        assert_eq!(parse::<One<One<i64>>>(text).unwrap().uid.uid, 0);
        assert_eq!(parse::<One<Option<u64>>>(text).unwrap().uid, None);
        assert!(parse::<One<Base64>>(text).unwrap().uid.0.is_empty() && !parse::<One<bool>>(text).unwrap().uid);
        assert_eq!(parse::<One<Required>>(text).err().unwrap().msg, "uid is required");
    }
    assert!(field::<Required>(r#"" \t""#).is_err());
}

#[test]
fn field_types_are_not_coerced() {
    for value in ["300", "-1", "1.5", "1.0", "1e3", "\"1\"", "true", "[]", "{}", "99999999999999999999"] {
        assert_eq!(field::<u8>(value).unwrap_err(), "uid must be an integer from 0 to 255", "{value}");
    }
    for value in ["1", "true", "[]"] {
        assert!(field::<String>(value).is_err(), "{value}");
    }
    assert_eq!((field("-9223372036854775808"), field("18446744073709551615")), (Ok(i64::MIN), Ok(u64::MAX)));
    assert_eq!(field::<i64>("9223372036854775808").unwrap_err(), "uid must be an integer from -2^63 to 2^63-1");
    assert_eq!(["true", "1", "2", "false"].map(|value| field::<bool>(value).unwrap()), [true, true, false, false]);
    assert_eq!(["[1,255]", r#""Af8=""#].map(|value| field::<Base64>(value).unwrap().0), [[1, 255]; 2]);
    assert!(["[256]", "[null]", r#""Af8""#, "1"].iter().all(|value| field::<Base64>(value).is_err()));
}

#[test]
fn array_length_is_limited() {
    let texts = r#"["x",null,"y"]"#;
    assert_eq!(field::<Texts<3>>(texts).unwrap().0, ["x", "", "y"].map(Text::from));
    let message = field::<Texts<2>>(texts).err().unwrap();
    assert!(message.starts_with("uid has 3 elements, but at most 2"), "{message}");
    assert_eq!(field::<List<i64, 9>>("[1, -2 ]").unwrap().0, [1, -2]);
    assert!(["[null]", texts, "{}", "true"].iter().all(|value| field::<List<i64, 9>>(value).is_err()));
    assert!(field::<Vec<i64>>("[1]").is_err(), "a list without a limit must not be parsed");
    let error = field::<List<One<u8>, 9>>(r#"[null,{"uid":"x"}]"#).err().unwrap();
    assert_eq!(error, "uid[1].uid must be an integer from 0 to 255");
    assert!(parse::<Texts<1>>("[\"x\"]").is_ok() && parse::<Texts<1>>("null").unwrap().0.is_empty());
    assert!(["{}", "[1]", ""].iter().all(|body| parse::<Texts<1>>(body).is_err()));
}

#[test]
fn object_field_count_is_limited() {
    let make_object = |n: usize| format!("{{{}}}", vec!["\"\":0"; n].join(","));
    assert!(parse::<Empty>(&make_object(FIELDS_MAX)).is_ok());
    let large = make_object(FIELDS_MAX + 1);
    assert!(parse::<Empty>(&large).err().unwrap().msg.starts_with("the body has 1001 fields"));
    assert!(field::<Empty>(&large).is_err() && field::<List<Empty, 1>>(&format!("[{large}]")).is_err());
}

#[test]
fn strict_body_accepts_only_declared_fields() {
    #[derive(Deserialize, ToSchema)]
    struct Outer {
        #[serde(rename = "..id")]
        id: MessageIdParam,
        dry_run: bool,
    }
    let parse = |body: &str| {
        let fields = RequestFields::new(body.as_bytes(), Source::Field)?;
        fields.reject_unknown_or_null(TypeSchema::of::<Outer>())?;
        fields.read::<Outer>()
    };
    let outer = parse(r#"{"MESSAGE_ID":7,"dry_run":1}"#).unwrap();
    assert_eq!((outer.id.get(), outer.dry_run), (Ok(7), true));
    assert!([r#"{"dryrun":true}"#, r#"{"dry_run":null}"#, r#"{"..id":{}}"#].iter().all(|body| parse(body).is_err()));
}

#[test]
fn written_request_is_read_back() {
    use wukong_types::ChannelParam;
    use wukong_types::members::{ChannelSettings, CreateChannelRequest};
    let settings = ChannelSettings { channel: ChannelParam::new("g", 2), ban: true, ..Default::default() };
    let body = to_json(&CreateChannelRequest { settings, subscribers: List::new(&["ann"]), reset: 0 });
    assert!(body["channel_id"] == "g" && body["subscribers"][0] == "ann", "{body}");
    assert!(body["ban"] == 1 && body.get("send_ban").is_none(), "{body}");
    assert_eq!(to_json(&parse::<CreateChannelRequest>(&body.to_string()).unwrap()), body);
    let body = to_json(&MessageIdParam::new(i64::MAX)).to_string();
    assert_eq!(parse::<MessageIdParam>(&body).unwrap().get(), Ok(i64::MAX));
}

#[test]
fn query_parsing_is_lenient() {
    fn uid<T: DeserializeOwned>(query: &str) -> T {
        let json = query_as_json(&format!("/x{query}").parse().unwrap()).unwrap();
        RequestFields::new(&json, Source::Query).unwrap().read::<One<T>>().unwrap().uid
    }
    assert_eq!((uid::<String>("?uid=a%40b+c"), uid::<String>("?UID=a")), ("a@b c".to_owned(), String::new()));
    assert_eq!(["?uid=7&uid=8", "?uid=1x", "?uid=-1", "?uid=1&b=%ff", ""].map(uid::<u8>), [7, 0, 0, 1, 0]);
    assert_eq!(["?uid=", "?a=1", ""].map(uid::<Option<u8>>), [Some(0), None, None]);
    assert_eq!(uid::<Option<u8>>(&format!("?{}uid=2", "c&".repeat(PARAMS_MAX))), None);
}

#[test]
fn non_object_body_is_rejected() {
    for text in ["", " ", "[]", "1", "{", "{\"a\":}", "\u{FEFF}{}"] {
        assert!(parse::<Empty>(text).is_err(), "{text:?}");
    }
}

#[tokio::test]
async fn only_large_body_is_parsed_on_another_thread() {
    for (padding, is_inline) in [(0, true), (INLINE_PARSE_BYTES_MAX, false)] {
        let body = format!("{{{}}}", " ".repeat(padding));
        let thread = parse_without_blocking(body.into(), |_| Ok(std::thread::current().id())).await.unwrap();
        assert_eq!(thread == std::thread::current().id(), is_inline);
    }
}
