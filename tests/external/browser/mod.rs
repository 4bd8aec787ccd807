//! Tests for the chat page, the console and the API viewer in a real browser. The browser scripts are in `web/tests`.

mod api_docs;
mod api_types;
mod chat;
mod client_package;
mod console;
mod tutorial;
