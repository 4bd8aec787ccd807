//! Tests for the chat page and the console in a real browser. The browser scripts are in `web/tests`.

mod chat;
mod console;
