//! Receivers, checkers and their operator as a part of the world. They know the core by its calls and its API alone.

mod operator;
mod receiver;

pub(crate) use operator::Operator;
