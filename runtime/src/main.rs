//! The entry point of the `wukongim` binary, which contains the server and its command-line tools.

use std::process::ExitCode;

/// The message path allocates and frees memory on different threads, which is slow with the system allocator.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    wukong_runtime::cli::main()
}
