//! The entry point of the `wukongim` binary, which contains the server and its command-line tools.

use std::process::ExitCode;

/// The server often allocates a message on one thread and frees it on another. The system allocator is slow for this
/// pattern, so the server uses mimalloc.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    wukong_runtime::main(wukong_git_hash::git_hash!())
}
