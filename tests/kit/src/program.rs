//! Runs `slotkeeper` once, under a deadline, and captures its output and exit status.
//!
//! For clusters under load, use `drill`.

use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::LazyLock;
use std::time::{Duration, Instant};

const END_MAX: Duration = Duration::from_secs(60);

/// How a run ended.
#[derive(Debug)]
pub struct Ended {
    /// Its exit status; `None` after a signal.
    pub status: Option<i32>,
    /// Everything that it wrote.
    pub said: String,
}

/// The program under test. Cargo puts it into one of the folders above a test program.
pub fn path() -> &'static Path {
    static PATH: LazyLock<PathBuf> = LazyLock::new(|| {
        let test_program = std::env::current_exe().unwrap();
        let found =
            test_program.ancestors().map(|folder| folder.join("slotkeeper")).find(|path| path.is_file());
        found.expect("Cargo has built the program")
    });
    &PATH
}

/// [`path`] as a word of a command line.
pub fn word() -> &'static str {
    path().to_str().unwrap()
}

/// Runs `slotkeeper` with these arguments until it ends by itself.
pub fn run(folder: &Path, arguments: &[&str]) -> Ended {
    let output = folder.join("said");
    let file = std::fs::File::create(&output).unwrap();
    let mut child = crate::process::slotkeeper(arguments)
        .env("SLOTKEEPER_FREE_SPACE_FLOOR", "16MiB")
        .stdin(Stdio::null())
        .stdout(file.try_clone().unwrap())
        .stderr(file)
        .spawn()
        .unwrap();
    let deadline = Instant::now() + END_MAX;
    let status = loop {
        if let Some(status) = child.try_wait().unwrap() {
            break status;
        }
        if Instant::now() > deadline {
            child.kill().unwrap();
            child.wait().unwrap();
            panic!("`slotkeeper {}` does not end:\n{}", arguments.join(" "), said(&output));
        }
        std::thread::sleep(Duration::from_millis(5));
    };
    Ended { status: status.code(), said: said(&output) }
}

fn said(output: &PathBuf) -> String {
    std::fs::read_to_string(output).unwrap_or_default()
}
