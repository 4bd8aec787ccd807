//! Options and addresses of the two web pages: the chat page (which upstream calls "demo") and the console.

use super::{Options, Server};

/// The flag that enables all optional features of the client API.
pub const CHAT_FEATURES: &str = "--client-api-features=profiles,groups,blocking,online,reports";

/// Returns options that enable the chat page on a free port.
pub fn with_demo() -> Options {
    Options::default().env("WK_DEMO_ON", "true").env("WK_DEMO_ADDR", "127.0.0.1:0")
}

/// Returns options that enable the console on a free port.
pub fn with_console() -> Options {
    Options::default().arg("--manager-on").arg("--manager-addr=127.0.0.1:0")
}

/// Returns the address of the chat page, or `None` if the server does not serve it.
pub fn demo_addr(server: &Server) -> Option<String> {
    server.ready_info()["demo"].as_str().map(str::to_owned)
}
