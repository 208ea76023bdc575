//! Builds the Flink plug-in from the sources inside this program.
//!
//! The plug-in uses Flink's internal interfaces, so it is compiled against the installation that will run it.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use super::{FlinkError, FlinkHome, jdk_program};

/// The plug-in's file name in Flink's `lib/`.
pub(super) const JAR: &str = "slotkeeper-flink.jar";

/// Lists the build script and the classes of each source folder, as paths below `flink/` with their text.
macro_rules! sources {
    ($($folder:literal: $($class:literal)+;)+) => {
        &[sources!(@file "build"), $($(sources!(@file "src/", $folder, "/io/slotkeeper/flink/", $class, ".java"),)+)+]
    };
    (@file $($part:literal),+) => {
        (concat!($($part),+), include_str!(concat!("../../../flink/", $($part),+)))
    };
}

const SOURCES: &[(&str, &str)] = sources! {
    "main": "Api" "ApiException" "ApplicationState" "Autoscaler" "Campaign" "CheckpointCounter"
        "CheckpointStore" "ClusterStore" "Controller" "ControllerMain" "DeclaredJob" "Deployment" "Election"
        "Evacuation" "FlinkRest" "HandleStore" "Inbox" "JobMetrics" "JobReport" "JvmOptions" "Launch"
        "LeaderWatch" "Leadership" "Main" "Options" "Repair" "RestorePoint" "Rollout" "RunView" "Savepoints"
        "ScalingRecord" "Sizing" "SlotkeeperHaServicesFactory" "Spares" "Specification" "StartGate"
        "StatusReporter" "Stopwatch" "Storage" "Threads" "WorkerDriver" "WorkerDriverFactory" "WorkerJob";
    "main": "Placement"
        "Preload" "Program" "PythonRunner" "ShellWords" "Variables";
    "main": "BorrowedState" "Cleanup" "Healing" "InitialSize" "Refusal" "RunCheck" "Saving" "Snapshot"
        "SqlChange" "SqlStatement" "StateChoice" "Submission" "Trial";
    "sql": "SqlRunner" "SqlVariables";
    "2.x": "Dispatcher" "HaServices" "JobManagerMemory" "Plan";
    "2.3": "ApplicationFailure" "HaServicesBase";
    "2.0-2.2": "ApplicationFailure" "HaServicesBase";
    "1.20": "Dispatcher" "HaServices" "JobManagerMemory" "Plan";
};

/// Returns the jar in `cache` for these sources and this Flink version, and builds it if it is missing.
pub(super) fn cached(home: &FlinkHome, cache: &Path) -> Result<PathBuf, FlinkError> {
    let mut hasher = blake3::Hasher::new();
    for (_, text) in SOURCES {
        hasher.update(text.as_bytes());
    }
    let jar = cache.join(format!("slotkeeper-flink-{}-{:.16}.jar", home.version, hasher.finalize().to_hex()));
    if !jar.exists() {
        build(&home.path, &jar)?;
        // Flink may run as another user.
        let readable = std::os::unix::fs::PermissionsExt::from_mode(0o644);
        fs::set_permissions(&jar, readable).map_err(|error| FlinkError::Io { path: jar.clone(), error })?;
    }
    Ok(jar)
}

/// Unpacks the sources beside `jar`, runs `flink/build`, and removes them again.
pub(super) fn build(home: &Path, jar: &Path) -> Result<(), FlinkError> {
    let javac = jdk_program("javac");
    if !Command::new(&javac).arg("-version").output().is_ok_and(|output| output.status.success()) {
        return Err(FlinkError::NoCompiler(javac));
    }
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
    fn every_source_file_of_every_supported_release_is_inside_the_program() {
        let top = Path::new(env!("CARGO_MANIFEST_DIR")).join("flink");
        let mut on_disk = BTreeSet::from([top.join("build")]);
        for folder in fs::read_dir(top.join("src")).unwrap() {
            let files = fs::read_dir(folder.unwrap().path().join("io/slotkeeper/flink")).unwrap();
            on_disk.extend(files.map(|file| file.unwrap().path()));
        }
        assert_eq!(SOURCES.iter().map(|(name, _)| top.join(name)).collect::<BTreeSet<_>>(), on_disk);
    }
}
