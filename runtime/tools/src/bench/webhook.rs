//! A minimal HTTP server that receives the `msg.notify` webhook, which reports stored messages. It runs inside the load
//! generator, and is used to measure the cost of webhooks.

use super::report::Report;
use serde_json::json;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

/// How long to wait without a new notification before assuming that the server will send no more.
const IDLE_TIMEOUT: Duration = Duration::from_secs(5);
/// How often `wait_for` checks the number of received messages.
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

/// An HTTP server that counts the messages in `msg.notify` calls. Its threads run until the process exits.
#[derive(Clone, Debug)]
pub struct WebhookReceiver {
    addr: String,
    /// The listening socket, or `None` with `WebhookMode::Dead`.
    listener: Option<Arc<TcpListener>>,
    /// The number of messages received. One call can contain several.
    received: Arc<AtomicU64>,
}

impl WebhookReceiver {
    /// Creates a receiver. With `WebhookMode::Accepting`, binds a free loopback port.
    pub fn bind(mode: WebhookMode) -> io::Result<Self> {
        let listener = (mode == WebhookMode::Accepting).then(|| TcpListener::bind("127.0.0.1:0")).transpose()?;
        let addr = listener.as_ref().map(TcpListener::local_addr).transpose()?;
        let addr = addr.map_or_else(|| UNREACHABLE_ADDR.to_owned(), |addr| addr.to_string());
        Ok(Self { addr, listener: listener.map(Arc::new), received: Arc::default() })
    }

    /// Returns the `wukongim run` arguments that send `msg.notify` events to this receiver.
    pub fn server_args(&self) -> [String; 2] {
        [format!("--webhook-http-addr=http://{}", self.addr), "--webhook-focus-events=msg.notify".to_owned()]
    }

    /// Starts serving on background threads, which inherit the CPU affinity of the calling thread.
    pub fn serve(&self) {
        let (Some(listener), received) = (self.listener.clone(), self.received.clone()) else { return };
        std::thread::spawn(move || {
            for stream in listener.incoming().map_while(Result::ok) {
                let received = received.clone();
                std::thread::spawn(move || handle_connection(&stream, &received));
            }
        });
    }

    /// Waits until a total of `messages` messages have been received, or until nothing arrives for `IDLE_TIMEOUT`.
    /// Returns the total received. With `WebhookMode::Dead`, returns 0 immediately.
    pub fn wait_for(&self, messages: u64) -> u64 {
        let (mut received, mut last_progress_at) = (self.received.load(Ordering::Relaxed), Instant::now());
        while self.listener.is_some() && received < messages && last_progress_at.elapsed() < IDLE_TIMEOUT {
            std::thread::sleep(POLL_INTERVAL);
            if std::mem::replace(&mut received, self.received.load(Ordering::Relaxed)) != received {
                last_progress_at = Instant::now();
            }
        }
        received
    }

    /// Waits for the remaining notifications, and adds the number of received messages to `report`. Records a violation
    /// if fewer messages were received than the server accepted, except with `WebhookMode::Dead`.
    pub fn report(&self, report: &mut Report) {
        if self.listener.is_none() {
            report.add_row("webhook", "dead");
            return report.set("webhook", json!({"receiver": "dead", "received": 0}));
        }
        let received_during_load = self.received.load(Ordering::Relaxed);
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
}

/// Responds to each request with 204, and counts the messages in its body by their `message_idstr` fields.
fn handle_connection(mut stream: &TcpStream, received: &AtomicU64) -> io::Result<()> {
    let (mut reader, mut text, mut length) = (BufReader::new(stream).take(REQUEST_BYTES_MAX), String::new(), 0);
    while reader.read_line(&mut text)? > 0 {
        if let Some((_, value)) = text.split_once(':').filter(|(name, _)| name.eq_ignore_ascii_case("content-length")) {
            length = value.trim().parse().unwrap_or(0);
        } else if text == "\r\n" {
            reader.by_ref().take(length).read_to_string(&mut text)?;
            stream.write_all(b"HTTP/1.1 204 No Content\r\n\r\n")?;
            received.fetch_add(text.matches("\"message_idstr\":").count() as u64, Ordering::Relaxed);
            reader.set_limit(REQUEST_BYTES_MAX);
        }
        text.clear();
    }
    Ok(())
}
