//! Simulated hook receivers and interceptors, and a simulated operator. All of them interact with the core only through
//! hook calls and the API.
//!
//! A *hook receiver* is notified of events. An *interceptor* decides whether a SEND or a login is allowed. The operator
//! manages *dead letters*, which are hook events that the server has stopped retrying.

mod operator;
mod receiver;

pub(crate) use operator::Operator;
