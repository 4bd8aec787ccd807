//! Turns a panic, such as a failed assertion of the core, into the message of a violation.

use std::cell::RefCell;
use std::panic::{AssertUnwindSafe, catch_unwind};

/// The invariant that a panic violates.
pub const PANIC: &str = "PANIC";
/// The exit status that a shell reports for a process that SIGPIPE has ended.
const BROKEN_PIPE_STATUS: i32 = 141;

thread_local! {
    /// `Some` while this thread is in [`catch_panic`]. The panic hook stores the message here.
    static MESSAGE: RefCell<Option<String>> = const { RefCell::new(None) };
}

/// Calls `run`. A panic is printed only if `RUST_BACKTRACE` is `full`.
///
/// # Errors
/// Returns `[FILE:LINE] MESSAGE` if `run` panics.
pub fn catch_panic<T>(run: impl FnOnce() -> T) -> anyhow::Result<T> {
    static HOOK: std::sync::Once = std::sync::Once::new();
    HOOK.call_once(|| {
        let print = std::panic::take_hook();
        let wants_backtrace = std::env::var_os("RUST_BACKTRACE").is_some_and(|value| value == "full");
        std::panic::set_hook(Box::new(move |panic| {
            // The reader of a pipe, such as `head`, has exited. That is no violation.
            if panic.payload_as_str().is_some_and(|text| text.starts_with("failed printing to stdout: Broken pipe")) {
                std::process::exit(BROKEN_PIPE_STATUS);
            }
            let location = panic.location().map(|l| format!("{}:{}", l.file(), l.line())).unwrap_or_default();
            let text = format!("[{location}] {}", panic.payload_as_str().unwrap_or_default());
            let is_caught = MESSAGE.with_borrow_mut(|message| message.as_mut().map(|m| *m = text).is_some());
            if !is_caught || wants_backtrace {
                print(panic);
            }
        }));
    });
    MESSAGE.set(Some(String::new()));
    let result = catch_unwind(AssertUnwindSafe(run));
    let message = MESSAGE.take();
    result.map_err(|_| anyhow::Error::msg(message.unwrap_or_default()))
}
