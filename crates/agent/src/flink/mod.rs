//! The `flink` launcher: runs JobManagers and TaskManagers from a Flink installation on this machine.
//!
//! `plugin` builds the Java plug-in, whose sources are part of this program. `docs/flink/applications.md` is
//! the manual.

pub(crate) mod plugin;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs, io};

use slotkeeper_api::capacity::resources::Profile;
use slotkeeper_api::flink::{FILES_VARIABLE, TLS_VARIABLE};
use slotkeeper_api::ids::Name;
use slotkeeper_api::units::{CpuCores, MemorySize};

pub use self::plugin::PluginBuild;
use crate::Launcher;
pub use crate::launch::{env_file_doubt, read_env_file};

/// The name of the launcher.
pub const LAUNCHER: &str = "flink";
/// The label that holds an agent's Flink version. All processes of one Flink cluster use the same version.
pub const VERSION_LABEL: &str = slotkeeper_api::workload::launchers::FLINK_VERSION_LABEL;
/// The label that holds an agent's id, by which the JobManagers of one cluster are kept apart.
pub const AGENT_LABEL: &str = "flink.agent";
pub(crate) const PLUGIN_VARIABLE: &str = "SLOTKEEPER_FLINK_PLUGIN";

/// The Flink releases that `flink/build` has sources for.
const SUPPORTED: [&str; 6] = ["1.20", "2.0", "2.1", "2.2", "2.3", "2.4"];
const JAVA_MIN: u32 = 11;
/// The agent's variables that Flink's processes inherit. Every tenant can read them, so none may be a secret.
const INHERITED: &[&str] = &[
    "AWS_DEFAULT_REGION",
    "AWS_REGION",
    "FLINK_CONF_DIR",
    "FLINK_OPT_DIR",
    "FLINK_PLUGINS_DIR",
    "HADOOP_CLASSPATH",
    "HADOOP_CONF_DIR",
    "HADOOP_HOME",
    "HBASE_CONF_DIR",
    "HBASE_HOME",
    "HOME",
    "JAVA_HOME",
    "KRB5_CONFIG",
    "LANG",
    "LC_ALL",
    "LD_LIBRARY_PATH",
    "SLOTKEEPER_FLINK_STORAGE",
    "TZ",
    "YARN_CONF_DIR",
];

/// Why this machine cannot run Flink.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum FlinkError {
    /// The directory has no Flink.
    #[error("`{}` is not a Flink installation: it has no lib/flink-dist-VERSION.jar", .0.display())]
    NotFlink(PathBuf),
    /// The plug-in does not support this Flink.
    #[error("`{}` holds Flink {version}, but Slotkeeper supports Flink {}", home.display(), SUPPORTED.join(", "))]
    Version {
        /// The installation.
        home: PathBuf,
        /// Its version.
        version: String,
    },
    /// Java is missing or too old.
    #[error("Flink needs Java {JAVA_MIN} or later, but {0}; install a JDK or set JAVA_HOME")]
    Java(String),
    /// There is a Java runtime but no compiler.
    #[error(
        "the Flink plug-in must be compiled once, but `{}` does not run; install a JDK, or run `slotkeeper flink install` \
         on a machine that has one and copy lib/{}",
        .0.display(),
        plugin::JAR
    )]
    NoCompiler(PathBuf),
    /// The installed plug-in would ignore the arguments of its process.
    #[error("the plug-in in `{0}/lib` is too old for this agent; run `slotkeeper flink install {0}`")]
    OutdatedPlugin(PathBuf),
    /// The build script failed.
    #[error("the Flink plug-in does not compile:\n{0}")]
    Build(String),
    /// A file could not be written.
    #[error("`{}`: {error}", path.display())]
    Io {
        /// The file or directory.
        path: PathBuf,
        /// The cause.
        error: io::Error,
    },
}

/// A Flink installation of a supported version, on a machine that has Java.
#[derive(Debug, Clone)]
pub struct FlinkHome {
    path: PathBuf,
    version: String,
}

impl FlinkHome {
    /// Checks the installation and this machine's Java. Blocks.
    ///
    /// # Errors
    /// If either is missing or has an unsupported version.
    pub fn open(path: &Path) -> Result<Self, FlinkError> {
        let files = fs::read_dir(path.join("lib")).into_iter().flatten().flatten();
        let version = supported_version(path, files.filter_map(|file| file.file_name().into_string().ok()))?;
        check_java()?;
        Ok(Self { path: absolute(path)?, version })
    }

    /// The Flink version, such as `2.3.0`.
    pub fn version(&self) -> &str {
        &self.version
    }

    /// Builds the plug-in into the installation's `lib/`, and returns the jar. Blocks.
    ///
    /// # Errors
    /// If there is no compiler or the directory cannot be written.
    pub fn install_plugin(&self) -> Result<PathBuf, FlinkError> {
        let jar = self.path.join("lib").join(plugin::JAR);
        plugin::check_compiler()?;
        plugin::build(&self.path, &jar)?;
        Ok(jar)
    }

    /// The launcher of an agent that others reach at `host`. Blocks.
    ///
    /// It uses the plug-in in the installation's `lib/`. Without one, it builds one into `cache`, once.
    ///
    /// # Errors
    /// If the plug-in cannot be built, or the installed one is too old.
    pub fn launcher(
        &self,
        build: PluginBuild,
        cache: &Path,
        host: &str,
        servers: &[String],
    ) -> Result<Launcher, FlinkError> {
        let installed = self.path.join("lib").join(plugin::JAR);
        let jar =
            if installed.exists() { installed } else { plugin::cached(self, &absolute(cache)?, build)? };

        if plugin::is_outdated(&jar) {
            return Err(FlinkError::OutdatedPlugin(self.path.clone()));
        }

        let mut launcher = base_launcher(host, servers);
        let inherited = INHERITED.iter().copied().filter_map(|name| Some((name, env::var(name).ok()?)));
        let own =
            [("FLINK_HOME", self.path.display().to_string()), (PLUGIN_VARIABLE, jar.display().to_string())];
        for (name, value) in inherited.chain(own) {
            launcher.env.insert(name.to_owned(), value);
            launcher.machine_variables.push(name.to_owned());
        }
        Ok(launcher)
    }

    /// The labels by which Flink clusters choose this agent.
    pub fn labels(&self, task_manager_id: &str) -> BTreeMap<Name, String> {
        [(name(VERSION_LABEL), self.version.clone()), (name(AGENT_LABEL), task_manager_id.to_owned())].into()
    }
}

fn base_launcher(host: &str, servers: &[String]) -> Launcher {
    let mut launcher = Launcher::new(["sh", "-c", include_str!("../../flink/launch"), "flink-launch"]);
    launcher.env.insert("SLOTKEEPER_FLINK_HOST".to_owned(), host.to_owned());
    launcher.env.insert("SLOTKEEPER_SERVERS".to_owned(), servers.join(","));
    launcher.env_allowed.extend([FILES_VARIABLE, TLS_VARIABLE].map(str::to_owned));
    launcher.has_arguments_file = true;
    launcher
}

/// The launcher of an agent that has Flink only in images.
pub fn launcher_for_images(host: &str, servers: &[String]) -> Launcher {
    Launcher { images_only: true, ..base_launcher(host, servers) }
}

/// Completes a launcher with `flink = true` from that of the machine. Its own variables win. Blocks.
pub fn complete(own: &mut Launcher, machine: &Launcher) -> Result<(), String> {
    if own.images.is_empty() && machine.images_only {
        return Err("`flink = true` needs `--flink-home`, or `images`".to_owned());
    }
    if !own.images.is_empty() && plugin::check_compiler().is_err() {
        return Err(
            "the agent compiles the Flink plug-in for each image; install a JDK, or set JAVA_HOME".to_owned()
        );
    }

    own.command.clone_from(&machine.command);
    own.images_only |= machine.images_only;
    own.has_arguments_file = machine.has_arguments_file;
    own.env_allowed.extend_from_slice(&machine.env_allowed);
    own.machine_variables.clone_from(&machine.machine_variables);
    own.machine_variables.retain(|name| !own.env.contains_key(name));
    own.env = machine.env.clone().into_iter().chain(own.env.clone()).collect();
    Ok(())
}

/// The version of the installation whose `lib/` has these files.
pub(crate) fn supported_version(
    home: &Path,
    mut files: impl Iterator<Item = String>,
) -> Result<String, FlinkError> {
    let version = files.find_map(|name| version_of_jar(&name));
    let version = version.ok_or_else(|| FlinkError::NotFlink(home.to_owned()))?;
    if !SUPPORTED.iter().any(|release| version.starts_with(&format!("{release}."))) {
        return Err(FlinkError::Version { home: home.to_owned(), version });
    }
    Ok(version)
}

/// Whether `flink up` takes a launcher of this name for one of Flink: `flink`, or `flink-TEAM`.
pub fn is_launcher_name(name: &Name) -> bool {
    name.as_str().split('-').next() == Some(LAUNCHER)
}

/// A constant, such as one of this module's, as a name.
pub fn name(constant: &'static str) -> Name {
    Name::new(constant).expect("the launcher and the labels have valid names")
}

/// What a Flink process asks for, and an agent offers: cores, and all memory as one amount.
pub fn profile(cpu_cores: CpuCores, memory: MemorySize) -> Profile {
    Profile { cpu_cores, task_heap_memory: memory, ..Profile::default() }
}

/// What an agent offers to Flink by default: this machine's cores, and four fifths of its memory. The
/// limits of this process's cgroup, such as those of a container, lower both.
pub fn machine_profile() -> Option<Profile> {
    let cores = u64::try_from(std::thread::available_parallelism().ok()?.get()).ok()?;
    let memory = fs::read_to_string("/proc/meminfo").ok()?;
    let kibibytes: u64 = memory.strip_prefix("MemTotal:")?.split_whitespace().next()?.parse().ok()?;
    let bytes = (kibibytes << 10).min(crate::launch::memory_limit().unwrap_or(u64::MAX));
    Some(profile(CpuCores { millis: cores * 1000 }, MemorySize { bytes: ((bytes >> 20) * 4 / 5) << 20 }))
}

/// The host of `HOST`, `HOST:PORT` or `[IPV6]:PORT`.
pub fn host_of(address: &str) -> &str {
    if let Some((host, _)) = address.strip_prefix('[').and_then(|rest| rest.split_once(']')) {
        return host;
    }
    address.split_once(':').filter(|(_, port)| !port.contains(':')).map_or(address, |(host, _)| host)
}

/// Reads `flink-dist-2.3.0.jar`, and the older form `flink-dist_2.12-1.14.6.jar`.
fn version_of_jar(file_name: &str) -> Option<String> {
    let (_, version) = file_name.strip_prefix("flink-dist")?.strip_suffix(".jar")?.split_once('-')?;
    Some(version.to_owned())
}

/// A program of the JDK, found as `flink/launch` and `flink/build` find it.
fn jdk_program(program: &str) -> PathBuf {
    let home = env::var_os("JAVA_HOME").filter(|home| !home.is_empty());
    home.map_or_else(|| program.into(), |home| Path::new(&home).join("bin").join(program))
}

fn check_java() -> Result<(), FlinkError> {
    let java = jdk_program("java");
    let failed = |problem: String| FlinkError::Java(format!("`{}` {problem}", java.display()));
    let output = Command::new(&java).arg("-version").output();
    let output = output.map_err(|error| failed(format!("does not run: {error}")))?;
    let text = String::from_utf8_lossy(&output.stderr);
    match java_release(&text) {
        Some(release) if release >= JAVA_MIN => Ok(()),
        Some(release) => Err(failed(format!("is Java {release}"))),
        None => Err(failed(format!("does not print its version: {}", text.trim()))),
    }
}

/// Reads the output of `java -version`. Releases up to 8 call themselves `1.8`.
fn java_release(output: &str) -> Option<u32> {
    let (_, version) = output.split_once(" version \"")?;
    let version = version.strip_prefix("1.").unwrap_or(version);
    version.split(|c: char| !c.is_ascii_digit()).next()?.parse().ok()
}

fn absolute(path: &Path) -> Result<PathBuf, FlinkError> {
    std::path::absolute(path).map_err(|error| FlinkError::Io { path: path.to_owned(), error })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_outdated_installed_plugin_is_refused_with_the_command_that_replaces_it() {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir(dir.path().join("lib")).unwrap();
        fs::write(dir.path().join("lib").join(plugin::JAR), "io/slotkeeper/flink/Other.class").unwrap();
        let home = FlinkHome { path: dir.path().to_owned(), version: "2.3.0".to_owned() };

        let refusal = home.launcher(PluginBuild::Blocking, dir.path(), "here", &[]).unwrap_err().to_string();

        assert!(
            refusal.ends_with(&format!("`slotkeeper flink install {}`", dir.path().display())),
            "{refusal}"
        );
    }

    #[test]
    fn java_releases_are_read_in_the_old_and_the_new_form() {
        assert_eq!(java_release("openjdk version \"17.0.15\" 2025-04-15"), Some(17));
        assert_eq!(java_release("Picked up JAVA_TOOL_OPTIONS: -Xmx1g\nopenjdk version \"21-ea\""), Some(21));
        assert_eq!(java_release("java version \"1.8.0_402\""), Some(8));
        assert_eq!(java_release("Unable to locate a Java Runtime."), None);
    }

    #[test]
    fn the_host_of_an_address_has_no_port_and_no_brackets() {
        for (address, host) in [("a", "a"), ("a:6122", "a"), ("[::1]:6122", "::1"), ("fd00::1", "fd00::1")] {
            assert_eq!(host_of(address), host);
        }
    }
}
