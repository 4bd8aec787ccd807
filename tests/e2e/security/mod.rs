//! Tests that the HTTP API is safe by default against web pages and untrusted clients. The tests run a real server and
//! send harmless input from the local host only.

mod cross_origin;
mod http_limits;
mod tokens;
