//! Options and addresses of the two web pages: the chat page and the console.

use super::{Options, Server};

/// A server with the chat page, on a port that it chooses.
pub fn with_demo() -> Options {
    Options::default().env("WK_DEMO_ON", "true").env("WK_DEMO_ADDR", "127.0.0.1:0")
}

/// A server with the console, on a port that it chooses.
pub fn with_console() -> Options {
    Options::default().arg("--manager-on").arg("--manager-addr=127.0.0.1:0")
}

/// The address of the chat page; `None` if it is not served.
pub fn demo_addr(server: &Server) -> Option<String> {
    server.ready_info()["demo"].as_str().map(str::to_owned)
}
