//! A user of a published SDK: a process around the driver of that client.

use super::client::Client;
use super::helpers::SDK_TIMEOUT;
use serde_json::{Value, json};
use std::collections::HashMap;
use std::fs::{self, File};
use std::io::{BufRead, BufReader, Write};
use std::process::{Child, ChildStdin, Stdio};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};
use wukong_tests::support::{SenderLog, SentMessage, Server, TempDir, Victim, wait_for};

/// A message as the SDK hands it to the application.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReceivedMessage {
    pub from: String,
    pub id: i64,
    pub seq: u64,
    pub client_msg_no: String,
    pub text: String,
    /// The server says that it may have come before.
    pub dup: bool,
}

impl ReceivedMessage {
    pub fn parse(event: &Value) -> ReceivedMessage {
        let text = |name: &str| event[name].as_str().unwrap_or_else(|| panic!("no {name} in {event}")).to_owned();
        ReceivedMessage {
            from: text("from"),
            id: text("id").parse().expect("a number"),
            seq: event["seq"].as_u64().expect("a seq"),
            client_msg_no: text("clientMsgNo"),
            text: text("text"),
            dup: event["dup"] == true,
        }
    }
}

/// What the process told so far.
#[derive(Default)]
pub struct SdkState {
    pub sender_log: SenderLog,
    by_client_seq: HashMap<u64, usize>,
    /// Then a message may come again if it is marked so (semantics 5.9.4), and is dropped as an application would.
    allow_redelivery: bool,
    pub received: Vec<ReceivedMessage>,
    /// Content, channel and type of commands.
    pub commands: Vec<Value>,
    /// 0 closed, 1 connected, 3 refused, 4 kicked; and the reason code of the server.
    pub statuses: Vec<(i64, i64, Instant)>,
    responses: Vec<Value>,
    /// Reason codes of messages that broke a rule of their channel.
    pub denied_reasons: Vec<i64>,
    /// Messages that were first refused because the SDK had no keys yet.
    pub stale_key_rejections: usize,
    pub errors: Vec<String>,
}

impl SdkState {
    pub fn is_connected(&self) -> bool {
        self.statuses.last().is_some_and(|s| s.0 == 1)
    }

    /// How often a connection was made.
    pub fn connect_count(&self) -> usize {
        self.statuses.iter().filter(|s| s.0 == 1).count()
    }

    fn on_event(&mut self, event: Value) {
        let number = |name: &str| event[name].as_i64().unwrap_or(-1);
        match event["event"].as_str() {
            Some("sent") => {
                let text = |name: &str| event[name].as_str().expect("a text").to_owned();
                self.by_client_seq.insert(number("clientSeq") as u64, self.sender_log.sent.len());
                let (client_msg_no, payload) = (text("clientMsgNo"), text("payload").into());
                self.sender_log.sent.push(SentMessage { client_msg_no, payload, ack: None, refused: false });
            }
            Some("ack") => {
                let index = self.by_client_seq.get(&(number("clientSeq") as u64));
                let Some(sent) = index.and_then(|index| self.sender_log.sent.get_mut(*index)) else {
                    return self.errors.push(format!("an answer to nothing: {event}"));
                };
                let id: i64 = event["id"].as_str().and_then(|id| id.parse().ok()).expect("an id");
                let ack = (id, number("seq") as u64);
                match number("reason") {
                    1 if sent.ack.is_none_or(|a| a == ack) => sent.ack = Some(ack),
                    1 => self.errors.push(format!("two different answers: {:?}, then {event}", sent.ack)),
                    // Too late or too much: the SDK does not send it again, whatever became of it.
                    15 | 22 => sent.refused = true,
                    // Who is no member, or may not speak.
                    3 | 4 | 13 => {
                        sent.refused = true;
                        self.denied_reasons.push(number("reason"));
                    }
                    // What is said between opening the socket and CONNACK goes out with the keys of the former session, and
                    // again after CONNACK with the right ones: the second answer counts, and must come.
                    9 => self.stale_key_rejections += 1,
                    _ => self.errors.push(format!("refused: {event}")),
                }
            }
            Some("command") => self.commands.push(event),
            Some("recv") => {
                let new = ReceivedMessage::parse(&event);
                if !(self.allow_redelivery && new.dup && self.received.iter().any(|old| old.id == new.id)) {
                    self.received.push(new);
                }
            }
            Some("status") => self.statuses.push((number("status"), number("reason"), Instant::now())),
            Some("fault") => self.errors.push(event["text"].as_str().unwrap_or_default().to_owned()),
            _ => self.responses.push(event),
        }
    }
}

pub struct SdkUser {
    uid: String,
    child: Child,
    stdin: Mutex<ChildStdin>,
    state: Arc<Mutex<SdkState>>,
    send_count: AtomicUsize,
    dir: TempDir,
    victim: Victim,
}

impl SdkUser {
    /// A user of the SDK in old apps who connects to where the API of `server` says, with `token`.
    pub fn start(uid: &str, token: &str, server: &Server) -> SdkUser {
        SdkUser::start_with(Client::OldJavaScript, uid, token, server, None)
    }

    /// The same of any SDK. `addr` is where to connect, when not where the API says.
    pub fn start_with(client: Client, uid: &str, token: &str, server: &Server, addr: Option<&str>) -> SdkUser {
        let dir = TempDir::new();
        let log_file = File::create(dir.path().join("sdk.log")).expect("a log file");
        let mut child = client
            .command()
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(log_file)
            .spawn()
            .unwrap_or_else(|e| panic!("{client:?} does not start: {e}"));
        let victim = server.victim.clone();
        let state = Arc::new(Mutex::new(SdkState {
            sender_log: SenderLog::new(uid),
            allow_redelivery: victim.exists(),
            ..SdkState::default()
        }));
        let (stdout, reader_state) = (child.stdout.take().expect("piped"), state.clone());
        std::thread::spawn(move || {
            for line in BufReader::new(stdout).lines().map_while(Result::ok) {
                let event = serde_json::from_str(&line).unwrap_or_else(|_| json!({"event": "fault", "text": line}));
                reader_state.lock().expect("nobody panics with it").on_event(event);
            }
        });
        let stdin = Mutex::new(child.stdin.take().expect("piped"));
        let send_count = AtomicUsize::new(0);
        let uid = uid.to_owned();
        let user = SdkUser { uid, child, stdin, state, send_count, dir, victim };
        let mut start_request =
            json!({"order": "start", "uid": user.uid, "token": token, "api": format!("http://{}", server.http())});
        if let Some(addr) = addr {
            start_request["addr"] = json!(addr);
        }
        user.write_request(&start_request);
        user
    }

    pub fn uid(&self) -> &str {
        &self.uid
    }

    pub fn state(&self) -> MutexGuard<'_, SdkState> {
        self.state.lock().expect("nobody panics with it")
    }

    fn write_request(&self, request: &Value) {
        if self.victim.exists() {
            // Or a burst of orders would still lie in the pipe when the victim dies, and nothing be under way.
            std::thread::sleep(Duration::from_millis(15));
            self.victim.step();
        }
        let mut stdin = self.stdin.lock().expect("nobody panics with it");
        writeln!(stdin, "{request}")
            .and_then(|()| stdin.flush())
            .unwrap_or_else(|e| panic!("{} is gone: {e}", self.uid));
    }

    pub fn send(&self, to: &str, text: &str) {
        self.send_to(to, 1, text);
    }

    pub fn send_to(&self, to: &str, channel_type: u8, text: &str) {
        self.send_count.fetch_add(1, Ordering::Relaxed);
        self.write_request(&json!({"order": "send", "to": to, "type": channel_type, "text": text}));
    }

    /// How many messages it was told to send.
    pub fn send_count(&self) -> usize {
        self.send_count.load(Ordering::Relaxed)
    }

    /// Gives an order that is answered, and waits for the answer.
    pub fn call(&self, request: &Value) -> Value {
        self.write_request(request);
        wait_for("an answer of the SDK", SDK_TIMEOUT, || {
            let mut state = self.state();
            assert!(state.errors.is_empty(), "{}: {:?}", self.uid, state.errors);
            state.responses.pop()
        })
    }

    /// Waits for the first connection.
    pub fn wait_until_connected(&self) {
        self.wait_for_connects(1);
    }

    /// Waits until the SDK has connected that many times and is connected.
    pub fn wait_for_connects(&self, times: usize) {
        wait_for("the SDK to connect", SDK_TIMEOUT, || {
            let state = self.state();
            (state.is_connected() && state.connect_count() >= times).then_some(())
        });
    }

    /// Waits for the answers to what was sent until now, while more is sent.
    pub fn wait_for_earlier_acks(&self) {
        let count = self.state().sender_log.sent.len();
        wait_for("answers to the earlier messages", SDK_TIMEOUT, || {
            self.state().sender_log.sent[..count].iter().all(|sent| sent.ack.is_some() || sent.refused).then_some(())
        });
    }

    /// Waits until every message has an answer.
    pub fn wait_for_all_acks(&self) {
        wait_for("answers to all messages", SDK_TIMEOUT, || {
            let sender_log = &self.state().sender_log;
            let all_sent = sender_log.sent.len() == self.send_count();
            (all_sent && sender_log.pending() == 0).then_some(())
        });
    }
}

impl Drop for SdkUser {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
        if std::thread::panicking() {
            let log = fs::read(self.dir.path().join("sdk.log")).unwrap_or_default();
            let log = String::from_utf8_lossy(&log[log.len().saturating_sub(2_000)..]).into_owned();
            let state = self.state.lock();
            let summary = state.as_ref().map_or_else(
                |_| String::new(),
                |t| format!("{:?} {:?}", t.statuses, t.errors.iter().take(5).collect::<Vec<_>>()),
            );
            eprintln!("--- {}: {summary}; the end of what the SDK logged:\n{log}\n---", self.uid);
        }
    }
}
