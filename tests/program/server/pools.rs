//! Pools on real servers, with the process provider.

use std::path::Path;

use serde_json::{Value, json};
use slotkeeper_testkit::counts::count_from;
use slotkeeper_testkit::dev::{ask, end, servers, start};
use slotkeeper_testkit::process::{Running, run};
use slotkeeper_testkit::wait::until;

use super::dev_failover::{expect, status_of};
use super::waiting::free_addresses;
use crate::launch_site::is_alive;

fn call(servers: &str, line: &str) -> Value {
    ask(servers, &line.split(' ').chain(["--timeout", "100s"]).collect::<Vec<_>>())
}

#[test]
fn a_development_pool_grows_from_zero_replaces_a_worker_and_returns_to_zero() {
    let (dev, ready) = start(&["--task-managers", "0"]);
    let servers = servers(&ready);
    let workers = || call(&servers, "pools workers").as_array().unwrap().clone();
    call(&servers, "settings set heartbeat_timeout=60s");
    expect(&servers, "pools put a --provider cloud --max 1", 1, "it has `local`");
    expect(&servers, "pools put a --provider local --max 1 --min 2", 1, "above `max`");
    call(
        &servers,
        "pools put a --provider local --max 2 --slots 2 --total-profile cpu=2,heap=1g --label host={worker_id}",
    );
    let ended = ask(&servers, &["run", "once", "--launcher", "sleep", "--wait", "100s", "--", "0"]);
    assert_eq!((&ended[0]["exit"]["code"], workers().len()), (&json!(0), 1));
    assert_eq!(call(&servers, "task-managers list")[0]["pool"], "a");

    call(&servers, "requirements put once --name w --desired 1 --profile cpu=3");
    expect(&servers, "jobs explain once", 0, "no pool's template can serve it");
    call(&servers, "requirements put once --name w --desired 5");
    until("the pool is full", || call(&servers, "jobs explain once")["held"] == 4);
    expect(&servers, "jobs explain once", 0, "pool `a` is at its maximum of 2");
    let first = workers()[0]["worker_id"].clone();
    assert_eq!(call(&servers, "workers list --pool a")[1]["pool"], "a");
    assert_eq!(call(&servers, "workers list --pool b"), json!([]));
    assert_eq!(call(&servers, "pools workers a")[0]["worker_id"], first);
    expect(
        &servers,
        &format!("workers forget {} --yes", first.as_str().unwrap()),
        1,
        "only a worker that is stopping",
    );
    call(&servers, &format!("task-managers notice {} --deadline 1s", first.as_str().unwrap()));
    until("the worker is replaced", || {
        workers().iter().all(|worker| worker["worker_id"] != first)
            && call(&servers, "jobs explain once")["held"] == 4
    });

    let file = Path::new(ready["data_dir"].as_str().unwrap()).join("pool.yaml");
    std::fs::write(&file, status_of(&servers, "pools get a --output yaml").1).unwrap();
    assert_eq!(call(&servers, &format!("pools put a --file {}", file.display()))["template"]["slots"], 2);
    assert_eq!(call(&servers, "pools set a --idle-timeout 1s")["max"], 2);
    call(&servers, "jobs delete once --yes");
    until("the pool is empty", || workers().is_empty());
    assert_eq!(call(&servers, "task-managers list"), json!([]));
    call(&servers, "pools delete a --yes");
    expect(&servers, "pools get a", 1, "unknown_pool");
    end(dev);
}

#[test]
fn an_error_in_a_providers_table_names_the_line() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("server.toml");
    for (keys, cause) in [
        ("kind = 'cloud'", "the kinds are"),
        ("kind = 'process'\ncomand = []", "comand"),
        ("", "`kind` is needed"),
    ] {
        std::fs::write(
            &file,
            format!("data_dir = '{}/data'\n[providers.a]\n{keys}\n", folder.path().display()),
        )
        .unwrap();
        let said = String::from_utf8(run(&["server", "--config", file.to_str().unwrap()]).stderr).unwrap();
        assert!(said.contains("line 2: `providers.a`") && said.contains(cause), "{said}");
    }
}

/// The lines `ID PID` that workers wrote when they started. It kills those that remain.
pub struct Starts(pub std::path::PathBuf);

impl Starts {
    pub fn read(&self) -> Vec<(String, String)> {
        let text = std::fs::read_to_string(&self.0).unwrap_or_default();
        text.lines()
            .filter_map(|line| line.split_once(' '))
            .map(|(id, pid)| (id.to_owned(), pid.to_owned()))
            .collect()
    }
}

impl Drop for Starts {
    fn drop(&mut self) {
        for (id, pid) in self.read() {
            let is_ours = std::fs::read(format!("/proc/{pid}/environ"))
                .is_ok_and(|env| String::from_utf8_lossy(&env).contains(&id));
            if let Some(pid) = pid.parse().ok().and_then(rustix::process::Pid::from_raw).filter(|_| is_ours) {
                let _ = rustix::process::kill_process(pid, rustix::process::Signal::KILL);
            }
        }
    }
}

#[test]
fn killed_leaders_start_each_worker_once_and_leak_none() {
    let kills: usize = count_from("SLOTKEEPER_POOL_LEADER_KILLS", 2, 5);
    let (workers, folder) = ((kills * 2).div_ceil(5), tempfile::tempdir().unwrap());
    let (dir, starts) = (folder.path().display(), Starts(folder.path().join("starts")));
    let [a, b, c, peers @ ..]: [String; 6] = free_addresses();
    let (apis, program) = ([a, b, c], env!("CARGO_BIN_EXE_slotkeeper"));
    let config = format!(
        "initial_cluster = {peers:?}\nfree_space_floor = '1MiB'\n[providers.own]\nkind = 'process'\nwork_dir = '{dir}/workers'\n\
         command = ['sh', '-c', 'echo $SLOTKEEPER_ID $$ >> {dir}/starts; exec {program} agent']\n"
    );
    std::fs::write(folder.path().join("server.toml"), config).unwrap();
    let start = |index: usize| {
        let line = format!(
            "server --config {dir}/server.toml --data-dir {dir}/{index} --api-addr {} --peer-addr {}",
            apis[index], peers[index]
        );
        Some(Running::start(&line.split(' ').collect::<Vec<_>>()))
    };
    let (mut running, servers) = ([0, 1, 2].map(start), apis.join(","));
    until("the cluster takes a pool", || status_of(&servers, "pools put a --provider own --max 100").0 == 0);
    call(&servers, "settings set heartbeat_timeout=10min");
    for kill in 1..=kills {
        let members = call(&servers, "members list");
        let members = members.as_array().or(members["members"].as_array()).unwrap();
        let leader = members.iter().find(|member| member["role"] == "leader").unwrap_or(&members[0]);
        let leader = apis.iter().position(|api| leader["api_addr"] == **api).unwrap();
        call(&servers, &format!("pools set a --min {}", (kill * workers).div_ceil(kills)));
        // The pause is the point of the fault: it moves the kill over the decision, the call and the record
        // of its result.
        std::thread::sleep(std::time::Duration::from_millis((kill * 13 % 70) as u64));
        running[leader] = None;
        running[leader] = start(leader);
        call(&servers, "jobs put barrier");
    }
    until("all workers run", || call(&servers, "pools get a")["workers"]["running"] == workers);
    call(&servers, "pools delete a --yes");
    until("the pool is gone", || call(&servers, "pools list") == json!([]));
    let started = starts.read();
    assert_eq!(started.len(), workers, "{started:?}");
    until("no process remains", || !started.iter().any(|(_, pid)| is_alive(pid)));
}

#[test]
fn the_work_of_a_pools_worker_stops_with_its_agent() {
    let site = super::submitting::site(&[]);
    let mut agent = site.agent_named("w", &["--pool-worker", "--on-exit", "keep"]);
    site.submit("job", "", "setsid sleep 600 & echo $! >>$OUT; wait");
    let child = site.lines(1).remove(0);

    agent.signal(rustix::process::Signal::KILL);
    agent.status();
    until("the task's child is gone", || !is_alive(&child));
}
