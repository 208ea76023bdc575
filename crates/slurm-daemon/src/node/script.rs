//! The command that runs a job's script, and the variables of a login shell.

use std::ffi::OsStr;
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use crate::description::{SCRIPT_FILE, Variables};
use crate::{SlurmError, limits, refused, threads};

/// A login shell's profile may replace the path. So the shell runs this, and then the script.
const AFTER_PROFILE: &str = r#"PATH="$SLOTKEEPER_SCRATCH_DIR/slurm/bin:$PATH"; . "$0""#;
/// A function of bash, which finds `srun` for a script that has replaced its path.
const NOT_FOUND_HANDLER: (&str, &str) = (
    "BASH_FUNC_command_not_found_handle%%",
    r#"() { local own="${SLOTKEEPER_SCRATCH_DIR-}/slurm/bin/$1"; [ ! -f "$own" ] || exec "$own" "${@:2}"; echo "$0: line $BASH_LINENO: $1: command not found" >&2; return 127; }"#,
);
/// Runs the user's login shell. A profile may print, so the variables go to a file.
const LOG_IN: &str = r#"SHELL=$(getent passwd "$(id -u)" | cut -d: -f7)
case $SHELL in */bash | */zsh | */ksh | */sh) ;; *) SHELL=$(command -v bash || echo /bin/sh) ;; esac
export SHELL; cd; exec "$SHELL" -l -c '/usr/bin/env -0 >|"$0"' "$0""#;
const LOGIN_TIME_MAX: Duration = Duration::from_secs(120);

/// Runs the interpreter of the first line, because the work directory may not allow executing a file.
pub(super) fn command(folder: &Path, mut variables: Variables) -> io::Result<tokio::process::Command> {
    let script = folder.join(SCRIPT_FILE);
    let bytes = std::fs::read(&script)?;
    let text = String::from_utf8_lossy(&bytes);
    let line = text.lines().next().unwrap_or_default().trim_start_matches("#!").trim();
    let (program, option) = line.split_once([' ', '\t']).unwrap_or((line, ""));

    if text.contains("srun") && variables.get(NOT_FOUND_HANDLER.0).is_none() {
        variables.set(NOT_FOUND_HANDLER.0, NOT_FOUND_HANDLER.1);
    }
    // The script's own value may equal the automatic one, and its steps must still inherit it.
    if text.lines().any(|line| line.trim_start().starts_with("export OMP_NUM_THREADS=")) {
        threads::mark_as_users(&mut variables);
    }

    let mut command = Command::new(program);
    if !option.is_empty() {
        command.arg(option.trim());
    }
    if is_login_shell(line) {
        command.args(["-c", AFTER_PROFILE]);
    }
    command.arg(script).env_clear().envs(&variables.0);
    limits::apply(&variables, &mut command);
    Ok(command.into())
}

fn is_login_shell(line: &str) -> bool {
    let is_shell =
        |word: &str| matches!(word.rsplit('/').next(), Some("bash" | "sh" | "dash" | "ksh" | "zsh"));
    let mut options = line.split_whitespace().skip_while(|word| !is_shell(word)).skip(1);
    options.any(|word| word == "--login" || (word.rfind('-') == Some(0) && word.contains('l')))
}

pub(super) async fn login_variables(folder: &Path, of_slot: &Variables) -> Result<Variables, SlurmError> {
    let file = folder.join("login-variables");
    let mut shell = tokio::process::Command::new("/bin/sh");
    shell.args(["-c", LOG_IN]).arg(&file).env_clear().envs(&of_slot.0);
    shell.stdin(Stdio::null()).stdout(Stdio::null()).kill_on_drop(true);

    let status = tokio::time::timeout(LOGIN_TIME_MAX, shell.status()).await;
    let status = status.map_err(|_| refused("the login shell for --export takes more than 2 minutes"))??;
    let bytes = std::fs::read(file).map_err(|_| {
        refused(format!("the login shell for --export has ended within its profile ({status})"))
    })?;

    let variables = bytes.split(|byte| *byte == 0).filter_map(|entry| {
        let (name, value) = entry.split_at(entry.iter().position(|byte| *byte == b'=')?);
        Some((OsStr::from_bytes(name).to_owned(), OsStr::from_bytes(&value[1..]).to_owned()))
    });
    Ok(Variables(variables.collect()))
}
