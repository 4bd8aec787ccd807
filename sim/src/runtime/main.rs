//! The `sim-runtime` binary, which runs the production runtime in a deterministic simulation. Run it with
//! `make sim-runtime SEEDS=100`.
#![forbid(unsafe_code)]

use std::process::ExitCode;

#[cfg(madsim)]
fn main() -> ExitCode {
    wukong_sim::runtime::cli::main()
}

#[cfg(not(madsim))]
fn main() -> ExitCode {
    eprintln!("sim-runtime was built without --cfg madsim. Build and run it with `make sim-runtime SEEDS=100`.");
    ExitCode::FAILURE
}
