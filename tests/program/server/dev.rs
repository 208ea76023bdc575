//! `slotkeeper dev`: ready, used, ended, and started again on the same folder.

use std::path::Path;

use slotkeeper_testkit::cluster::free_host;
use slotkeeper_testkit::dev::{DEV, ask, end, servers, start};
use slotkeeper_testkit::process::{Running, apart, run_until_it_writes};
use slotkeeper_testkit::wait::until;

use super::waiting::get;

#[test]
fn a_development_cluster_serves_and_leaves_nothing_behind() {
    let (dev, ready) = start(&[]);
    let servers = servers(&ready);
    assert_eq!(ready["servers"].as_array().unwrap().len(), 3);
    assert_eq!(ready["task_managers"].as_array().unwrap().len(), 4);
    let data_dir = Path::new(ready["data_dir"].as_str().unwrap()).to_owned();
    assert!(data_dir.join("server-3").exists());
    ask(&servers, &["jobs", "put", "demo"]);
    let granted = ask(&servers, &["alloc", "demo", "--slots", "3"]);
    assert_eq!(granted["allocations"].as_array().unwrap().len(), 3);
    let ended = ask(&servers, &["run", "demo", "--launcher", "sleep", "--", "0"]);
    assert_eq!(ended[0]["exit"]["code"], 0);
    assert!(!dev.said().contains("store_unavailable"), "{}", dev.said());
    end(dev);
    assert!(!data_dir.exists());
}

#[test]
fn the_commands_that_it_prints_work_as_they_stand() {
    let mut dev = Running::start(&["dev", "--port", "0"]);
    let printed = dev.lines_until("Ctrl-C ends it.");
    let commands: Vec<&str> = printed.lines().filter(|line| line.contains(" --servers ")).collect();
    assert_eq!(commands.len(), 3, "{printed}");
    for command in commands {
        // A replica that has just been started may not hear its leader yet.
        until(command, || apart("sh", &["-c", command]).output().unwrap().status.success());
    }
    end(dev);
}

#[test]
fn an_unread_log_blocks_neither_requests_nor_the_shutdown() {
    // One server, because on a busy machine three that log this much never finish an election.
    let folder = tempfile::tempdir().unwrap();
    let host = free_host();
    let [api, peer] = [7400, 7401].map(|port| format!("{host}1:{port}"));
    let line = format!(
        "server --api-addr {api} --peer-addr {peer} --initial-cluster {peer} --profile slow \
         --free-space-floor 1MiB --log trace,openraft=trace --data-dir"
    );
    let words: Vec<&str> = line.split(' ').chain(folder.path().to_str()).collect();
    let mut server = Running::start_unread(&words);
    let write = || ask(&api, &["--timeout", "120s", "jobs", "put", "demo"]);

    until("more is said than waits for a reader", || {
        write();
        let figures = get(&api, "/metrics").unwrap();
        let lost = figures.lines().find_map(|line| line.strip_prefix("slotkeeper_stderr_lines_lost_total "));
        lost.expect("the figure is there") != "0"
    });

    assert_eq!(write()["job_id"], "demo");
    server.signal(rustix::process::Signal::INT);
    assert_eq!(server.status(), Some(0));
}

#[test]
fn a_folder_keeps_the_cluster_over_a_restart() {
    let folder = tempfile::tempdir().unwrap();
    let data_dir = folder.path().to_str().unwrap();
    let arguments = ["--data-dir", data_dir, "--task-managers", "1", "--slots", "2"];
    let (dev, ready) = start(&arguments);
    let addresses = servers(&ready);
    ask(&addresses, &["jobs", "put", "kept"]);
    end(dev);
    let (dev, ready) = start(&arguments);
    assert_eq!(servers(&ready), addresses);
    assert_eq!(ask(&addresses, &["jobs", "get", "kept"])["state"], "running");
    let listed = ask(&addresses, &["task-managers", "list"]);
    assert_eq!(listed.as_array().map(Vec::len), Some(1), "{listed}");
    end(dev);
}

#[test]
fn what_a_killed_start_has_written_of_the_addresses_keeps_no_later_one_from_starting() {
    let folder = tempfile::tempdir().unwrap();
    let arguments = ["--data-dir", folder.path().to_str().unwrap(), "--task-managers", "1"];
    let killed = run_until_it_writes(&[DEV.as_slice(), &arguments].concat());
    assert_eq!(killed.status.code(), None, "{killed:?}");
    assert_eq!(folder.path().read_dir().unwrap().count(), 1, "it was killed at another file");
    let (dev, _) = start(&arguments);
    end(dev);
}

#[test]
fn it_warns_when_its_port_is_taken() {
    let taken = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let port = taken.local_addr().unwrap().port().to_string();
    let mut dev = Running::start(&["dev", "--port", &port]);
    let printed = dev.lines_until("Ctrl-C ends it.");
    assert!(printed.contains("/ui/") && !printed.contains(&format!(":{port}/")), "{printed}");
    until("it warns", || dev.said().contains(&format!("not on port {port}")));
    end(dev);
}
