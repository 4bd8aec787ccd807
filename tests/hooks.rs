//! The real server calls a back end, over HTTP and gRPC (docs/hooks.md; backend-integration 10, lines 1 to 5).

#[path = "hooks/asking.rs"]
mod asking;
#[path = "hooks/bodies.rs"]
mod bodies;
#[path = "hooks/cluster.rs"]
mod cluster;
#[path = "hooks/failures.rs"]
mod failures;
#[path = "hooks/operating.rs"]
mod operating;
#[path = "hooks/receiver.rs"]
mod receiver;
#[path = "hooks/torture.rs"]
mod torture;
#[path = "hooks/transport.rs"]
mod transport;
#[path = "hooks/world.rs"]
mod world;
