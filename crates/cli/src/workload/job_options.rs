//! The options that `submit`, `run` and `shell` share, and their steps before they ask for slots.

use std::collections::BTreeMap;
use std::path::PathBuf;

use slotkeeper_api::capacity::devices::DeviceAmount;
use slotkeeper_api::convert::batch::check_limits;
use slotkeeper_api::framework::allocations::SlotRequest;
use slotkeeper_api::ids::{JobId, Name, QueueName};
use slotkeeper_api::units::CpuCores;
use slotkeeper_api::workload::batches::{BatchRequest, InputFile};
use slotkeeper_api::workload::job_options::{Memory, SlotOptions, SlotTerms, TimeLimit};
use slotkeeper_api::workload::launch::Launch;
use slotkeeper_api::workload::launch_terms::LaunchTerms;
use slotkeeper_api::workload::sweeps;

use super::secrets;
use super::warnings::{refuse_unless_confirmed, warn_of_other_scripts};
use crate::context::Context;
use crate::exit::Exit;
use crate::failure::Failure;

pub(crate) const LAUNCHER_HELP: &str = "Launcher of the agent [default: the one that runs any command]";

/// What each process gets.
#[derive(Debug, Clone, Default, clap::Args)]
#[command(next_help_heading = "Each task")]
pub(crate) struct JobOptions {
    /// Cores [default: the default slot, or 1 with `--mem`]
    #[arg(long, value_name = "N", allow_negative_numbers = true, value_parser = CpuCores::parse)]
    pub(crate) cpus: Option<CpuCores>,
    /// Memory, for example `8G`
    #[arg(long, value_name = "SIZE", value_parser = Memory::parse)]
    pub(crate) mem: Option<Memory>,
    /// GPUs, or below 1 a share of one
    #[arg(long, value_name = "N", allow_negative_numbers = true, value_parser = DeviceAmount::parse)]
    pub(crate) gpus: Option<DeviceAmount>,
    /// Time limit, for example `2h` or `1:30:00`; a plain number is minutes
    #[arg(long, value_name = "TIME", value_parser = TimeLimit::parse)]
    pub(crate) time: Option<TimeLimit>,
    /// Start in a copy of this folder, without `.git` and what git or `.slotkeeperignore` ignores; up
    /// to 512 MiB
    #[arg(long, value_name = "FOLDER")]
    pub(crate) dir: Option<PathBuf>,
    /// Put this file or directory into each working directory; may be repeated, up to 1 MiB together
    #[arg(long = "file", value_name = "PATH")]
    pub(crate) files: Vec<PathBuf>,
    /// Set a secret variable to the content of a file, which no colleague and no plain backup gets; may be
    /// repeated
    #[arg(long = "env-file", value_name = "NAME=PATH", value_parser = secrets::env_file)]
    pub(crate) env_files: Vec<(String, PathBuf)>,
    /// Start in this directory of the machine, as on a shared file system, or in this folder of `--dir`
    #[arg(long, value_name = "DIR")]
    pub(crate) chdir: Option<String>,
}

impl JobOptions {
    fn slot(&self) -> SlotOptions {
        SlotOptions { cpus: self.cpus, mem: self.mem, gpus: self.gpus, time: self.time }
    }

    /// Refuses a mistake before anything is uploaded.
    fn check(&self, launch: &Launch, files: &[InputFile], context: &Context) -> Result<(), Failure> {
        // A process has the limits of a batch's task.
        if self.dir.is_some() || !self.env_files.is_empty() {
            let mut task = BatchRequest::new(launch.clone());
            task.chdir.clone_from(&self.chdir);
            check_limits(&task, files).map_err(|error| Failure::usage(error.to_string()))?;
        }

        let start = self.dir.as_ref().map(|dir| dir.join(self.chdir.as_deref().unwrap_or_default()));
        let scripts = super::input_dir::scripts(launch, files, start.as_deref());
        warn_of_other_scripts(files, &scripts, context);
        sweeps::check_command(launch, &scripts).or_else(|mistake| refuse_unless_confirmed(mistake, context))
    }

    /// Adds these options and `launch` to a request for slots. Also returns the input files that it lacks.
    pub(crate) async fn complete(
        &self,
        mut request: SlotRequest,
        launch: Launch,
        (queue, job): (Option<&QueueName>, Option<&JobId>),
        context: &Context,
    ) -> Result<(SlotRequest, Vec<InputFile>), Failure> {
        let env_files = secrets::by_name(&self.env_files)?;
        let secret_files = secrets::local_paths(env_files.values());
        secrets::check_not_among(&secret_files, &self.files)?;
        let local_secrets = secrets::read_all(&env_files, context)?;

        let mut files = super::input_files::read(&self.files, context.client.credentials())?;
        let counts_gpus = self.gpus.is_some() && context.client.launchers(queue).await?.counts_gpus;
        let SlotRequest { profile, devices, max_duration, .. } = &mut request;
        let added = self.slot().add_to(SlotTerms { profile, devices, max_duration }, counts_gpus);
        added.map_err(|(option, problem)| Failure::usage(format!("`--{option}`: {problem}")))?;
        self.check(&launch, &files, context)?;

        if let Some(folder) = &self.dir {
            request.dir_id = super::input_dir::send(
                folder,
                (&secret_files, None),
                (&launch, &mut files),
                (queue, None),
                context,
            )
            .await?;
        } else if self.chdir.is_none() {
            super::input_dir::hint_if_forgotten(&launch, &files, context.printer);
        }
        request.env_files = secrets::upload(&local_secrets, queue, job, context).await?;
        request.chdir.clone_from(&self.chdir);
        request.launch = Some(launch);
        Ok((request, files))
    }
}

/// A process whose launcher may still have to be found.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Command {
    pub(crate) launcher: Option<Name>,
    pub(crate) words: Vec<String>,
    pub(crate) env: BTreeMap<String, String>,
}

impl Command {
    /// Without a named launcher it has a placeholder, which the server or [`command_launcher`] replaces.
    pub(crate) fn launch(self) -> Result<Launch, Failure> {
        let Self { launcher, words, env } = self;
        if let Some(launcher) = launcher {
            return Ok(Launch { launcher, args: words, env });
        }
        if words.is_empty() && LaunchTerms(&env).image().is_none() {
            return Err(Failure::usage("the job needs a command after `--`, or `--launcher NAME`")
                .with_hint("`submit -f FILE` reads a job from a file, whereas `--file` uploads a file"));
        }
        // A program's path may have a space in it.
        if let [program] = words.as_slice()
            && program.contains(char::is_whitespace)
            && !std::path::Path::new(program).exists()
        {
            let hint = "give each word as an argument of its own, or write `-- sh -c 'COMMAND'`";
            return Err(Failure::usage("the command runs without a shell, and this one is a single word")
                .with_hint(hint));
        }
        Ok(Launch { launcher: placeholder_launcher(), args: words, env })
    }
}

pub(crate) fn placeholder_launcher() -> Name {
    Name::new(slotkeeper_api::workload::launchers::COMMAND_LAUNCHER).expect("the name is valid")
}

pub(crate) async fn command_launcher(queue: Option<&QueueName>, context: &Context) -> Result<Name, Failure> {
    context.client.launchers(queue).await?.command_launcher().map_err(|problem| {
        Failure::new(Exit::Refused, problem)
            .with_hint("`slotkeeper launchers` lists those for `--launcher NAME`")
    })
}
