//! Checks the tables in `permissions.txt` on three nodes: every channel type, action and relation of a user.

use super::chat::{Chat, Device, edit, wait_until_indexed};
use super::payload;
use crate::client_api::{options, outcome};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::sync::Mutex;
use wukong_client::{ConnectError, Event, ReasonCode};
use wukong_tests::support::hooks::with_fields;
use wukong_tests::support::{Cluster, HttpResponse, Server, run_in_parallel};

const COLUMNS: [&str; 10] = ["send", "sub", "recv", "history", "feed", "search", "list", "edit", "recall", "receipts"];
const FLAGS: [&str; 5] = ["allow_stranger", "allow_comments", "send_ban", "ban", "disband"];
const OLD_TEXT: &str = "needle old";
const NEW_TEXT: &str = "needle new";
const THREADS: usize = 12;

/// A column, optionally followed by a space and the protocol, and the observed value.
type Observation = (String, String);

/// One row of a table, for one channel type.
#[derive(Default)]
struct Case {
    index: usize,
    line: usize,
    kind: u8,
    id: String,
    user: String,
    peer: String,
    states: Vec<&'static str>,
    relations: Vec<&'static str>,
    expected: Vec<&'static str>,
    /// The position of the update feed before the edits of the peer's messages.
    feed_cursor: Value,
    /// The message that the user tries to edit and recall.
    message: Value,
    /// `false` if the user never had the right to send, so that the backend had to send `message`.
    is_author: bool,
}

fn parse_cases() -> Vec<Case> {
    let (mut cases, mut header) = (Vec::new(), Vec::new());
    for (line, text) in (1..).zip(include_str!("permissions.txt").lines()) {
        match text.split_whitespace().collect::<Vec<_>>().as_slice() {
            [] | ["#", ..] => {}
            ["=", words @ ..] => header = words.to_vec(),
            [relations, expected @ ..] => {
                assert_eq!(expected.len(), COLUMNS.len(), "line {line}");
                for kind in header[0].split(',').map(|kind| kind.parse().unwrap()) {
                    let (index, suffix) = (cases.len(), if relations.contains("visitor") { "___vstr" } else { "" });
                    let (user, peer) = (format!("user{index}{suffix}"), format!("peer{index}"));
                    let id = header[1].replace("room", &format!("room{index}")).replace('U', &user).replace('P', &peer);
                    let (states, relations) = (header[2..].to_vec(), relations.split('+').collect());
                    let case = Case { index, line, kind, id, user, peer, states, relations, ..Case::default() };
                    cases.push(Case { expected: expected.to_vec(), ..case });
                }
            }
        }
    }
    cases
}

/// Returns the table's text for a response. `success` is the text for status 200.
fn describe(response: &HttpResponse, success: &str) -> String {
    match outcome(response).as_str() {
        "200" => success,
        "403 channel_not_accessible" => "-",
        "403 send_not_allowed" => "no",
        "403 user_banned" => "ban",
        other => other,
    }
    .to_owned()
}

fn describe_reason(reason: ReasonCode) -> String {
    if reason == ReasonCode::SUCCESS { "ok".to_owned() } else { reason.0.to_string() }
}

/// Returns whether the message `live` arrives before the message `marker`, or at all if `may_follow` is `true`.
fn receives_live_message(device: &mut Device, may_follow: bool) -> bool {
    while let Some(event) = device.next_event() {
        match event {
            Event::Recv(recv) if recv.client_msg_no.as_str() == "live" => return true,
            Event::Recv(recv) if recv.client_msg_no.as_str() == "marker" && !may_follow => return false,
            _ => {}
        }
    }
    assert!(may_follow, "the marker did not arrive");
    false
}

impl Case {
    fn node<'a>(&self, cluster: &'a Cluster, offset: usize) -> &'a Server {
        &cluster.nodes[(self.index + offset) % cluster.nodes.len()]
    }

    /// Returns the channel id as `uid` writes it. In a person channel, that is the other user.
    fn id_for(&self, uid: &str) -> &str {
        match self.id.split_once('@') {
            Some((first, second)) if self.kind == 1 && first == uid => second,
            Some((first, second)) if self.kind == 1 && second == uid => first,
            _ => &self.id,
        }
    }

    fn chat<'a>(&'a self, server: &'a Server, uid: &str) -> Chat<'a> {
        Chat::new(server, self.id_for(uid), self.kind)
    }

    fn is_two_party(&self) -> bool {
        self.id.contains('@')
    }

    /// Sends a text as the backend. In a two-party channel, the first user replaces a sender that the HTTP API cannot
    /// name: the agent, or a third user.
    fn send(&self, server: &Server, from: &str, text: &str, fields: Value) -> Option<Value> {
        let pair = self.id.split_once('@').filter(|_| self.kind == 11 || !self.id.contains(from));
        let (from, to) = pair.unwrap_or((from, self.id_for(from)));
        Chat::new(server, to, self.kind).try_send(from, text, fields)
    }

    /// Creates the channel without restrictions, so that as many users as possible can send a message of their own.
    fn create(&self, server: &Server) {
        if self.states.contains(&"not_created") {
            return;
        }
        let mut fields = json!({"history": "joined", "allow_stranger": 1, "allow_comments": 1});
        if ["member", "muted", "former"].contains(&self.relations[0]) {
            fields["subscribers"] = json!([self.peer, self.user]);
        } else if !self.is_two_party() {
            fields["subscribers"] = json!([self.peer]);
        }
        self.chat(server, &self.peer).post("/channel", fields);
    }

    /// Stores three messages: the peer's old one, the user's, and the peer's new one.
    fn populate(&mut self, server: &Server) {
        let chat = self.chat(server, &self.peer);
        let old = self.send(server, &self.peer, OLD_TEXT, json!({})).unwrap();
        if self.relations.contains(&"late") {
            chat.change_list("subscriber_add", &self.user);
        }
        let ack = Device::json_rpc(server, &self.user).unwrap().send_text(self.id_for(&self.user), self.kind);
        let is_author = ack.reason == ReasonCode::SUCCESS;
        let message = if is_author {
            json!({"message_id": ack.message_id.to_string()})
        } else {
            self.send(server, &self.user, "hello", json!({})).unwrap()
        };
        let new = self.send(server, &self.peer, NEW_TEXT, json!({})).unwrap();
        let editor = if self.is_two_party() { self.peer.as_str() } else { "____system" };
        let feed_cursor = chat.feed_cursor(editor);
        for (message, text) in [(old, OLD_TEXT), (new, NEW_TEXT)] {
            chat.post("/message/update", with_fields(&edit(&message, 0, text), json!({"login_uid": editor})));
        }
        (self.feed_cursor, self.message, self.is_author) = (feed_cursor, message, is_author);
    }

    /// Applies the relations of the user and the states of the channel.
    fn restrict(&self, server: &Server) {
        let chat = self.chat(server, &self.peer);
        let [user, peer] = [&self.user, &self.peer].map(|uid| Chat::new(server, uid, 1));
        for relation in &self.relations {
            match *relation {
                "named" | "stranger" | "member" | "late" | "visitor" => {}
                "former" => chat.change_list("subscriber_remove", &self.user),
                "muted" | "denied" => chat.change_list("blacklist_add", &self.user),
                "allowed" => chat.change_list("whitelist_add", &self.user),
                "blocked" => peer.change_list("blacklist_add", &self.user),
                "non_contact" => drop(peer.post("/channel/info", json!({"whitelist_only": 1}))),
                "send_ban" => drop(user.post("/channel/info", json!({"send_ban": 1}))),
                "banned" => drop(user.post("/channel/info", json!({"ban": 1}))),
                other => panic!("line {}: unknown relation {other}", self.line),
            }
        }
        let mut flags = json!({});
        for state in &self.states {
            match *state {
                "not_created" => return,
                "allow_list" => chat.change_list("whitelist_add", &self.peer),
                flag if FLAGS.contains(&flag) => flags[flag] = json!(1),
                other => panic!("line {}: unknown state {other}", self.line),
            }
        }
        chat.post("/channel", flags);
    }

    fn observe_client_api(&self, cluster: &Cluster) -> Vec<Observation> {
        let call = |node, path, fields| self.chat(self.node(cluster, node), &self.user).call(&self.user, path, fields);
        let shown = |response: HttpResponse, only_new| {
            let texts = match [OLD_TEXT, NEW_TEXT].map(|text| response.body.contains(&payload(text))) {
                [true, true] => "all",
                [true, false] => "old",
                [false, true] => only_new,
                [false, false] => "-",
            };
            describe(&response, texts)
        };
        // This call comes first, so that the reads show whether it gives access.
        call(0, "/conversations/activate", json!({}));
        let mut edited = describe(&call(1, "/message/update", edit(&self.message, 0, "edited")), "ok");
        if !self.is_author && edited == "403 edit_not_allowed" {
            // Two rules forbid this edit, and either error is correct.
            edited = "no".to_owned();
        }
        let observations = [
            ("edit", edited),
            ("history", shown(call(2, "/channel/messagesync", json!({})), "new")),
            ("feed", shown(call(0, "/channel/messageupdates", self.feed_cursor.clone()), "new")),
            ("search", shown(call(1, "/message/search", json!({"keyword": "needle"})), "new")),
            ("list", shown(call(2, "/conversation/list", json!({})), "ok")),
            ("recall", describe(&call(0, "/message/recall", self.message.clone()), "ok")),
            ("receipts", describe(&call(1, "/channel/receipts", json!({})), "ok")),
        ];
        observations.map(|(column, value)| (column.to_owned(), value)).into()
    }

    /// Sends the message `live` to the channel, and then `marker` to the user. Returns whether `live` was accepted.
    fn send_live_message(&self, server: &Server) -> bool {
        let chat = self.chat(server, &self.peer);
        let is_sent = self.send(server, &self.peer, "live", json!({"client_msg_no": "live"})).is_some();
        if is_sent && !self.is_two_party() {
            // A message with an audience also reaches a non-member, in the order of the channel.
            chat.send(&self.peer, "marker", json!({"client_msg_no": "marker", "subscribers": [self.user]}));
        } else {
            Chat::new(server, &self.user, 1).send("backend", "marker", json!({"client_msg_no": "marker"}));
        }
        is_sent
    }

    fn observe_connections(&self, cluster: &Cluster) -> Vec<Observation> {
        let id = self.id_for(&self.user);
        let devices =
            [Device::binary(self.node(cluster, 1), &self.user), Device::json_rpc(self.node(cluster, 2), &self.user)];
        let devices = devices.map(|device| device.map(|mut device| (device.subscribe(id, self.kind), device)));
        let is_sent = self.send_live_message(self.node(cluster, 0));
        let mut observations = Vec::new();
        for (protocol, device) in ["binary", "JSON-RPC"].into_iter().zip(devices) {
            let values = match device {
                Ok((sub, mut device)) => {
                    // The marker can overtake a message of a subscription or of another channel.
                    let is_party = self.is_two_party() && self.id.contains(&self.user);
                    let may_follow = is_sent && (sub == ReasonCode::SUCCESS || is_party);
                    let recv = if receives_live_message(&mut device, may_follow) { "ok" } else { "-" };
                    [describe_reason(device.send(id, self.kind)), describe_reason(sub), recv.to_owned()]
                }
                Err(ConnectError::Refused(ReasonCode::BAN)) => ["ban"; 3].map(str::to_owned),
                Err(error) => [(); 3].map(|()| error.to_string()),
            };
            observations.extend(COLUMNS.iter().map(|column| format!("{column} ({protocol})")).zip(values));
        }
        observations
    }

    fn mismatches(&self, cluster: &Cluster) -> Vec<String> {
        let Self { line, kind, states, relations, .. } = self;
        let compare = |(action, actual): Observation| {
            let expected = self.expected[COLUMNS.iter().position(|column| action.starts_with(column)).unwrap()];
            let case = format!("line {line:3}, type {kind} {states:?} {relations:?}");
            (actual != expected).then(|| format!("{case}: {action} is {actual:?}, not {expected:?}"))
        };
        let observations = [self.observe_client_api(cluster), self.observe_connections(cluster)];
        observations.into_iter().flatten().filter_map(compare).collect()
    }
}

#[test]
fn every_channel_type_action_and_relation_has_the_expected_permission() {
    let mut cases = parse_cases();
    assert_eq!(BTreeSet::from_iter(cases.iter().map(|case| case.kind)), BTreeSet::from_iter((1..=12).chain([200])));
    let cluster = Cluster::start(&options().arg("--search").env("WK_SHARDS", "1"));
    let chunk_size = cases.len().div_ceil(THREADS);
    run_in_parallel(cases.chunks_mut(chunk_size), |chunk| {
        for case in chunk {
            let [first, second, third] = [0, 1, 2].map(|offset| case.node(&cluster, offset));
            case.create(first);
            case.populate(second);
            case.restrict(third);
        }
    });
    // Temporary and live channels are not indexed.
    let indexed = 3 * cases.iter().filter(|case| ![8, 9].contains(&case.kind)).count() as u64;
    cluster.nodes.iter().for_each(|node| wait_until_indexed(node, indexed));
    let failures = Mutex::new(BTreeSet::new());
    run_in_parallel(cases.chunks(chunk_size), |chunk| {
        let mismatches: Vec<_> = chunk.iter().flat_map(|case| case.mismatches(&cluster)).collect();
        failures.lock().unwrap().extend(mismatches);
    });
    let failures = Vec::from_iter(failures.into_inner().unwrap());
    assert!(failures.is_empty(), "{} mismatches with permissions.txt:\n{}", failures.len(), failures.join("\n"));
}
