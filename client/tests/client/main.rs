//! Integration tests of the client against a scripted server.

mod api;
mod chat;
mod fake_server;
