//! [`SdkUser`] controls one user of a published SDK.
//!
//! The SDK runs in a driver: a child process that reads requests and reports events as lines of JSON. [`SdkUser`]
//! writes the requests and records the events.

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

/// A message as the SDK delivers it to the application.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReceivedMessage {
    pub from: String,
    pub id: i64,
    pub seq: u64,
    pub client_msg_no: String,
    pub text: String,
    /// The DUP flag, which indicates that the message may have been delivered before.
    pub dup: bool,
}

impl ReceivedMessage {
    /// Parses a `recv` event, or one row of a `messages` event.
    pub fn parse(event: &Value) -> ReceivedMessage {
        let text = |name: &str| event[name].as_str().unwrap_or_else(|| panic!("no {name} in {event}")).to_owned();
        ReceivedMessage {
            from: text("from"),
            id: text("id").parse().expect("id is a decimal number"),
            seq: event["seq"].as_u64().expect("seq is an integer"),
            client_msg_no: text("clientMsgNo"),
            text: text("text"),
            dup: event["dup"] == true,
        }
    }
}

/// The events that a driver has reported so far.
#[derive(Default)]
pub struct SdkState {
    /// The messages sent and their outcomes.
    pub sender_log: SenderLog,
    /// Maps the client seq of a message (the number that matches a SENDACK to its SEND) to its index in
    /// `sender_log.sent`.
    by_client_seq: HashMap<u64, usize>,
    /// If `true`, a message that arrives again with the DUP flag is not added to `received`. An application would drop
    /// it too (semantics 5.9.4). The field is set if the test harness kills a cluster node during the test.
    allow_redelivery: bool,
    pub received: Vec<ReceivedMessage>,
    /// The command messages (sent with `sync_once`) that were received, each with its content, channel id and channel
    /// type.
    pub commands: Vec<Value>,
    /// Connection status changes as (status, server reason code, time). The status is 0 (closed), 1 (connected), 3
    /// (login rejected) or 4 (kicked).
    pub statuses: Vec<(i64, i64, Instant)>,
    /// Responses that [`SdkUser::call`] has not consumed yet.
    responses: Vec<Value>,
    /// Reason codes of the messages that were rejected because the sender lacked permission.
    pub denied_reasons: Vec<i64>,
    /// Number of sends that were rejected because they used the keys of a previous session.
    pub stale_key_rejections: usize,
    /// Errors that the driver reported, and unexpected SENDACKs.
    pub errors: Vec<String>,
}

impl SdkState {
    pub fn is_connected(&self) -> bool {
        self.statuses.last().is_some_and(|s| s.0 == 1)
    }

    /// Returns the number of successful logins.
    pub fn connect_count(&self) -> usize {
        self.statuses.iter().filter(|s| s.0 == 1).count()
    }

    fn on_event(&mut self, event: Value) {
        let number = |name: &str| event[name].as_i64().unwrap_or(-1);
        match event["event"].as_str() {
            Some("sent") => {
                let text = |name: &str| event[name].as_str().expect("expected a JSON string").to_owned();
                self.by_client_seq.insert(number("clientSeq") as u64, self.sender_log.sent.len());
                let (client_msg_no, payload) = (text("clientMsgNo"), text("payload").into());
                self.sender_log.sent.push(SentMessage { client_msg_no, payload, ack: None, refused: false });
            }
            Some("ack") => {
                let index = self.by_client_seq.get(&(number("clientSeq") as u64));
                let Some(sent) = index.and_then(|index| self.sender_log.sent.get_mut(*index)) else {
                    return self.errors.push(format!("SENDACK for an unknown message: {event}"));
                };
                let id: i64 = event["id"].as_str().and_then(|id| id.parse().ok()).expect("id is a decimal string");
                let ack = (id, number("seq") as u64);
                match number("reason") {
                    1 if sent.ack.is_none_or(|a| a == ack) => sent.ack = Some(ack),
                    1 => self.errors.push(format!("conflicting SENDACKs: {:?}, then {event}", sent.ack)),
                    // `SystemError` (usually a timeout) or `RateLimit`. The SDK does not resend the message, which may
                    // or may not be stored.
                    15 | 22 => sent.refused = true,
                    // The sender is not a member, is on the deny list or is not on the allow list.
                    3 | 4 | 13 => {
                        sent.refused = true;
                        self.denied_reasons.push(number("reason"));
                    }
                    // `PayloadDecodeError`. The SDK sent the message after it opened the socket but before the CONNACK,
                    // so it used the keys of the previous session. The SDK resends the message after the CONNACK. The
                    // message stays pending until the second SENDACK.
                    9 => self.stale_key_rejections += 1,
                    _ => self.errors.push(format!("unexpected rejection: {event}")),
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
            Some("error") => self.errors.push(event["text"].as_str().unwrap_or_default().to_owned()),
            _ => self.responses.push(event),
        }
    }
}

/// One user of an SDK, backed by a driver process that is killed on drop.
pub struct SdkUser {
    uid: String,
    child: Child,
    stdin: Mutex<ChildStdin>,
    state: Arc<Mutex<SdkState>>,
    send_count: AtomicUsize,
    /// Holds `sdk.log`, the stderr of the driver.
    dir: TempDir,
    /// The cluster node that the test harness kills repeatedly, if there is one. [`Victim`] schedules the kills by
    /// counting steps, and each request to the driver is one step.
    victim: Victim,
}

impl SdkUser {
    /// Starts a user of wukongimjssdk 1.0.4 that logs in with `token` at the address that `/route` returns.
    pub fn start(uid: &str, token: &str, server: &Server) -> SdkUser {
        SdkUser::start_with(Client::OldJavaScript, uid, token, server, None)
    }

    /// Starts a user of the SDK `client`. The user connects to `addr`, or to the address that `/route` returns if
    /// `addr` is `None`.
    pub fn start_with(client: Client, uid: &str, token: &str, server: &Server, addr: Option<&str>) -> SdkUser {
        let dir = TempDir::new();
        let log_file = File::create(dir.path().join("sdk.log")).expect("failed to create the log file");
        let mut child = client
            .command()
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(log_file)
            .spawn()
            .unwrap_or_else(|e| panic!("failed to start the {client:?} driver: {e}"));
        let victim = server.victim.clone();
        let state = Arc::new(Mutex::new(SdkState {
            sender_log: SenderLog::new(uid),
            allow_redelivery: victim.exists(),
            ..SdkState::default()
        }));
        let (stdout, reader_state) = (child.stdout.take().expect("stdout is piped"), state.clone());
        std::thread::spawn(move || {
            for line in BufReader::new(stdout).lines().map_while(Result::ok) {
                let event = serde_json::from_str(&line).unwrap_or_else(|_| json!({"event": "error", "text": line}));
                reader_state.lock().expect("lock poisoned").on_event(event);
            }
        });
        let stdin = Mutex::new(child.stdin.take().expect("stdin is piped"));
        let send_count = AtomicUsize::new(0);
        let uid = uid.to_owned();
        let user = SdkUser { uid, child, stdin, state, send_count, dir, victim };
        let mut start_request =
            json!({"command": "start", "uid": user.uid, "token": token, "api": format!("http://{}", server.http())});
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
        self.state.lock().expect("lock poisoned")
    }

    fn write_request(&self, request: &Value) {
        if self.victim.exists() {
            // Slow down the requests. Otherwise a whole burst of requests could still be waiting in the driver's stdin
            // when the node is killed, and the kill would not hit any message in flight.
            std::thread::sleep(Duration::from_millis(15));
            self.victim.step();
        }
        let mut stdin = self.stdin.lock().expect("lock poisoned");
        writeln!(stdin, "{request}")
            .and_then(|()| stdin.flush())
            .unwrap_or_else(|e| panic!("failed to write to the driver of {}: {e}", self.uid));
    }

    /// Sends `text` to the user `to`, without waiting for the SENDACK.
    pub fn send(&self, to: &str, text: &str) {
        self.send_to(to, 1, text);
    }

    /// Sends `text` to the channel `to`, without waiting for the SENDACK.
    pub fn send_to(&self, to: &str, channel_type: u8, text: &str) {
        self.send_count.fetch_add(1, Ordering::Relaxed);
        self.write_request(&json!({"command": "send", "to": to, "type": channel_type, "text": text}));
    }

    /// Returns the number of send requests written to the driver.
    pub fn send_count(&self) -> usize {
        self.send_count.load(Ordering::Relaxed)
    }

    /// Writes a request that has a response, such as `conversations` or `messages`, and waits for the response.
    pub fn call(&self, request: &Value) -> Value {
        self.write_request(request);
        wait_for("a response from the driver", SDK_TIMEOUT, || {
            let mut state = self.state();
            assert!(state.errors.is_empty(), "{}: {:?}", self.uid, state.errors);
            state.responses.pop()
        })
    }

    /// Waits until the SDK is connected.
    pub fn wait_until_connected(&self) {
        self.wait_for_connects(1);
    }

    /// Waits until the SDK is connected and has logged in at least `times` times.
    pub fn wait_for_connects(&self, times: usize) {
        wait_for("the SDK to connect", SDK_TIMEOUT, || {
            let state = self.state();
            (state.is_connected() && state.connect_count() >= times).then_some(())
        });
    }

    /// Waits until the messages sent so far have a SENDACK. Another thread may keep sending during the wait.
    pub fn wait_for_earlier_acks(&self) {
        let count = self.state().sender_log.sent.len();
        wait_for("SENDACKs for the earlier messages", SDK_TIMEOUT, || {
            self.state().sender_log.sent[..count].iter().all(|sent| sent.ack.is_some() || sent.refused).then_some(())
        });
    }

    /// Waits until the driver has sent every requested message and each one has a SENDACK.
    pub fn wait_for_all_acks(&self) {
        wait_for("SENDACKs for all messages", SDK_TIMEOUT, || {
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
            eprintln!("--- {}: {summary}; end of the SDK log:\n{log}\n---", self.uid);
        }
    }
}
