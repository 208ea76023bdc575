//! Slurm's commands alone. Scripts call them in loops, and the loader starts a small program sooner.

mod allocator;

fn main() -> std::process::ExitCode {
    slotkeeper_agent::restore_huge_pages();
    slotkeeper_cli::slurm_main()
}
