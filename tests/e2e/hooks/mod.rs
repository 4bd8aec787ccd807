//! Tests the calls from a real server to a backend over HTTP and gRPC (docs/guide/hooks.md, backend-integration 1).

mod cluster;
mod edits;
mod failures;
mod interceptors;
mod membership;
mod operations;
mod payloads;

mod stress;
mod transport;
