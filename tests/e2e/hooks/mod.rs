//! Tests the calls from a real server to a backend over HTTP and gRPC (docs/guide/hooks.md; backend-integration 10,
//! lines 1 to 5).

mod cluster;
mod failures;
mod interceptors;
mod operations;
mod payloads;

mod stress;
mod transport;
