//! Retries of requests with exponential backoff.

use crate::workers::print_notice;
use crate::{Error, Result, limits};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};
use wukong_util::sync::lock;

/// The failure of one attempt, with a message for the operator.
#[derive(Debug, PartialEq, Eq)]
pub enum Failure {
    /// A later attempt may succeed.
    Transient(String),
    /// Every attempt would fail in the same way.
    Permanent(String),
}

/// The retry policy for the requests to one service. Several threads may share it.
pub struct Retry {
    /// The time after a request's first failure during which the request is retried.
    timeout: Duration,
    /// Whether a request has reached `timeout`. No request is retried after that, so that the command ends promptly.
    has_timed_out: AtomicBool,
    /// The time of the last notice about a retry, or `None` if there was none.
    last_notice: Mutex<Option<Instant>>,
}

impl Retry {
    pub fn new(timeout: Duration) -> Self {
        Self { timeout, has_timed_out: false.into(), last_notice: Mutex::default() }
    }

    /// Calls `attempt` until it succeeds, fails permanently or reaches the timeout. Reports the retries on stderr.
    pub fn run<T>(&self, mut attempt: impl FnMut() -> std::result::Result<T, Failure>) -> Result<T> {
        let mut first_failure = None;
        let mut backoff = limits::RETRY_BACKOFF;
        loop {
            let reason = match attempt() {
                Ok(value) => return Ok(value),
                Err(Failure::Permanent(reason)) => return Err(Error::Rejected(reason)),
                Err(Failure::Transient(reason)) => reason,
            };
            let reason = reason.trim_end_matches('.');
            let left = self.timeout.saturating_sub(first_failure.get_or_insert_with(Instant::now).elapsed());
            if self.has_timed_out.fetch_or(left.is_zero(), Ordering::Relaxed) || left.is_zero() {
                return Err(Error::Unavailable(format!(
                    "gave up after retrying for {} s: {reason}",
                    self.timeout.as_secs()
                )));
            }
            self.report(reason, left);
            std::thread::sleep(backoff.min(left));
            backoff = limits::RETRY_BACKOFF_MAX.min(backoff * 2);
        }
    }

    fn report(&self, reason: &str, left: Duration) {
        let mut last_notice = lock(&self.last_notice);
        if last_notice.is_none_or(|time| time.elapsed() >= limits::PROGRESS_INTERVAL) {
            *last_notice = Some(Instant::now());
            print_notice(&format!("retrying for up to {:.0} s: {reason}", left.as_secs_f32().ceil()));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs a request that fails `failures` times. Returns whether it succeeded, and the number of attempts.
    fn run(retry: &Retry, failures: u32, failure: fn(String) -> Failure) -> (bool, u32) {
        let mut attempts = 0;
        let result = retry.run(|| {
            attempts += 1;
            if attempts > failures { Ok(()) } else { Err(failure("failed".to_owned())) }
        });
        (result.is_ok(), attempts)
    }

    #[test]
    fn only_transient_failures_are_retried() {
        let retry = Retry::new(Duration::from_secs(600));
        assert_eq!(run(&retry, 2, Failure::Transient), (true, 3));
        assert_eq!(run(&retry, 2, Failure::Permanent), (false, 1));
    }

    #[test]
    fn no_request_is_retried_after_one_has_timed_out() {
        let retry = Retry::new(Duration::from_millis(50));
        assert!(!run(&retry, u32::MAX, Failure::Transient).0);
        assert_eq!(run(&retry, 1, Failure::Transient), (false, 1));
    }
}
