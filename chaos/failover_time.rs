//! Measures write unavailability under load, during a failover and after a full restart.
//!
//! For a failover, a client allocates and releases from the signal until it is served after the leader has
//! exited, and tries other servers without pause. The result is the longest gap between acknowledgements. An
//! old leader that serves during a transfer thus counts as neither the new leader nor an outage.
//!
//! For a full restart, all servers are killed and two return. The result is the time from the start of the
//! second to the first acknowledged write.

use std::path::Path;
use std::time::{Duration, Instant};

use clap::ValueEnum;
use rustix::process::Signal;
use serde_json::{Value, json};

use crate::cluster::{Cluster, SETTLE};
use crate::http::{Call, Caller};

const JOB: &str = "/v1/jobs/failover-job";
const ALLOCATIONS: &str = "/v1/jobs/failover-job/allocations";
/// The timeout of one attempt. It is short, because a server that has just started may not answer yet.
const RESTARTED_ANSWERS_WITHIN: Duration = Duration::from_secs(1);

/// How leadership ends.
#[derive(Debug, Clone, Copy, ValueEnum)]
pub enum Ending {
    /// kill -9 of the leader
    Kill,
    /// SIGTERM of the leader
    Term,
    /// SIGSTOP of the leader, which is then silent like a machine without power
    Stop,
    /// kill -9 of all servers at once
    KillAll,
}

/// Lets leadership end `runs` times in one cluster, and gives each time without service, the shortest first.
pub async fn run(
    binary: &Path,
    runs: usize,
    ending: Ending,
    clients: usize,
) -> Result<Vec<Duration>, String> {
    if runs == 0 {
        return Err("without a run there is nothing to judge".to_owned());
    }
    let mut cluster = Cluster::start(binary, 3, &["--log", "warn"]).await;
    let mut caller = Caller::new(&cluster.api_addrs(), 0);
    prepare(&mut caller).await?;
    let mut gaps = Vec::new();
    for run in 0..runs {
        cluster.wait_until_ready(SETTLE).await;
        let leader = cluster.leader().await;
        let load: Vec<_> =
            (0..clients).map(|client| tokio::spawn(load(cluster.api_addrs(), client))).collect();
        tokio::time::sleep(Duration::from_millis(300)).await;
        gaps.push(match ending {
            Ending::Kill => longest_silence(&mut cluster, leader, Signal::KILL, run).await?,
            Ending::Term => longest_silence(&mut cluster, leader, Signal::TERM, run).await?,
            Ending::Stop => longest_silence(&mut cluster, leader, Signal::STOP, run).await?,
            Ending::KillAll => until_two_serve(&mut cluster, run).await?,
        });
        for client in load {
            client.abort();
        }
        // Clients that are cut off leave their slots behind, and a hundred runs would use up all.
        must(&mut caller, ("DELETE", JOB), &format!("end-{run}"), &Value::Null).await?;
        must(&mut caller, ("PUT", JOB), &format!("begin-{run}"), &json!({})).await?;
    }
    gaps.sort();
    Ok(gaps)
}

async fn prepare(caller: &mut Caller) -> Result<(), String> {
    let task_manager = json!({
        "task_manager_id": "failover-tm", "session_id": "one", "address": "127.0.0.1:1", "slots": 1024,
    });
    let job = json!({});
    let settings = json!({"heartbeat_timeout": "1h"});
    for (method, path, body) in [
        ("PATCH", "/v1/settings", &settings),
        ("POST", "/v1/task-managers", &task_manager),
        ("PUT", JOB, &job),
    ] {
        must(caller, (method, path), &format!("prepare-{path}"), body).await?;
    }
    Ok(())
}

async fn must(
    caller: &mut Caller,
    (method, path): (&str, &str),
    key: &str,
    body: &Value,
) -> Result<(), String> {
    let answer = caller.write((method, path), key, body, SETTLE).await;
    let answer = answer.ok_or_else(|| format!("{method} {path} has no answer"))?;
    if answer.is_done() { Ok(()) } else { Err(format!("{method} {path}: {} {}", answer.status, answer.body)) }
}

/// Signals the leader, and restarts it afterwards. Returns the longest gap between acknowledgements until
/// another leader serves.
async fn longest_silence(
    cluster: &mut Cluster,
    leader: usize,
    signal: Signal,
    run: usize,
) -> Result<Duration, String> {
    let gone = cluster.servers[leader].api_addr.clone();
    let others: Vec<String> = cluster.api_addrs().into_iter().filter(|addr| *addr != gone).collect();
    let caller = Caller::new(&others, 0);
    let slot = json!({"slots": 1});
    let began = Instant::now();
    let (mut last, mut longest) = (began, Duration::ZERO);
    cluster.signal(leader, signal);
    for number in 0.. {
        // Checked before the writes, so that a new leader must have acknowledged the last ones.
        let is_last = signal == Signal::STOP || cluster.has_ended(leader);
        if !is_last && began.elapsed() > SETTLE {
            return Err(format!("server {leader} does not end within {SETTLE:?}"));
        }
        let key = format!("probe-{}-{run}-{number}", std::process::id());
        let call = Call { method: "POST", path: ALLOCATIONS, key: Some(&key), body: Some(&slot) };
        let granted = acknowledged(&caller, &others, &call).await?;
        longest = longest.max(last.elapsed());
        last = Instant::now();
        let id = granted["allocations"][0]["allocation_id"].as_str().ok_or("a grant names no allocation")?;
        let (path, key) = (format!("{ALLOCATIONS}/{id}"), format!("{key}-release"));
        let call = Call { method: "DELETE", path: &path, key: Some(&key), body: None };
        acknowledged(&caller, &others, &call).await?;
        longest = longest.max(last.elapsed());
        last = Instant::now();
        if is_last {
            break;
        }
    }
    if signal == Signal::STOP {
        cluster.signal(leader, Signal::KILL);
    }
    cluster.wait_exit(leader);
    cluster.start_server(leader);
    Ok(longest)
}

/// Kills all three servers and starts two; six runs cover every order. Returns the time from the second start
/// to the first acknowledged write. Starts the third server afterwards.
async fn until_two_serve(cluster: &mut Cluster, run: usize) -> Result<Duration, String> {
    for number in 0..3 {
        cluster.signal(number, Signal::KILL);
    }
    for number in 0..3 {
        cluster.wait_exit(number);
    }
    let first = run % 3;
    let second = (first + 1 + run / 3 % 2) % 3;
    cluster.start_server(first);
    cluster.start_server(second);
    let started = Instant::now();
    let servers = cluster.api_addrs();
    let caller = Caller::with_timeout(&servers, 0, RESTARTED_ANSWERS_WITHIN);
    let (key, slot) = (format!("restarted-{}-{run}", std::process::id()), json!({"slots": 1}));
    let call = Call { method: "POST", path: ALLOCATIONS, key: Some(&key), body: Some(&slot) };
    let granted = acknowledged(&caller, &servers, &call).await?;
    let took = started.elapsed();
    release(&servers, &granted).await;
    cluster.start_server(3 - first - second);
    Ok(took)
}

/// Tries one write at the servers in turn until one of them says that it is done.
async fn acknowledged(caller: &Caller, servers: &[String], call: &Call<'_>) -> Result<Value, String> {
    let deadline = Instant::now() + SETTLE;
    for server in servers.iter().cycle() {
        match caller.once(server, call).await {
            Some(answer) if answer.is_done() => return Ok(answer.body),
            Some(answer) if Instant::now() > deadline => {
                return Err(format!("{} is not acknowledged: {} {}", call.path, answer.status, answer.body));
            }
            None if Instant::now() > deadline => break,
            _ => tokio::time::sleep(Duration::from_millis(1)).await,
        }
    }
    Err(format!("{} has no answer", call.path))
}

async fn release(servers: &[String], granted: &Value) {
    let Some(id) = granted["allocations"][0]["allocation_id"].as_str() else { return };
    let path = format!("{ALLOCATIONS}/{id}");
    let mut caller = Caller::new(servers, 0);
    let _kept_if_this_fails =
        caller.write(("DELETE", &path), &format!("release-{id}"), &Value::Null, SETTLE).await;
}

/// Allocates and releases until it is stopped.
async fn load(servers: Vec<String>, client: usize) {
    let mut caller = Caller::new(&servers, client);
    let body = json!({"slots": 1});
    loop {
        if let Some(answer) = caller.unkeyed("POST", ALLOCATIONS, &body, Duration::from_secs(5)).await {
            release(&servers, &answer.body).await;
        }
    }
}
