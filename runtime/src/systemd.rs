//! Reports the end of the startup to systemd, so that `systemctl start` fails if the server does, and the time that
//! a stop needs.

use sd_notify::NotifyState;
use std::convert::Infallible;
use std::time::Duration;
use tokio::sync::watch;

/// How long `systemctl start` waits for the other nodes of a cluster. A rejected node fails within this time.
const PEER_WAIT: Duration = Duration::from_secs(10);

/// Reports each `status` of a node that waits for its peers, starting after [`PEER_WAIT`]. The operator may start the
/// other nodes only after `systemctl start` has returned on this one.
pub async fn notify_waiting(mut status: watch::Receiver<String>) -> Infallible {
    tokio::time::sleep(PEER_WAIT).await;
    loop {
        notify_started(&status.borrow_and_update());
        if status.changed().await.is_err() {
            return std::future::pending().await;
        }
    }
}

/// Lets `systemctl start` return, and sets the text that `systemctl status` shows to the first line of `status`. Does
/// nothing unless the server runs in a unit with `Type=notify`.
pub fn notify_started(status: &str) {
    let status = status.lines().next().unwrap_or_default();
    if let Err(error) = sd_notify::notify(&[NotifyState::Ready, NotifyState::Status(status)]) {
        tracing::warn!(%error, "failed to notify systemd");
    }
}

/// Makes systemd wait for at least `timeout` before it kills the stopping server, even if `TimeoutStopSec` is shorter.
pub fn notify_stopping(timeout: Duration) {
    let micros = u32::try_from(timeout.as_micros()).unwrap_or(u32::MAX);
    if let Err(error) = sd_notify::notify(&[NotifyState::ExtendTimeoutUsec(micros), NotifyState::Status("stopping")]) {
        tracing::warn!(%error, "failed to notify systemd");
    }
}
