//! Tests the lazy JSON parser.

use super::*;
use serde_json::Value;
use wukong_util::fuzz::run_rounds;

/// Asserts that `JsonText` and `serde_json::Value` produce the same value or the same error for `text`.
fn assert_parses_like_serde(text: &[u8]) {
    let (tree, json) = (serde_json::from_slice::<Value>(text), JsonText::parse(text));
    let (tree, json) = match (tree, json) {
        (Ok(tree), Ok(json)) => (tree, json),
        (Err(a), Err(b)) => return assert_eq!(a.to_string(), b.to_string(), "{text:?}"),
        other => panic!("{:?}: {other:?}", String::from_utf8_lossy(text)),
    };
    assert_same_value(&tree, json);
    assert_eq!(serde_json::from_str::<Value>(&json.compact()).unwrap(), tree);
}

fn assert_same_value(tree: &Value, json: JsonText<'_>) {
    assert_eq!(json.is_null(), tree.is_null());
    assert_eq!((json.boolean(), json.string().as_deref()), (tree.as_bool(), tree.as_str()));
    assert_eq!((json.is_array(), json.is_object()), (tree.is_array(), tree.is_object()));
    assert_eq!(serde_json::from_str(json.as_text()).ok().as_ref(), tree.as_number());
    let mut count = 0;
    json.for_each_element(|element| {
        assert_same_value(&tree[count], element);
        count += 1;
    });
    assert_eq!(count, tree.as_array().map_or(0, Vec::len));
    let mut fields = std::collections::BTreeMap::new();
    json.for_each_field(|name, value| {
        fields.insert(name.into_owned(), value);
    });
    assert_eq!(fields.len(), tree.as_object().map_or(0, serde_json::Map::len));
    fields.iter().for_each(|(name, value)| assert_same_value(&tree[name.as_str()], *value));
}

const INPUTS: [&str; 24] = [
    "null",
    " true ",
    "\t-0",
    "1.0",
    "1e3",
    "1e999",
    "99999999999999999999",
    r#""a\"b\\""#,
    r#"{"a b":" \" ","\u0061":[1, 2 ,{ "":null}]}"#,
    r#"{"a":1,"a":2}"#,
    r#"["\ud800"]"#,
    r#"["\ud83d\ude00"]"#,
    "[1,]",
    "{\"a\":1,}",
    "{1:2}",
    "[1] 2",
    "",
    "tru",
    "\"\n\"",
    "\u{FEFF}{}",
    "[[[[1],{}],[]]]",
    "-",
    "01",
    "\"\\x\"",
];

#[test]
fn lazy_parser_matches_serde_json_value() {
    INPUTS.iter().for_each(|text| assert_parses_like_serde(text.as_bytes()));
    assert_parses_like_serde(b"[\"\xff\"]");
    for depth in [100, 127, 128, 5_000] {
        assert_parses_like_serde(["[".repeat(depth), "]".repeat(depth)].concat().as_bytes());
    }
}

#[test]
fn fuzz_http_json() {
    run_rounds("http_json", |g| {
        let mut text = (0..g.below(4)).map(|_| g.one_of(&INPUTS)).collect::<Vec<_>>().join(",").into_bytes();
        if g.one_in(2) {
            text = [b"[", &text[..], b"]"].concat();
        }
        if g.one_in(2) {
            g.corrupt(&mut text);
        }
        assert_parses_like_serde(&text);
    });
}
