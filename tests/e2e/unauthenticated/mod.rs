//! Tests unauthenticated connections on the client ports of a real server: authentication, resource limits, isolation
//! from other users, and logging.

mod limits;
mod logins;
mod raw_client;
