//! Disks that refuse or hang under a running server: the process ends, the cluster goes on, and nothing is
//! lost.

use slotkeeper_testkit::wait::Polling;

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use super::drill::Drill;
use super::strace::{self, Strace};
use super::trace;

/// Status of a server whose disk refused something; `docs/operating/troubleshooting.md`.
const STORAGE: i32 = 74;
/// The time limit from the first fault to the exit. The target is 2 s after an error. Load and tracing add to
/// it, so the test prints the time and asserts only this bound.
const END_MAX: Duration = Duration::from_secs(20);
/// How long a sync may hang before the server exits.
const HANG_MAX: Duration = Duration::from_secs(180);

/// Which server has the bad disk.
#[derive(Clone, Copy)]
enum Role {
    Leader,
    Follower,
}

/// What `strace` does to a server.
struct Fault {
    /// The system call.
    call: &'static str,
    /// The affected file in the data directory, or `None` for all files.
    file: Option<&'static str>,
    /// The fault, in the syntax of `strace -e inject`.
    what: &'static str,
    /// How long the server must bear the fault.
    ends_after: Duration,
}

fn inject(call: &'static str, what: &'static str) -> Fault {
    Fault { call, file: None, what, ends_after: Duration::ZERO }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_follower_whose_sync_fails_ends_and_comes_back() {
    ends_and_comes_back(Role::Follower, inject("fdatasync", "error=EIO")).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_whose_sync_fails_ends_and_comes_back() {
    ends_and_comes_back(Role::Leader, inject("fdatasync", "error=EIO")).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_sync_that_failed_once_is_not_tried_again() {
    let fault = inject("fdatasync", "error=EIO:when=3");
    ends_and_comes_back(Role::Leader, fault).await.assert_nothing_is_tried_again();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_write_that_failed_once_is_not_tried_again() {
    // Targets only the journal, because a failed write to `journal-end` loses no data.
    let fault = Fault { file: Some("journal"), ..inject("pwrite64", "error=EIO:when=3") };
    ends_and_comes_back(Role::Leader, fault).await.assert_nothing_is_tried_again();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_follower_whose_disk_is_full_ends_and_comes_back() {
    ends_and_comes_back(Role::Follower, inject("pwrite64", "error=ENOSPC")).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_whose_disk_is_full_ends_and_comes_back() {
    ends_and_comes_back(Role::Leader, inject("pwrite64", "error=ENOSPC")).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_whose_writes_fail_with_an_input_output_error_ends_and_comes_back() {
    ends_and_comes_back(Role::Leader, inject("pwrite64", "error=EIO")).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_whose_disk_hangs_is_ended_by_its_watchdog() {
    // In microseconds.
    let fault = Fault { ends_after: HANG_MAX, ..inject("fdatasync", "delay_enter=600000000") };
    let ending = ends_and_comes_back(Role::Leader, fault).await;
    assert!(ending.log.contains("the disk hangs"), "the reason is not named");
}

/// The log and the trace of a server that exited on a disk fault.
struct Ending {
    /// The end of its log.
    log: String,
    /// The calls that were traced, as `strace` writes them, each with its time.
    trace: String,
}

impl Ending {
    /// After an error the kernel may have dropped what it could not write, and a second try would succeed
    /// without it.
    fn assert_nothing_is_tried_again(&self) {
        let calls = trace::calls(&self.trace);
        let failed = calls.iter().find(|call| call.returned < 0).expect("a call was made to fail");
        let again = calls.iter().find(|call| call.target == failed.target && call.began > failed.ended);
        assert!(
            again.is_none(),
            "line {}: {} is tried again\n{}",
            failed.ended + 1,
            failed.target,
            self.trace
        );
    }

    /// When the first fault came. A call that hangs is the first of the trace; one that failed says so.
    fn first_fault(&self) -> SystemTime {
        let failed = self.trace.lines().find(|line| line.contains("(INJECTED)"));
        let fault = failed.or_else(|| self.trace.lines().find(|line| line.contains('(')));
        let seconds = fault.and_then(|line| line.split_whitespace().nth(1)?.parse().ok());
        UNIX_EPOCH + Duration::from_secs_f64(seconds.expect("a call of the trace has its time"))
    }
}

/// Gives one of three servers under load a bad disk; gives how it ended.
async fn ends_and_comes_back(role: Role, fault: Fault) -> Ending {
    let mut drill = Drill::begin(&[]).await;
    let leader = drill.cluster.leader().await;
    let victim = match role {
        Role::Leader => leader,
        Role::Follower => (leader + 1) % 3,
    };
    let pid = drill.cluster.pid(victim);
    let output = drill.cluster.folder().join("bad-disk.trace");
    let (call, harm) = (format!("trace={}", fault.call), format!("inject={}:{}", fault.call, fault.what));
    let file = fault.file.map(|file| drill.cluster.data_dir(victim).join(file));
    let mut options = vec!["-y", "-ttt", "-o", output.to_str().unwrap(), "-e", &call, "-e", &harm];
    if let Some(file) = &file {
        options.extend(["-P", file.to_str().unwrap()]);
    }
    let tracer = Strace::attach(&[pid], &options, drill.cluster.folder()).unwrap();
    wait_until_it_has_exited(pid, fault.ends_after, &drill.cluster.log_tail(victim)).await;
    let ended = SystemTime::now();
    // The process cannot be reaped while the tracer delays one of its threads.
    drop(tracer);
    let status = drill.cluster.wait_exit(victim);
    let log = drill.cluster.log_tail(victim);
    assert_eq!(status, Some(STORAGE), "{log}");
    assert!(!log.contains("panicked") && !log.contains("a panic"), "a refusing disk is no panic:\n{log}");
    let ending = Ending { log, trace: std::fs::read_to_string(&output).unwrap() };
    let took = ended.duration_since(ending.first_fault()).unwrap_or_default();
    println!("{} {}: the process ended after {took:?}", fault.call, fault.what);
    // The watchdog looks eight times within its limit.
    let expected = fault.ends_after..=fault.ends_after * 9 / 8 + END_MAX;
    assert!(expected.contains(&took), "it ended {took:?} after its first fault\n{}", ending.log);
    drill.wait_for_acknowledgements(100).await;
    drill.cluster.start_server(victim);
    drill.end().await;
    ending
}

/// Waits until the main thread has exited.
async fn wait_until_it_has_exited(pid: u32, ends_after: Duration, log_so_far: &str) {
    let mut polling = Polling::within(2 * (ends_after + END_MAX));
    while !strace::has_exited(pid) {
        polling.pause(|| format!("it lives on with a bad disk; its log until then:\n{log_so_far}")).await;
    }
}
