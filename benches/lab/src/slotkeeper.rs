//! Slotkeeper servers on loopback, driven by `slotkeeper bench`.
//!
//! They run with full durability, and only documented commands are used.

use std::error::Error;
use std::path::{Path, PathBuf};
use std::process::{Output, Stdio};
use std::time::{Duration, Instant};

use serde_json::Value;
use tempfile::TempDir;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;
use tokio::process::{Child, Command};

use crate::certificates::Certificates;
use crate::figures::Figures;
use crate::processes::{Process, free_port, output_of, secret};

type Failed = Box<dyn Error>;

/// Part of the progress line that `slotkeeper bench` prints in each measured second.
const PROGRESS: &str = " requests/s, ";

/// What `client-load` prints after its warm-up.
const MEASURING: &str = "measuring";

/// The number of pipelined connections that gives the best rate.
pub const CONNECTIONS_MAX: usize = 32;

/// `--yes`, because earlier loads may have left jobs in the cluster.
const BENCH: [&str; 2] = ["bench", "--yes"];

const READY_DEADLINE: Duration = Duration::from_secs(60);

/// The cluster.
pub struct Slotkeeper {
    binary: PathBuf,
    folder: TempDir,
    nodes: Vec<Node>,
    /// The options that commands need for TLS and a token.
    credentials: Vec<String>,
    /// The same as variables, for `Client::connect`.
    variables: Vec<(&'static str, String)>,
}

/// One server.
pub struct Node {
    pub api_addr: String,
    pub peer_addr: String,
    args: Vec<String>,
    pub process: Option<Process>,
}

impl Slotkeeper {
    /// Starts three servers and waits until they serve. `settings` are given to `slotkeeper settings set`.
    pub async fn start(binary: PathBuf, folder: TempDir, settings: &[&str]) -> Result<Self, Failed> {
        Self::start_with(binary, folder, settings, None).await
    }

    /// Like [`Self::start`]. With `certificates` the servers require TLS and tokens, and later commands act
    /// as an operator.
    pub async fn start_with(
        binary: PathBuf,
        folder: TempDir,
        settings: &[&str],
        certificates: Option<&Certificates>,
    ) -> Result<Self, Failed> {
        let mut cluster =
            Self { binary, folder, nodes: Vec::new(), credentials: Vec::new(), variables: Vec::new() };
        let security = certificates.map(|files| cluster.secure(files)).transpose()?.unwrap_or_default();
        for number in 0..3 {
            let mut node = cluster.node(number)?;
            node.args.extend_from_slice(&security);
            cluster.nodes.push(node);
        }
        let peers: Vec<String> = cluster.nodes.iter().map(|node| node.peer_addr.clone()).collect();
        for number in 0..3 {
            cluster.nodes[number].args.extend(["--initial-cluster".to_owned(), peers.join(",")]);
            cluster.start_node(number)?;
        }
        cluster.wait_until_whole().await?;
        let mut set = vec!["settings", "set"];
        set.extend(settings);
        if !settings.is_empty() {
            cluster.command(&set).await?;
        }
        if let Some(files) = certificates {
            let mut create = Command::new(&cluster.binary);
            create.args("tokens create load --role operator --output table --servers".split(' '));
            let token = output_of(create.arg(cluster.servers()).args(&cluster.credentials)).await?;
            cluster.use_token(files, "operator.token", &token)?;
        }
        Ok(cluster)
    }

    /// Makes an admin token for the commands, and gives the options of a secure server.
    fn secure(&mut self, files: &Certificates) -> Result<Vec<String>, Failed> {
        let admin = self.use_token(files, "admin.token", secret()?.as_bytes())?;
        let auth = ["--auth", "required", "--admin-token-file", &admin];
        let tls = ["--tls-cert", &files.cert, "--tls-key", &files.key, "--tls-ca", &files.ca];
        Ok(auth.into_iter().chain(tls).map(str::to_owned).collect())
    }

    /// Has later commands send `token`, and gives the path of its file.
    fn use_token(&mut self, files: &Certificates, name: &str, token: &[u8]) -> Result<String, Failed> {
        let path = self.folder.path().join(name).display().to_string();
        std::fs::write(&path, token)?;
        self.credentials = ["--tls-ca", &files.ca, "--token-file", &path].map(str::to_owned).to_vec();
        self.variables =
            vec![("SLOTKEEPER_TLS_CA", files.ca.clone()), ("SLOTKEEPER_TOKEN_FILE", path.clone())];
        Ok(path)
    }

    fn node(&self, number: usize) -> Result<Node, Failed> {
        let api_addr = format!("127.0.0.1:{}", free_port()?);
        let peer_addr = format!("127.0.0.1:{}", free_port()?);
        let data = self.folder.path().join(format!("data-{number}")).display().to_string();
        let args = ["server", "--data-dir", &data, "--api-addr", &api_addr, "--peer-addr", &peer_addr];
        let args = args.into_iter().map(str::to_owned).collect();
        Ok(Node { api_addr, peer_addr, args, process: None })
    }

    /// Starts one more server, which joins as a learner, and gives its number.
    pub fn join(&mut self) -> Result<usize, Failed> {
        let number = self.nodes.len();
        let mut node = self.node(number)?;
        node.args.extend(["--join".to_owned(), self.nodes[0].api_addr.clone()]);
        self.nodes.push(node);
        self.start_node(number)?;
        Ok(number)
    }

    /// Starts a server that does not run.
    pub fn start_node(&mut self, number: usize) -> Result<(), Failed> {
        let log = self.log_path(number);
        let node = &mut self.nodes[number];
        node.process = Some(Process::start(&self.binary, &node.args, &log)?);
        Ok(())
    }

    /// The servers.
    pub fn nodes(&mut self) -> &mut [Node] {
        &mut self.nodes
    }

    /// What a server has logged.
    pub fn log_of(&self, number: usize) -> std::io::Result<String> {
        std::fs::read_to_string(self.log_path(number))
    }

    fn log_path(&self, number: usize) -> PathBuf {
        self.folder.path().join(format!("server-{number}.log"))
    }

    fn servers(&self) -> String {
        let addresses: Vec<&str> = self.nodes.iter().map(|node| node.api_addr.as_str()).collect();
        addresses.join(",")
    }

    /// Runs a verb against the cluster and gives the JSON that it printed.
    pub async fn command(&self, args: &[&str]) -> Result<Value, Failed> {
        self.command_at(&self.servers(), args).await
    }

    /// Like [`Self::command`], but asks only `servers`.
    pub async fn command_at(&self, servers: &str, args: &[&str]) -> Result<Value, Failed> {
        let output = self.line(servers, args).output().await?;
        json_of(&output).map_err(|problem| format!("{args:?}: {problem}").into())
    }

    fn line(&self, servers: &str, args: &[&str]) -> Command {
        let mut command = Command::new(&self.binary);
        command.args(args).args(["--output", "json", "--servers", servers]);
        command.args(&self.credentials).kill_on_drop(true);
        command
    }

    /// Waits until every server is ready.
    pub async fn wait_until_whole(&self) -> Result<(), Failed> {
        let deadline = Instant::now() + READY_DEADLINE;
        for (number, node) in self.nodes.iter().enumerate() {
            while self.command_at(&node.api_addr, &["status", "--local"]).await.is_err() {
                if Instant::now() > deadline {
                    let log = self.log_of(number)?;
                    let last = log.lines().last().unwrap_or("nothing");
                    return Err(format!("{} does not serve; it has said last: {last}", node.api_addr).into());
                }
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        }
        Ok(())
    }

    /// The number of the server that leads.
    pub async fn leader(&self) -> Result<usize, Failed> {
        let members = self.command(&["members", "list"]).await?;
        let members = members["members"].as_array().or(members.as_array()).ok_or("no list of members")?;
        let leads = |member: &&Value| member["state"] == "leader";
        let address = members.iter().find(leads).and_then(|member| member["api_addr"].as_str());
        let found = self.nodes.iter().position(|node| Some(node.api_addr.as_str()) == address);
        found.ok_or_else(|| "no server leads".into())
    }

    /// The sum of a metric over all servers.
    pub async fn metric(&self, name: &str) -> Result<u64, Failed> {
        let mut sum = 0;
        for number in 0..self.nodes.len() {
            sum += self.metric_at(number, name).await?;
        }
        Ok(sum)
    }

    /// A metric of one server.
    pub async fn metric_at(&self, number: usize, name: &str) -> Result<u64, Failed> {
        let address = &self.nodes[number].api_addr;
        let mut stream = TcpStream::connect(address).await?;
        let request = format!("GET /metrics HTTP/1.1\r\nhost: {address}\r\nconnection: close\r\n\r\n");
        stream.write_all(request.as_bytes()).await?;
        let mut answer = String::new();
        stream.read_to_string(&mut answer).await?;
        let mut values =
            answer.lines().filter_map(|line| line.split_once(' ').filter(|(found, _)| *found == name));
        let value = values.find_map(|(_, value)| value.parse().ok());
        value.ok_or_else(|| format!("{address} has no metric {name}").into())
    }

    /// The highest term of a server; each election makes it larger.
    pub async fn term(&self) -> Result<u64, Failed> {
        let mut term = 0;
        for number in 0..self.nodes.len() {
            term = term.max(self.metric_at(number, "slotkeeper_raft_term").await?);
        }
        Ok(term)
    }

    /// Resident memory of each server that runs, in bytes.
    pub fn memory(&self) -> Vec<u64> {
        let running = self.nodes.iter().filter_map(|node| node.process.as_ref());
        running.map(Process::memory_bytes).collect()
    }

    /// The highest peak of resident memory among the running servers, in bytes.
    pub fn memory_peak(&self) -> u64 {
        let running = self.nodes.iter().filter_map(|node| node.process.as_ref());
        running.map(Process::memory_peak_bytes).max().unwrap_or_default()
    }

    /// Processor time of all servers so far.
    fn cpu(&self) -> Duration {
        self.nodes.iter().filter_map(|node| node.process.as_ref()).map(Process::cpu).sum()
    }

    /// Runs `slotkeeper bench` with `args` and gives its report.
    pub async fn bench(&self, args: &[&str]) -> Result<Value, Failed> {
        let mut all = BENCH.to_vec();
        all.extend(args);
        self.command(&all).await
    }

    /// Starts `slotkeeper bench` with `args` in the background.
    pub fn started_bench(&self, args: &[&str]) -> Result<Child, Failed> {
        let mut all = BENCH.to_vec();
        all.extend(args);
        Ok(self.line(&self.servers(), &all).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?)
    }

    /// Waits for what [`Self::started_bench`] has started, and gives its report.
    pub async fn report_of(started: Child) -> Result<Value, Failed> {
        Ok(json_of(&started.wait_with_output().await?)?)
    }

    /// Like [`Self::started_bench`], but returns after the first measured second.
    pub async fn counting_bench(&self, args: &[&str]) -> Result<Child, Failed> {
        Self::once_it_says(self.started_bench(args)?, PROGRESS).await
    }

    async fn once_it_says(mut started: Child, words: &str) -> Result<Child, Failed> {
        let said = started.stderr.take().ok_or("what it says goes nowhere")?;
        let (mut lines, mut said) = (BufReader::new(said), String::new());
        while !said.contains(words) {
            if lines.read_line(&mut said).await? == 0 {
                return Err(format!("the load ended early: {said}").into());
            }
        }
        started.stderr = Some(lines.into_inner());
        Ok(started)
    }

    /// Runs `slotkeeper bench` for `seconds`.
    pub async fn load(&self, args: &[&str], seconds: f64) -> Result<Figures, Failed> {
        self.sampled(self.counting_bench(args).await?, seconds).await
    }

    /// Runs `program`, which is `client-load`, for `seconds`.
    pub async fn client_load(&self, program: &Path, callers: usize, seconds: f64) -> Result<Figures, Failed> {
        let mut command = Command::new(program);
        command.args([self.servers(), callers.to_string(), seconds.to_string()]);
        command.env_clear().envs(self.variables.clone());
        let started = command.stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true).spawn()?;

        self.sampled(Self::once_it_says(started, MEASURING).await?, seconds).await
    }

    /// Waits for the figures of a load. Samples the servers' CPU time inside the measured window, to leave
    /// out the registration of the fleet.
    async fn sampled(&self, started: Child, seconds: f64) -> Result<Figures, Failed> {
        let (cpu, begun) = (self.cpu(), Instant::now());
        tokio::time::sleep(Duration::from_secs_f64((seconds - 1.5).max(0.4))).await;
        let (cpu, sampled) = (self.cpu().saturating_sub(cpu), begun.elapsed());
        let mut figures = figures(&Self::report_of(started).await?);
        figures.server_cpu = cpu.mul_f64(seconds / sampled.as_secs_f64());
        Ok(figures)
    }

    /// Kills the leader during a load, restarts it afterwards, and returns the load's figures.
    pub async fn fail_over(&mut self, args: &[&str]) -> Result<Figures, Failed> {
        let leader = self.leader().await?;
        let started = self.counting_bench(args).await?;
        if let Some(mut process) = self.nodes[leader].process.take() {
            process.kill();
        }
        let report = Self::report_of(started).await;
        self.start_node(leader)?;
        self.wait_until_whole().await?;
        Ok(figures(&report?))
    }
}

/// The JSON that a command printed, or why it failed.
fn json_of(output: &Output) -> Result<Value, String> {
    if !output.status.success() {
        return Err(String::from_utf8_lossy(&output.stderr).into_owned());
    }
    Ok(serde_json::from_slice(&output.stdout).unwrap_or(Value::Null))
}

/// Extracts the figures of the first operation from a report of `slotkeeper bench`.
pub fn figures(report: &Value) -> Figures {
    let operation = &report["operations"][0];
    let number = |value: &Value| value.as_f64().unwrap_or_default();
    let errors = report["errors"].as_object().into_iter().flatten();
    Figures {
        per_second: number(&operation["per_second"]),
        p50_ms: number(&operation["latency_ms"]["p50"]),
        p99_ms: number(&operation["latency_ms"]["p99"]),
        longest_gap_ms: number(&report["longest_gap_ms"]),
        count: operation["count"].as_u64().unwrap_or_default(),
        errors: errors.filter_map(|(_, count)| count.as_u64()).sum(),
        server_cpu: Duration::ZERO,
    }
}
