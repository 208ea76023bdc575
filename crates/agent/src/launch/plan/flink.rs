//! Adds to the plan of a Flink process: the file with its options, and the plug-in for its image.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use rustix::fs::OFlags;
use slotkeeper_api::workload::images::UNUSABLE_IMAGE;
use slotkeeper_api::workload::launch::Launch;
use slotkeeper_base::sync::locked;

use crate::flink::{self, FlinkError, PLUGIN_VARIABLE};
use crate::launch::Launches;
use crate::launch::container::Mount;
use crate::launch::images::LAYER_TREE;
use crate::launch::inputs::start_file::StartFile;
use crate::launch::process::protocol::Plan;
use crate::launch::root_dir::RootDir;
use crate::launch::user::{User, as_user};

/// `Arguments.java` reads it.
const ARGUMENTS_FILE: &str = "scratch/flink.arguments";
/// Where Flink's official image has it.
const IMAGE_HOME: &str = "/opt/flink";

/// A jar in a layer of an image.
struct Jar {
    layer: PathBuf,
    name: String,
    file: File,
}

impl Launches {
    /// Changes nothing for other work.
    pub(crate) async fn prepare_flink(&self, plan: &mut Plan, launch: &Launch) -> Result<(), String> {
        let (is_flink, has_arguments_file) = {
            let launchers = locked(&self.launchers);
            let (launcher, _) = launchers.get(&launch.launcher)?;
            (launcher.is_flink, launcher.has_arguments_file)
        };

        if has_arguments_file {
            // Every user of the machine can read a command line, so only the role stays there.
            let hidden =
                plan.args.split_off(plan.args.len().saturating_sub(launch.args.len().saturating_sub(1)));
            let bytes = hidden.iter().flat_map(|word| word.bytes().chain([0])).collect();
            plan.files.push(StartFile { path: ARGUMENTS_FILE.into(), bytes, mode: 0o600 });
        }

        let Some(container) = plan.container.as_mut().filter(|_| is_flink) else { return Ok(()) };
        let home = PathBuf::from(&*plan.env.entry("FLINK_HOME".to_owned()).or_insert(IMAGE_HOME.to_owned()));
        let layers = container.layers.clone();
        let user = plan.user.clone();
        let cache = self.work_dir.0.clone();
        let built = tokio::task::spawn_blocking(move || plugin_for(&layers, user.as_ref(), &home, &cache));
        let jar = built.await.map_err(|error| error.to_string())?.map_err(|error| match error {
            FlinkError::NotFlink(_) | FlinkError::Version { .. } | FlinkError::Build(_) => {
                format!("{UNUSABLE_IMAGE}{error}")
            }
            of_machine => of_machine.to_string(),
        })?;

        plan.env.insert(PLUGIN_VARIABLE.to_owned(), jar.display().to_string());
        container.mounts.push(Mount::read_only(jar));
        Ok(())
    }
}

/// An image has only a Java runtime, so this machine compiles the plug-in against the image's jars. Blocks.
fn plugin_for(
    layers: &[PathBuf],
    user: Option<&User>,
    home: &Path,
    cache: &Path,
) -> Result<PathBuf, FlinkError> {
    let lib = home.join("lib");
    let highest = |prefix| layers.iter().find_map(|layer| jar_in(layer, &lib, prefix));
    let found = as_user(user, || Ok(["flink-dist", "flink-table-api-java-uber"].map(highest)));
    let found = found.map_err(|error| FlinkError::Io { path: lib.clone(), error })?;
    let mut jars: Vec<Jar> = found.into_iter().flatten().collect();
    let version = flink::supported_version(home, jars.iter().map(|jar| jar.name.clone()))?;

    // Images share a plug-in only if they share these layers, because a jar can change what is compiled.
    let origins: String =
        jars.iter().map(|jar| format!("{}\0{}\0", jar.layer.display(), lib.display())).collect();
    let name = format!("{version}-{:.32}", blake3::hash(origins.as_bytes()).to_hex());
    flink::plugin::cached_for_jars(cache, &name, |folder| {
        fs::create_dir_all(folder)?;
        jars.iter_mut()
            .try_for_each(|jar| io::copy(&mut jar.file, &mut File::create(folder.join(&jar.name))?).map(drop))
    })
}

fn jar_in(layer: &Path, lib: &Path, prefix: &str) -> Option<Jar> {
    let root = RootDir(File::open(layer.join(LAYER_TREE)).ok()?);
    let entries = rustix::fs::Dir::new(root.dir(lib).ok()?).ok()?.map_while(Result::ok);
    let names = entries.map(|entry| entry.file_name().to_string_lossy().into_owned());

    // The name becomes a part of a class path.
    let is_plain =
        |name: &str| name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte));
    names.filter(|name| name.starts_with(prefix) && name.ends_with(".jar") && is_plain(name)).find_map(
        |name| {
            let file = root.open(&lib.join(&name), OFlags::RDONLY | OFlags::NONBLOCK).ok()?;
            file.metadata().ok()?.is_file().then(|| Jar { layer: layer.to_owned(), name, file })
        },
    )
}
