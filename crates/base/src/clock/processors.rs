//! CPU time counters from the kernel (`proc_stat(5)`, `proc_pid_stat(5)`), where available.

use std::fs;

/// Times of all processors together, in ticks of the kernel.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ProcessorTimes {
    /// Total time, idle or busy.
    pub all: u64,
    /// Time spent running any process.
    pub busy: u64,
    /// Time spent running this process.
    pub own: u64,
}

impl ProcessorTimes {
    /// Since the machine was booted; nothing where the system does not tell.
    pub fn now() -> Option<Self> {
        Self::told_by(&fs::read_to_string("/proc/stat").ok()?, &fs::read_to_string("/proc/self/stat").ok()?)
    }

    /// What was added since `earlier`.
    #[must_use]
    pub fn since(self, earlier: Self) -> Self {
        Self {
            all: self.all.saturating_sub(earlier.all),
            busy: self.busy.saturating_sub(earlier.busy),
            own: self.own.saturating_sub(earlier.own),
        }
    }

    fn told_by(machine: &str, process: &str) -> Option<Self> {
        let [user, nice, system, idle, waiting, interrupts, soft_interrupts] = numbers(machine, 1)?;
        // The name of the program may hold any character.
        let (_, behind_the_name) = process.rsplit_once(')')?;
        let [own_user, own_system] = numbers(behind_the_name, 11)?;
        let busy = user + nice + system + interrupts + soft_interrupts;
        Some(Self { all: busy + idle + waiting, busy, own: own_user + own_system })
    }
}

/// Parses `COUNT` numbers from `text`, after `skipped` words.
fn numbers<const COUNT: usize>(text: &str, skipped: usize) -> Option<[u64; COUNT]> {
    let words = text.split_ascii_whitespace().skip(skipped).take(COUNT);
    words.map(|word| word.parse().ok()).collect::<Option<Vec<u64>>>()?.try_into().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_counts_of_the_kernel_are_read_whatever_the_program_is_called() {
        let machine = "cpu  100 2 30 800 50 4 6 9 0 0\ncpu0 50 1 15 400 25 2 3 4 0 0\n";
        let process = "42 (a) b 7) S 1 42 42 0 -1 4194560 900 0 3 0 21 8 0 0 20 0 9";
        let times = ProcessorTimes { all: 992, busy: 142, own: 29 };
        assert_eq!(ProcessorTimes::told_by(machine, process), Some(times));
        assert_eq!(ProcessorTimes::told_by("cpu 1 2", process), None);
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn this_system_tells_them() {
        assert!(ProcessorTimes::now().is_some_and(|times| times.all > 0));
    }
}
