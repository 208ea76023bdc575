//! The `slotkeeper` binary. It selects the memory allocator and calls the library.

mod allocator;

fn main() -> std::process::ExitCode {
    slotkeeper_agent::restore_huge_pages();
    slotkeeper::cli::main()
}
