//! The real server calls a back end, over HTTP and gRPC (docs/hooks.md; backend-integration 10, lines 1 to 5).

mod asking;
mod bodies;
mod cluster;
mod failures;
mod operating;

mod torture;
mod transport;
