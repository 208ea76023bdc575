//! Builds the Flink plug-in from the sources inside this program.
//!
//! The plug-in uses Flink's internal interfaces, so it is compiled against the installation that will run it.

use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Mutex;
use std::time::SystemTime;

use slotkeeper_base::logging::{error, info};
use slotkeeper_base::sync::locked;

use super::{FlinkError, FlinkHome, jdk_program};
use crate::launch::Launcher;

/// The plug-in's file name in Flink's `lib/`.
pub(super) const JAR: &str = "slotkeeper-flink.jar";
/// Marks the file name of a plug-in that was built for an image.
const OF_IMAGE: &str = "of-image-";
const IMAGE_PLUGINS_MAX: usize = 64;

/// Lists the scripts and the classes of each package, as paths below `flink/` with their text.
macro_rules! sources {
    ($($folder:literal $package:literal: $($class:literal)+;)+) => {
        &[
            sources!(@file "build"),
            sources!(@file "launch"),
            sources!(@file "src/main/com/sun/security/auth/module/UnixSystem.java"),
            $($(sources!(@file "src/", $folder, "/io/slotkeeper/flink/", $package, $class, ".java"),)+)+
        ]
    };
    (@file $($part:literal),+) => {
        (concat!($($part),+), include_str!(concat!("../../flink/", $($part),+)))
    };
}

const SOURCES: &[(&str, &str)] = sources! {
    "main" "": "ApiException" "BorrowedState" "JvmOptions" "Main" "PythonRunner" "Refusal"
        "RelativeFiles" "SlotkeeperHaServicesFactory" "package-info";
    "main" "client/": "Api" "DeclaredJob" "Election" "FlinkRest" "Inbox" "Servers" "Stopwatch" "Threads"
        "package-info";
    "main" "controller/": "ApplicationState" "Cleanup" "Controller" "ControllerMain" "Deployment" "Healing"
        "RestorePoint" "Rollout" "RunCheck" "RunView" "Savepoints" "Saving" "Snapshot" "Specification"
        "Commits" "OwnJob" "StartGate" "StateChoice" "Submission" "TransactionTimes" "Trial" "Exits"
        "Notifications" "Preparation" "Preparing" "Rescaling" "StateFit" "package-info";
    "main" "storage/": "SharedFolders" "StateFiles" "Storage" "StorageProcess" "VersionFolder" "package-info";
    "main" "metrics/": "CommitReporter" "FailedCommit" "PrometheusPort" "package-info";
    "main" "ha/": "Campaign" "CheckpointCounter" "CheckpointStore" "ClusterStore" "HandleStore" "LeaderWatch"
        "LeaderSession" "Leadership" "Repair" "package-info";
    "main" "launch/": "Arguments" "Defaults" "Launch" "Options" "PrivateFiles" "Program" "ShellWords"
        "Tls" "UnixAccount" "Variables" "WebLogs" "package-info";
    "main" "resourcemanager/": "Evacuation" "JobReport" "Placement" "Spares" "StatusReporter" "WorkerDriver"
        "WorkerDriverFactory" "WorkerJob" "Admission" "RestartCheckpoints" "SourceProgress" "SparePool"
        "DemandFloor" "package-info";
    "main" "warmup/": "ClassList" "JobCode" "Preload" "WarmJobManager" "WarmTaskManager" "package-info";
    "main" "scaling/": "Autoscaler" "InitialSize" "JobMetrics" "ScalingRecord" "Sizing" "package-info";
    "main" "sql/": "SqlChange" "SqlScript" "SqlStatement" "SqlTables" "package-info";
    "sql" "": "SqlRunner";
    "sql" "sql/": "SqlVariables";
    "2.x" "ha/": "HaServices" "Plan";
    "2.x" "launch/": "JobManagerMemory";
    "2.x" "resourcemanager/": "Dispatcher";
    "2.3" "ha/": "HaServicesBase";
    "2.3" "resourcemanager/": "ApplicationFailure";
    "2.0-2.2" "ha/": "HaServicesBase";
    "2.0-2.2" "resourcemanager/": "ApplicationFailure";
    "1.20" "ha/": "HaServices" "Plan";
    "1.20" "launch/": "JobManagerMemory";
    "1.20" "resourcemanager/": "Dispatcher";
};

/// When an agent builds a missing plug-in.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PluginBuild {
    /// Before it goes on, so that a failed build stops it.
    Blocking,
    /// While it registers, because the work that it adopts cannot wait. `flink/launch` waits for the jar.
    Background,
}

/// Returns the jar in `cache` for these sources and this Flink version, and builds it if it is missing.
pub(super) fn cached(home: &FlinkHome, cache: &Path, when: PluginBuild) -> Result<PathBuf, FlinkError> {
    let jar = path_in(cache, &home.version);
    if jar.exists() {
        return Ok(jar);
    }
    check_compiler()?;
    match when {
        PluginBuild::Blocking => {
            info!("building the Flink plug-in, which can take a minute");
            build_once(&home.path, &jar)?;
        }
        PluginBuild::Background => build_in_background(home.path.clone(), jar.clone()),
    }
    Ok(jar)
}

/// As [`cached`], for a Flink that is not installed. `copy_jars` fills a folder with its jars.
pub(crate) fn cached_for_jars(
    cache: &Path,
    name: &str,
    copy_jars: impl FnOnce(&Path) -> io::Result<()>,
) -> Result<PathBuf, FlinkError> {
    let jar = path_in(cache, &format!("{OF_IMAGE}{name}"));
    if let Ok(file) = fs::File::open(&jar) {
        let _only_the_order_suffers = file.set_modified(SystemTime::now());
        return Ok(jar);
    }

    static ONE_COPY: Mutex<()> = Mutex::new(());
    let _guard = locked(&ONE_COPY);
    let home = cache.join("flink-of-image");
    let _left_by_a_crash = fs::remove_dir_all(&home);
    check_compiler()?;
    keep_newest(cache, IMAGE_PLUGINS_MAX - 1);

    let copied = copy_jars(&home.join("lib")).map_err(|error| FlinkError::Io { path: home.clone(), error });
    let built = copied.and_then(|()| build_once(&home, &jar));
    let _the_next_build_tries_again = fs::remove_dir_all(&home);
    built.map(|()| jar)
}

/// The plug-ins in `cache` that were built for images.
pub(crate) fn of_images(cache: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(cache).into_iter().flatten().flatten();
    let plugins = entries.filter(|entry| entry.file_name().to_string_lossy().contains(OF_IMAGE));
    plugins.map(|entry| entry.path()).filter(|path| path.is_file()).collect()
}

/// A running container keeps a removed jar through its mount.
fn keep_newest(cache: &Path, count: usize) {
    let mut jars = of_images(cache);
    jars.sort_by_cached_key(|jar| jar.metadata().and_then(|found| found.modified()).ok());

    for jar in jars.iter().rev().skip(count) {
        let _the_next_build_tries_again = fs::remove_file(jar);
    }
}

fn path_in(cache: &Path, flink: &str) -> PathBuf {
    let mut hasher = blake3::Hasher::new();
    for (_, text) in SOURCES {
        hasher.update(text.as_bytes());
    }
    cache.join(format!("slotkeeper-flink-{flink}-{:.16}.jar", hasher.finalize().to_hex()))
}

/// Whether an installed plug-in cannot read the file of arguments. A jar lists its classes as plain text.
pub(super) fn is_outdated(jar: &Path) -> bool {
    const CLASS: &[u8] = b"io/slotkeeper/flink/launch/Arguments.class";
    fs::read(jar).is_ok_and(|bytes| !bytes.windows(CLASS.len()).any(|window| window == CLASS))
}

/// Whether the launcher needs a plug-in that did not compile.
pub(crate) fn has_failed(launcher: &Launcher) -> bool {
    let jar = launcher.env.get(super::PLUGIN_VARIABLE).map(Path::new);
    jar.is_some_and(|jar| !jar.exists() && jar.with_extension("jar.error").exists())
}

/// Leaves the cause of a failure in `JAR.error`, which `flink/launch` prints.
fn build_in_background(home: PathBuf, jar: PathBuf) {
    let report = jar.with_extension("jar.error");
    // An earlier agent's failure would end the processes that wait for this build.
    let _ = fs::remove_file(&report);
    info!("building the Flink plug-in; new Flink processes wait for it");
    std::thread::spawn(move || {
        let Err(problem) = build_once(&home, &jar) else { return };
        error!(%problem, "this agent takes no new Flink process");
        let draft = draft_of(&report);
        // The log has the cause, and the script's wait is bounded.
        let _ = fs::write(&draft, format!("{problem}\n")).and_then(|()| publish(&draft, &report));
    });
}

fn build_once(home: &Path, jar: &Path) -> Result<(), FlinkError> {
    // A reload may come during a background build.
    static ONE_AT_A_TIME: Mutex<()> = Mutex::new(());
    let _guard = locked(&ONE_AT_A_TIME);
    if jar.exists() {
        return Ok(());
    }
    let draft = draft_of(jar);
    build(home, &draft)?;
    publish(&draft, jar).map_err(|error| FlinkError::Io { path: jar.to_owned(), error })
}

fn draft_of(path: &Path) -> PathBuf {
    path.with_extension(format!("new-{}", std::process::id()))
}

/// Makes the file readable before it appears, because Flink may run as another user.
fn publish(draft: &Path, path: &Path) -> io::Result<()> {
    fs::set_permissions(draft, Permissions::from_mode(0o644))?;
    fs::rename(draft, path)
}

pub(super) fn check_compiler() -> Result<(), FlinkError> {
    let javac = jdk_program("javac");
    let runs = Command::new(&javac).arg("-version").output().is_ok_and(|output| output.status.success());
    if runs { Ok(()) } else { Err(FlinkError::NoCompiler(javac)) }
}

/// Unpacks the sources beside `jar`, runs `flink/build`, and removes them again.
pub(super) fn build(home: &Path, jar: &Path) -> Result<(), FlinkError> {
    let folder = jar.with_extension(format!("sources-{}", std::process::id()));
    let built = unpack(&folder).and_then(|()| run_script(&folder.join("build"), home, jar));
    // A folder that stays behind does no harm, and the build's own error matters more.
    let _ = fs::remove_dir_all(&folder);
    built
}

fn unpack(folder: &Path) -> Result<(), FlinkError> {
    SOURCES.iter().try_for_each(|(name, text)| {
        let path = folder.join(name);
        let written = path.parent().map_or(Ok(()), fs::create_dir_all).and_then(|()| fs::write(&path, text));
        written.map_err(|error| FlinkError::Io { path: folder.to_owned(), error })
    })
}

fn run_script(script: &Path, home: &Path, jar: &Path) -> Result<(), FlinkError> {
    // A newer JDK has warnings of its own, which must not stop a user's build.
    let output = Command::new("sh").args([script, home, jar]).env("LINT", "-nowarn").output();
    let output = output.map_err(|error| FlinkError::Io { path: "sh".into(), error })?;
    if output.status.success() {
        Ok(())
    } else {
        Err(FlinkError::Build(String::from_utf8_lossy(&output.stderr).trim().to_owned()))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn the_plugin_of_the_image_that_was_used_longest_ago_goes() {
        let cache = tempfile::tempdir().unwrap();
        let jars = ["2.3.0", "of-image-a", "of-image-b"].map(|name| path_in(cache.path(), name));
        for jar in &jars {
            fs::File::create(jar).unwrap().set_modified(SystemTime::UNIX_EPOCH).unwrap();
        }

        cached_for_jars(cache.path(), "a", |_| Ok(())).unwrap();
        keep_newest(cache.path(), 1);
        assert_eq!(jars.map(|jar| jar.exists()), [true, true, false]);
    }

    #[test]
    fn every_source_file_of_every_supported_release_is_inside_the_program() {
        let top = Path::new(env!("CARGO_MANIFEST_DIR")).join("flink");
        let mut on_disk = BTreeSet::from([top.join("build"), top.join("launch")]);
        let mut folders = vec![top.join("src")];
        while let Some(folder) = folders.pop() {
            for path in fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path()) {
                if path.is_dir() {
                    folders.push(path);
                } else {
                    on_disk.insert(path);
                }
            }
        }
        assert_eq!(SOURCES.iter().map(|(name, _)| top.join(name)).collect::<BTreeSet<_>>(), on_disk);
    }
}
