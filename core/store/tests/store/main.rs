//! Integration tests of cluster bootstrap and of the table registry.

mod bootstrap;
mod tables;
