//! The options of `alloc`, `run` and `requirements put` that describe the work in each slot.

use std::collections::BTreeMap;

use slotkeeper_api::capacity::devices::{DeviceAmount, DeviceRequest};
use slotkeeper_api::ids::Name;
use slotkeeper_api::units::DurationText;
use slotkeeper_api::workload::images::ImageName;
use slotkeeper_api::workload::launch::{Launch, OnDisconnect};
use slotkeeper_api::workload::launch_terms::LaunchTerms;
use slotkeeper_api::workload::setup::Setup;
use slotkeeper_api::workload::stop::StopSignal;

use crate::capacity::devices;
use crate::failure::Failure;

/// What runs in the slots.
#[derive(Debug, Clone, clap::Args)]
#[command(next_help_heading = "Process")]
pub(crate) struct LaunchOptions {
    /// Start a process in each slot with this launcher of the agent
    #[arg(long, value_name = "NAME", value_parser = Name::new)]
    pub(crate) launcher: Option<Name>,
    /// Run the process in a container of this image, such as `python:3.12`; the launcher must allow it
    #[arg(long, value_name = "IMAGE", value_parser = ImageName::normalized)]
    image: Option<String>,
    /// Pass the command to the image's ENTRYPOINT, as `docker run` does
    #[arg(long, requires = "image")]
    use_entrypoint: bool,
    /// Set a variable that the launcher allows; may be repeated
    #[arg(long, value_name = "NAME=VALUE", value_parser = variable)]
    env: Vec<(String, String)>,
    /// Devices of each slot: whole ones as in `gpu=2`, or a share of one as in `gpu=0.5`; may be repeated
    #[arg(long = "device", alias = "devices", value_name = "KIND=AMOUNT", value_delimiter = ',', value_parser = devices::wanted)]
    devices: Vec<(Name, DeviceAmount)>,
    /// Use only TaskManagers that no other job uses, and keep other jobs off them
    #[arg(long)]
    pub(crate) exclusive: bool,
    /// Revoke each slot after this time; work with a limit may backfill reserved slots
    #[arg(long, value_name = "DURATION", value_parser = DurationText::parse)]
    pub(crate) max_duration: Option<DurationText>,
    /// Keep the work this long beyond the lease of an agent that cannot reach the servers [default: the
    /// setting keep_for]
    #[arg(long, value_name = "DURATION", value_parser = DurationText::parse)]
    keep_for: Option<DurationText>,
    /// Revoke the allocation of a lost agent at once, although its work may run for `--keep-for`
    #[arg(long, requires = "keep_for")]
    replace: bool,
    /// Arguments that are appended to the launcher's command; with `any_command`, the command itself
    #[arg(last = true, value_name = "ARGS")]
    pub(crate) args: Vec<String>,
}

/// How the processes of `submit` and `run` are told to stop.
#[derive(Debug, Clone, clap::Args)]
#[command(next_help_heading = "Process")]
pub(crate) struct StopOptions {
    /// Time between SIGTERM and SIGKILL, up to the launcher's stop_grace_max [default: its stop_grace]
    #[arg(long, value_name = "DURATION", value_parser = DurationText::parse)]
    pub(crate) stop_grace: Option<DurationText>,
    /// Signal for the first process, so long before `--max-duration` and at the notice of a preemption or drain;
    /// for example `USR1@90s`
    #[arg(long, value_name = "SIGNAL@DURATION", value_parser = StopSignal::parse)]
    pub(crate) signal: Option<StopSignal>,
}

/// The environment that the processes of `submit` and `run` need.
#[derive(Debug, Clone, clap::Args)]
#[command(next_help_heading = "Process")]
pub(crate) struct SetupOptions {
    /// Shell command that fills $SLOTKEEPER_SETUP_DIR once on each machine; its `bin` is then first on PATH
    #[arg(long, value_name = "COMMAND")]
    setup: Option<String>,
    /// Run the set-up again when this file or folder of the job changes; may be repeated [default: those that
    /// the command names, requirements.txt, pyproject.toml and uv.lock]
    #[arg(long, value_name = "FILE")]
    setup_key: Vec<String>,
    /// Run the set-up again, even on machines that have its result
    #[arg(long)]
    setup_fresh: bool,
}

impl SetupOptions {
    /// `setup` is that of a batch file, if any.
    pub(crate) fn add_to(&self, setup: &mut Option<Setup>) -> Result<(), Failure> {
        if let Some(command) = &self.setup {
            setup.get_or_insert_default().run.clone_from(command);
        }

        match setup {
            Some(setup) => {
                setup.key.extend_from_slice(&self.setup_key);
                setup.fresh |= self.setup_fresh;
                Ok(())
            }
            None if self.setup_key.is_empty() && !self.setup_fresh => Ok(()),
            None => Err(Failure::usage("`--setup-key` and `--setup-fresh` need `--setup COMMAND`")),
        }
    }
}

impl LaunchOptions {
    pub(crate) fn devices(&self) -> Result<DeviceRequest, Failure> {
        devices::request(&self.devices)
    }

    pub(crate) fn on_disconnect(&self) -> Option<OnDisconnect> {
        self.keep_for.map(|keep_for| OnDisconnect::new(keep_for, self.replace))
    }

    pub(crate) fn launch(&self) -> Result<Option<Launch>, Failure> {
        let env = self.env()?;
        if self.launcher.is_none() && self.image.is_some() {
            return Err(Failure::usage("`--image` needs `--launcher NAME` here"));
        }
        if self.launcher.is_none() && !(env.is_empty() && self.args.is_empty()) {
            return Err(Failure::usage("`--env` and the arguments after `--` need `--launcher NAME`"));
        }
        Ok(self.launcher.clone().map(|launcher| Launch { launcher, args: self.args.clone(), env }))
    }

    /// The variables of the launch, which also carry its image.
    pub(crate) fn env(&self) -> Result<BTreeMap<String, String>, Failure> {
        let mut env = BTreeMap::new();
        LaunchTerms(&mut env).add_image(self.image.clone());
        LaunchTerms(&mut env).use_entrypoint(self.use_entrypoint);
        for (name, value) in &self.env {
            if env.insert(name.clone(), value.clone()).is_some() {
                return Err(Failure::usage(format!("`--env {name}` is given twice")));
            }
        }
        Ok(env)
    }
}

/// The value is taken exactly as it is given.
pub(crate) fn variable(text: &str) -> Result<(String, String), String> {
    let (name, value) =
        text.split_once('=').filter(|(name, _)| !name.is_empty()).ok_or("a variable is NAME=VALUE")?;
    Ok((name.to_owned(), value.to_owned()))
}
