//! Safe by default: what strangers and neighbours must not achieve, tried on the real server with harmless input, from this machine only.

mod cross_origin;
mod http_limits;
