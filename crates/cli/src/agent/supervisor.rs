//! `slotkeeper supervisor`: the process that holds an agent's launched work, and the service that starts one.

use std::io;
use std::os::fd::AsFd as _;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};

use slotkeeper_agent::{Supervisor, prepare_cgroups, raise_open_files, spawn_supervisor};
use tokio::signal::unix::{SignalKind, signal};

use crate::exit::Exit;
use crate::failure::Failure;
use crate::output::printer::Printer;

/// Hold the processes that an agent launches; an agent starts its own, except under systemd
#[derive(Debug, clap::Args)]
pub(crate) struct SupervisorVerb {
    /// Start a supervisor for each agent that names this Unix socket in `--supervisor-socket`
    #[arg(long, value_name = "PATH")]
    listen: Option<PathBuf>,
}

pub(crate) fn run(verb: &SupervisorVerb, printer: Printer) -> Result<(), Failure> {
    let failed = |error| Failure::new(Exit::Unavailable, format!("the supervisor has failed: {error}"));
    if let Some(path) = &verb.listen {
        return listen(path, printer).map_err(failed);
    }
    let agent = UnixStream::from(io::stdin().as_fd().try_clone_to_owned().map_err(failed)?);
    if agent.peer_addr().is_err() {
        return Err(Failure::usage("only an agent starts a supervisor without `--listen`"));
    }
    supervise(agent).map_err(failed)
}

fn supervise(agent: UnixStream) -> io::Result<()> {
    // The process would otherwise be listed as `exe`, after the link that started it.
    #[cfg(target_os = "linux")]
    rustix::thread::set_name(c"slotkeeper-sup")?;
    raise_open_files();
    runtime_without_hangup()?.block_on(async {
        let mut terminate = signal(SignalKind::terminate())?;
        let supervisor = Supervisor::default();
        let running = supervisor.clone();
        let mut running = tokio::task::spawn_blocking(move || running.run(&agent));
        loop {
            tokio::select! {
                ended = &mut running => return ended?,
                _ = terminate.recv() => supervisor.shut_down(),
            }
        }
    })
}

/// A reload of all `slotkeeper` processes must not end the work. A handler that does nothing stays for the
/// life of the process, and the work does not inherit it as it would an ignored signal.
fn runtime_without_hangup() -> io::Result<tokio::runtime::Runtime> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(async { signal(SignalKind::hangup()).map(drop) })?;
    Ok(runtime)
}

/// The paths of the program for new supervisors, best first. An upgrade can replace the file, or move a
/// symbolic link and delete its earlier target.
fn program_paths() -> io::Result<Vec<PathBuf>> {
    let resolved = std::env::current_exe()?;
    let name = PathBuf::from(std::env::args_os().next().unwrap_or_default());
    let places: Vec<PathBuf> = match name.components().count() {
        1 => std::env::split_paths(&std::env::var_os("PATH").unwrap_or_default()).collect(),
        _ => vec![PathBuf::new()],
    };
    let identity = |path: &Path| path.metadata().ok().map(|file| (file.dev(), file.ino()));
    let mut called = places.iter().filter_map(|place| std::path::absolute(place.join(&name)).ok());
    let called = called.find(|path| identity(path) == identity(&resolved));
    // The last one is this very program, even if its file is gone.
    Ok(called.into_iter().chain([resolved, "/proc/self/exe".into()]).collect())
}

fn spawn_first(programs: &[PathBuf], agent: UnixStream) -> io::Result<()> {
    let program = programs.iter().find(|program| program.exists()).ok_or(io::ErrorKind::NotFound)?;
    spawn_supervisor(program, agent)
}

/// Runs until a signal other than SIGHUP ends it.
fn listen(path: &Path, printer: Printer) -> io::Result<()> {
    let _runtime = runtime_without_hangup()?;
    let programs = program_paths()?;
    prepare_cgroups();
    if UnixStream::connect(path).is_err_and(|error| error.kind() == io::ErrorKind::ConnectionRefused) {
        std::fs::remove_file(path)?;
    }
    let at_path = |error: io::Error| io::Error::new(error.kind(), format!("`{}`: {error}", path.display()));
    let listener = UnixListener::bind(path).map_err(at_path)?;
    std::fs::set_permissions(path, std::fs::Permissions::from_mode(0o600))?;
    sd_notify::notify(&[sd_notify::NotifyState::Ready])?;
    for agent in listener.incoming() {
        // A failure must not end the service, because its manager would then end all work.
        if let Err(error) = agent.and_then(|agent| spawn_first(&programs, agent)) {
            printer.talk(&format!("no supervisor can be started: {error}"));
        }
    }
    Ok(())
}
