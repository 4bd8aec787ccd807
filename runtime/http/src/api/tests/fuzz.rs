//! Bodies of every route, nearly right: each is refused or understood, and nothing panics.

use super::*;
use crate::api::BenchApi;
use crate::api::body::{Members, text_list};
use wukong_util::garbage::{Garbage, rounds};

const NAMES: &[&str] = &[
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

fn value(g: &mut Garbage, depth: usize) -> String {
    match g.below(12) {
        0 if depth > 0 => object(g, depth - 1),
        1 if depth > 0 => ["[", &value(g, depth - 1), ",", &object(g, depth - 1), "]"].concat(),
        _ => g.one_of(VALUES).to_owned(),
    }
}

fn object(g: &mut Garbage, depth: usize) -> String {
    let member = |g: &mut Garbage| format!("{:?}:{}", g.one_of(NAMES), value(g, depth));
    let members: Vec<String> = (0..g.below(10)).map(|_| member(g)).collect();
    format!("{{{}}}", members.join(","))
}

fn body(g: &mut Garbage) -> Vec<u8> {
    let mut body = match g.below(16) {
        0 => g.bytes(64),
        // Deeper than any parser wants to go.
        1 => "[".repeat(g.below(3_000)).into_bytes(),
        2 => value(g, 3).into_bytes(),
        _ => object(g, 3).into_bytes(),
    };
    if g.once_in(4) {
        g.spoil(&mut body);
    }
    body
}

/// Every reader of a member gives a value of the member's type or a reason, whatever the case of its name.
fn read(members: &Members, name: &str) {
    let (text, number) = (members.text(name), members.u64(name));
    assert!(text.is_ok() || number.is_ok() || members.has(name));
    if let Ok(text) = &text {
        assert_eq!(members.needed(name).is_ok(), !text.trim().is_empty());
    }
    assert_eq!(members.u8(name).is_ok(), number.as_ref().is_ok_and(|n| *n <= 255));
    assert_eq!(members.u32(name).is_ok(), number.is_ok_and(|n| n <= u64::from(u32::MAX)));
    assert!(members.flag(name).is_err() || members.boolean(name) == members.flag(name));
    let most = |len: Option<usize>| assert!(len.is_none_or(|len| len <= 2));
    most(members.texts(name, 2).ok().map(|l| l.len()));
    most(members.i64s(name, 2).ok().map(|l| l.len()));
    most(members.children(name, 2).ok().map(|l| l.len()));
    let _ = (members.bytes(name), members.child(name));
}

#[test]
fn fuzz_http_body() {
    rounds("http_body", |g| {
        let body = body(g);
        assert!(text_list(&body, 2).is_ok_and(|l| l.len() <= 2) || text_list(&body, 2).is_err());
        if let Ok(members) = Members::parse(&body) {
            NAMES.iter().for_each(|name| read(&members, name));
        }
    });
}

#[test]
fn fuzz_http_routes() {
    let settings = || Settings { bench: Some(BenchApi { token: None }), ..Settings::default() };
    let sites = [ApiAnswer::Done, ApiAnswer::Refused(Refusal::Busy)].map(|a| site_of(fake(a), None, settings()));
    let api =
        Api::new(sites[0].fake.clone(), None, 1, Addresses::default(), Box::new(Vec::new)).with_settings(settings());
    let table = crate::api::routes::table(&api);
    let routes: Vec<&str> = table.known().iter().filter(|(m, _)| m == Method::POST).map(|(_, path)| *path).collect();
    assert!(routes.len() > 40, "{routes:?}");
    rounds("http_routes", |g| {
        let got = sites[g.below(2)].post(g.one_of(&routes), body(g));
        // 500: an answer that does not belong to the call.
        let known = [200, 400, 401, 403, 404, 409, 413, 422, 500, 501, 503];
        assert!(known.contains(&got.code.as_u16()) && !got.body.is_empty(), "{} {}", got.code, got.body);
        for site in &sites {
            site.fake.asked.lock().unwrap().clear();
        }
    });
}
