//! TLS with real handshakes at every port, of one node and of three, and what is reloaded without a restart (docs/operations/tls.md).

mod cluster;
mod ports;
mod reload;
