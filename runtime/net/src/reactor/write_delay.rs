//! Delays socket writes while the state machine has a backlog.
//!
//! The state machine handles a large batch of commits in several steps, and emits the SENDACKs before the RECVs. A
//! socket write costs more than the frames in it, so a connection should get the frames of all steps in one write.
//! Without a backlog, nothing is delayed.

use std::time::Duration;
use wukong_api::time::Instant;

/// The delay after which the frames are written even though the backlog remains.
const DELAY_MAX: Duration = Duration::from_millis(8);
/// The total size of the delayed frames at which they are written. It is far below the size at which a connection
/// counts as lagging.
const DELAYED_BYTES_MAX: usize = 512 * 1024;
/// The size from which a frame takes longer to encrypt than to write, so that delaying it saves nothing.
const LARGE_FRAME_BYTES: usize = 16 * 1024;

/// The age and size of the frames that a reactor has queued since it last wrote to its sockets.
#[derive(Debug, Default)]
pub(super) struct WriteDelay {
    /// The time at which the writes were first delayed. `None` if they have not been delayed.
    since: Option<Instant>,
    bytes: usize,
    has_large_frame: bool,
}

impl WriteDelay {
    /// Counts a queued frame of `bytes` bytes.
    pub const fn add_frame(&mut self, bytes: usize) {
        self.bytes += bytes;
        self.has_large_frame |= bytes >= LARGE_FRAME_BYTES;
    }

    /// Returns `true` if a large frame is queued. The turn must then end, so that other clients do not wait while the
    /// message is encrypted for its remaining recipients.
    pub const fn has_large_frame(&self) -> bool {
        self.has_large_frame
    }

    /// Returns `true` if there are queued frames, and they may wait for one more step of the state machine.
    pub fn try_extend(&mut self, now: Instant) -> bool {
        !self.has_large_frame
            && (1..DELAYED_BYTES_MAX).contains(&self.bytes)
            && now.since(*self.since.get_or_insert(now)) < DELAY_MAX
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delay_is_limited_by_time_and_size() {
        let (mut delay, start) = (WriteDelay::default(), Instant(1_000_000_000));
        assert!(!delay.try_extend(Instant(0)));
        (1..DELAYED_BYTES_MAX / 1024).for_each(|_| delay.add_frame(1024));
        assert!(delay.try_extend(start) && delay.try_extend(start + DELAY_MAX / 2));
        assert!(!delay.try_extend(start + DELAY_MAX));
        delay.add_frame(1024);
        assert!(!delay.try_extend(start) && !delay.has_large_frame());
    }

    #[test]
    fn large_frame_is_not_delayed() {
        let mut delay = WriteDelay::default();
        delay.add_frame(LARGE_FRAME_BYTES);
        assert!(!delay.try_extend(Instant(0)) && delay.has_large_frame());
    }
}
