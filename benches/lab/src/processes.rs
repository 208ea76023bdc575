//! Child processes of a benchmark: their logs and resource use. Dropping the value ends the process.

use std::fs::File;
use std::io::{self, Read as _};
use std::net::TcpListener;
use std::ops::Range;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use crate::processors::{Parted, parted};

/// Clock ticks per second in `/proc/PID/stat`; the same on every Linux that Rust knows.
const TICKS_PER_SECOND: u64 = 100;

/// A running program.
pub struct Process(Child);

impl Process {
    /// Starts a server, and appends its output to `log`.
    pub fn start(program: &Path, args: &[String], log: &Path) -> io::Result<Self> {
        let file = File::options().create(true).append(true).open(log)?;
        let mut command = match parted() {
            Some(Parted { servers, .. }) => {
                let mut command = Command::new("taskset");
                // `taskset` execs the server, so the child's id is the server's.
                command.args(["-c", servers]).arg(program);
                command
            }
            None => Command::new(program),
        };
        for (name, _) in std::env::vars().filter(|(name, _)| name.starts_with("SLOTKEEPER_")) {
            command.env_remove(name);
        }
        command.args(args).stdin(Stdio::null()).stdout(file.try_clone()?).stderr(file).spawn().map(Self)
    }

    /// `kill -9`.
    pub fn kill(&mut self) {
        // It may have ended by itself.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }

    /// Processor time so far.
    pub fn cpu(&self) -> Duration {
        let stat = std::fs::read_to_string(format!("/proc/{}/stat", self.0.id())).unwrap_or_default();
        // After the name in brackets, which may have spaces, come fields 3 and on; 14 and 15 are the times.
        let fields: Vec<&str> = stat.rsplit(')').next().unwrap_or_default().split_whitespace().collect();
        let ticks: u64 = fields.iter().skip(11).take(2).filter_map(|field| field.parse::<u64>().ok()).sum();
        Duration::from_millis(ticks * 1000 / TICKS_PER_SECOND)
    }

    /// Resident memory in bytes.
    pub fn memory_bytes(&self) -> u64 {
        self.status_bytes("VmRSS:")
    }

    /// Peak resident memory in bytes.
    pub fn memory_peak_bytes(&self) -> u64 {
        self.status_bytes("VmHWM:")
    }

    fn status_bytes(&self, field: &str) -> u64 {
        let status = std::fs::read_to_string(format!("/proc/{}/status", self.0.id())).unwrap_or_default();
        let line = status.lines().find_map(|line| line.strip_prefix(field));
        let kib = line.and_then(|line| line.split_whitespace().next()?.parse::<u64>().ok());
        kib.unwrap_or_default() * 1024
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.kill();
    }
}

/// Returns a free loopback port that it has not returned before. The port is below the ephemeral range, where
/// an outgoing connection could take it before its server starts.
pub fn free_port() -> io::Result<u16> {
    const PORTS: Range<u32> = 10_000..30_000;
    static TRIED: AtomicU32 = AtomicU32::new(0);
    // Concurrent runs start at distant ports.
    let first = std::process::id().wrapping_mul(613);
    let mut ports = PORTS.filter_map(|_| {
        let number = first.wrapping_add(TRIED.fetch_add(1, Ordering::Relaxed));
        u16::try_from(PORTS.start + number % (PORTS.end - PORTS.start)).ok()
    });
    ports.find(|port| TcpListener::bind(("127.0.0.1", *port)).is_ok()).ok_or(io::ErrorKind::AddrInUse.into())
}

/// Runs `command` to its end and gives what it printed.
pub async fn output_of(command: &mut tokio::process::Command) -> io::Result<Vec<u8>> {
    let output = command.kill_on_drop(true).output().await?;
    if output.status.success() {
        return Ok(output.stdout);
    }
    Err(io::Error::other(format!("{:?}: {}", command.as_std(), String::from_utf8_lossy(&output.stderr))))
}

/// A new random text for a password or a token.
pub fn secret() -> io::Result<String> {
    let mut bytes = [0; 16];
    File::open("/dev/urandom")?.read_exact(&mut bytes)?;
    Ok(format!("{:032x}", u128::from_le_bytes(bytes)))
}

/// The load average of the last minute.
pub fn load_average() -> String {
    let text = std::fs::read_to_string("/proc/loadavg").unwrap_or_default();
    text.split(' ').next().unwrap_or_default().to_owned()
}
