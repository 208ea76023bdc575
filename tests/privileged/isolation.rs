//! The agent with the machine's cgroups, without them, and as process 1 of a PID namespace.

use std::fs;

use rustix::process::{Pid, Signal};
use slotkeeper_testkit::wait::until;

use super::launch_site::{Owned, Site, is_alive, is_frozen, outcome};
use super::loop_device::{Mounted, make_image, run, text};

const KEYS: &str = "total_profile = 'cpu=2,heap=1GiB,managed=1GiB'";

/// The directory of the cgroup that limits `controller` for a process.
fn cgroup_of(pid: &str, controller: &str) -> String {
    let listed = fs::read_to_string(format!("/proc/{pid}/cgroup")).unwrap();
    let entries = || listed.lines().map(|line| line.split_once(':').unwrap().1.split_once(':').unwrap());
    let v1 = entries().find(|(names, _)| names.split(',').any(|name| name == controller));
    let (names, path) = v1.or_else(|| entries().find(|(names, _)| names.is_empty())).unwrap();
    format!("/sys/fs/cgroup/{names}{path}")
}

fn first_of(dir: &str, names: [&str; 2]) -> String {
    let text = names.iter().find_map(|name| fs::read_to_string(format!("{dir}/{name}")).ok()).unwrap();
    text.split_whitespace().next().unwrap().to_owned()
}

#[test]
fn a_process_gets_the_limits_of_its_slot_and_its_cgroup_goes_with_it() {
    let site = Site::new(KEYS);
    let agent = site.agent(&[]);
    // Only a cgroup finds this child: it has no parent, no environment and a session of its own.
    let script = "(env -i setsid sleep 300 & echo $! >> $OUT); echo $PPID >> $OUT; exec sleep 300";
    let options = ["--profile", "cpu=0.25,heap=32MiB,managed=16MiB", "--keep-for", "10m"];
    let _run = Owned(site.run(&options, script).spawn().unwrap());
    let [pid, supervisor] = site.lines(2).try_into().unwrap();
    let (cpu, memory) = (cgroup_of(&pid, "cpu"), cgroup_of(&pid, "memory"));
    assert_eq!(first_of(&cpu, ["cpu.cfs_quota_us", "cpu.max"]), "25000", "{}", site.read("agent.log"));
    assert_eq!(first_of(&memory, ["memory.limit_in_bytes", "memory.max"]), (48 << 20).to_string());
    let pids_max = fs::read_to_string(format!("{}/pids.max", cgroup_of(&pid, "pids"))).unwrap();
    assert!(pids_max.trim().parse().is_ok_and(|count| (1_024..=65_536).contains(&count)), "{pids_max}");
    until("the start is confirmed", || site.ask(&["allocations", "list"])[0]["state"] == "active");
    drop(agent);
    let agent = site.agent(&[]);
    assert_eq!(cgroup_of(&pid, "memory"), memory, "adopted work keeps its limits");
    drop(agent);
    rustix::process::kill_process(Pid::from_raw(supervisor.parse().unwrap()).unwrap(), Signal::KILL).unwrap();
    until("the supervisor is gone", || !is_alive(&supervisor));
    let _agent = site.agent(&[]);
    assert!(!is_alive(&pid));
    assert!(!fs::exists(cpu).unwrap() && !fs::exists(memory).unwrap());
}

#[test]
fn a_cgroup_is_frozen_without_a_signal_and_can_be_killed_while_it_is_frozen() {
    let site = Site::new(KEYS);
    site.must("settings set heartbeat_timeout=3s");
    let agent = site.agent(&[]);
    let script = "trap 'echo signal >> $OUT' CONT; (env -i setsid sleep 300 & echo $! >> $OUT); echo $$ >> $OUT; \
                  while true; do sleep 0.05; done";
    let mut run = Owned(site.run(&["--profile", "cpu=0.25,heap=32MiB"], script).spawn().unwrap());
    let pids = site.lines(2);
    until("the start is confirmed", || site.ask(&["allocations", "list"])[0]["state"] == "active");

    site.cluster.signal(Signal::STOP);
    until("it is frozen", || pids.iter().all(|pid| is_frozen(pid)));
    site.cluster.signal(Signal::CONT);
    until("it is thawed", || pids.iter().all(|pid| is_alive(pid) && !is_frozen(pid)));

    agent.signal(Signal::STOP);
    assert_eq!(run.status(), Some(1));
    until("it is frozen again", || pids.iter().all(|pid| is_frozen(pid)));
    let freezer = cgroup_of(&pids[0], "freezer");
    agent.signal(Signal::CONT);
    until("it is gone with its cgroup", || {
        !pids.iter().any(|pid| is_alive(pid)) && !fs::exists(&freezer).unwrap()
    });
    assert_eq!(site.lines(2), pids, "it has noticed a freeze");
}

#[test]
fn work_that_a_write_keeps_from_stopping_is_killed() {
    let site = Site::new("isolation = 'off'");
    site.must("settings set heartbeat_timeout=3s");
    make_image(&site.path("image"), 16 << 20).unwrap();
    let disk = Mounted::new(&site.path("image"), site.path("out.disk")).unwrap();
    let _agent = site.agent(&[]);
    let script = "echo $$ >> $OUT; exec 3> $OUT.disk/file; while sleep 0.05; do echo >&3; done";
    let _run = Owned(site.run(&[], script).spawn().unwrap());
    let pid = site.lines(1).remove(0);

    run("fsfreeze", &["--freeze", text(&disk.point)]).unwrap();
    site.cluster.signal(Signal::STOP);
    let waited = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
        until("it is given up", || site.read("agent.log").contains("has not stopped in time"));
    }));
    run("fsfreeze", &["--unfreeze", text(&disk.point)]).unwrap();
    waited.unwrap();

    until("it is gone", || !is_alive(&pid));
    site.cluster.signal(Signal::CONT);
}

#[test]
fn work_does_not_inherit_the_raised_priorities_of_its_agent() {
    let site = Site::new("isolation = 'off'");
    let _agent = site.agent(&["nice", "-n", "-25", "ionice", "-c", "realtime", "chrt", "--rr", "1"]);
    assert_eq!(outcome(site.run(&[], "(nice; ionice; chrt -p $$) > $OUT")).0, Some(0));
    let seen = site.read("out");
    assert!(seen.starts_with("0\nnone") && seen.contains("SCHED_OTHER"), "{seen}");
}

#[test]
fn the_use_of_a_process_is_read_from_its_cgroup_and_shown_with_its_job() {
    let site = Site::new(KEYS);
    let _agent = site.agent(&[]);
    let script = "exec dd if=/dev/zero of=/dev/null bs=64M count=1000000";
    let mut run = Owned(site.run(&["--profile", "cpu=0.25,heap=256MiB"], script).spawn().unwrap());
    until("the job exists", || site.ask(&["jobs", "list"])[0]["job_id"] == "job");
    until("the use shows", || {
        let highest = &site.ask(&["jobs", "get", "job"])["usage"][0]["highest"];
        highest["memory_bytes"].as_u64().is_some_and(|bytes| (64 << 20..128 << 20).contains(&bytes))
            && highest["cpu_cores"].as_f64().is_some_and(|cores| (0.01..0.3).contains(&cores))
    });
    run.signal(Signal::INT);
    assert_eq!(run.status(), Some(130));
}

#[test]
fn a_process_that_exceeds_its_memory_is_reported_as_out_of_memory() {
    let site = Site::new(KEYS);
    let _agent = site.agent(&[]);
    let profile = ["--profile", "cpu=1,heap=32MiB"];
    let (status, said) = outcome(site.run(&profile, "exec dd if=/dev/zero of=/dev/null bs=128M count=1"));
    assert!(status == Some(137) && said.contains("out of memory"), "{said}");
    let (status, said) = outcome(site.run(&["--profile", "cpu=1,heap=16KiB"], "true"));
    assert!(status == Some(137) && said.contains("out of memory"), "{said}");
    let (status, said) = outcome(site.run(&profile, "kill -9 $$"));
    assert!(status == Some(137) && !said.contains("out of memory"), "{said}");
}

#[test]
fn without_cgroups_the_agent_says_so_once_and_runs_processes() {
    let site = Site::new(KEYS);
    // The mount is private to the agent's own namespace.
    let hide = "mount -t tmpfs -o ro none /sys/fs/cgroup && exec \"$@\"";
    let _agent = site.agent(&["unshare", "--mount", "sh", "-c", hide, "sh"]);
    assert_eq!(outcome(site.run(&["--slots", "2", "--profile", "cpu=1"], "true")).0, Some(0));
    assert_eq!(site.read("agent.log").matches("cgroups are not available").count(), 1);
}

#[test]
fn auto_offers_four_fifths_of_the_memory_limit_of_the_agent() {
    let site = Site::new("total_profile = 'auto'\nisolation = 'off'");
    let own = cgroup_of("self", "memory");
    let (top, file) = match fs::exists(format!("{own}/memory.limit_in_bytes")).unwrap() {
        true => (own.as_str(), "memory.limit_in_bytes"),
        // In v2, a cgroup with processes has no limited children.
        false => ("/sys/fs/cgroup", "memory.max"),
    };
    let dir = format!("{top}/slotkeeper-test-{}", std::process::id());
    fs::create_dir(&dir).unwrap();
    fs::write(format!("{dir}/{file}"), "500M").unwrap();
    let agent = site.agent(&["sh", "-c", "echo 0 > $0/cgroup.procs && exec \"$@\"", &dir]);
    let offered = site.ask(&["task-managers", "get", "w"])["total_profile"]["task_heap_memory"].take();
    drop(agent);
    until("the cgroup is removed", || fs::remove_dir(&dir).is_ok());
    assert_eq!(offered, 400 << 20);
}

#[test]
fn an_agent_that_may_not_create_cgroups_names_the_remedy() {
    let site = Site::new("isolation = 'required'");
    let mut agent = std::process::Command::new("setpriv");
    // The capability lets it reach the program and its file, and write no cgroup.
    agent.args(["--reuid=61001", "--inh-caps=+dac_read_search", "--ambient-caps=+dac_read_search"]);
    agent
        .args([env!("CARGO_BIN_EXE_slotkeeper"), "agent", "--config", "agent.toml"])
        .current_dir(site.path(""));
    std::os::unix::fs::chown(site.path(""), Some(61001), None).unwrap();
    let is_v2 = fs::exists("/sys/fs/cgroup/cgroup.controllers").unwrap();
    let remedy = if is_v2 { "Delegate=yes" } else { "systemd.unified_cgroup_hierarchy=1" };
    let (status, said) = outcome(agent);
    assert!(status == Some(2) && said.contains(remedy), "{said}");
}

fn children(pid: &str) -> Vec<String> {
    let threads = fs::read_dir(format!("/proc/{pid}/task")).unwrap();
    let listed = threads.map(|thread| fs::read_to_string(thread.unwrap().path().join("children")).unwrap());
    listed.collect::<String>().split_whitespace().map(str::to_owned).collect()
}

#[test]
fn as_process_1_the_agent_reaps_orphans_and_keeps_the_statuses_of_its_children() {
    let site = Site::new("slots = 4\nisolation = 'off'");
    let mut unshare = site.agent(&["unshare", "--pid", "--fork", "--mount-proc", "--kill-child"]);
    let init = children(&unshare.0.id().to_string()).remove(0);
    assert_eq!(outcome(site.run(&["--slots", "4"], "(sleep 300 &); exit 5")).0, Some(5));
    let ended = site.ask(&["allocations", "list", "--ended"]);
    assert_eq!(ended.as_array().unwrap().iter().filter(|end| end["exit"]["code"] == 5).count(), 4);
    until("only the agent is left", || children(&init).len() == 1);
    rustix::process::kill_process(Pid::from_raw(init.parse().unwrap()).unwrap(), Signal::TERM).unwrap();
    assert_eq!(unshare.status(), Some(0));
}

#[test]
fn tasks_of_one_job_share_a_cgroup_in_turn_and_keep_their_own_peaks() {
    let site = Site::new(KEYS);
    let _agent = site.agent(&[]);
    let script = "grep -o -m1 'slotkeeper-[0-9a-f]*$' /proc/self/cgroup >> $OUT; \
                  [ $((SLOTKEEPER_TASK_INDEX % 2)) = 1 ] || dd if=/dev/zero of=/dev/null bs=64M count=4";
    for (job, tasks) in [("first", 16), ("second", 1)] {
        site.submit(job, &format!("--tasks {tasks} --parallel 1 --profile cpu=1,heap=256MiB"), script);
        assert_eq!(site.wait(job).0, Some(0));
    }

    let names = site.lines(17);
    assert!(!names[..16].contains(&names[16]));
    let is_v1 = fs::exists("/sys/fs/cgroup/memory/tasks").unwrap();
    assert!(!is_v1 || names.as_chunks().0.iter().any(|[first, second]| first == second), "{names:?}");

    for pair in site.attempts("first").chunks(2) {
        let peaks_mib = [0, 1].map(|task| pair[task]["memory_peak_bytes"].as_u64().unwrap() >> 20);
        assert!(matches!(peaks_mib, [(64..), 0..4]), "{pair:?}");
    }
    let parent = cgroup_of("self", "memory");
    until("the cgroups are removed", || {
        names.iter().all(|name| !fs::exists(format!("{parent}/{name}")).unwrap())
    });
}
