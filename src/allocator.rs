//! The memory allocator of both programs. Each must call `restore_huge_pages` first in `main`.

/// Requests allocate on one thread and free on another, which is slow with the system's allocator.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// The allocator switches off huge pages for the whole process before `main`, and all work would inherit
/// that. This constructor runs before the allocator's, so that `main` knows the earlier setting.
#[cfg(target_os = "linux")]
#[used]
#[unsafe(link_section = ".init_array.00099")]
static BEFORE_ALLOCATOR: extern "C" fn() = slotkeeper_agent::disable_huge_pages;
