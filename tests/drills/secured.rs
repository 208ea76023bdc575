//! A cluster of three servers with TLS and tokens, and a client that can use any token.

use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::time::Instant;

use serde_json::Value;
use tokio::sync::SemaphorePermit;

use super::runbook::{Hands, steps};
use crate::cluster::{Cluster, SETTLE};
use crate::drill::turn;
use crate::http::{ACCESS, Access};

pub const PROGRAM: &str = env!("CARGO_BIN_EXE_slotkeeper");
pub const ADMIN: &str = "canary-of-the-admin-token-file-0123456789";

pub fn host(cluster: &Cluster, number: usize) -> String {
    format!("{}.{}", cluster.addresses(0).0.rsplit_once('.').unwrap().0, number + 1)
}

/// Makes the CA, the certificates of four servers and the admin token's file, as the manual says. Gives their
/// folder.
pub fn make_files(cluster: &Cluster, name: &str) -> PathBuf {
    let (folder, mut hands) = (cluster.folder().join(name), Hands::new(&[]));
    let [ca, certificate] = &steps("TLS")[..2] else { unreachable!() };
    hands.fill("TLS_DIR", folder.display());
    hands.run(ca);
    for number in 0..4 {
        hands.fill("SERVER_NAME", number);
        hands.fill("HOSTS", host(cluster, number));
        hands.run(certificate);
    }
    std::fs::write(folder.join("admin.token"), ADMIN).unwrap();
    folder
}

/// The start of a command that gives server `number` the files in `folder`, and further variables.
pub fn environment(folder: &Path, number: usize, more: &[&str]) -> Vec<String> {
    let files = [
        ("TLS_CERT", format!("{number}.pem")),
        ("TLS_KEY", format!("{number}-key.pem")),
        ("TLS_CA", "ca.pem".to_owned()),
    ];
    let files = files.into_iter().chain([("ADMIN_TOKEN_FILE", "admin.token".to_owned())]);
    let files = files.map(|(name, file)| format!("SLOTKEEPER_{name}={}", folder.join(file).display()));
    ["env".to_owned()]
        .into_iter()
        .chain(files)
        .chain(more.iter().map(|variable| format!("SLOTKEEPER_{variable}")))
        .collect()
}

/// From now on, every caller of the harness reaches this cluster with TLS and the admin token.
pub fn let_callers_in(cluster: &Cluster, folder: &Path) {
    let access = Access {
        ca: Some(std::fs::read_to_string(folder.join("ca.pem")).unwrap()),
        token: Some(ADMIN.to_owned()),
    };
    let network = host(cluster, 0).trim_end_matches(|c: char| c.is_ascii_digit()).to_owned();
    ACCESS.write().unwrap().push((network, access));
}

pub struct Secured {
    pub cluster: Cluster,
    pub files: PathBuf,
    pub http: reqwest::Client,
    _turn: SemaphorePermit<'static>,
}

impl Secured {
    pub async fn start() -> Self {
        Self::start_with(&[]).await
    }

    /// With further options for the servers.
    pub async fn start_with(options: &[&str]) -> Self {
        let turn = turn().await;
        let mut cluster = Cluster::empty(
            Path::new(PROGRAM),
            &[&["--auth", "required", "--log", "slotkeeper=debug"], options].concat(),
        );
        let peers = [(); 3].map(|()| {
            let number = cluster.reserve();
            cluster.addresses(number).1
        });
        let files = make_files(&cluster, "tls");
        let_callers_in(&cluster, &files);
        for number in 0..3 {
            cluster.run_under(
                number,
                &environment(&files, number, &[&format!("INITIAL_CLUSTER={}", peers.join(","))]),
            );
            cluster.start_server(number);
        }
        cluster.wait_until_ready(SETTLE).await;
        let ca = reqwest::Certificate::from_pem(&std::fs::read(files.join("ca.pem")).unwrap()).unwrap();
        // A new connection for each request starts on the fast path.
        let http = slotkeeper_testkit::http_client()
            .add_root_certificate(ca)
            .pool_max_idle_per_host(0)
            .build()
            .unwrap();
        Self { cluster, files, http, _turn: turn }
    }

    /// Sends `METHOD PATH` to one server, again while it has no leader. An empty token is none.
    pub async fn send(&self, server: usize, token: &str, line: &str, body: &Value) -> reqwest::Response {
        let ((method, path), deadline) = (line.split_once(' ').unwrap(), Instant::now() + SETTLE);
        loop {
            let url = format!("https://{}{path}", self.cluster.addresses(server).0);
            let request = self.http.request(method.parse().unwrap(), url);
            let request =
                request.header("traceparent", "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01");
            let request = if token.is_empty() { request } else { request.bearer_auth(token) };
            let response = if body.is_null() { request } else { request.json(body) }.send().await.unwrap();
            if response.status().as_u16() < 503 || Instant::now() > deadline {
                return response;
            }
        }
    }

    pub async fn status(&self, server: usize, token: &str, line: &str, body: &Value) -> u16 {
        self.send(server, token, line, body).await.status().as_u16()
    }

    pub async fn json(&self, token: &str, line: &str, body: &Value) -> Value {
        self.send(0, token, line, body).await.json().await.unwrap()
    }

    pub fn command(&self, token: &str, line: &str) -> Command {
        let mut command = Command::new(PROGRAM);
        command.args(line.split(' ')).env("SLOTKEEPER_SERVERS", self.cluster.api_addrs().join(","));
        command
            .env("SLOTKEEPER_TOKEN", token)
            .env("SLOTKEEPER_TLS_CA", self.files.join("ca.pem"))
            .env("SLOTKEEPER_WORK_USER", crate::process::own_user())
            .env("SLOTKEEPER_TIMEOUT", "60s");
        command
    }

    /// Runs a command of the CLI that must succeed, and gives its output.
    pub fn run(&self, token: &str, line: &str) -> String {
        let Output { status, stdout, stderr } = self.command(token, line).output().unwrap();
        assert!(
            status.success(),
            "{line}: {}\n{}",
            String::from_utf8_lossy(&stderr),
            self.cluster.all_logs()
        );
        String::from_utf8(stdout).unwrap().trim().to_owned()
    }

    pub fn token(&self, arguments: &str) -> String {
        self.run(ADMIN, &format!("tokens create {arguments}"))
    }
}
