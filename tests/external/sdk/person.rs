//! A user of a published SDK: a process around the driver of that client.

use super::client::Client;
use super::helpers::DEADLINE;
use serde_json::{Value, json};
use std::collections::HashMap;
use std::fs::{self, File};
use std::io::{BufRead, BufReader, Write};
use std::process::{Child, ChildStdin, Stdio};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};
use wukong_tests::support::{Account, Sent, Server, TempDir, Victim, wait_for};

/// A message as the SDK hands it to the application.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Received {
    pub from: String,
    pub id: i64,
    pub seq: u64,
    pub client_msg_no: String,
    pub text: String,
    /// The server says that it may have come before.
    pub dup: bool,
}

impl Received {
    pub fn parse(event: &Value) -> Received {
        let text = |name: &str| event[name].as_str().unwrap_or_else(|| panic!("no {name} in {event}")).to_owned();
        Received {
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
pub struct Told {
    pub account: Account,
    by_client_seq: HashMap<u64, usize>,
    /// Then a message may come again if it is marked so (semantics 5.9.4), and is dropped as an application would.
    leaders_die: bool,
    pub received: Vec<Received>,
    /// Content, channel and type of commands.
    pub commands: Vec<Value>,
    /// 0 closed, 1 connected, 3 refused, 4 kicked; and the reason code of the server.
    pub statuses: Vec<(i64, i64, Instant)>,
    answers: Vec<Value>,
    /// Reason codes of messages that broke a rule of their channel.
    pub denied: Vec<i64>,
    /// Messages that were first refused because the SDK had no keys yet.
    pub stale: usize,
    pub faults: Vec<String>,
}

impl Told {
    pub fn connected(&self) -> bool {
        self.statuses.last().is_some_and(|s| s.0 == 1)
    }

    /// How often a connection was made.
    pub fn connects(&self) -> usize {
        self.statuses.iter().filter(|s| s.0 == 1).count()
    }

    fn hear(&mut self, event: Value) {
        let number = |name: &str| event[name].as_i64().unwrap_or(-1);
        match event["event"].as_str() {
            Some("sent") => {
                let text = |name: &str| event[name].as_str().expect("a text").to_owned();
                self.by_client_seq.insert(number("clientSeq") as u64, self.account.sent.len());
                let (client_msg_no, payload) = (text("clientMsgNo"), text("payload").into());
                self.account.sent.push(Sent { client_msg_no, payload, ack: None, refused: false });
            }
            Some("ack") => {
                let at = self.by_client_seq.get(&(number("clientSeq") as u64));
                let Some(sent) = at.and_then(|at| self.account.sent.get_mut(*at)) else {
                    return self.faults.push(format!("an answer to nothing: {event}"));
                };
                let id: i64 = event["id"].as_str().and_then(|id| id.parse().ok()).expect("an id");
                let promise = (id, number("seq") as u64);
                match number("reason") {
                    1 if sent.ack.is_none_or(|a| a == promise) => sent.ack = Some(promise),
                    1 => self.faults.push(format!("two different answers: {:?}, then {event}", sent.ack)),
                    // Too late or too much: the SDK does not send it again, whatever became of it.
                    15 | 22 => sent.refused = true,
                    // Who is no member, or may not speak.
                    3 | 4 | 13 => {
                        sent.refused = true;
                        self.denied.push(number("reason"));
                    }
                    // What is said between opening the socket and CONNACK goes out with the keys of the former session, and
                    // again after CONNACK with the right ones: the second answer counts, and must come.
                    9 => self.stale += 1,
                    _ => self.faults.push(format!("refused: {event}")),
                }
            }
            Some("command") => self.commands.push(event),
            Some("recv") => {
                let new = Received::parse(&event);
                if !(self.leaders_die && new.dup && self.received.iter().any(|old| old.id == new.id)) {
                    self.received.push(new);
                }
            }
            Some("status") => self.statuses.push((number("status"), number("reason"), Instant::now())),
            Some("fault") => self.faults.push(event["text"].as_str().unwrap_or_default().to_owned()),
            _ => self.answers.push(event),
        }
    }
}

pub struct Person {
    uid: String,
    child: Child,
    stdin: Mutex<ChildStdin>,
    told: Arc<Mutex<Told>>,
    ordered: AtomicUsize,
    dir: TempDir,
    victim: Victim,
}

impl Person {
    /// A user of the SDK in old apps who connects to where the API of `server` says, with `token`.
    pub fn start(uid: &str, token: &str, server: &Server) -> Person {
        Person::with(Client::OldJavaScript, uid, token, server, None)
    }

    /// The same of any SDK. `addr` is where to connect, when not where the API says.
    pub fn with(client: Client, uid: &str, token: &str, server: &Server, addr: Option<&str>) -> Person {
        let dir = TempDir::new();
        let errors = File::create(dir.path().join("sdk.log")).expect("a log file");
        let mut child = client
            .command()
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(errors)
            .spawn()
            .unwrap_or_else(|e| panic!("{client:?} does not start: {e}"));
        let victim = server.victim.clone();
        let told =
            Arc::new(Mutex::new(Told { account: Account::new(uid), leaders_die: victim.exists(), ..Told::default() }));
        let (stdout, ears) = (child.stdout.take().expect("piped"), told.clone());
        std::thread::spawn(move || {
            for line in BufReader::new(stdout).lines().map_while(Result::ok) {
                let event = serde_json::from_str(&line).unwrap_or_else(|_| json!({"event": "fault", "text": line}));
                ears.lock().expect("nobody panics with it").hear(event);
            }
        });
        let stdin = Mutex::new(child.stdin.take().expect("piped"));
        let ordered = AtomicUsize::new(0);
        let uid = uid.to_owned();
        let person = Person { uid, child, stdin, told, ordered, dir, victim };
        let mut start =
            json!({"order": "start", "uid": person.uid, "token": token, "api": format!("http://{}", server.http())});
        if let Some(addr) = addr {
            start["addr"] = json!(addr);
        }
        person.order(&start);
        person
    }

    pub fn uid(&self) -> &str {
        &self.uid
    }

    pub fn told(&self) -> MutexGuard<'_, Told> {
        self.told.lock().expect("nobody panics with it")
    }

    fn order(&self, order: &Value) {
        if self.victim.exists() {
            // Or a burst of orders would still lie in the pipe when the victim dies, and nothing be under way.
            std::thread::sleep(Duration::from_millis(15));
            self.victim.step();
        }
        let mut stdin = self.stdin.lock().expect("nobody panics with it");
        writeln!(stdin, "{order}").and_then(|()| stdin.flush()).unwrap_or_else(|e| panic!("{} is gone: {e}", self.uid));
    }

    pub fn send(&self, to: &str, text: &str) {
        self.send_to(to, 1, text);
    }

    pub fn send_to(&self, to: &str, channel_type: u8, text: &str) {
        self.ordered.fetch_add(1, Ordering::Relaxed);
        self.order(&json!({"order": "send", "to": to, "type": channel_type, "text": text}));
    }

    /// How many messages it was told to send.
    pub fn ordered(&self) -> usize {
        self.ordered.load(Ordering::Relaxed)
    }

    /// Gives an order that is answered, and waits for the answer.
    pub fn ask(&self, order: &Value) -> Value {
        self.order(order);
        wait_for("an answer of the SDK", DEADLINE, || {
            let mut told = self.told();
            assert!(told.faults.is_empty(), "{}: {:?}", self.uid, told.faults);
            told.answers.pop()
        })
    }

    /// Waits for the first connection.
    pub fn wait_connected(&self) {
        self.wait_connects(1);
    }

    /// Waits until the SDK has connected that many times and is connected.
    pub fn wait_connects(&self, times: usize) {
        wait_for("the SDK to connect", DEADLINE, || {
            let told = self.told();
            (told.connected() && told.connects() >= times).then_some(())
        });
    }

    /// Waits for the answers to what was sent until now, while more is sent.
    pub fn wait_caught_up(&self) {
        let count = self.told().account.sent.len();
        wait_for("answers to the earlier messages", DEADLINE, || {
            self.told().account.sent[..count].iter().all(|sent| sent.ack.is_some() || sent.refused).then_some(())
        });
    }

    /// Waits until every message has an answer.
    pub fn wait_settled(&self) {
        wait_for("answers to all messages", DEADLINE, || {
            let account = &self.told().account;
            let all = account.sent.len() == self.ordered();
            (all && account.open() == 0).then_some(())
        });
    }
}

impl Drop for Person {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
        if std::thread::panicking() {
            let log = fs::read(self.dir.path().join("sdk.log")).unwrap_or_default();
            let log = String::from_utf8_lossy(&log[log.len().saturating_sub(2_000)..]).into_owned();
            let told = self.told.lock();
            let known = told.as_ref().map_or_else(
                |_| String::new(),
                |t| format!("{:?} {:?}", t.statuses, t.faults.iter().take(5).collect::<Vec<_>>()),
            );
            eprintln!("--- {}: {known}; the end of what the SDK logged:\n{log}\n---", self.uid);
        }
    }
}
