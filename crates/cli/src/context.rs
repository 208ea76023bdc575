//! Context of every subcommand: the client, the printer and the global options.

use std::path::PathBuf;
use std::time::Duration;

use slotkeeper_api::cluster::Cluster;
use slotkeeper_api::ids::IdempotencyKey;
use slotkeeper_api::units::DurationText;
use slotkeeper_base::clock::{Clock as _, SystemClock};
use slotkeeper_client::access::contexts::Contexts;
use slotkeeper_client::access::saved::SavedCluster;
use slotkeeper_client::dev::default_servers;
use slotkeeper_client::{Client, ClientDeps, ClientError, ClientOptions, Credentials};

use crate::failure::Failure;
use crate::output::printer::{Output, Printer};

/// The options of all verbs.
#[derive(Debug, Clone, clap::Args)]
#[command(next_help_heading = "Global options")]
pub(crate) struct GlobalOptions {
    /// Server addresses, as HOST:PORT, http://HOST:PORT or https://HOST:PORT; with a token, HOST:PORT beyond
    /// loopback means https [default: those of the context or of `dev`, or 127.0.0.1:7400]
    #[arg(long, global = true, env = "SLOTKEEPER_SERVERS", value_name = "SERVER,...", value_delimiter = ',')]
    pub(crate) servers: Vec<String>,
    /// Output format
    #[arg(long, short, global = true, env = "SLOTKEEPER_OUTPUT", value_enum, default_value_t = Output::Table)]
    pub(crate) output: Output,
    /// Time limit of a request, including retries [default: 10s]
    #[arg(
        long,
        global = true,
        env = "SLOTKEEPER_TIMEOUT",
        value_name = "DURATION",
        value_parser = patience
    )]
    pub(crate) timeout: Option<DurationText>,
    /// File with the token; SLOTKEEPER_TOKEN may hold the token itself
    #[arg(long, global = true, env = "SLOTKEEPER_TOKEN_FILE", value_name = "FILE")]
    pub(crate) token_file: Option<PathBuf>,
    /// The servers' CAs, as PEM; with it, an address without a scheme means https [default: the system's]
    #[arg(long, global = true, env = "SLOTKEEPER_TLS_CA", value_name = "FILE")]
    pub(crate) tls_ca: Option<PathBuf>,
    /// Skip confirmation prompts
    #[arg(long, short, global = true)]
    pub(crate) yes: bool,
    /// Idempotency key, to retry a write whose outcome is unknown
    #[arg(long, global = true, value_name = "KEY", value_parser = idempotency_key)]
    pub(crate) idempotency_key: Option<String>,
}

fn patience(text: &str) -> Result<DurationText, String> {
    let patience = DurationText::parse(text)?;
    if patience.ms == 0 { Err("the timeout must be greater than zero".to_owned()) } else { Ok(patience) }
}

fn idempotency_key(text: &str) -> Result<String, String> {
    let key = IdempotencyKey::from_header(text).ok_or("a key has 1 to 128 visible ASCII characters")?;
    Ok(key.as_str().to_owned())
}

/// What every verb gets.
#[derive(Debug, Clone)]
pub(crate) struct Context {
    pub(crate) client: Client,
    pub(crate) printer: Printer,
    pub(crate) yes: bool,
    pub(crate) idempotency_key: Option<String>,
    pub(crate) servers: Vec<String>,
    /// Those of `--servers` or SLOTKEEPER_SERVERS, as they were typed.
    pub(crate) named_servers: Vec<String>,
    /// How long a request may take over all its tries.
    pub(crate) deadline: Duration,
    /// The deadline, if the user has set it.
    pub(crate) timeout: Option<DurationText>,
    /// Where the servers and the CA come from, unless they are named.
    pub(crate) saved: Option<SavedCluster>,
}

impl Context {
    /// As [`Self::new`], for a person: without named servers, the current context applies.
    pub(crate) fn of_person(options: GlobalOptions) -> Result<Self, Failure> {
        let saved = if options.servers.is_empty() { Contexts::current() } else { Ok(None) };
        let saved = saved.map_err(|error| Failure::usage(error.to_string()))?;
        let named_ca = options.tls_ca.clone();
        let context = Self::new(options)?;
        if named_ca
            .zip(saved.as_ref())
            .is_some_and(|(named, saved)| std::fs::read(named).ok() != std::fs::read(saved.ca_file()).ok())
        {
            context.printer.talk(
                "warning: the context has its own CA; `--tls-ca` applies only together with `--servers`",
            );
        }
        match saved {
            Some(saved) => context.of_saved(saved, context.client.credentials().clone()),
            None => Ok(context),
        }
    }

    /// This context for the cluster in `saved`. A token in `given` replaces the saved one.
    pub(crate) fn of_saved(&self, saved: SavedCluster, given: Credentials) -> Result<Self, Failure> {
        let unusable = |error: slotkeeper_client::CredentialsError| Failure::usage(error.to_string());
        let credentials = saved.credentials(given).map_err(unusable)?;
        let servers: Vec<_> =
            saved.servers().map_err(unusable)?.iter().map(|server| credentials.with_scheme(server)).collect();
        let mut client = client_of(servers.clone(), self.deadline, credentials)?;
        saved.start_at_preferred(&client);
        if let Some(key) = &self.idempotency_key {
            client = client.with_idempotency_key(key);
        }
        Ok(Self { client, servers, saved: Some(saved), ..self.clone() })
    }

    /// # Errors
    /// If a server's address is invalid.
    pub(crate) fn new(mut options: GlobalOptions) -> Result<Self, Failure> {
        let named_servers = options.servers.clone();
        if options.servers.is_empty() {
            options.servers = default_servers();
        }
        let deadline = Duration::from_millis(options.timeout.map_or(10_000, |timeout| timeout.ms));
        let credentials =
            Credentials::from_files_or_env(options.token_file.as_deref(), options.tls_ca.as_deref())
                .map_err(|error| Failure::usage(error.to_string()))?;
        let servers: Vec<String> =
            options.servers.iter().map(|server| credentials.with_scheme(server)).collect();
        let mut client = client_of(servers.clone(), deadline, credentials)?;
        if let Some(key) = &options.idempotency_key {
            client = client.with_idempotency_key(key);
        }
        let (printer, yes) = (Printer::new(options.output), options.yes);
        Ok(Self {
            client,
            printer,
            yes,
            idempotency_key: options.idempotency_key,
            servers,
            deadline,
            timeout: options.timeout,
            saved: None,
            named_servers,
        })
    }

    pub(crate) fn for_agent(&self) -> Self {
        Self { client: self.client.for_agent(), ..self.clone() }
    }

    /// A client of other servers, with the same credentials and without the idempotency key.
    pub(crate) fn client_of(&self, servers: Vec<String>) -> Result<Client, Failure> {
        client_of(servers, self.deadline, self.client.credentials().clone())
    }
}

/// The timeout of a stale read from one server.
const STALE_LIMIT: Duration = Duration::from_secs(1);

impl Context {
    /// Reads from all servers in parallel when no leader answers, and returns the best-informed response. A
    /// server that waits to join knows no members yet.
    pub(crate) async fn stale<T>(
        &self,
        ask: impl AsyncFn(Client) -> Result<T, ClientError>,
        cluster_of: impl Fn(&T) -> &Cluster,
    ) -> Option<T> {
        let alone = |server: &String| self.client_of(vec![server.clone()]).ok();
        let clients = self.servers.iter().filter_map(alone);
        let asked =
            clients.map(|client| ask(client.with_limits(STALE_LIMIT, STALE_LIMIT).with_stale_reads()));
        let answers = futures::future::join_all(asked).await.into_iter().flatten();
        answers.max_by_key(|answer| {
            cluster_of(answer).members.iter().filter_map(|member| member.applied_index).max()
        })
    }
}

/// A client of these servers.
///
/// # Errors
/// If an address is invalid.
pub(crate) fn client_of(
    servers: Vec<String>,
    deadline: Duration,
    credentials: Credentials,
) -> Result<Client, Failure> {
    let options = ClientOptions::new(servers).with_deadline(deadline);
    Client::with_credentials(options, system_deps(), credentials).map_err(|error| {
        Failure::usage(error.to_string()).with_hint("for example `--servers 127.0.0.1:7400`")
    })
}

/// The clock and the randomness of this process.
pub(crate) fn system_deps() -> ClientDeps {
    ClientDeps::new(|| SystemClock.now(), rand::random)
}
