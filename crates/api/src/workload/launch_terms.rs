//! The options of launched work that travel as variables of its launch.
//!
//! Their names and values are stored formats, which `docs/design/agent.md` lists.

use std::collections::BTreeMap;

use slotkeeper_state::InputSource;

use super::launch::Launch;
use super::secrets::{StoredSecret, StoredSecrets};
use super::services::{HealthCheck, Port};
use super::setup::Setup;
use super::stop::StopSignal;
use super::tables::StoredTable;
use super::work_files::WorkFiles;
use crate::units::DurationText;

pub(crate) const RESERVED_PREFIX: &str = slotkeeper_state::Launch::RESERVED_PREFIX;

const IMAGE: &str = slotkeeper_state::Launch::IMAGE;
/// No release lets a job set a name with `=`.
const USER: &str = "slotkeeper:as=owner";
const FILES: &str = slotkeeper_state::Launch::FILES;
const ENTRYPOINT: &str = "slotkeeper:entrypoint";
const REQUIRES_RESULTS: &str = slotkeeper_state::Launch::REQUIRES_RESULTS;
const TABLE: &str = slotkeeper_state::Launch::TABLE;
const RETRY_DIR: &str = slotkeeper_state::Launch::RETRY_DIR;
const INPUT_FROM: &str = slotkeeper_state::Launch::INPUT_FROM;
const INPUT_FOLDERS: &str = slotkeeper_state::Launch::INPUT_FOLDERS;
const PARTIAL_INPUTS: &str = slotkeeper_state::Launch::PARTIAL_INPUTS;
const SECRET_PREFIX: &str = slotkeeper_state::Launch::SECRET_PREFIX;
const PORT: &str = slotkeeper_state::Launch::PORT;
const HEALTH: &str = slotkeeper_state::Launch::HEALTH;
const SETUP: &str = slotkeeper_state::Launch::SETUP;
pub const MISSING_INPUT: &str = slotkeeper_state::Launch::MISSING_INPUT;
const STOP_GRACE: &str = slotkeeper_state::Launch::STOP_GRACE_MS;
const STOP_SIGNAL: &str = "SLOTKEEPER_STOP_SIGNAL";
const WANTS_TOKEN: &str = "SLOTKEEPER_WANTS_TOKEN";
const ON_FIRST_USE: &str = "on-first-use";
/// The terms that the launched process does not get.
const RESERVED: [&str; 13] = [
    FILES,
    IMAGE,
    USER,
    ENTRYPOINT,
    REQUIRES_RESULTS,
    TABLE,
    RETRY_DIR,
    INPUT_FROM,
    INPUT_FOLDERS,
    PARTIAL_INPUTS,
    PORT,
    HEALTH,
    SETUP,
];

type Variables = BTreeMap<String, String>;

/// Reads the terms in the variables of a launch. With a mutable reference, it also writes them.
pub struct LaunchTerms<V>(pub V);

/// The launch names its files in a form that this release cannot read.
#[derive(Debug, thiserror::Error)]
#[error("the variable `{FILES}` cannot be read: {0}")]
pub struct UnreadableFiles(serde_json::Error);

impl<'a> LaunchTerms<&'a Variables> {
    pub fn image(&self) -> Option<&'a str> {
        self.0.get(IMAGE).map(String::as_str)
    }

    /// The Unix user for a launcher with `as_owner`.
    pub fn user(&self) -> Option<&'a str> {
        self.0.get(USER).map(String::as_str)
    }

    pub fn files(&self) -> Result<WorkFiles, UnreadableFiles> {
        let mut files = self.submitted_files()?;
        if let Some(dir) = self.0.get(RETRY_DIR) {
            files.dir = serde_json::from_str(dir).map_err(UnreadableFiles)?;
        }
        Ok(files)
    }

    /// Whether a retry has given a folder to work that had none. Its files then replace those of `--file`.
    pub fn dir_replaces_files(&self) -> bool {
        self.0.contains_key(RETRY_DIR) && self.submitted_files().is_ok_and(|files| files.dir.is_none())
    }

    pub fn has_table(&self) -> bool {
        self.0.contains_key(TABLE)
    }

    pub fn table(&self) -> Option<StoredTable> {
        serde_json::from_str(self.0.get(TABLE)?).ok()
    }

    pub fn input_sources(&self) -> Vec<InputSource> {
        InputSource::all_in(self.0).collect()
    }

    /// The folder in `inputs` that has the results of `job`.
    pub fn input_folder<'j>(&self, job: &'j str) -> &'j str
    where
        'a: 'j,
    {
        let mut named = self.0.get(INPUT_FOLDERS).into_iter().flat_map(|list| list.split(','));
        named.find_map(|item| item.strip_prefix(job)?.strip_prefix('=')).unwrap_or(job)
    }

    /// Tasks with the same version may share the results that they fetch. `None` if those can be partial.
    pub fn shared_input_version(&self) -> Option<&'a str> {
        match self.0.get(PARTIAL_INPUTS) {
            None => Some(""),
            Some(value) => value.strip_prefix(slotkeeper_state::Launch::INPUT_VERSION_PREFIX),
        }
    }

    pub fn health_check(&self) -> Option<HealthCheck> {
        serde_json::from_str(self.0.get(HEALTH)?).ok()
    }

    pub fn setup(&self) -> Option<Setup> {
        serde_json::from_str(self.0.get(SETUP)?).ok()
    }

    pub fn has_secrets(&self) -> bool {
        self.0.keys().any(|name| name.starts_with(SECRET_PREFIX))
    }

    pub fn secrets(&self) -> StoredSecrets {
        let secrets = self.0.iter().filter_map(|(name, secret)| {
            Some((name.strip_prefix(SECRET_PREFIX)?.to_owned(), serde_json::from_str(secret).ok()?))
        });
        secrets.collect()
    }

    /// The variables with values that the job has given.
    pub fn plain_variables(&self) -> impl Iterator<Item = (&'a String, &'a String)> + use<'a> {
        self.0.iter().filter(|(name, _)| !name.starts_with(RESERVED_PREFIX) && !is_always_allowed(name))
    }

    fn submitted_files(&self) -> Result<WorkFiles, UnreadableFiles> {
        parse_files(self.0.get(FILES).map(String::as_str))
    }

    /// A job may set this variable itself. Any text but a number is then an ordinary variable, as it is for
    /// the state machine.
    pub fn stop_grace(&self) -> Option<DurationText> {
        self.0.get(STOP_GRACE)?.parse().ok().map(|ms| DurationText { ms })
    }

    /// A job may set this variable itself. Any text but a signal is then an ordinary variable.
    pub fn stop_signal(&self) -> Option<StopSignal> {
        StopSignal::parse(self.0.get(STOP_SIGNAL)?).ok()
    }

    /// Whether a launcher with `any_command` should give the process a token and the agent's servers.
    pub fn wants_token(&self) -> bool {
        self.0.contains_key(WANTS_TOKEN)
    }

    /// Whether the cluster stores that token only at its first use.
    pub fn defers_token(&self) -> bool {
        self.0.get(WANTS_TOKEN).is_some_and(|value| value == ON_FIRST_USE)
    }

    pub fn uses_entrypoint(&self) -> bool {
        self.0.contains_key(ENTRYPOINT)
    }

    /// Whether it has a variable that only servers may set.
    pub(crate) fn has_reserved_variable(&self) -> bool {
        self.0.keys().any(|name| name.starts_with(RESERVED_PREFIX) && name != IMAGE && name != ENTRYPOINT)
    }
}

impl LaunchTerms<&mut Variables> {
    /// `None` changes nothing.
    pub fn add_image(self, image: Option<String>) {
        if let Some(image) = image {
            self.0.insert(IMAGE.to_owned(), image);
        }
    }

    /// `false` changes nothing.
    pub fn use_entrypoint(self, is_used: bool) {
        if is_used {
            self.0.insert(ENTRYPOINT.to_owned(), "1".to_owned());
        }
    }

    pub fn set_user(self, user: &str) {
        self.0.insert(USER.to_owned(), user.to_owned());
    }

    pub fn set_files(self, files: &WorkFiles) {
        self.0.insert(FILES.to_owned(), serde_json::to_string(files).expect("paths are plain data"));
        if !files.required.is_empty() {
            self.0.insert(REQUIRES_RESULTS.to_owned(), "1".to_owned());
        }
    }

    pub(crate) fn set_task_inputs(self, table: Option<&StoredTable>, sources: &[InputSource]) {
        if let Some(table) = table {
            self.0.insert(TABLE.to_owned(), serde_json::json!(table).to_string());
        }
        if !sources.is_empty() {
            let sources: Vec<_> = sources.iter().map(ToString::to_string).collect();
            self.0.insert(INPUT_FROM.to_owned(), sources.join(","));
        }
    }

    /// Replaces each job whose results the launch reads by its `shown` id.
    pub fn hide_input_sources(self, shown: &dyn Fn(&slotkeeper_state::JobId) -> slotkeeper_state::JobId) {
        let mut sources: Vec<_> = InputSource::all_in(self.0).collect();
        for source in &mut sources {
            let id = shown(&source.job);
            if id != source.job {
                // The folders have the names of the stages.
                self.0.remove(INPUT_FOLDERS);
                source.job = id;
            }
        }
        self.set_task_inputs(None, &sources);
    }

    /// Replaces the queue of each folder and secret, unless it `is_known`. `schedules set` stores those of
    /// all stages in the queue of the first.
    pub fn hide_queues(self, is_known: &dyn Fn(&slotkeeper_state::QueueName) -> bool) {
        const MEMBER: &str = r#""queue":""#;
        let has_stored_dirs =
            |name: &str| [FILES, TABLE, RETRY_DIR].contains(&name) || name.starts_with(SECRET_PREFIX);

        for (_, json) in self.0.iter_mut().filter(|(name, _)| has_stored_dirs(name)) {
            let queue = json.split_once(MEMBER).and_then(|(_, rest)| rest.split_once('"')?.0.parse().ok());
            if let Some(queue) = queue.filter(|queue| !is_known(queue)) {
                *json = json.replace(
                    &format!("{MEMBER}{queue}"),
                    &format!("{MEMBER}{}", crate::access::hidden::QUEUE),
                );
            }
        }
    }

    pub(crate) fn set_port_and_check(self, port: Option<Port>, check: Option<&HealthCheck>) {
        let number = port.map(|port| match port {
            Port::Auto => slotkeeper_state::Launch::ANY_PORT,
            Port::Fixed(number) => number,
        });
        self.0.extend(number.map(|number| (PORT.to_owned(), number.to_string())));
        self.0.extend(check.map(|check| (HEALTH.to_owned(), serde_json::json!(check).to_string())));
    }

    pub(crate) fn set_setup(self, setup: &Setup) {
        self.0.insert(SETUP.to_owned(), serde_json::json!(setup).to_string());
    }

    pub(crate) fn allow_partial_inputs(self) {
        self.0.insert(PARTIAL_INPUTS.to_owned(), "1".to_owned());
    }

    /// It replaces a plain variable with this name.
    pub fn set_secret(self, name: &str, secret: &StoredSecret) {
        self.0.remove(name);
        self.0.insert(format!("{SECRET_PREFIX}{name}"), serde_json::json!(secret).to_string());
    }

    pub(crate) fn set_stop_grace(self, grace: DurationText) {
        self.0.insert(STOP_GRACE.to_owned(), grace.ms.to_string());
    }

    pub(crate) fn set_stop_signal(self, signal: &StopSignal) {
        self.0.insert(STOP_SIGNAL.to_owned(), signal.to_string());
    }

    pub fn request_deferred_token(self) {
        self.0.insert(WANTS_TOKEN.to_owned(), ON_FIRST_USE.to_owned());
    }

    pub fn request_token(self) {
        self.0.insert(WANTS_TOKEN.to_owned(), "1".to_owned());
    }

    /// Removes the files and returns them. An unreadable variable stays.
    pub(crate) fn take_files(self) -> Result<WorkFiles, UnreadableFiles> {
        let files = LaunchTerms(&*self.0).files()?;
        for name in [FILES, REQUIRES_RESULTS, TABLE, INPUT_FROM, INPUT_FOLDERS, PARTIAL_INPUTS] {
            self.0.remove(name);
        }
        self.0.retain(|name, _| !name.starts_with(SECRET_PREFIX));
        Ok(files)
    }

    /// Removes the terms that the launched process does not get.
    pub fn remove_reserved(self) {
        self.0.retain(|name, _| !RESERVED.contains(&name.as_str()) && !name.starts_with(SECRET_PREFIX));
    }
}

/// Whether every launcher takes the variable, whatever its `env_allowed` says.
pub(crate) fn is_always_allowed(variable: &str) -> bool {
    [STOP_GRACE, STOP_SIGNAL].contains(&variable) || RESERVED.contains(&variable)
}

/// The name under which the process gets a variable of its launch.
pub(crate) fn name_in_process(variable: &str) -> &str {
    variable.strip_prefix(SECRET_PREFIX).unwrap_or(variable)
}

pub fn is_token_request(variable: &str) -> bool {
    variable == WANTS_TOKEN
}

impl Launch {
    pub fn terms(&self) -> LaunchTerms<&Variables> {
        LaunchTerms(&self.env)
    }

    pub fn terms_mut(&mut self) -> LaunchTerms<&mut Variables> {
        LaunchTerms(&mut self.env)
    }
}

/// The files with which an allocation, as the API shows it, was submitted.
pub fn submitted_files(allocation: &serde_json::Value) -> Result<WorkFiles, UnreadableFiles> {
    parse_files(allocation["launch"]["env"][FILES].as_str())
}

fn parse_files(text: Option<&str>) -> Result<WorkFiles, UnreadableFiles> {
    text.map_or(Ok(WorkFiles::default()), |text| serde_json::from_str(text).map_err(UnreadableFiles))
}

/// Whether an allocation, as the API shows it, succeeds only with its results in the store.
pub fn requires_results(allocation: &serde_json::Value) -> bool {
    allocation["launch"]["env"].get(REQUIRES_RESULTS).is_some()
}

#[cfg(test)]
mod tests {
    use slotkeeper_state::LauncherRule;

    use super::*;

    fn launch() -> Launch {
        Launch {
            launcher: slotkeeper_state::Name::new("any").unwrap(),
            args: vec!["true".to_owned()],
            env: Variables::new(),
        }
    }

    #[test]
    fn the_terms_have_the_variables_of_release_0_4() {
        let files = WorkFiles { results: vec!["*.csv".to_owned()], ..WorkFiles::default() };
        let signal = StopSignal::parse("USR1@5s").unwrap();
        let mut launch = launch();
        launch.terms_mut().add_image(Some("a.example/b:1".to_owned()));
        launch.terms_mut().set_user("ada");
        launch.terms_mut().set_files(&files);
        launch.terms_mut().set_stop_grace(DurationText { ms: 1500 });
        launch.terms_mut().set_stop_signal(&signal);
        launch.terms_mut().request_token();

        let released = serde_json::json!({
            "slotkeeper:image": "a.example/b:1",
            "slotkeeper:as=owner": "ada",
            "slotkeeper:files": r#"{"results":["*.csv"]}"#,
            "SLOTKEEPER_STOP_GRACE_MS": "1500",
            "SLOTKEEPER_STOP_SIGNAL": "USR1@5s",
            "SLOTKEEPER_WANTS_TOKEN": "1",
        });
        assert_eq!(serde_json::json!(launch.env), released);

        let terms = launch.terms();
        assert_eq!((terms.image(), terms.user()), (Some("a.example/b:1"), Some("ada")));
        assert_eq!((terms.files().unwrap(), terms.wants_token()), (files, true));
        assert_eq!((terms.stop_grace().unwrap().ms, terms.stop_signal()), (1500, Some(signal)));
    }

    #[test]
    fn work_with_unreadable_files_is_refused_and_not_run_without_them() {
        let rule = LauncherRule { any_command: true, takes_paths: true, ..LauncherRule::default() };
        let mut launch = launch();
        assert_eq!(launch.refusal_by(&rule), None);

        launch.env.insert(FILES.to_owned(), r#"{"results": 1}"#.to_owned());
        assert!(launch.refusal_by(&rule).unwrap().contains("`slotkeeper:files` cannot be read"));
    }
}
