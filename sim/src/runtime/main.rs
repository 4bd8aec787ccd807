//! The production runtime in simulated worlds: `make sim-runtime SEEDS=100`.
#![forbid(unsafe_code)]

use std::process::ExitCode;

#[cfg(madsim)]
fn main() -> ExitCode {
    wukong_sim::runtime::cli::main()
}

#[cfg(not(madsim))]
fn main() -> ExitCode {
    eprintln!("sim-runtime needs the simulated executor: `make sim-runtime SEEDS=100` builds it with --cfg madsim.");
    ExitCode::FAILURE
}
