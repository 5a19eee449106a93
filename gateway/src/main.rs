//! The `cortexdb` binary. Its code is in the library: a future is compiled again in each crate that
//! polls it, and each commit recompiles this crate.

use std::process::ExitCode;

/// With mimalloc, a COPY takes a fifth less CPU time than with the allocator of glibc.
#[global_allocator]
static ALLOCATOR: cortex_allocator::Allocator = cortex_allocator::Allocator;

fn main() -> ExitCode {
    cortex_gateway::cli::main(cortex_commit::commit!())
}
