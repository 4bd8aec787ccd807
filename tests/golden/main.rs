//! Compares everything that is stored or sent between nodes with the golden files in `tests/fixtures/golden`.
//! `tests/fixtures/README.md` explains how to add samples.

mod commands;
mod flattened;
mod links;
mod rows;
mod runtime;
mod sampler;
mod self_test;
mod suite;
