//! Integration tests of the simulator, in one binary. `../runtime.rs` is separate because it needs `--cfg madsim`.

mod cluster;
mod explain;
mod hooks;
mod raft;
mod raft_mutants;
mod scenarios;
mod world;
