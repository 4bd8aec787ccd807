//! How users get in, and how long each waits for it.

use std::time::{Duration, Instant};

use wukong_client::{Event, Login};

use super::net::{ConnPool, NetEventKind};
use super::phase::{Latency, new_latency};
use super::target::Target;

/// Logins under way at a time before a run: few enough that a slow server is done with each within its own deadline.
const LOGINS_IN_FLIGHT_MAX: usize = 64;
/// Logins begun before the sockets are looked at again.
const LOGIN_BURST_MAX: u32 = 256;
/// Without any answer for so long, nobody gets in any more.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(20);

/// When the next one connects.
#[derive(Clone, Copy, Debug)]
pub enum LoginLimit {
    /// As soon as fewer than this wait for an answer (closed loop).
    InFlight(usize),
    /// So many a second, whoever waits (open loop).
    Rate(f64),
}

/// Everyone who came.
pub struct LoginResult {
    /// The connections, in the order of the logins, refused ones included; those that could not connect are not there.
    pub net: ConnPool,
    /// From due (or, without a rate, from connecting) to CONNACK; µs.
    pub latency: Latency,
    pub elapsed: Duration,
}

impl Target {
    /// Connects everyone of `logins`, in order, and waits until all are in.
    ///
    /// # Errors
    /// One of them cannot get in.
    pub fn log_in(&self, logins: impl Iterator<Item = Login>) -> Result<ConnPool, String> {
        self.log_in_with_limit(logins, LoginLimit::InFlight(LOGINS_IN_FLIGHT_MAX), &mut Err).map(|result| result.net)
    }

    /// Connects everyone of `logins`, in order, at this pace. `failed` is told why one
    /// did not, and may end it all.
    ///
    /// # Errors
    /// What `failed` said, or nobody gets in any more.
    pub fn log_in_with_limit(
        &self,
        logins: impl Iterator<Item = Login>,
        limit: LoginLimit,
        on_failure: &mut dyn FnMut(String) -> Result<(), String>,
    ) -> Result<LoginResult, String> {
        let logins: Vec<Login> = logins.collect();
        let addrs = match &self.nodes {
            Some(nodes) => nodes.assign_addrs(&self.api("--nodes")?, &logins)?,
            None => vec![self.addr; logins.len()],
        };
        let mut net = ConnPool::new().map_err(|e| format!("epoll: {e}"))?;
        let (mut logins, mut events, mut latency) = (logins.iter().zip(addrs).peekable(), Vec::new(), new_latency());
        // By connection: since when it waits; nothing once it has an answer.
        let mut waiting: Vec<Option<Instant>> = Vec::new();
        let (start, mut attempts, mut in_flight, mut last_event_at) = (Instant::now(), 0_u32, 0, Instant::now());
        while logins.peek().is_some() || in_flight > 0 {
            let due = |k: u32| match limit {
                LoginLimit::InFlight(_) => None,
                LoginLimit::Rate(rate) => Some(start + Duration::from_secs_f64(f64::from(k) / rate)),
            };
            let can_start = |k, in_flight| match limit {
                LoginLimit::InFlight(max) => in_flight < max,
                LoginLimit::Rate(_) => due(k).is_some_and(|due| due <= Instant::now()),
            };
            let mut burst = 0;
            while burst < LOGIN_BURST_MAX
                && can_start(attempts, in_flight)
                && let Some((login, addr)) = logins.next()
            {
                let started_at = due(attempts).unwrap_or_else(Instant::now);
                (attempts, burst) = (attempts + 1, burst + 1);
                match net.open(addr, self.source_addr(net.count()), self.ws, login) {
                    Ok(_) => {
                        waiting.push(Some(started_at));
                        in_flight += 1;
                    }
                    Err(e) => on_failure(Target::connect_error_message(addr, net.count(), &e))?,
                }
            }
            net.flush();
            let next = if logins.peek().is_some() { due(attempts) } else { None };
            let wait = next.map(|due| due.saturating_duration_since(Instant::now()));
            let wait = wait.unwrap_or(Duration::MAX).min(Duration::from_millis(200));
            net.poll(wait, &mut events).map_err(|e| format!("epoll: {e}"))?;
            for event in events.drain(..) {
                last_event_at = event.at;
                let since = waiting[event.conn].take();
                in_flight -= usize::from(since.is_some());
                match (event.kind, since) {
                    (NetEventKind::Event(Event::Open { encrypted: true, .. }), Some(since)) => {
                        let elapsed = event.at.saturating_duration_since(since).as_micros() as u64;
                        latency.saturating_record(elapsed.max(1));
                    }
                    (NetEventKind::Event(Event::Open { .. }), Some(_)) => {
                        return Err("the server does not encrypt: figures would compare with nothing; \
                                    switch encryption on"
                            .into());
                    }
                    (NetEventKind::Event(Event::Refused(reason)), Some(_)) => {
                        on_failure(self.login_refused_message(reason))?
                    }
                    (NetEventKind::Lost(reason), _) => {
                        on_failure(format!("login {} of {}: {reason}", event.conn, net.count()))?
                    }
                    // Who is in already is told what waited, while others still log in.
                    (NetEventKind::Event(Event::Recv(recv)), None) => {
                        net.recv_ack(event.conn, &recv).map_err(|e| e.to_string())?;
                    }
                    (NetEventKind::Event(_), None) => {}
                    (NetEventKind::Event(other), _) => {
                        on_failure(format!("the server answered CONNECT with {other:?}"))?
                    }
                }
            }
            if in_flight > 0 && last_event_at.elapsed() > RESPONSE_TIMEOUT && start.elapsed() > RESPONSE_TIMEOUT {
                on_failure(format!("{in_flight} logins have no answer after {} s", RESPONSE_TIMEOUT.as_secs()))?;
                break;
            }
        }
        Ok(LoginResult { net, latency, elapsed: start.elapsed() })
    }
}
