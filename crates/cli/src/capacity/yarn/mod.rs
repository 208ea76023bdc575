//! `slotkeeper yarn`: checks the options, and hands them to the Java client of the ApplicationMaster.

mod java;

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Read as _;
use std::path::{Path, PathBuf};

use crate::workload::launch_options::variable;
use serde_json::{Value, json};
use slotkeeper_agent::flink::{FlinkHome, PluginBuild};
use slotkeeper_api::units::DurationText;
use slotkeeper_client::read_token;
use slotkeeper_provider::AgentOptions;

use self::java::JavaClient;
use crate::context::Context;
use crate::failure::Failure;

/// The ResourceManager stores the secret, the keytab and the variables with the application.
const INPUT_BYTES_MAX: usize = 32 << 10;
const SECRET_BYTES_MIN: usize = 16;

#[derive(Debug, clap::Subcommand)]
pub(crate) enum Yarn {
    /// Submit the ApplicationMaster with this machine's Hadoop configuration, and wait until it serves
    Start(Box<Start>),
    /// Stop the ApplicationMaster and all its workers, and remove its files from HDFS
    Stop(Application),
}

#[derive(Debug, clap::Args)]
pub(crate) struct Application {
    /// The `name` of a provider of the kind `yarn-master`
    #[arg(value_parser = dns_label)]
    name: String,
    /// Kerberos principal of the Hadoop user
    #[arg(long, value_name = "NAME", requires = "keytab")]
    principal: Option<String>,
    /// The principal's keytab
    #[arg(long, value_name = "FILE", requires = "principal")]
    keytab: Option<PathBuf>,
}

#[derive(Debug, clap::Args)]
pub(crate) struct Start {
    #[command(flatten)]
    application: Application,
    /// File with the same secret as the provider's `secret_file`
    #[arg(long, value_name = "FILE")]
    secret_file: PathBuf,
    /// File with a tenant's token, with which the ApplicationMaster tells the servers its address
    #[arg(long, value_name = "FILE")]
    master_token_file: Option<PathBuf>,
    /// YARN's queue for all containers
    #[arg(long, value_name = "QUEUE", default_value = "default")]
    queue: String,
    /// YARN's node label for all containers [default: the queue's]
    #[arg(long, value_name = "LABEL")]
    node_label: Option<String>,
    /// Let jobs run any command on the workers
    #[arg(long)]
    allow_commands: bool,
    /// Flink installation that YARN ships to the workers
    #[arg(long, value_name = "DIR")]
    flink_home: Option<PathBuf>,
    /// File for `agent --config` that YARN ships to the workers
    #[arg(long, value_name = "FILE")]
    agent_config: Option<PathBuf>,
    /// A variable of each worker's agent; may be repeated
    #[arg(long, value_name = "NAME=VALUE", value_parser = variable)]
    env: Vec<(String, String)>,
    /// The `slotkeeper` for YARN's nodes [default: this program]
    #[arg(long, value_name = "FILE")]
    program: Option<PathBuf>,
    /// Port on which the ApplicationMaster listens for the servers; 0 is any free one
    #[arg(long, value_name = "PORT", default_value_t = 0)]
    port: u16,
    /// How long YARN may take to start the ApplicationMaster, before the application is withdrawn
    #[arg(long, value_name = "DURATION", value_parser = DurationText::parse, default_value = "5m")]
    wait: DurationText,
}

fn dns_label(text: &str) -> Result<String, &'static str> {
    let is_label = (1..=63).contains(&text.len())
        && text.trim_matches('-') == text
        && text.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-'));
    is_label.then(|| text.to_owned()).ok_or("a name has 1 to 63 lower-case letters, digits and inner hyphens")
}

pub(crate) fn run(verb: &Yarn, context: &Context) -> Result<(), Failure> {
    let client = JavaClient::unpack()?;
    let (name, id, outcome) = match verb {
        Yarn::Start(start) => {
            let settings = start.settings(context, client.folder())?;
            (&start.application.name, client.run("start", &settings)?, "runs")
        }
        Yarn::Stop(application) => {
            let name = &application.name;
            context.confirm(&format!("End the ApplicationMaster `{name}`, its workers and their work?"))?;
            (name, client.run("stop", &application.settings()?)?, "has ended")
        }
    };

    let sentence = format!("the ApplicationMaster `{name}` {outcome} ({id})");
    context.printer.done(&json!({"name": name, "application_id": id}), &sentence);
    Ok(())
}

impl Application {
    fn settings(&self) -> Result<Value, Failure> {
        if let Some(keytab) = &self.keytab {
            read_small("--keytab", keytab)?;
        }
        let keytab = checked_file("--keytab", self.keytab.as_deref())?;
        Ok(json!({"name": self.name, "principal": self.principal, "keytab": keytab}))
    }
}

impl Start {
    /// The fields of `Settings.java`. Builds the Flink plug-in into `scratch`, so the nodes need no compiler.
    fn settings(&self, context: &Context, scratch: &Path) -> Result<Value, Failure> {
        let secret = read_small("--secret-file", &self.secret_file)?;
        if secret.trim_ascii().len() < SECRET_BYTES_MIN {
            return Err(Failure::usage(format!(
                "`--secret-file` must hold at least {SECRET_BYTES_MIN} bytes"
            )));
        }

        if self.master_token_file.is_some() {
            self.check_work_user()?;
        }

        let own_program = std::env::current_exe()?;
        let mut settings = self.application.settings()?;
        settings["secret"] = json!(secret.trim_ascii());
        settings["connection"] = json!(self.connection(context)?);
        settings["env"] = json!(self.worker_variables()?);
        settings["queue"] = json!(self.queue);
        settings["nodeLabel"] = json!(self.node_label);
        settings["port"] = json!(self.port);
        settings["waitMillis"] = json!(i64::try_from(self.wait.ms).unwrap_or(i64::MAX));
        settings["ownProgram"] = json!(own_program.to_string_lossy());
        settings["program"] = checked_file("--program", self.program.as_deref().or(Some(&own_program)))?;
        settings["agentConfig"] = checked_file("--agent-config", self.agent_config.as_deref())?;

        if let Some(home) = &self.flink_home {
            let launcher = FlinkHome::open(home)?.launcher(PluginBuild::Blocking, scratch, "", &[])?;
            settings["flinkHome"] = json!(launcher.env.get("FLINK_HOME"));
            settings["flinkPlugin"] = json!(launcher.env.get("SLOTKEEPER_FLINK_PLUGIN"));
        }
        Ok(settings)
    }

    /// On a cluster with tokens, the agents would refuse to start.
    fn check_work_user(&self) -> Result<(), Failure> {
        let mut variables = self.worker_variables()?;
        let paths =
            [("SLOTKEEPER_FLINK_HOME", &self.flink_home), ("SLOTKEEPER_AGENT_CONFIG", &self.agent_config)];
        for (name, path) in paths {
            variables.extend(path.iter().map(|path| (name.to_owned(), path.display().to_string())));
        }

        let variables = variables.iter().map(|(name, value)| (name.as_str(), value.as_str()));
        if AgentOptions::new([], variables).with_local_file().lack_work_user() {
            return Err(Failure::usage(
                "YARN's containers cannot switch users, so each job could read the secrets of all other jobs on \
                 these workers; to accept that, name the containers' Unix user: `--env SLOTKEEPER_WORK_USER=USER`",
            ));
        }
        Ok(())
    }

    fn worker_variables(&self) -> Result<BTreeMap<String, String>, Failure> {
        if self.env.iter().map(|(name, value)| name.len() + value.len()).sum::<usize>() > INPUT_BYTES_MAX {
            return Err(Failure::usage("the variables of `--env` are larger than 32 KiB"));
        }

        let mut variables = BTreeMap::from_iter(self.env.clone());
        if self.allow_commands {
            variables.insert("SLOTKEEPER_ALLOW_COMMANDS".to_owned(), "true".to_owned());
        }
        Ok(variables)
    }

    /// The variables with which the ApplicationMaster reaches the servers. The caller's own token stays here.
    fn connection(&self, context: &Context) -> Result<BTreeMap<&'static str, String>, Failure> {
        let credentials = context.client.credentials();
        let mut variables = BTreeMap::from([("SLOTKEEPER_SERVERS", context.servers.join(","))]);
        if let Some(authorities) = credentials.authorities() {
            variables.insert("SLOTKEEPER_TLS_CA_PEM", authorities.pem().to_owned());
        }

        if let Some(path) = &self.master_token_file {
            let token = read_token(path).map_err(|error| Failure::usage(error.to_string()))?;
            variables.insert("SLOTKEEPER_TOKEN", token.expose().to_owned());
        } else if credentials.token().is_some() {
            return Err(Failure::usage("the ApplicationMaster needs its own token in `--master-token-file`")
                .with_hint("`slotkeeper tokens create yarn --role tenant --queue QUEUE` makes one"));
        }
        Ok(variables)
    }
}

fn unusable(option: &str, path: &Path, problem: &dyn std::fmt::Display) -> Failure {
    Failure::usage(format!("`{option}`: {}: {problem}", path.display()))
}

/// The path as JSON, or null without one.
fn checked_file(option: &str, path: Option<&Path>) -> Result<Value, Failure> {
    let Some(path) = path else { return Ok(Value::Null) };
    if !path.metadata().map_err(|error| unusable(option, path, &error))?.is_file() {
        return Err(unusable(option, path, &"it is not a file"));
    }
    serde_json::to_value(path).map_err(|error| unusable(option, path, &error))
}

fn read_small(option: &str, path: &Path) -> Result<Vec<u8>, Failure> {
    let mut bytes = Vec::new();
    File::open(path)
        .and_then(|file| file.take(INPUT_BYTES_MAX as u64 + 1).read_to_end(&mut bytes))
        .map_err(|error| unusable(option, path, &error))?;
    if bytes.len() > INPUT_BYTES_MAX {
        return Err(unusable(option, path, &"it is larger than 32 KiB"));
    }
    Ok(bytes)
}
