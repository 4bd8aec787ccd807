//! How users get in, and how long each waits for it.

use std::time::{Duration, Instant};

use wukong_client::{Event, Login};

use super::net::{Net, What};
use super::phase::{Latency, latency};
use super::target::Target;

/// Logins under way at a time before a run: few enough that a slow server is done with each within its own deadline.
const IN_FLIGHT: usize = 64;
/// Logins begun before the sockets are looked at again.
const BURST: u32 = 256;
/// Without any answer for so long, nobody gets in any more.
const SILENCE_MAX: Duration = Duration::from_secs(20);

/// When the next one connects.
#[derive(Clone, Copy, Debug)]
pub enum Pace {
    /// As soon as fewer than this wait for an answer (closed loop).
    InFlight(usize),
    /// So many a second, whoever waits (open loop).
    Rate(f64),
}

/// Everyone who came.
pub struct Entered {
    /// The connections, in the order of the logins, refused ones included; those that could not connect are not there.
    pub net: Net,
    /// From due (or, without a rate, from connecting) to CONNACK; µs.
    pub latency: Latency,
    pub took: Duration,
}

impl Target {
    /// Connects everyone of `logins`, in order, and waits until all are in.
    ///
    /// # Errors
    /// One of them cannot get in.
    pub fn log_in(&self, logins: impl Iterator<Item = Login>) -> Result<Net, String> {
        self.enter(logins, Pace::InFlight(IN_FLIGHT), &mut Err).map(|entered| entered.net)
    }

    /// Connects everyone of `logins`, in order, at this pace. `failed` is told why one
    /// did not, and may end it all.
    ///
    /// # Errors
    /// What `failed` said, or nobody gets in any more.
    pub fn enter(
        &self,
        logins: impl Iterator<Item = Login>,
        pace: Pace,
        failed: &mut dyn FnMut(String) -> Result<(), String>,
    ) -> Result<Entered, String> {
        let logins: Vec<Login> = logins.collect();
        let addrs = match &self.nodes {
            Some(nodes) => nodes.place(&self.api("--nodes")?, &logins)?,
            None => vec![self.addr; logins.len()],
        };
        let mut net = Net::new().map_err(|e| format!("epoll: {e}"))?;
        let (mut logins, mut happened, mut latency) = (logins.iter().zip(addrs).peekable(), Vec::new(), latency());
        // By connection: since when it waits; nothing once it has an answer.
        let mut waiting: Vec<Option<Instant>> = Vec::new();
        let (begin, mut tried, mut in_flight, mut heard) = (Instant::now(), 0_u32, 0, Instant::now());
        while logins.peek().is_some() || in_flight > 0 {
            let due = |k: u32| match pace {
                Pace::InFlight(_) => None,
                Pace::Rate(rate) => Some(begin + Duration::from_secs_f64(f64::from(k) / rate)),
            };
            let may_try = |k, in_flight| match pace {
                Pace::InFlight(most) => in_flight < most,
                Pace::Rate(_) => due(k).is_some_and(|due| due <= Instant::now()),
            };
            let mut burst = 0;
            while burst < BURST
                && may_try(tried, in_flight)
                && let Some((login, addr)) = logins.next()
            {
                let from = due(tried).unwrap_or_else(Instant::now);
                (tried, burst) = (tried + 1, burst + 1);
                match net.open(addr, self.source(net.count()), self.ws, login) {
                    Ok(_) => {
                        waiting.push(Some(from));
                        in_flight += 1;
                    }
                    Err(e) => failed(Target::cannot_connect(addr, net.count(), &e))?,
                }
            }
            net.flush();
            let next = if logins.peek().is_some() { due(tried) } else { None };
            let wait = next.map(|due| due.saturating_duration_since(Instant::now()));
            let wait = wait.unwrap_or(Duration::MAX).min(Duration::from_millis(200));
            net.poll(wait, &mut happened).map_err(|e| format!("epoll: {e}"))?;
            for event in happened.drain(..) {
                heard = event.at;
                let since = waiting[event.conn].take();
                in_flight -= usize::from(since.is_some());
                match (event.what, since) {
                    (What::Event(Event::Open { encrypted: true, .. }), Some(since)) => {
                        let took = event.at.saturating_duration_since(since).as_micros() as u64;
                        latency.saturating_record(took.max(1));
                    }
                    (What::Event(Event::Open { .. }), Some(_)) => {
                        return Err("the server does not encrypt: figures would compare with nothing; \
                                    switch encryption on"
                            .into());
                    }
                    (What::Event(Event::Refused(reason)), Some(_)) => failed(self.refused(reason))?,
                    (What::Lost(why), _) => failed(format!("login {} of {}: {why}", event.conn, net.count()))?,
                    // Who is in already is told what waited, while others still log in.
                    (What::Event(Event::Recv(recv)), None) => {
                        net.recv_ack(event.conn, &recv).map_err(|e| e.to_string())?;
                    }
                    (What::Event(_), None) => {}
                    (What::Event(other), _) => failed(format!("the server answered CONNECT with {other:?}"))?,
                }
            }
            if in_flight > 0 && heard.elapsed() > SILENCE_MAX && begin.elapsed() > SILENCE_MAX {
                failed(format!("{in_flight} logins have no answer after {} s", SILENCE_MAX.as_secs()))?;
                break;
            }
        }
        Ok(Entered { net, latency, took: begin.elapsed() })
    }
}
