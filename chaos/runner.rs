//! What scenarios and storms share: their namespaces, the folder of a run, and sets of runs.

use std::fmt::Write;
use std::fs::File;
use std::num::ParseIntError;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::process::Command;

use rustix::process::{Pid, Signal, geteuid, kill_process};
use slotkeeper_testkit::commit::commit;
use tracing_subscriber::fmt::writer::MakeWriterExt;

use crate::outcome::{Checked, Failure, OrFail, interrupt};

/// The top of the source tree.
pub const TOP: &str = env!("CARGO_MANIFEST_DIR");
/// Holds the id of the process that has entered its namespaces. The id survives `exec`, but not `fork`.
const ISOLATED: &str = "CHAOS_ISOLATED";
/// The variables that belong to the command that repeats a run.
const VARIABLES: [&str; 5] =
    ["SLOTKEEPER_BIN", "CHAOS_BIN", "SLOTKEEPER_SERVER_ARGS", "SLOTKEEPER_AGENT_ARGS", "SLOTKEEPER_PROJECT"];

/// The program under test.
pub fn program() -> PathBuf {
    std::env::var_os("SLOTKEEPER_BIN").map_or_else(crate::server_program, PathBuf::from)
}

/// A seed has 31 bits, so that every language reads it alike.
pub fn random_seed() -> u64 {
    rand::random_range(0..1 << 31)
}

/// Reads `8` or `8s`.
pub fn parse_seconds(text: &str) -> Result<u64, ParseIntError> {
    text.strip_suffix('s').unwrap_or(text).parse()
}

/// Replaces this process by one in new network and mount namespaces, and returns only there. No packet leaves
/// them, and the kernel removes them with their last process.
///
/// `probes` names what `chaos/doctor` must find to work. A user who is not root gets a user namespace if the
/// probes work there, and otherwise goes through sudo.
pub fn enter_namespaces(probes: &str) -> Checked {
    let pid = std::process::id().to_string();
    if std::env::var(ISOLATED).is_ok_and(|isolated| isolated == pid) {
        return Ok(());
    }

    let doctor = format!("{TOP}/chaos/doctor");
    let works = |command: &mut Command| {
        command.args(["--need", probes]).stdout(std::io::stderr()).status().is_ok_and(|end| end.success())
    };
    let mut command = if geteuid().is_root() {
        works(Command::new(doctor).arg("--install"))
            .or_invalid("this machine cannot inject the fault; see the table above")?;
        unshare(&[])
    } else if works(unshare(&["--map-root-user"]).arg(doctor)) {
        unshare(&["--map-root-user"])
    } else {
        eprintln!("The fault cannot be injected in a user namespace here, so it needs root.");
        let has_sudo = Command::new("sudo").arg("true").status().is_ok_and(|end| end.success());
        has_sudo.or_invalid("run this as root, or with the right to use sudo")?;
        let mut sudo = Command::new("sudo");
        sudo.arg("--preserve-env");
        sudo
    };
    Err(command.arg(std::env::current_exe()?).args(std::env::args_os().skip(1)).exec().into())
}

fn unshare(options: &[&str]) -> Command {
    // `ip netns` keeps the servers' namespaces in /run.
    let script = format!("mount -t tmpfs tmpfs /run && export {ISOLATED}=$$ && exec \"$@\"");
    let mut command = Command::new("unshare");
    command.args(options).args(["--net", "--mount", "sh", "-c", &script, "sh"]);
    command.env("PATH", std::env::var("PATH").unwrap_or_default() + ":/usr/sbin:/sbin");
    command.env("RUST_BACKTRACE", "1").env_remove("SLOTKEEPER_TLS_CA").env_remove("SLOTKEEPER_TOKEN_FILE");
    command
}

/// Gives `work` a folder, which is removed after a pass unless `keep` is set. `command` repeats the run.
pub async fn run_one(command: &str, keep: bool, work: impl AsyncFnOnce(&Path) -> Checked) -> Checked {
    let folder = tempfile::Builder::new().prefix("slotkeeper-chaos.").tempdir()?.keep();
    // The cluster keeps its data and logs in a temporary folder.
    tempfile::env::override_temp_dir(&folder).ok().or_invalid("a process does only one run")?;
    let log = std::io::stderr.and(File::create(folder.join("faults.log"))?);
    tracing_subscriber::fmt().with_writer(log).with_ansi(false).with_target(false).init();

    let mut again = format!("commit {}; again with:", commit());
    for name in VARIABLES {
        let Ok(value) = std::env::var(name) else { continue };
        write!(again, " {name}='{}'", value.replace('\'', r"'\''")).expect("a string takes all");
    }
    let again = format!("{again} {command}");
    tracing::info!("{again}");

    let result = work(&folder).await;
    if result.is_ok() && !keep {
        return Ok(std::fs::remove_dir_all(folder)?);
    }
    tracing::info!("logs, history and data are in {}", folder.display());
    let explain = |why: String| {
        tracing::error!("{why}");
        format!("{}, {again}", why.replace('\n', " "))
    };
    result.map_err(|failure| match failure {
        Failure::Violation(why) => Failure::Violation(explain(why)),
        Failure::Invalid(why) => Failure::Invalid(explain(why)),
    })
}

/// Does each run, given by its title and its arguments, as a process of its own. A violation outweighs an
/// invalid run, which outweighs a pass.
pub async fn run_set(runs: Vec<(String, String)>) -> Checked<String> {
    let mut interrupt = pin!(interrupt()?);
    let mut outcomes = Vec::new();
    for (title, arguments) in runs {
        let mut command = tokio::process::Command::new(std::env::current_exe()?);
        let mut run = command.args(arguments.split_whitespace()).spawn()?;
        let end = tokio::select! {
            end = run.wait() => end?,
            () = &mut interrupt => {
                if let Some(pid) = run.id().and_then(|pid| Pid::from_raw(pid.cast_signed())) {
                    let _ended_already = kill_process(pid, Signal::TERM);
                }
                run.wait().await?;
                return Err(Failure::Invalid("interrupted".to_owned()));
            }
        };
        let outcome = match end.code() {
            Some(0) => "PASS",
            Some(1) => "VIOLATION",
            _ => "INVALID",
        };
        outcomes.push((outcome, title));
    }

    for (outcome, title) in &outcomes {
        crate::tell(&format!("{outcome} {title}"));
    }
    outcomes.iter().all(|(outcome, _)| *outcome != "VIOLATION").or_violation("all")?;
    outcomes.iter().all(|(outcome, _)| *outcome == "PASS").or_invalid("all")?;
    Ok("all".to_owned())
}
