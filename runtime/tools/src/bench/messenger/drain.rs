//! Waits for the work that the server does after it has acknowledged a message, and checks that all of it is done.

use anyhow::{Context, Result, bail};
use std::time::Instant;

use wukong_types::op::GetSearchStatus;

use super::Messenger;
use super::limits::{NOTIFICATION_DELAY, NOTIFICATION_SCAN_INTERVAL, POLL_INTERVAL, PROGRESS_INTERVAL, STALL_TIMEOUT};
use crate::bench::server::Counters;

/// A violation that ends the run: the server has not done all of the expected work.
#[derive(Debug, thiserror::Error)]
#[error("{kind}: {count}; {example}")]
pub struct Missing {
    /// The kind of the violation in the report.
    pub kind: &'static str,
    /// The number of missing items.
    pub count: u64,
    /// A description of one of them, or of the cause.
    pub example: String,
}

impl Messenger<'_> {
    /// Waits until the server is idle. `is_read` says that users have read the messages.
    ///
    /// # Errors
    /// Fails with [`Missing`] if the server stops making progress, and with another error if a request fails.
    pub(super) fn drain(&mut self, is_read: bool) -> Result<()> {
        let backend = self.backend;
        let nodes = self.target.metrics().context("the HTTP API has no address")?;
        let metric = |name: &str| {
            let value = Counters::read(&nodes).and_then(|counters| counters.get(name));
            value.map(|value| value as u64).with_context(|| format!("cannot read {name} from /metrics"))
        };
        self.wait_for("webhook events missing", || {
            let events = &backend.calls().missing_events;
            Ok((events.len() as u64, format!("{:?}", events.iter().next())))
        })?;
        let accepted = self.load.accepted();
        for node in &nodes {
            self.wait_for("search entries missing", || {
                let indexed = node.call::<GetSearchStatus>(&()).context("GET /search/status")?.messages;
                Ok((accepted.saturating_sub(indexed), format!("a node has indexed {indexed} of {accepted} messages")))
            })?;
        }
        self.wait_for("hook tasks pending", || Ok((metric("wukongim_feed_waiting")?, "see GET /hooks".to_owned())))?;
        let all_due_at = Instant::now() + NOTIFICATION_DELAY + NOTIFICATION_SCAN_INTERVAL;
        self.wait_for("notifications missing", || {
            let notifications = &backend.calls().missing_notifications;
            Ok((notifications.len() as u64, format!("{:?}", notifications.iter().next())))
        })?;
        // The server drops the notification of a message that was read when it is due. The backend does not see that.
        if is_read {
            self.load.idle(all_due_at.saturating_duration_since(Instant::now()))?;
        }
        let mut entries = metric("wukongim_slot_entries_total")?;
        self.load.idle(POLL_INTERVAL)?;
        self.wait_for("slot entries still being written", || {
            let previous = std::mem::replace(&mut entries, metric("wukongim_slot_entries_total")?);
            Ok((entries.saturating_sub(previous), "the server does not become idle".to_owned()))
        })
    }

    /// Keeps the connections alive until `remaining` returns the count 0. Its second value is [`Missing::example`].
    fn wait_for(&mut self, kind: &'static str, mut remaining: impl FnMut() -> Result<(u64, String)>) -> Result<()> {
        let mut lowest = u64::MAX;
        let mut progress_at = Instant::now();
        let mut printed_at = Instant::now();
        loop {
            let (count, example) = remaining()?;
            if count == 0 {
                return Ok(());
            }
            if count < lowest {
                lowest = count;
                progress_at = Instant::now();
            } else if progress_at.elapsed() > STALL_TIMEOUT {
                bail!(Missing { kind, count, example });
            }
            if printed_at.elapsed() >= PROGRESS_INTERVAL {
                printed_at = Instant::now();
                eprintln!("  {count} {kind}");
            }
            self.load.idle(POLL_INTERVAL)?;
        }
    }
}
