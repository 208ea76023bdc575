//! The `slotkeeper` binary. It selects the memory allocator and calls the library.

/// Requests allocate on one thread and free on another; see ADR 11.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> std::process::ExitCode {
    slotkeeper::cli::main()
}
