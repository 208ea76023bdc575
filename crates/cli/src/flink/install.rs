//! `slotkeeper flink install`.

use std::path::PathBuf;

use serde_json::json;
use slotkeeper_agent::flink::FlinkHome;

use crate::context::Context;
use crate::failure::Failure;

/// Build the plug-in into a Flink installation's lib/, for standalone clusters, clients and machines without
/// a JDK
#[derive(Debug, clap::Args)]
pub(crate) struct Install {
    /// Flink's home directory
    #[arg(value_name = "DIR")]
    flink_home: PathBuf,
}

pub(super) fn run(install: &Install, context: &Context) -> Result<(), Failure> {
    let home = FlinkHome::open(&install.flink_home)?;
    let jar = home.install_plugin()?;
    let (jar, version) = (jar.display().to_string(), home.version());
    let sentence = format!("the plug-in for Flink {version} is in {jar}");
    context.printer.done(&json!({"jar": jar, "flink_version": version}), &sentence);
    Ok(())
}
