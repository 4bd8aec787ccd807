//! Reports the end of the startup to systemd, so that `systemctl start` fails if the server does.

use sd_notify::NotifyState;

/// Lets `systemctl start` return, and sets the text that `systemctl status` shows to the first line of `status`. Does
/// nothing unless the server runs in a unit with `Type=notify`.
pub fn notify_started(status: &str) {
    let status = status.lines().next().unwrap_or_default();
    if let Err(error) = sd_notify::notify(&[NotifyState::Ready, NotifyState::Status(status)]) {
        tracing::warn!(%error, "failed to notify systemd");
    }
}
