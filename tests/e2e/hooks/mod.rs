//! Tests the calls from a real server to a backend over HTTP and gRPC (docs/guide/hooks.md, and items 1 to 5 of the
//! checklist in backend-integration 10).

mod cluster;
mod edits;
mod failures;
mod interceptors;
mod membership;
mod operations;
mod payloads;

mod stress;
mod transport;
