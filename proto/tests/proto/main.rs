//! Integration tests of the wire formats: published vectors, round trips and malformed input.

mod jsonrpc;
mod peer;
mod properties;
mod subscriptions;
mod vectors;
