//! TLS with real handshakes at every port, of one node and of three, and what is reloaded without a restart (docs/tls.md).

#[path = "tls/nodes.rs"]
mod nodes;
#[path = "tls/ports.rs"]
mod ports;
#[path = "tls/reload.rs"]
mod reload;
#[path = "tls/world.rs"]
mod world;
