//! A minimal HTTP server that receives the webhook events `msg.notify` (a message was stored) and `msg.offline` (some
//! of its recipients were offline). It runs inside the load generator, and is used to measure the cost of webhooks.

use anyhow::{Context, Result};
use serde::Deserialize;
use serde_json::json;
use std::collections::{HashMap, HashSet};
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use super::args::{Args, Workload};
use super::message::MessageFactory;
use super::report::Report;

/// How long to wait without a new notification before assuming that the server will send no more.
const IDLE_TIMEOUT: Duration = Duration::from_secs(5);
/// How often the number of received events is checked while waiting.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// An address that refuses connections. Port 1 has no listener and is never assigned as an ephemeral port.
const UNREACHABLE_ADDR: &str = "127.0.0.1:1";
/// The maximum number of bytes read per request.
const REQUEST_BYTES_MAX: u64 = 16 << 20;

/// The behavior of the webhook receiver.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum WebhookMode {
    /// Respond immediately and count the messages
    Accepting,
    /// Refuse all connections
    Dead,
}

/// The events received so far. A server may repeat an event, so only distinct events count. Otherwise a repeated event
/// could hide a lost one.
#[derive(Debug, Default)]
struct Events {
    /// If set, `msg.notify` counts only the messages of this run. Other traffic could otherwise hide lost events.
    run: Option<MessageFactory>,
    /// The message IDs in `msg.notify` events.
    stored: HashSet<i64>,
    /// The message IDs in `msg.offline` events, by recipient.
    offline: HashMap<String, HashSet<i64>>,
}

/// The relevant fields of a message in a webhook call.
#[derive(Deserialize)]
struct EventMessage {
    message_id: i64,
    #[serde(default)]
    client_msg_no: String,
    /// The offline recipients. Empty in `msg.notify`.
    #[serde(default)]
    to_uids: Vec<String>,
}

impl Events {
    /// Records the events of one call. Ignores other events and malformed bodies, so the latter count as missing.
    fn record(&mut self, request_line: &str, body: &[u8]) {
        if request_line.contains("event=msg.notify") {
            let messages: Vec<EventMessage> = serde_json::from_slice(body).unwrap_or_default();
            let is_own = |message: &&EventMessage| {
                self.run.as_ref().is_none_or(|run| run.parse_client_msg_no(message.client_msg_no.as_bytes()).is_some())
            };
            self.stored.extend(messages.iter().filter(is_own).map(|message| message.message_id));
        } else if request_line.contains("event=msg.offline")
            && let Ok(EventMessage { message_id, to_uids, .. }) = serde_json::from_slice(body)
        {
            for uid in to_uids {
                self.offline.entry(uid).or_default().insert(message_id);
            }
        }
    }

    /// Returns how many of the `expected` offline notifications have arrived. `expected` has a count for each uid.
    fn offline_count(&self, expected: &HashMap<&str, u64>) -> u64 {
        let received = |uid: &str| self.offline.get(uid).map_or(0, HashSet::len) as u64;
        expected.iter().map(|(uid, count)| received(uid).min(*count)).sum()
    }
}

/// An HTTP server that records webhook events. Its threads run until the process exits.
#[derive(Clone, Debug)]
pub struct WebhookReceiver {
    addr: String,
    /// The listening socket, or `None` with `WebhookMode::Dead`.
    listener: Option<Arc<TcpListener>>,
    events: Arc<Mutex<Events>>,
}

impl WebhookReceiver {
    /// Creates the receiver that `args` selects, or returns `None` if the run has no webhook.
    ///
    /// # Errors
    /// Fails if the receiver's address cannot be bound.
    pub fn for_args(args: &Args) -> Result<Option<Self>> {
        let default = (args.workload == Workload::Mixed && args.self_host).then_some(WebhookMode::Accepting);
        let listen = match (args.webhook_listen.as_deref(), args.webhook.or(default)) {
            (Some(addr), _) => addr,
            (None, Some(WebhookMode::Accepting)) => "127.0.0.1:0",
            (None, Some(WebhookMode::Dead)) => {
                return Ok(Some(Self { addr: UNREACHABLE_ADDR.to_owned(), listener: None, events: Arc::default() }));
            }
            (None, None) => return Ok(None),
        };
        let listener = TcpListener::bind(listen)
            .with_context(|| format!("cannot listen for webhook calls at {listen} (expected a free host:port)"))?;
        let addr = listener.local_addr()?.to_string();
        Ok(Some(Self { addr, listener: Some(Arc::new(listener)), events: Arc::default() }))
    }

    /// Returns the `wukongim run` arguments that send the events of `workload` to this receiver.
    pub fn server_args(&self, workload: Workload) -> [String; 2] {
        let events = match workload {
            // Without this setting, a user who is connected without a master device would count as offline.
            Workload::Mixed => "--webhook-any-connection-is-online",
            _ => "--webhook-focus-events=msg.notify",
        };
        [format!("--webhook-http-addr=http://{}", self.addr), events.to_owned()]
    }

    fn events(&self) -> MutexGuard<'_, Events> {
        self.events.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Ignores the messages that `run` did not create.
    pub fn count_only(&self, run: &MessageFactory) {
        self.events().run = Some(run.clone());
    }

    /// Starts serving on background threads, which inherit the CPU affinity of the calling thread.
    pub fn serve(&self) {
        let (Some(listener), receiver) = (self.listener.clone(), self.clone()) else { return };
        std::thread::spawn(move || {
            for stream in listener.incoming().map_while(Result::ok) {
                let receiver = receiver.clone();
                std::thread::spawn(move || receiver.handle_connection(&stream));
            }
        });
    }

    /// Waits until `msg.notify` has reported a total of `messages` messages, or until none arrives for `IDLE_TIMEOUT`.
    /// Returns the total received. With `WebhookMode::Dead`, returns 0 immediately.
    pub fn wait_for(&self, messages: u64) -> u64 {
        self.wait_until(messages, |events| events.stored.len() as u64)
    }

    /// Waits until `count` reaches `expected` or stops changing, and returns its last value.
    fn wait_until(&self, expected: u64, count: impl Fn(&Events) -> u64) -> u64 {
        let mut received = count(&self.events());
        let mut last_progress_at = Instant::now();
        while self.listener.is_some() && received < expected && last_progress_at.elapsed() < IDLE_TIMEOUT {
            std::thread::sleep(POLL_INTERVAL);
            if std::mem::replace(&mut received, count(&self.events())) != received {
                last_progress_at = Instant::now();
            }
        }
        received
    }

    /// Waits for the `msg.offline` events, and records a violation if some are missing. `expected` has the number of
    /// messages for each offline user. Does nothing with `WebhookMode::Dead`.
    pub fn report_offline(&self, expected: &HashMap<&str, u64>, report: &mut Report) {
        if self.listener.is_none() {
            return;
        }
        let total = expected.values().sum();
        let received = self.wait_until(total, |events| events.offline_count(expected));
        let text = format!("msg.offline reported {received} of {total} offline recipients");
        report.set("offline_recipients", json!({ "expected": total, "reported": received }));
        report.add_row("offline webhook", &text);
        if received < total {
            report.add_violation("webhook: offline recipient not reported", total - received, text);
        }
    }

    /// Waits for the remaining notifications, and adds the number of received messages to `report`. Records a violation
    /// if fewer messages were received than the server accepted, except with `WebhookMode::Dead`.
    pub fn report(&self, report: &mut Report) {
        if self.listener.is_none() {
            report.add_row("webhook", "dead");
            return report.set("webhook", json!({"receiver": "dead", "received": 0}));
        }
        let received_during_load = self.wait_for(0);
        let accepted = report.json()["accepted"].as_u64().unwrap_or(0);
        let received = self.wait_for(accepted);
        report.add_row(
            "webhook",
            format!("received {received} messages, {} of them after the load", received - received_during_load),
        );
        report.set(
            "webhook",
            json!({
                "receiver": "accepting", "received": received, "received_after_load": received - received_during_load,
            }),
        );
        if received < accepted {
            report.add_violation(
                "webhook: not delivered",
                accepted - received,
                format!("the webhook received {received} of {accepted} messages"),
            );
        }
    }

    /// Records the events of each request, and responds with 204.
    fn handle_connection(&self, mut stream: &TcpStream) -> io::Result<()> {
        let mut reader = BufReader::new(stream).take(REQUEST_BYTES_MAX);
        let mut line = String::new();
        let mut body = vec![];
        let mut request_line = String::new();
        let mut length = 0;
        while reader.read_line(&mut line)? > 0 {
            if request_line.is_empty() {
                request_line.clone_from(&line);
            } else if let Some((name, value)) = line.split_once(':')
                && name.eq_ignore_ascii_case("content-length")
            {
                length = value.trim().parse().unwrap_or(0);
            } else if line == "\r\n" {
                reader.by_ref().take(std::mem::take(&mut length)).read_to_end(&mut body)?;
                stream.write_all(b"HTTP/1.1 204 No Content\r\n\r\n")?;
                self.events().record(&request_line, &body);
                request_line.clear();
                body.clear();
                reader.set_limit(REQUEST_BYTES_MAX);
            }
            line.clear();
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn other_traffic_does_not_hide_missing_events() {
        let run = MessageFactory::new([7; 16]);
        let own = run.client_msg_no(0, 1).to_string();
        let body = json!([{"message_id": 1, "client_msg_no": own}, {"message_id": 2, "client_msg_no": "other"}]);
        let mut events = Events { run: Some(run), ..Events::default() };
        events.record("POST /?event=msg.notify HTTP/1.1", body.to_string().as_bytes());
        assert_eq!(events.stored, HashSet::from([1]));
    }

    #[test]
    fn repeated_events_do_not_hide_missing_ones() {
        let mut events = Events::default();
        for _ in 0..2 {
            events.record("POST /?event=msg.notify HTTP/1.1", br#"[{"message_id":1},{"message_id":2}]"#);
            events.record("POST /?event=msg.offline HTTP/1.1", br#"{"message_id":1,"to_uids":["a","b","c"]}"#);
        }
        events.record("POST /?event=msg.offline HTTP/1.1", br#"{"message_id":2,"to_uids":["b"]}"#);
        assert_eq!(events.stored.len(), 2);
        // The second message for "a" is missing. The surplus events for "b" and "c" must not make up for it.
        assert_eq!(events.offline_count(&HashMap::from([("a", 2), ("b", 1)])), 2);
    }
}
