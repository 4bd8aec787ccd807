//! The server, and its companions on the command line.

use std::process::ExitCode;

/// The message path allocates and frees on different threads, which the system's allocator does slowly.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    wukong_runtime::cli::main()
}
