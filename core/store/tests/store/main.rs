//! Integration tests of cluster bootstrap and of the catalog of stored tables.

mod bootstrap;
mod tables;
