//! Tests TLS with real handshakes on every port of a standalone node and a cluster, and tests reloading without a
//! restart (docs/operations/tls.md).

mod cluster;
mod ports;
mod reload;
mod self_signed;
mod session;
