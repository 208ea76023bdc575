//! Validation of what a request or requirement asks of a slot beside its size.

use std::sync::Arc;

use slotkeeper_state::{InputSource, WorkSpec, limits};

use super::{InvalidField, check_count, devices};
use crate::capacity::devices::DeviceRequest;
use crate::framework::requirements::Migrate;
use crate::units::DurationText;
use crate::workload::images::ImageName;
use crate::workload::launch::{Launch, OnDisconnect};
use crate::workload::launch_terms::RESERVED_PREFIX;
use crate::workload::secrets::StoredSecrets;
use crate::workload::services::{HealthCheck, Port};
use crate::workload::setup::Setup;
use crate::workload::stop::StopSignal;
use crate::workload::tables::StoredTable;
use crate::workload::work_files::WorkFiles;

/// A job's `stop_grace`.
const STOP_GRACE_MAX_MS: u64 = 86_400_000;

/// The members that requests and requirements share.
#[derive(Default)]
pub(super) struct Terms {
    pub(super) launch: Option<Launch>,
    pub(super) exclusive: bool,
    pub(super) max_duration: Option<DurationText>,
    pub(super) devices: DeviceRequest,
    pub(super) on_disconnect: Option<OnDisconnect>,
    pub(super) migrate: Option<Migrate>,
    pub(super) ranks: bool,
    pub(super) files_id: Option<String>,
    pub(super) stop_grace: Option<DurationText>,
    pub(super) signal: Option<StopSignal>,
    pub(super) work_files: WorkFiles,
    pub(super) image: Option<String>,
    pub(super) use_entrypoint: bool,
    pub(super) table: Option<StoredTable>,
    pub(super) input_sources: Vec<InputSource>,
    pub(super) has_partial_inputs: bool,
    pub(super) secrets: StoredSecrets,
    pub(super) port: Option<Port>,
    pub(super) health: Option<HealthCheck>,
    pub(super) setup: Option<Setup>,
}

impl Terms {
    /// Writes the grace and the signal into the launch, which is how they reach the agent.
    fn add_stop_variables(&mut self) -> Result<(), InvalidField> {
        if self.stop_grace.is_none() && self.signal.is_none() {
            return Ok(());
        }
        let Some(launch) = &mut self.launch else {
            return Err(InvalidField::new("launch", "only a launched process has `stop_grace` and `signal`"));
        };
        if let Some(grace) = self.stop_grace {
            if grace.ms > STOP_GRACE_MAX_MS {
                return Err(InvalidField::new("stop_grace", "at most 24h"));
            }
            launch.terms_mut().set_stop_grace(grace);
        }
        if let Some(signal) = &self.signal {
            if self.max_duration.is_some_and(|limit| signal.lead.ms >= limit.ms) {
                let problem =
                    format!("it would come {} before the time limit, which is before the start", signal.lead);
                return Err(InvalidField::new("signal", problem));
            }
            launch.terms_mut().set_stop_signal(signal);
        }
        Ok(())
    }

    fn add_files_variable(&mut self, within: &str) -> Result<(), InvalidField> {
        if self.launch.as_ref().is_some_and(|launch| launch.terms().has_reserved_variable()) {
            let problem = format!("only servers set a variable that begins with `{RESERVED_PREFIX}`");
            return Err(InvalidField::new(format!("{within}launch.env"), problem));
        }
        if self.work_files == WorkFiles::default() {
            return Ok(());
        }
        let has_image = self.launch.as_ref().is_some_and(|launch| launch.terms().image().is_some());
        self.work_files
            .check(self.files_id.is_some() || !self.input_sources.is_empty(), has_image)
            .map_err(|(field, problem)| InvalidField::new(field, problem))?;
        let Some(launch) = &mut self.launch else {
            return Err(InvalidField::new("launch", "only a launched process has a working directory"));
        };
        launch.terms_mut().set_files(&self.work_files);
        Ok(())
    }

    /// A launch from an answer has the variable already, and can be sent again.
    fn add_image_variable(&mut self, within: &str) -> Result<(), InvalidField> {
        let refuse = |problem: &str| InvalidField::new(format!("{within}image"), problem);
        let Some(image) = self.image.as_deref().or_else(|| self.launch.as_ref()?.terms().image()) else {
            return if self.use_entrypoint { Err(refuse("`use_entrypoint` needs one")) } else { Ok(()) };
        };
        let image = ImageName::normalized(image).map_err(|problem| refuse(&problem))?;
        let launch = self.launch.as_mut().ok_or_else(|| refuse("only a launched process has an image"))?;
        launch.terms_mut().add_image(Some(image));
        launch.terms_mut().use_entrypoint(self.use_entrypoint);
        Ok(())
    }

    fn add_input_variables(&mut self) -> Result<(), InvalidField> {
        let Some(launch) = &mut self.launch else {
            let no_process = InvalidField::new("env_files", "only a launched process has variables");
            return if self.secrets.is_empty() { Ok(()) } else { Err(no_process) };
        };
        launch.terms_mut().set_task_inputs(self.table.as_ref(), &self.input_sources);
        launch.terms_mut().set_port_and_check(self.port, self.health.as_ref());
        if self.has_partial_inputs {
            launch.terms_mut().allow_partial_inputs();
        }

        for (name, secret) in &self.secrets {
            if launch.env.contains_key(name) {
                return Err(InvalidField::new(
                    "env_files",
                    format!("`env` has `{name}` too; give only one of them"),
                ));
            }
            launch.terms_mut().set_secret(name, secret);
        }
        Ok(())
    }

    fn add_setup_variable(&mut self) -> Result<(), InvalidField> {
        let Some(setup) = &self.setup else { return Ok(()) };
        setup.check().map_err(|problem| InvalidField::new("setup", problem.to_string()))?;

        let no_process = || InvalidField::new("setup", "only a launched process has a set-up");
        self.launch.as_mut().ok_or_else(no_process)?.terms_mut().set_setup(setup);
        Ok(())
    }

    /// `within` is the path of their object.
    pub(super) fn checked(mut self, within: &str) -> Result<Option<Arc<WorkSpec>>, InvalidField> {
        self.add_stop_variables()?;
        self.add_image_variable(within)?;
        self.add_files_variable(within)?;
        self.add_input_variables()?;
        self.add_setup_variable()?;
        let launch = self.launch.map(|launch| checked_launch(within, launch)).transpose()?;
        // A requirement is granted again when its allocation ends, so a shorter time would fill the log.
        if self.max_duration.is_some_and(|duration| duration.ms < 100) {
            return Err(InvalidField::new(format!("{within}max_duration"), "at least 100ms"));
        }
        if self.on_disconnect.is_some_and(|terms| terms.keep_for.ms > limits::KEEP_FOR_MAX_MS) {
            return Err(InvalidField::new(format!("{within}on_disconnect.keep_for"), "at most 30 days"));
        }
        let files =
            self.files_id.map(|text| hex::FromHex::from_hex(text).map(slotkeeper_state::FilesId)).transpose();
        let files = files.map_err(|_| {
            InvalidField::new("files_id", "it is the answer to an upload: 64 hexadecimal digits")
        })?;
        if files.is_some() && launch.is_none() {
            return Err(InvalidField::new("files_id", "only work with `launch` has a working directory"));
        }
        let work = WorkSpec {
            files,
            is_ranked: self.ranks,
            launch,
            exclusive: self.exclusive,
            migrate: self.migrate.map(|terms| slotkeeper_state::Migrate {
                max_parallel: terms.max_parallel,
                ready_after_ms: terms.ready_after.ms,
            }),
            devices: devices::demand(within, self.devices)?,
            max_duration_ms: self.max_duration.map(|duration| duration.ms),
            on_disconnect: self.on_disconnect.map(|terms| slotkeeper_state::OnDisconnect {
                keep_for_ms: terms.keep_for.ms,
                replace: terms.replace,
            }),
        };
        Ok((work != WorkSpec::default()).then(|| Arc::new(work)))
    }
}

fn checked_launch(
    within: &str,
    Launch { launcher, args, env }: Launch,
) -> Result<slotkeeper_state::Launch, InvalidField> {
    let launch = slotkeeper_state::Launch { launcher, args, env };
    check_count(format_args!("{within}launch.args"), launch.args.len(), limits::LAUNCH_ITEMS_MAX)?;
    check_count(format_args!("{within}launch.env"), launch.env.len(), limits::LAUNCH_ITEMS_MAX)?;
    let refuse =
        |field: &str, problem: String| Err(InvalidField::new(format!("{within}launch{field}"), problem));
    if launch.bytes() > limits::LAUNCH_BYTES_MAX {
        let (bytes, max) = (launch.bytes(), limits::LAUNCH_BYTES_MAX);
        return refuse("", format!("it has {bytes} bytes; at most {max} are allowed"));
    }
    if launch.args.iter().chain(launch.env.values()).any(|text| text.contains('\0')) {
        return refuse("", "a process can not be given a NUL character".to_owned());
    }
    if let Some(name) = launch.env.keys().find(|name| name.is_empty() || name.contains(['=', '\0'])) {
        let name: String = name.chars().take(100).collect();
        return refuse(".env", format!("{name:?} is not the name of a variable"));
    }
    Ok(launch)
}
