//! Passes the soft resource limits and the umask of `sbatch` and `srun` on, in variables.

use std::os::unix::process::CommandExt as _;
use std::process::Command;
use std::sync::LazyLock;

use rustix::fs::Mode;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use crate::description::Variables;
use crate::{SlurmError, refused};

const PREFIX: &str = "SLOTKEEPER_RLIMIT_";
const UMASK: &str = "SLOTKEEPER_UMASK";
const RESOURCES: [(&str, Resource); 10] = [
    ("AS", Resource::As),
    ("CORE", Resource::Core),
    ("CPU", Resource::Cpu),
    ("DATA", Resource::Data),
    ("FSIZE", Resource::Fsize),
    ("MEMLOCK", Resource::Memlock),
    ("NOFILE", Resource::Nofile),
    ("NPROC", Resource::Nproc),
    #[cfg(target_os = "linux")]
    ("RSS", Resource::Rss),
    #[cfg(not(target_os = "linux"))]
    ("RSS", Resource::As),
    ("STACK", Resource::Stack),
];

pub fn umask() -> Mode {
    let umask = rustix::process::umask(Mode::RWXO);
    rustix::process::umask(umask);
    umask
}

/// The umask that a job or step asks for, unless the worker has started this node with a private one. Owners
/// then share a group and `/tmp`, but have never agreed to share files.
pub(super) fn allowed_umask(wanted: Mode) -> Mode {
    const PRIVATE: Mode = Mode::RWXG.union(Mode::RWXO);
    static IS_PRIVATE: LazyLock<bool> = LazyLock::new(|| umask().contains(PRIVATE));
    if *IS_PRIVATE { wanted | PRIVATE } else { wanted }
}

/// Adds the umask of this process, and those of its limits that `--propagate` names.
pub fn export(propagate: Option<&str>, variables: &mut Variables) -> Result<(), SlurmError> {
    for wanted in propagate.unwrap_or_default().to_uppercase().split(',').filter(|name| *name != "NONE") {
        let named: Vec<_> =
            RESOURCES.iter().filter(|(name, _)| [*name, "ALL", ""].contains(&wanted)).collect();
        if named.is_empty() {
            return Err(refused(format!("--propagate has no limit {wanted:?}")));
        }
        for (name, resource) in named {
            variables.set(&format!("{PREFIX}{name}"), getrlimit(*resource).current.unwrap_or(u64::MAX));
        }
    }

    variables.set(UMASK, umask().bits());
    Ok(())
}

/// Gives `command` what `export` has added, up to the hard limits of this machine.
pub(super) fn apply(variables: &Variables, command: &mut Command) {
    let mut limits = Vec::new();
    for (name, resource) in RESOURCES {
        let name = format!("{PREFIX}{name}");
        let Some(wanted) = variables.get(&name).and_then(|text| text.parse::<u64>().ok()) else { continue };
        let maximum = getrlimit(resource).maximum;
        let current = if wanted < maximum.unwrap_or(u64::MAX) { Some(wanted) } else { maximum };
        limits.push((resource, Rlimit { current, maximum }));
        command.env_remove(name);
    }
    let umask = variables.get(UMASK).and_then(|text| text.parse().ok()).map(Mode::from_bits_truncate);
    let umask = umask.map(allowed_umask);
    command.env_remove(UMASK);

    let set = move || {
        if let Some(umask) = umask {
            rustix::process::umask(umask);
        }
        Ok(limits.iter().try_for_each(|(resource, limit)| setrlimit(*resource, *limit))?)
    };
    // SAFETY: between fork and exec the closure only makes system calls.
    unsafe { command.pre_exec(set) };
}
