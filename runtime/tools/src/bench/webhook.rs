//! A receiver of `msg.notify` beside a run, to measure what webhooks cost the server.

use super::report::Report;
use serde_json::json;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

/// After a run the server has told all that it will when nothing came for so long.
const QUIET: Duration = Duration::from_secs(5);
/// How often the count is looked at meanwhile.
const LOOK: Duration = Duration::from_millis(20);
/// Nobody listens there, and no outgoing connection is given that port.
const NOWHERE: &str = "127.0.0.1:1";
/// Bytes of a call that are read.
const CALL_MAX: u64 = 16 << 20;

/// How the receiver does.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Webhook {
    /// It answers at once, and counts
    Accepting,
    /// It refuses connections
    Dead,
}

/// See the module. Its threads end with the process.
#[derive(Clone, Debug)]
pub struct Receiver {
    addr: String,
    listener: Option<Arc<TcpListener>>,
    told: Arc<AtomicU64>,
}

impl Receiver {
    pub fn bind(kind: Webhook) -> io::Result<Self> {
        let listener = (kind == Webhook::Accepting).then(|| TcpListener::bind("127.0.0.1:0")).transpose()?;
        let addr = listener.as_ref().map(TcpListener::local_addr).transpose()?;
        let addr = addr.map_or_else(|| NOWHERE.to_owned(), |addr| addr.to_string());
        Ok(Self { addr, listener: listener.map(Arc::new), told: Arc::default() })
    }

    /// What makes a server call it.
    pub fn server_args(&self) -> [String; 2] {
        [format!("--webhook-http-addr=http://{}", self.addr), "--webhook-focus-events=msg.notify".to_owned()]
    }

    /// Begins to answer, on the processors of the calling thread.
    pub fn serve(&self) {
        let (Some(listener), told) = (self.listener.clone(), self.told.clone()) else { return };
        std::thread::spawn(move || {
            for stream in listener.incoming().map_while(Result::ok) {
                let told = told.clone();
                std::thread::spawn(move || answer(&stream, &told));
            }
        });
    }

    /// Waits until so many messages were told, or no more come. Returns how many were.
    pub fn wait_for(&self, messages: u64) -> u64 {
        let (mut told, mut since) = (self.told.load(Ordering::Relaxed), Instant::now());
        while self.listener.is_some() && told < messages && since.elapsed() < QUIET {
            std::thread::sleep(LOOK);
            if std::mem::replace(&mut told, self.told.load(Ordering::Relaxed)) != told {
                since = Instant::now();
            }
        }
        told
    }

    /// Waits for what is still owed, and says how much was told.
    pub fn report(&self, report: &mut Report) {
        if self.listener.is_none() {
            report.row("webhook", "dead");
            return report.set("webhook", json!({"receiver": "dead", "told": 0}));
        }
        let in_time = self.told.load(Ordering::Relaxed);
        let accepted = report.json()["accepted"].as_u64().unwrap_or(0);
        let told = self.wait_for(accepted);
        report.row("webhook", format!("told of {told} messages, {} of them after the load", told - in_time));
        report.set("webhook", json!({"receiver": "accepting", "told": told, "told_late": told - in_time}));
        if told < accepted {
            report.flaw("untold", accepted - told, format!("the webhook heard of {told} of {accepted} messages"));
        }
    }
}

fn answer(mut stream: &TcpStream, told: &AtomicU64) -> io::Result<()> {
    let (mut reader, mut text, mut length) = (BufReader::new(stream).take(CALL_MAX), String::new(), 0);
    while reader.read_line(&mut text)? > 0 {
        if let Some((_, value)) = text.split_once(':').filter(|(name, _)| name.eq_ignore_ascii_case("content-length")) {
            length = value.trim().parse().unwrap_or(0);
        } else if text == "\r\n" {
            reader.by_ref().take(length).read_to_string(&mut text)?;
            stream.write_all(b"HTTP/1.1 204 No Content\r\n\r\n")?;
            told.fetch_add(text.matches("\"message_idstr\":").count() as u64, Ordering::Relaxed);
            reader.set_limit(CALL_MAX);
        }
        text.clear();
    }
    Ok(())
}
