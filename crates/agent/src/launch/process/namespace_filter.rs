//! A seccomp filter that denies the work the namespaces which only the set-up of containers needs.
//!
//! systemd's `RestrictNamespaces=` holds for a whole unit, and NVIDIA's hook runs in the same unit as the
//! work. That unit allows only the machine's native system calls, so the filter need not check the
//! architecture.

use std::io;

use libc::{BPF_ABS, BPF_JEQ, BPF_JMP, BPF_JSET, BPF_LD, BPF_RET, BPF_W, sock_filter, sock_fprog};

/// `deploy/systemd/containers.conf` sets it.
const VARIABLE: &str = "RESTRICT_WORK_NAMESPACES";
const DENIED: u32 =
    (libc::CLONE_NEWUTS | libc::CLONE_NEWPID | libc::CLONE_NEWNET | libc::CLONE_NEWCGROUP) as u32;
/// Offsets in `seccomp_data`: of the call's number, and of the low half of its first argument.
const NUMBER: u32 = 0;
const FLAGS: u32 = if cfg!(target_endian = "little") { 16 } else { 20 };

const fn instruction(code: u32, value: u32, skip_if_true: u8, skip_if_false: u8) -> sock_filter {
    sock_filter { code: code as u16, k: value, jt: skip_if_true, jf: skip_if_false }
}

static PROGRAM: [sock_filter; 9] = [
    instruction(BPF_LD | BPF_W | BPF_ABS, NUMBER, 0, 0),
    // A filter cannot read the flags of `clone3`. After this error, programs use `clone`.
    instruction(BPF_JMP | BPF_JEQ, libc::SYS_clone3 as u32, 0, 1),
    instruction(BPF_RET, libc::SECCOMP_RET_ERRNO | libc::ENOSYS as u32, 0, 0),
    instruction(BPF_JMP | BPF_JEQ, libc::SYS_clone as u32, 1, 0),
    instruction(BPF_JMP | BPF_JEQ, libc::SYS_unshare as u32, 0, 3),
    instruction(BPF_LD | BPF_W | BPF_ABS, FLAGS, 0, 0),
    instruction(BPF_JMP | BPF_JSET, DENIED, 0, 1),
    instruction(BPF_RET, libc::SECCOMP_RET_ERRNO | libc::EPERM as u32, 0, 0),
    instruction(BPF_RET, libc::SECCOMP_RET_ALLOW, 0, 0),
];

pub(crate) fn is_wanted() -> bool {
    std::env::var_os(VARIABLE).is_some()
}

/// Only makes system calls.
pub(crate) fn install() -> io::Result<()> {
    rustix::thread::set_no_new_privs(true)?;
    let program = sock_fprog { len: PROGRAM.len() as u16, filter: PROGRAM.as_ptr().cast_mut() };
    // SAFETY: the kernel only reads the program, during the call.
    let result = unsafe {
        libc::prctl(libc::PR_SET_SECCOMP, libc::c_ulong::from(libc::SECCOMP_MODE_FILTER), &raw const program)
    };
    if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}
