//! A read-only fake of the WuKongIM v2 HTTP API (http-api 4.8, 8.5, 16), used as the source of imports.
//!
//! It reproduces what WuKongIM v2.2.5 was observed to do:
//! - Empty lists are `null`, listings omit some users and groups, and conversations are not paginated.
//! - The first message of every page has a zeroed header.
//! - Only `/conversation/sync` reveals that a conversation was deleted.
//! - Routes that have an ID in their path return 404 if the ID contains `/`.

use base64::prelude::{BASE64_STANDARD, Engine};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use wukong_tests::support::wait_for;

pub const TOKEN: &str = "source token";
/// Maximum time for which a request is held (blocked), or for which a test waits for a held request.
const HOLD_TIMEOUT: Duration = Duration::from_secs(300);

#[derive(Default)]
pub struct SourceChannel {
    /// The `ban` and `disband` flags of the channel's record, which is upstream's row of channel settings. `None` if
    /// the channel has no record.
    pub record: Option<(u8, u8)>,
    /// If `true`, listings omit the record. Upstream does this for records that were created by adding members.
    pub unlisted: bool,
    /// If `true`, the channel listing reports a last seq, but reading the messages returns nothing.
    pub unreadable: bool,
    /// The uids in the `subscribers`, `denylist` and `allowlist` lists, by list name.
    pub lists: BTreeMap<&'static str, Vec<&'static str>>,
    pub messages: Vec<Value>,
}

#[derive(Default)]
pub struct SourceData {
    pub channels: BTreeMap<(String, u8), SourceChannel>,
    /// The devices, as `(uid, device flag, token)`.
    pub devices: Vec<(String, u8, &'static str)>,
    /// The read positions, as `(uid, channel ID, channel type, seq)`.
    pub read_positions: Vec<(&'static str, &'static str, u8, u64)>,
    /// The seq up to which each deleted conversation is deleted, by uid and channel ID.
    pub deleted_to: BTreeMap<(&'static str, &'static str), u64>,
    /// The setting `conversation.userMaxCount`: the number of conversations that a sync covers. `None` is unlimited.
    pub conversations_max: Option<usize>,
    /// If `true`, `/conversation/sync` returns status 400, as it does in a cluster that has a manager token.
    pub rejects_sync: bool,
    /// The number of further `/conversation/sync` responses that are empty, as they are while the user's channels have
    /// no leader.
    pub empty_syncs: usize,
    /// If `true`, node 2 is reported as offline.
    pub node_offline: bool,
    /// The URL path, query and body of each request received so far.
    pub requests: Vec<String>,
    /// Requests that contain this text are held: they get no response until the pattern changes.
    pub hold_pattern: Option<&'static str>,
    /// Whether a request has been held since the pattern was set.
    has_held_request: bool,
    last_id: i64,
}

impl SourceData {
    pub fn channel(&mut self, id: &str, kind: u8) -> &mut SourceChannel {
        self.channels.entry((id.to_owned(), kind)).or_default()
    }

    pub fn add_message(&mut self, id: &str, kind: u8, from: &str, text: &str) -> &mut Value {
        self.last_id += 1;
        let (n, messages) = (self.last_id, &mut self.channel(id, kind).messages);
        messages.push(json!({
            "header": {"no_persist": 0, "red_dot": u8::from(n % 7 != 0), "sync_once": 0}, "setting": 0, "expire": 0,
            "message_id": 1_700_000_000_000_000_000 + n, "message_seq": messages.last().map_or(0, seq) + 1,
            "client_msg_no": format!("n{n}"), "from_uid": from, "timestamp": 1_700_000_000 + n,
            "channel_type": kind, "payload": BASE64_STANDARD.encode(text),
        }));
        messages.last_mut().expect("the message was just added")
    }

    /// Returns the channel that `viewer` means by the `channel_id` and `channel_type` of a request.
    fn find_channel(&self, viewer: &str, body: &Value) -> Option<&SourceChannel> {
        let (id, kind) = (body["channel_id"].as_str()?, body["channel_type"].as_u64()? as u8);
        let names =
            if kind == 1 { vec![format!("{viewer}@{id}"), format!("{id}@{viewer}")] } else { vec![id.to_owned()] };
        names.into_iter().find_map(|id| self.channels.get(&(id, kind)))
    }

    fn sync_messages(&self, body: &Value) -> Option<Value> {
        let viewer = body["login_uid"].as_str().filter(|uid| !uid.is_empty() && body["pull_mode"] == 1)?;
        let messages = self.find_channel(viewer, body).filter(|c| !c.unreadable).map_or(&[][..], |c| &c.messages);
        let (start, limit) = (body["start_message_seq"].as_u64()?, body["limit"].as_u64()? as usize);
        let mut page: Vec<_> = messages.iter().filter(|m| seq(m) >= start).take(limit).cloned().collect();
        if let Some(first) = page.first_mut() {
            first["header"]["red_dot"] = json!(0);
        }
        Some(json!({"more": u8::from(page.len() == limit), "messages": page}))
    }

    /// Returns one event per lane. A lane is private if its key starts with `private`.
    fn sync_events(&self, body: &Value) -> Option<Value> {
        let messages = &self.find_channel(body["from_uid"].as_str()?, body)?.messages;
        let message = messages.iter().find(|message| message["client_msg_no"] == body["client_msg_no"])?;
        let keys = message["event_meta"]["events"].as_array()?.iter().filter_map(|lane| lane["event_key"].as_str());
        let events = keys
            .map(|key| (key, if key.starts_with("private") { "private" } else { "" }))
            .filter(|(_, visibility)| visibility.is_empty() || body["include_private"] == 1)
            .map(|(key, visibility)| json!({"event_key": key, "visibility": visibility}));
        Some(json!({"status": 200, "data": {"events": events.collect::<Value>()}}))
    }

    /// Returns the channels that the conversation routes cover for the user of a request.
    fn conversation_channels(&self, body: &Value) -> impl Iterator<Item = (&'static str, &'static str, u8)> {
        let rows = self.read_positions.iter().filter(move |p| body["uid"] == p.0);
        rows.map(|p| (p.0, p.1, p.2)).take(self.conversations_max.unwrap_or(usize::MAX))
    }

    fn sync_conversations(&mut self, body: &Value) -> Value {
        if self.empty_syncs > 0 {
            self.empty_syncs -= 1;
            return json!([]);
        }
        let row = |(uid, id, kind): (&'static str, &'static str, u8)| {
            let deleted_to = self.deleted_to.get(&(uid, id)).copied().unwrap_or(0);
            let messages = self.channels.get(&(id.to_owned(), kind))?.messages.iter().rev();
            let recents: Vec<_> =
                messages.take(body["msg_count"].as_u64()? as usize).filter(|m| seq(m) > deleted_to).collect();
            let name = if kind == 1 { id.split('@').find(|part| *part != uid)? } else { id };
            (!recents.is_empty() && name != "____system")
                .then(|| json!({"channel_id": name, "channel_type": kind, "recents": recents}))
        };
        self.conversation_channels(body).filter_map(row).collect()
    }

    /// Returns the response body for a request, or `None` if the route is unknown or the request is invalid.
    fn respond(&mut self, target: &str, body: &Value) -> Option<Value> {
        let (path, query) = target.split_once('?').unwrap_or((target, ""));
        let param = |name: &str| query.split('&').find_map(|p| p.strip_prefix(name)?.strip_prefix('=')).map(url_decode);
        let number = |name| param(name).and_then(|text| text.parse().ok()).unwrap_or(0);
        let page = |rows| paginate(rows, number("offset_created_at"), number("limit"));
        let record = |((id, kind), c): (&(String, u8), &SourceChannel)| {
            c.record
                .map(|(ban, disband)| json!({"channel_id": id, "channel_type": kind, "ban": ban, "disband": disband}))
        };
        let uid = param("uid");
        Some(match url_decode(path).split('/').skip(1).collect::<Vec<_>>()[..] {
            ["health"] => json!({"status": "ok"}),
            ["user", "systemuids"] => json!(["robot"]),
            ["channel", "messagesync"] => self.sync_messages(body)?,
            ["message", "eventsync"] => self.sync_events(body)?,
            ["conversation", "sync"] => self.sync_conversations(body),
            ["conversation", "channels"] => {
                self.conversation_channels(body).map(|c| json!({"channel_id": c.1, "channel_type": c.2})).collect()
            }
            ["channel", "whitelist"] => {
                let channel = self.channels.get(&(param("channel_id")?, number("channel_type") as u8));
                let uids = channel.and_then(|c| c.lists.get("allowlist"));
                json!(uids.map(|uids| {
                    uids.iter().map(|uid| json!({"uid": uid, "created_at": "2026-01-02T03:04:05Z"})).collect::<Value>()
                }))
            }
            ["cluster", "nodes"] if self.node_offline => json!({"data": [{"id": 1, "online": 1}, {"id": 2}]}),
            ["cluster", "nodes"] => json!({"data": [{"id": 1, "online": 1}, {"id": 2, "online": 1}]}),
            ["cluster", "nodes", node, "channels"] => {
                let node_channels = self.channels.iter().skip(usize::from(node == "2")).step_by(2);
                let logs = node_channels.filter_map(|((id, kind), c)| Some((id, kind, seq(c.messages.last()?))));
                page(logs.map(|l| json!({"channel_id": l.0, "channel_type": l.1, "last_message_seq": l.2})).collect())
            }
            ["cluster", "users"] => page(self.devices.iter().map(|d| json!({"uid": d.0})).collect()),
            ["cluster", "devices"] => {
                let devices = self.devices.iter().filter(|d| uid.as_ref().is_none_or(|uid| d.0 == *uid));
                page(
                    devices.map(|d| json!({"uid": d.0, "device_flag": d.1, "token": d.2, "device_level": 1})).collect(),
                )
            }
            ["cluster", "channels"] if param("channel_id").is_some() => {
                let found = self.channels.get_key_value(&(param("channel_id")?, number("channel_type") as u8));
                json!({"data": [found.and_then(record).unwrap_or(json!({"channel_id": "", "channel_type": 0}))]})
            }
            ["cluster", "channels"] => {
                page(self.channels.iter().filter(|c| !c.1.unlisted).filter_map(record).collect())
            }
            ["cluster", "channels", id, kind, list @ ("subscribers" | "denylist" | "allowlist")] => {
                json!(self.channels.get(&(id.to_owned(), kind.parse().ok()?)).and_then(|c| c.lists.get(list)))
            }
            ["cluster", "conversations"] => {
                let positions = self.read_positions.iter().filter(|p| Some(p.0) == uid.as_deref());
                let rows = positions
                    .map(|p| json!({"uid": p.0, "channel_id": p.1, "channel_type": p.2, "readed_to_msg_seq": p.3}));
                json!({"total": 0, "data": rows.collect::<Value>()})
            }
            _ => return None,
        })
    }
}

fn seq(message: &Value) -> u64 {
    message["message_seq"].as_u64().expect("message_seq is a number")
}

fn url_decode(text: &str) -> String {
    String::from_utf8(percent_encoding::percent_decode_str(text).collect()).expect("valid UTF-8")
}

/// Returns the first `limit` of the `rows` that were created before the time `before` (0 means no bound), newest first.
///
/// Each group of 600 consecutive rows gets the same creation time. That is more than the importer's initial page size.
/// The importer pages by creation time, so it can get past such a group only by requesting a larger page.
fn paginate(mut rows: Vec<Value>, before: usize, limit: usize) -> Value {
    rows.iter_mut().enumerate().for_each(|(index, row)| row["created_at"] = json!(1_000 - index / 600));
    rows.retain(|row| before == 0 || row["created_at"].as_u64() < Some(before as u64));
    let more = u8::from(rows.len() > limit);
    rows.truncate(limit);
    json!({"total": 0, "more": more, "data": (!rows.is_empty()).then_some(rows)})
}

/// A handle to the fake server, which runs until the test process exits.
#[derive(Clone)]
pub struct FakeSource {
    pub addr: String,
    data: Arc<Mutex<SourceData>>,
}

impl FakeSource {
    pub fn start(data: SourceData) -> FakeSource {
        let listener = TcpListener::bind("127.0.0.1:0").expect("bind a port");
        let source = FakeSource {
            addr: listener.local_addr().expect("get the local address").to_string(),
            data: Arc::new(data.into()),
        };
        let server = source.clone();
        std::thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let (server, mut stream) = (server.clone(), BufReader::new(stream));
                std::thread::spawn(move || while server.serve_request(&mut stream).is_some() {});
            }
        });
        source
    }

    pub fn data(&self) -> MutexGuard<'_, SourceData> {
        self.data.lock().expect("mutex is not poisoned")
    }

    /// Waits until a request matches the pattern that was passed to [`Self::hold_requests`].
    pub fn wait_for_held_request(&self) {
        wait_for("a held request", HOLD_TIMEOUT, || self.data().has_held_request.then_some(()));
    }

    /// From now on, holds the requests that contain `pattern`, or no requests if it is `None`. Requests that are
    /// already held are released unless they contain the new pattern.
    pub fn hold_requests(&self, pattern: Option<&'static str>) {
        let mut data = self.data();
        (data.hold_pattern, data.has_held_request) = (pattern, false);
    }

    /// Reads one request and responds to it. Returns `None` if the connection is closed or the request is malformed.
    fn serve_request(&self, stream: &mut BufReader<TcpStream>) -> Option<()> {
        let head: Vec<String> = stream.lines().map_while(Result::ok).take_while(|line| !line.is_empty()).collect();
        let header = |name: &str| head.iter().find_map(|line| line.strip_prefix(name));
        let target = head.first()?.split(' ').nth(1)?;
        let mut body = vec![0; header("content-length: ").map_or(Ok(0), str::parse).ok()?];
        stream.read_exact(&mut body).ok()?;
        let body: Value = serde_json::from_slice(&body).unwrap_or_default();
        let request = format!("{target} {body}");
        self.data().requests.push(request.clone());
        wait_for("the request to be released", HOLD_TIMEOUT, || {
            let mut data = self.data();
            let is_held = data.hold_pattern.is_some_and(|pattern| request.contains(pattern));
            data.has_held_request |= is_held;
            (!is_held).then_some(())
        });
        let is_rejected = target == "/conversation/sync" && self.data().rejects_sync;
        let (code, text) = match self.data().respond(target, &body) {
            _ if is_rejected => (400, r#"{"msg":"failed","status":400}"#.to_owned()),
            _ if header("token: ") != Some(TOKEN) => (401, String::new()),
            Some(value) => (200, value.to_string()),
            None => (404, "404 page not found".to_owned()),
        };
        let response = format!("HTTP/1.1 {code} -\r\ncontent-length: {}\r\n\r\n{text}", text.len());
        stream.get_mut().write_all(response.as_bytes()).ok()
    }
}
