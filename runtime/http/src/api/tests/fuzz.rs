//! Fuzz tests that send random, mostly well-formed JSON bodies to every POST route. Each body must be accepted or
//! rejected without a panic.

use super::*;
use crate::api::BenchSettings;
use crate::api::input::{self, AnyJson, Base64, LargeInteger, List, Required, Texts};
use crate::api::route::http_method;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use wukong_util::fuzz::{FuzzRng, run_rounds};

const FIELD_NAMES: &[&str] = &[
    "uid",
    "UID",
    "token",
    "device_flag",
    "device_level",
    "channel_id",
    "channel_type",
    "subscribers",
    "payload",
    "header",
    "no_persist",
    "sync_once",
    "login_uid",
    "from_uid",
    "start_message_seq",
    "end_message_seq",
    "limit",
    "pull_mode",
    "last_msg_seqs",
    "msg_count",
    "version",
    "message_seq",
    "message_seqs",
    "message_ids",
    "uids",
    "allow_stranger",
    "whitelist_only",
    "check",
    "large",
    "ban",
    "disband",
    "temp_subscriber",
    "reset",
    "unread",
    "client_msg_no",
    "expire",
    "setting",
    "topic",
    "exclude_channel_types",
    "page",
    "page_size",
    "only_unread",
    "channels",
    "channel_ids",
    "client_msg_nos",
    "event_id",
    "event_key",
    "event_type",
    "from_msg_event_seq",
    "include_private",
    "event_summary_mode",
    "conn_id",
    "node_id",
    "users",
    "items",
    "batch_id",
    "prefix",
    "count",
    "req",
    "reqs",
];
const VALUES: &[&str] = &[
    "null",
    "true",
    "false",
    "0",
    "1",
    "2",
    "-1",
    "255",
    "256",
    "1e3",
    "1.5",
    "4294967296",
    "9223372036854775807",
    "9223372036854775808",
    "18446744073709551616",
    "\"\"",
    "\" \"",
    "\"u1\"",
    "\"a@b\"",
    "\"g____cmd\"",
    "\"aGk=\"",
    "\"aGk\"",
    "\"\\u0000\"",
    "\"\\ud800\"",
    "\"群\"",
    "\"a|1|7\"",
    "[]",
    "{}",
    "[\"u1\",\"u2\"]",
    "[null]",
    "[1,2,256]",
    "[[]]",
    "\"1:2\"",
];

fn random_value(g: &mut FuzzRng, depth: usize) -> String {
    match g.below(12) {
        0 if depth > 0 => random_object(g, depth - 1),
        1 if depth > 0 => ["[", &random_value(g, depth - 1), ",", &random_object(g, depth - 1), "]"].concat(),
        _ => g.one_of(VALUES).to_owned(),
    }
}

fn random_object(g: &mut FuzzRng, depth: usize) -> String {
    let random_field = |g: &mut FuzzRng| format!("{:?}:{}", g.one_of(FIELD_NAMES), random_value(g, depth));
    let fields: Vec<String> = (0..g.below(10)).map(|_| random_field(g)).collect();
    format!("{{{}}}", fields.join(","))
}

fn random_body(g: &mut FuzzRng) -> Vec<u8> {
    let mut body = match g.below(16) {
        0 => g.bytes(64),
        // Deep nesting, which must not overflow the parser's stack.
        1 => "[".repeat(g.below(3_000)).into_bytes(),
        2 => random_value(g, 3).into_bytes(),
        _ => random_object(g, 3).into_bytes(),
    };
    if g.one_in(4) {
        g.corrupt(&mut body);
    }
    body
}

/// A request with one field, whose name the random bodies use.
#[derive(Deserialize)]
struct Probe<T> {
    uid: T,
}

fn parse<T: DeserializeOwned>(body: &[u8]) -> Option<T> {
    input::RequestFields::new(body, input::Source::Field).ok()?.read().ok()
}

/// Parses a field as each type. Checks that the results agree with each other, and that lists respect their limit.
#[test]
fn fuzz_http_body() {
    fn field<T: DeserializeOwned + Send + 'static>(body: &[u8]) -> Option<T> {
        parse::<Probe<T>>(body).map(|probe| probe.uid)
    }
    run_rounds("http_body", |g| {
        let body = &if g.one_in(2) { random_body(g) } else { format!("{{\"Uid\":{}}}", random_value(g, 3)).into() };
        let (text, number, signed) = (field::<String>(body), field::<u64>(body), field::<i64>(body));
        assert_eq!(field::<Required>(body).is_some(), text.is_some_and(|text| !text.trim().is_empty()));
        assert_eq!(field::<u8>(body), number.and_then(|n| n.try_into().ok()));
        assert_eq!(field::<u32>(body), number.and_then(|n| n.try_into().ok()));
        assert!(signed.is_none_or(|n| field(body) == Some(n == 1) && field::<LargeInteger>(body).unwrap().0 == n));
        let lengths = [
            parse::<Texts<2>>(body).map(|list| list.0.len()),
            field::<Texts<2>>(body).map(|list| list.0.len()),
            field::<List<i64, 2>>(body).map(|list| list.0.len()),
            field::<List<Probe<AnyJson>, 2>>(body).map(|list| list.0.len()),
        ];
        assert!(lengths.into_iter().flatten().all(|len| len <= 2));
        let _ = field::<Base64>(body);
    });
}

#[test]
fn fuzz_http_routes() {
    let settings = || Settings { bench: Some(BenchSettings { token: None }), ..Settings::default() };
    let servers = [ApiResponse::Done, ApiResponse::Refused(Refusal::Busy)]
        .map(|a| server_with_settings(fake_shards(a), None, settings()));
    let api = Api::new(servers[0].shards.clone(), Default::default(), 1, Addresses::default(), Box::new(Vec::new))
        .with_settings(settings());
    let all = crate::api::routes::all(&api);
    let routes: Vec<&str> = all
        .iter()
        .map(|route| route.operation)
        .filter(|operation| http_method(operation) == Method::POST)
        .map(|operation| operation.path)
        .collect();
    assert!(routes.len() > 40, "{routes:?}");
    run_rounds("http_routes", |g| {
        let response = servers[g.below(2)].post(g.one_of(&routes), random_body(g));
        let allowed_codes = [200, 400, 401, 403, 404, 409, 413, 422, 501, 503];
        assert!(
            allowed_codes.contains(&response.code.as_u16()) && !response.body.is_empty(),
            "{} {}",
            response.code,
            response.body
        );
        for server in &servers {
            server.shards.requests.lock().unwrap().clear();
        }
    });
}
