//! Connects and logs in the users of a run, and measures the login latency.

use anyhow::{Context, Result, anyhow, bail};
use std::time::{Duration, Instant};

use wukong_client::{Event, Login};

use super::net::{ConnPool, NetEventKind};
use super::phase::{Latency, Pacing, new_latency};
use super::target::Target;

/// The maximum number of concurrent logins during setup. The limit is low so that even a slow server completes each
/// login before the server's login timeout closes the connection.
const LOGINS_IN_FLIGHT_MAX: usize = 64;
/// The maximum number of logins started between two polls of the sockets.
const LOGIN_BURST_MAX: u32 = 256;
/// The remaining logins are abandoned if some are in flight and none of them has ended for this long.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(20);

/// The connections and timings from logging in a list of users.
pub struct LoginResult {
    /// The connections in login order. Rejected logins are included, but failed TCP connects are not.
    pub net: ConnPool,
    /// The time until CONNACK for each successful login, in microseconds. With `Pacing::Rate`, it is measured from
    /// the login's scheduled start. Otherwise, it is measured from the start of the TCP connect.
    pub latency: Latency,
    /// The total time for all logins.
    pub elapsed: Duration,
}

/// Counts the logins that wait for their response.
#[derive(Default)]
struct PendingLogins {
    count: usize,
    /// The start of the wait for the next response. `None` if no login is in flight.
    waiting_since: Option<Instant>,
}

impl PendingLogins {
    fn start(&mut self, now: Instant) {
        self.count += 1;
        self.waiting_since.get_or_insert(now);
    }

    fn finish(&mut self, now: Instant) {
        self.count -= 1;
        self.waiting_since = (self.count > 0).then_some(now);
    }

    fn has_timed_out(&self, now: Instant) -> bool {
        self.waiting_since.is_some_and(|since| now > since + RESPONSE_TIMEOUT)
    }
}

impl Target {
    /// Opens a connection for each of `logins`, in order, and waits until all are logged in.
    ///
    /// # Errors
    /// Fails as soon as a login fails, a connection is lost or the server stops responding.
    pub fn log_in(&self, logins: impl Iterator<Item = Login>) -> Result<ConnPool> {
        self.log_in_with_limit(logins, Pacing::InFlight(LOGINS_IN_FLIGHT_MAX), &mut |reason| Err(anyhow!(reason)))
            .map(|result| result.net)
    }

    /// Opens a connection for each of `logins`, in order, paced by `limit`.
    ///
    /// Calls `on_failure` with a description whenever a TCP connect fails, a login is rejected or gets an unexpected
    /// response, or a connection is lost (even after its login). The callback returns `Ok` to continue, or an error to
    /// abort the remaining logins.
    ///
    /// If `RESPONSE_TIMEOUT` expires, `on_failure` is called once for all logins in flight, and the remaining logins
    /// are never started. The number of calls is therefore not the number of failed logins. [`LoginResult::latency`]
    /// has one sample per successful login.
    ///
    /// # Errors
    /// Fails if `on_failure` returns an error, routing or polling fails, or the server has encryption disabled.
    pub fn log_in_with_limit(
        &self,
        logins: impl Iterator<Item = Login>,
        limit: Pacing,
        on_failure: &mut dyn FnMut(String) -> Result<()>,
    ) -> Result<LoginResult> {
        let logins: Vec<Login> = logins.collect();
        let addrs = match &self.nodes {
            Some(nodes) => nodes.assign_addrs(&self.api("--nodes")?, &logins)?,
            None => vec![self.addr; logins.len()],
        };
        let mut net = ConnPool::new().context("cannot poll the sockets")?;
        let mut logins = logins.iter().zip(addrs).peekable();
        let mut events = Vec::new();
        let mut latency = new_latency();
        // The start time of each connection's login, or `None` once the connection has had its first event.
        let mut pending_since: Vec<Option<Instant>> = Vec::new();
        let start = Instant::now();
        let mut attempts = 0_u32;
        let mut pending = PendingLogins::default();
        while logins.peek().is_some() || pending.count > 0 {
            let due = |k: u32| match limit {
                Pacing::InFlight(_) => None,
                Pacing::Rate(rate) => Some(start + Duration::from_secs_f64(f64::from(k) / rate)),
            };
            let can_start = |k, in_flight| match limit {
                Pacing::InFlight(max) => in_flight < max,
                Pacing::Rate(_) => due(k).is_some_and(|due| due <= Instant::now()),
            };
            let mut burst = 0;
            while burst < LOGIN_BURST_MAX
                && can_start(attempts, pending.count)
                && let Some((login, addr)) = logins.next()
            {
                let started_at = due(attempts).unwrap_or_else(Instant::now);
                attempts += 1;
                burst += 1;
                match net.open(addr, self.source_addr(net.count()), self.ws, login) {
                    Ok(_) => {
                        pending_since.push(Some(started_at));
                        pending.start(Instant::now());
                    }
                    Err(e) => on_failure(Target::connect_error_message(addr, net.count(), &e))?,
                }
            }
            net.flush();
            let next = if logins.peek().is_some() { due(attempts) } else { None };
            let wait = next.map(|due| due.saturating_duration_since(Instant::now()));
            let wait = wait.unwrap_or(Duration::MAX).min(Duration::from_millis(200));
            net.poll(wait, &mut events).context("cannot poll the sockets")?;
            for event in events.drain(..) {
                let started_at = pending_since[event.conn].take();
                if started_at.is_some() {
                    pending.finish(event.at);
                }
                match (event.kind, started_at) {
                    (NetEventKind::Event(Event::Open { encrypted: true, .. }), Some(started_at)) => {
                        let elapsed = event.at.saturating_duration_since(started_at).as_micros() as u64;
                        latency.saturating_record(elapsed.max(1));
                    }
                    (NetEventKind::Event(Event::Open { .. }), Some(_)) => {
                        bail!(
                            "the server has encryption disabled, so the results would not be comparable; enable \
                             encryption"
                        );
                    }
                    (NetEventKind::Event(Event::Refused(reason)), Some(_)) => {
                        on_failure(self.login_refused_message(reason))?
                    }
                    (NetEventKind::Lost(reason), _) => {
                        on_failure(format!("login {} of {}: {reason}", event.conn, net.count()))?
                    }
                    // Users that are already logged in may receive messages while others are still logging in.
                    (NetEventKind::Event(Event::Recv(recv)), None) => {
                        net.recv_ack(event.conn, &recv)?;
                    }
                    (NetEventKind::Event(_), None) => {}
                    (NetEventKind::Event(other), _) => {
                        on_failure(format!("unexpected response to CONNECT: {other:?}"))?
                    }
                }
            }
            if pending.has_timed_out(Instant::now()) {
                on_failure(format!(
                    "{} logins got no response within {} s",
                    pending.count,
                    RESPONSE_TIMEOUT.as_secs()
                ))?;
                break;
            }
        }
        Ok(LoginResult { net, latency, elapsed: start.elapsed() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pause_between_logins_does_not_count_toward_timeout() {
        let (mut pending, start) = (PendingLogins::default(), Instant::now());
        pending.start(start);
        pending.finish(start);
        pending.start(start + RESPONSE_TIMEOUT * 2);
        assert!(!pending.has_timed_out(start + RESPONSE_TIMEOUT * 3));
        pending.start(start + RESPONSE_TIMEOUT * 4);
        assert!(pending.has_timed_out(start + RESPONSE_TIMEOUT * 4));
    }
}
