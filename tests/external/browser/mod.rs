//! The web pages in a real browser. The scripts are in `web/tests`.

mod chat;
mod console;
