//! The BPF program by which cgroups v2 refuse device nodes. The constants are those of `linux/bpf.h`.
//!
//! The kernel runs it at each access to a device, with the type, the major and the minor number as three
//! words. It returns 1 to allow the access. The program is freed with its cgroup.

use std::fs::File;
use std::io;
use std::os::fd::{AsRawFd as _, FromRawFd as _, OwnedFd, RawFd};
use std::path::Path;

use super::devices::DeviceNode;

const PROG_LOAD: libc::c_long = 5;
const PROG_ATTACH: libc::c_long = 8;
const PROG_TYPE_CGROUP_DEVICE: u32 = 15;
const ATTACH_CGROUP_DEVICE: u32 = 6;
/// The programs of all ancestors apply too, and only a holder of this program can detach it.
const ALLOW_MULTI: u32 = 2;
const CHARACTER_DEVICE: u32 = 2;

const LOAD_WORD: u8 = 0x61;
const AND: u8 = 0x57;
const SET: u8 = 0xb7;
const SKIP_IF_EQUAL: u8 = 0x15;
const SKIP_UNLESS_EQUAL: u8 = 0x55;
const EXIT: u8 = 0x95;

/// Registers.
const RESULT: u8 = 0;
const ACCESS: u8 = 1;
const TYPE: u8 = 2;
const MAJOR: u8 = 3;
const MINOR: u8 = 4;

#[repr(C)]
struct Instruction {
    code: u8,
    registers: u8,
    offset: i16,
    value: u32,
}

#[repr(C)]
struct Load {
    program_type: u32,
    count: u32,
    instructions: u64,
    license: u64,
}

#[repr(C)]
struct Attach {
    cgroup: RawFd,
    program: RawFd,
    attach_type: u32,
    flags: u32,
}

fn instruction(code: u8, target: u8, offset: i16, value: u32) -> Instruction {
    let source = if code == LOAD_WORD { ACCESS } else { 0 };
    let registers = if cfg!(target_endian = "little") { source << 4 | target } else { target << 4 | source };
    Instruction { code, registers, offset, value }
}

fn program(denied: &[DeviceNode]) -> Vec<Instruction> {
    let exit = || instruction(EXIT, 0, 0, 0);
    let mut program = vec![
        instruction(LOAD_WORD, TYPE, 0, 0),
        // The upper half has the kind of access.
        instruction(AND, TYPE, 0, 0xffff),
        instruction(LOAD_WORD, MAJOR, 4, 0),
        instruction(LOAD_WORD, MINOR, 8, 0),
        instruction(SET, RESULT, 0, 1),
        instruction(SKIP_IF_EQUAL, TYPE, 1, CHARACTER_DEVICE),
        exit(),
    ];
    for node in denied {
        program.extend([
            instruction(SKIP_UNLESS_EQUAL, MAJOR, 3, node.major),
            instruction(SKIP_UNLESS_EQUAL, MINOR, 2, node.minor),
            instruction(SET, RESULT, 0, 0),
            exit(),
        ]);
    }
    program.push(exit());
    program
}

/// # Safety
/// `T` is the start of the kernel's attributes for `command`, and the addresses in it are valid.
unsafe fn bpf<T>(command: libc::c_long, attributes: &T) -> io::Result<RawFd> {
    // SAFETY: the kernel reads that many bytes, and takes the missing members as zero.
    let result =
        unsafe { libc::syscall(libc::SYS_bpf, command, std::ptr::from_ref(attributes), size_of::<T>()) };
    RawFd::try_from(result).ok().filter(|result| *result >= 0).ok_or_else(io::Error::last_os_error)
}

pub(super) fn deny_in_v2(dir: &Path, nodes: &[DeviceNode]) -> io::Result<()> {
    let cgroup = File::open(dir)?;
    let instructions = program(nodes);
    let load = Load {
        program_type: PROG_TYPE_CGROUP_DEVICE,
        count: u32::try_from(instructions.len()).map_err(io::Error::other)?,
        instructions: instructions.as_ptr() as u64,
        license: c"Apache-2.0".as_ptr() as u64,
    };
    // SAFETY: `instructions` outlives the call, which returns a new descriptor.
    let loaded = unsafe { OwnedFd::from_raw_fd(bpf(PROG_LOAD, &load)?) };
    let attach = Attach {
        cgroup: cgroup.as_raw_fd(),
        program: loaded.as_raw_fd(),
        attach_type: ATTACH_CGROUP_DEVICE,
        flags: ALLOW_MULTI,
    };
    // SAFETY: these attributes hold no address.
    unsafe { bpf(PROG_ATTACH, &attach) }.map(drop)
}
