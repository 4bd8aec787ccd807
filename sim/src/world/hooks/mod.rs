//! Simulated hook receivers and interceptors, and a simulated operator who manages dead letters. All of them interact
//! with the core only through hook calls and the API.

mod operator;
mod receiver;

pub(crate) use operator::Operator;
