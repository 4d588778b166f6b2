//! `switchyard`: a cluster of routers for XMPP components (XEP-0114).

use std::process::ExitCode;

// glibc's allocator keeps the memory of a drained queue.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    switchyard::main()
}
