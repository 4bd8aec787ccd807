//! Connects and logs in the users of a run.

use anyhow::{Context, Result, anyhow, bail};
use std::collections::HashSet;
use std::time::{Duration, Instant};

use wukong_client::{Event, Login};

use super::net::{ConnPool, NetEventKind};
use super::target::Target;

/// The maximum number of concurrent logins during setup. The limit is low so that even a slow server completes each
/// login before the server's login timeout closes the connection.
const LOGINS_IN_FLIGHT_MAX: usize = 64;
/// The remaining logins are abandoned if some are in flight and none of them has ended for this long.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(20);

impl Target {
    /// Opens a connection for each of `logins`, in order, and waits until all are logged in.
    ///
    /// # Errors
    /// Fails as soon as a login fails, a connection is lost or the server stops responding.
    pub fn log_in(&self, logins: impl Iterator<Item = Login>) -> Result<ConnPool> {
        Ok(self.log_in_with_limit(logins, LOGINS_IN_FLIGHT_MAX, &mut |reason| Err(anyhow!(reason)))?.0)
    }

    /// Opens a connection for each of `logins`, in order, with at most `in_flight_max` logins in flight. Returns the
    /// connections, including those of rejected logins, and the number of successful logins.
    ///
    /// Calls `on_failure` with a description whenever a TCP connect fails, a login is rejected or gets an unexpected
    /// response, or a connection is lost (even after its login). The callback returns `Ok` to continue, or an error to
    /// abort the remaining logins.
    ///
    /// If `RESPONSE_TIMEOUT` expires, `on_failure` is called once for all logins in flight, and the remaining logins
    /// are never started. The number of calls is therefore not the number of failed logins.
    ///
    /// # Errors
    /// Fails if `on_failure` returns an error, routing or polling fails, or the server has encryption disabled.
    pub fn log_in_with_limit(
        &self,
        logins: impl Iterator<Item = Login>,
        in_flight_max: usize,
        on_failure: &mut dyn FnMut(String) -> Result<()>,
    ) -> Result<(ConnPool, usize)> {
        let logins: Vec<Login> = logins.collect();
        let addrs = match &self.nodes {
            Some(nodes) => nodes.assign_addrs(&self.api("--nodes")?, &logins)?,
            None => vec![self.addr; logins.len()],
        };
        let mut net = ConnPool::new().context("cannot poll the sockets")?;
        let mut logins = logins.iter().zip(addrs).peekable();
        let mut events = Vec::new();
        // The connections that wait for their first event.
        let mut pending = HashSet::new();
        let mut logged_in = 0;
        let mut last_progress_at = Instant::now();
        while logins.peek().is_some() || !pending.is_empty() {
            while pending.len() < in_flight_max
                && let Some((login, addr)) = logins.next()
            {
                match net.open(addr, self.source_addr(net.count()), self.ws, login) {
                    Ok(conn) => pending.extend([conn]),
                    Err(e) => on_failure(Target::connect_error_message(addr, net.count(), &e))?,
                }
                last_progress_at = Instant::now();
            }
            net.flush();
            net.poll(Duration::from_millis(200), &mut events).context("cannot poll the sockets")?;
            for event in events.drain(..) {
                let is_first = pending.remove(&event.conn);
                if is_first {
                    last_progress_at = event.at;
                }
                match (event.kind, is_first) {
                    (NetEventKind::Event(Event::Open { encrypted: true, .. }), true) => logged_in += 1,
                    (NetEventKind::Event(Event::Open { .. }), true) => {
                        bail!(
                            "the server has encryption disabled, so the results would not be comparable; enable \
                             encryption"
                        );
                    }
                    (NetEventKind::Event(Event::Refused(reason)), true) => {
                        on_failure(self.login_refused_message(reason))?
                    }
                    (NetEventKind::Lost(reason), _) => {
                        on_failure(format!("login {} of {}: {reason}", event.conn, net.count()))?
                    }
                    // Users that are already logged in may receive messages while others are still logging in.
                    (NetEventKind::Event(Event::Recv(recv)), false) => {
                        net.recv_ack(event.conn, &recv)?;
                    }
                    (NetEventKind::Event(_), false) => {}
                    (NetEventKind::Event(other), _) => {
                        on_failure(format!("unexpected response to CONNECT: {other:?}"))?
                    }
                }
            }
            if last_progress_at.elapsed() > RESPONSE_TIMEOUT {
                on_failure(format!(
                    "{} logins got no response within {} s",
                    pending.len(),
                    RESPONSE_TIMEOUT.as_secs()
                ))?;
                break;
            }
        }
        Ok((net, logged_in))
    }
}
