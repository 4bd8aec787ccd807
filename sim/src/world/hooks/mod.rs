//! Simulated hook receivers, interceptors and their operator. They interact with the core only through hook calls and
//! the API.

mod operator;
mod receiver;

pub(crate) use operator::Operator;
